"""An agent outlives its machine, with real Syncthing, processes and sandboxes.

Only a user's commands are typed. These tests are slow and run only in `make drives`.
"""

from __future__ import annotations

import os
import re
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.drives.mounts import Mounts
from tests.drives.synced_shop import TIMEOUT_S, SyncedMachine, SyncedShop
from tests.drives.syncthing import disconnect, list_conflicts, reconnect, wait_for_connections
from tests.engines.sandbox.support import require_sandbox
from tests.support import homes
from tests.support.polling import wait_until
from tests.support.processes import find_processes

pytestmark = [pytest.mark.slow, pytest.mark.posix, pytest.mark.timeout(1800)]
Report = Callable[[str], None]
INTERVAL_S = 300


@pytest.fixture
def shop() -> Iterator[SyncedShop]:
    """Yield the machines in a directory outside /dev/shm, which a sandbox replaces."""
    require_sandbox()
    with (
        tempfile.TemporaryDirectory(prefix="shop-", dir="/var/tmp") as top,
        ExitStack() as cleanup,
    ):
        mounts = Mounts(Path(top))
        cleanup.callback(mounts.close)
        yield SyncedShop(mounts, cleanup)


def wait_for[T](read: Callable[[], T], satisfies: Callable[[T], object] = bool) -> T:
    return wait_until(read, satisfies=satisfies, timeout_s=TIMEOUT_S, interval_s=3)


def run_command(machine: SyncedMachine, command: str) -> str:
    """Ask the agent to run a command in its sandbox, and return the answer."""

    def list_answers() -> list[str]:
        inbox = machine("inbox", "--json").json
        return [message["text"] for message in inbox if message["kind"] == "answer"]

    earlier = list_answers()
    machine("send", "books", f"Run `{command}`!", "--kind", "question")
    [answer] = wait_for(lambda: {*list_answers()} - {*earlier})
    return answer


def wait_for_calm(shop: SyncedShop, host: SyncedMachine) -> None:
    for machine in shop.machines:
        wait_for(machine.list_problems, lambda problems: not problems)
        assert machine.describe_agent()["machine"] == host.name


def test_agent_answers_from_the_standby_when_the_steward_is_killed(
    shop: SyncedShop, report: Report
) -> None:
    """STANDBY-3, STANDBY-6."""
    server, laptop, mini = shop.machines
    shop.set_up("1m", mini)
    for machine in shop.machines:
        machine.start_daemon(is_forked=False)
    wait_for(laptop.describe_agent, lambda agent: agent["standby"]["is_ready"])

    server.power_off()
    server.syncthing.kill()
    killed_at = time.time()
    answer = run_command(
        laptop, "cat NOTES.md; pwd; touch ../escaped; echo Oak costs 9. >>NOTES.md"
    )
    answered_at = time.time()
    assert "Birch costs 14." in answer
    assert str(mini.books) in answer
    assert not (mini.directory / "escaped").exists()
    declared_at = min(homes.list_problem_times(mini.open_agent("mini"), "dead_peer")) / 1000
    report(
        f"answered {answered_at - declared_at:.0f} s after the host was declared dead, and "
        f"{answered_at - killed_at:.0f} s after the kill"
    )
    assert answered_at - declared_at < 60

    server.syncthing.start(shop.mounts)
    server.start_daemon(is_forked=False)
    wait_for_connections([machine.syncthing for machine in shop.machines])
    connected_at = time.time()
    wait_for(server.describe_agent, lambda agent: agent["machine"] == "mini")
    report(f"stepped down {time.time() - connected_at:.0f} s after it was connected")
    wait_for_calm(shop, mini)
    standby = wait_for(lambda: laptop.describe_agent()["standby"], lambda row: row["is_ready"])
    assert standby["machine"] == "kay"
    server("agent", "move", "books", str(server.books), "--yes")
    answer = run_command(laptop, "cat NOTES.md; pwd")
    assert "Birch costs 14.\nOak costs 9." in answer
    assert str(server.books) in answer
    wait_for_calm(shop, server)
    shop.mail_order(1)
    assert wait_for(shop.count_refunds) == {1: 1}


def pass_interval(shop: SyncedShop, *groups: list[SyncedMachine]) -> None:
    """Let an interval pass, in which each group of connected machines ticks and shares files."""
    shop.shift_clocks(INTERVAL_S)
    for group in groups:
        for machine in group:
            machine.tick()
    for group in groups:
        shop.sync(*group)


def list_held_orders(machine: SyncedMachine) -> dict[int, str]:
    """Return the id of the open approval for each order whose refund is held."""
    return {
        int(order): approval["id"]
        for approval in machine.list_approvals()
        for order in re.findall(r"order\W+(\d+)", str(approval))[:1]
    }


def test_each_refund_is_made_once_or_held_while_the_host_is_cut_off(shop: SyncedShop) -> None:
    """STANDBY-3, STANDBY-5, STANDBY-6, STANDBY-7."""
    server, laptop, mini = shop.machines
    instances = [machine.syncthing for machine in shop.machines]
    shop.shift_clocks(0)
    shop.set_up("5m", mini)
    shop.mail_order(0)
    pass_interval(shop, shop.machines)
    assert shop.count_refunds() == {0: 1}

    disconnect([server.syncthing])
    mailed = range(1, 13, 2)
    for step in range(12):
        if step in mailed:
            shop.mail_order(step)
        if step == 6:  # Only the standby receives this request.
            laptop("send", "books", 'Refund {"order": 100}!')
        if step == 8:  # Only the host receives this one.
            server("send", "books", 'Refund {"order": 300}!', "--kind", "question")
        pass_interval(shop, [laptop, mini], [server])  # The host's later files win the conflicts.
    assert [machine.describe_agent()["machine"] for machine in (server, mini)] == ["kay", "mini"]
    refunds = dict.fromkeys([0, 300, *mailed], 1)
    assert shop.count_refunds() == refunds
    assert list_held_orders(mini).keys() == {*mailed, 100}

    reconnect(instances)
    shop.sync()
    assert list_conflicts(instances)
    for _ in range(4):
        pass_interval(shop, shop.machines)
    held = list_held_orders(laptop)
    assert shop.count_refunds() == refunds
    assert held.keys() == {*mailed, 100}
    for order, approval_id in held.items():
        laptop("approve", approval_id, *(["--deny"] if order in refunds else []))
    pass_interval(shop, shop.machines)
    shop.mail_order(200)
    for _ in range(3):
        pass_interval(shop, shop.machines)
    assert shop.count_refunds() == refunds | {100: 1, 200: 1}
    for machine in shop.machines:
        assert (machine.list_problems(), machine.list_approvals()) == ([], [])
        assert machine.describe_agent()["machine"] == "mini"
    assert sorted(mini.describe_agent()["copies"]["machines"]) == ["kay", "laptop"]


def test_service_ends_a_running_turn_when_the_term_arrives(shop: SyncedShop) -> None:
    """STANDBY-6."""
    server, laptop, mini = shop.machines
    shop.shift_clocks(0)
    shop.set_up("5m", mini)
    disconnect([server.syncthing])
    for _ in range(4):
        pass_interval(shop, [laptop, mini])
    assert mini.describe_agent()["machine"] == "mini"
    server("config", "set", "schedule.cron", "6h")
    server.start_daemon(is_forked=False)
    sleep = ("sleep", f"900.{os.getpid()}")
    (server.books / "slow").touch()  # The standby later serves the same request, but quickly.
    server("send", "books", f"Run `test -e slow && {' '.join(sleep)}`!")
    wait_for(lambda: find_processes(*sleep))

    reconnect([machine.syncthing for machine in shop.machines])
    shop.sync()
    wait_until(server.describe_agent, satisfies=lambda agent: not agent["is_local"])
    wait_until(lambda: not any(server.directory.glob(".local/**/peers/books.*/home.db")))
    assert not find_processes(*sleep)

    def list_rivals() -> list[str]:
        mini.tick()
        return list(mini.describe_agent()["rival_hosts"])

    wait_for(list_rivals, lambda rivals: not rivals)
    assert server.list_problems() == []


def test_laptop_that_wakes_without_a_network_does_not_take_over(shop: SyncedShop) -> None:
    """STANDBY-3, STANDBY-4."""
    server, laptop, mini = shop.machines
    shop.shift_clocks(0)
    shop.set_up("5m", laptop)

    disconnect([laptop.syncthing])
    shop.mail_order(1)
    for _ in range(4):
        pass_interval(shop, [server, mini])
    for _ in range(6):
        pass_interval(shop, [server, mini], [laptop])
    assert [approval["kind"] for approval in laptop.list_approvals()] == ["takeover"]
    assert laptop.describe_agent()["machine"] == "kay"

    reconnect([machine.syncthing for machine in shop.machines])
    shop.sync()
    for _ in range(2):
        pass_interval(shop, shop.machines)
    for machine in shop.machines:
        assert (machine.list_problems(), machine.list_approvals()) == ([], [])
        assert machine.describe_agent()["machine"] == "kay"
    assert shop.count_refunds() == {1: 1}
    assert not laptop.books.exists()
