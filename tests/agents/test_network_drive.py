"""A machine with agents on a network drive: its shared reads and its postponed writes."""

from __future__ import annotations

import json
import shutil
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from peer import Peer
from peer.agents.turn import run_turn_in_process
from peer.bus.delivery.write_heartbeat import publish_current_heartbeat
from peer.home import lock
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage import state_keys
from peer.interfaces.operations.agent.list import list_own_agents
from peer.interfaces.operations.status.show import attention, show
from peer.membership.stewards.halts import sign_halt
from peer.service.daemon.agents import HostedAgents
from peer.service.tick import runner
from peer.service.tick.hosts import tick_peer
from peer.service.tick.runner import IDLE_AGENTS_PER_TICK, run_monitored_tick
from peer.service.tick.tidying import Tidying
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import ShareDeniedError, ShareFullError, ShareUnavailableError
from soma_registry import layout
from soma_registry.drive.access import share_reads
from soma_registry.memory import MemoryShare
from tests.support import homes
from tests.support.file_server import FileServer
from tests.support.network import CLUSTER
from tests.support.polling import wait_until
from tests.support.turns import Team

pytestmark = pytest.mark.costly
NAMES = tuple(f"agent{number}" for number in range(5))


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> FileServer:
    return FileServer(monkeypatch)


@pytest.fixture
def started_turns(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return the agents that a tick has let start a turn, in place of starting any process."""
    names: list[str] = []

    def start_turn(peer: LocalPeer, ticker: str) -> None:
        if get_authorization(peer).may_act and homes.list_unhandled_causes(peer):
            names.append(peer.name)

    monkeypatch.setattr("peer.agents.runner.launcher.start_turn", start_turn)
    monkeypatch.setattr(runner, "_start_background_work", lambda tick: None)
    return names


@pytest.fixture
def team(tmp_path: Path, server: FileServer, started_turns: list[str]) -> Iterator[Team]:
    with closing(Team(tmp_path, **dict.fromkeys(NAMES, lambda turn: None))) as team:
        for _ in range(3):
            team.clock.advance(1_000)
            tick_peer(team["core"])
        team.clock.advance(1_000)
        server.clear()
        yield team


def list_files(team: Team, folder: str) -> list[str]:
    return sorted(path.name for path in Path(team.network.share, folder).glob("[!.]*"))


def test_idle_round_reads_each_file_once_and_writes_only_heartbeats(team, server, monkeypatch):
    """SHARE-23."""
    monkeypatch.setattr("soma_registry.drive.reads.ORDERS_LIFETIME_MS", 10_000)
    tick_peer(team["core"])
    assert [operation for operation, count in Counter(server.begun).items() if count > 1] == []
    writes = server.list_ended("write *")
    assert writes == server.list_ended("write */heartbeat.json")
    assert len(writes) == 1 + IDLE_AGENTS_PER_TICK


def test_service_reads_a_heartbeat_once_for_all_its_agents(team, server) -> None:
    """SHARE-23."""
    host = team["core"]
    agents = HostedAgents(host, lambda: None, tidying := Tidying())
    with closing(agents), tidying, share_reads(host.raw_share):
        assert agents.tick_due()
    assert len(server.list_ended("write */heartbeat.json")) == len(NAMES)
    assert len(server.list_begun("read peers/core/heartbeat.json")) == 1


def test_agents_receive_what_their_host_has_published_in_the_same_round(team) -> None:
    host = team["core"]
    shutil.move(team.network.share, away := f"{team.network.share}.away")
    assert team.api().alert("The site is down.", severity="critical").state == "queued"
    shutil.move(away, team.network.share)
    report = tick_peer(host)
    assert [report.linked[team[name].folder].received for name in NAMES] == [1] * len(NAMES)


def test_turn_starts_before_the_tidying_up_for_which_the_lock_stays_held(
    team, server, started_turns
) -> None:
    """TICK-8."""
    agent = team["agent0"]
    team.api().send("agent0", "One.")
    run_monitored_tick(agent)  # It creates the folder of the receipts.
    team.api().send("agent0", "Two.")
    started_turns.clear()
    with Tidying() as tidying, server.holding("write peers/agent0/*"):
        assert run_monitored_tick(agent, tidying=tidying).received == 1
        assert "agent0" in started_turns
        tidying.settle()
        assert lock.is_held(agent.folder, lock.TICK_LOCK)
        assert list_files(team, "peers/agent0/inbox")  # No page goes before its receipt.
        assert homes.list_due_receipts(agent)
        team.clock.advance(1_000)
        with server.holding("remove *"):
            assert run_monitored_tick(agent, tidying=tidying).state == "idle"
    assert not lock.is_held(agent.folder, lock.TICK_LOCK)
    assert not list_files(team, "peers/agent0/inbox")
    assert not homes.list_due_receipts(agent)
    heartbeat = Path(team.network.share, layout.heartbeat_path("agent0")).read_bytes()
    seq = json.loads(heartbeat)["signed"]["seq"]
    assert seq == homes.get_value(agent, state_keys.HEARTBEAT_SEQ)


@pytest.mark.parametrize("command", ["tick", "inbox"])
def test_process_that_finds_a_tick_tidying_up_still_gets_new_mail(team, server, command) -> None:
    """TICK-8."""
    host = team["core"]

    def run_command() -> int:
        peer = open_peer(host.folder, host.identity)
        with closing(peer.home):
            if command == "tick":
                return run_monitored_tick(peer).received
            return len(Peer.from_local(peer).inbox())

    with (
        ThreadPoolExecutor() as threads,
        Tidying() as tidying,
        server.holding("write peers/core/heartbeat.json"),
    ):
        run_monitored_tick(host, tidying=tidying)
        team.api("agent0").send("core", "Hello.")
        count = threads.submit(run_command)
        with pytest.raises(TimeoutError):
            count.result(0.3)
    assert count.result() == 1


def test_postponed_write_that_fails_is_repaired_before_the_tick_ends(team) -> None:
    """TICK-8, LAYOUT-7."""
    team.api("agent0").send("core", "Hello.")
    for path in ("heartbeat.json", f"receipts/{CLUSTER}/agent0.json"):
        Path(team.network.share, "peers/core", path).unlink(missing_ok=True)
        Path(team.network.share, "peers/core", path, "junk").mkdir(parents=True)
    assert run_monitored_tick(team["core"]).problems == []
    assert Path(team.network.share, "peers/core/heartbeat.json").is_file()
    assert Path(team.network.share, f"peers/core/receipts/{CLUSTER}/agent0.json").is_file()
    assert not list_files(team, "peers/core/inbox")


def test_turn_that_ends_while_a_receipt_is_written_gets_a_receipt_of_its_own(team, server) -> None:
    agent = team["agent0"]
    team.api().send("agent0", "One.")
    team.run()  # This creates the folder of the receipts.
    [message_id] = team.api().send("agent0", "Two.").ids
    with Tidying() as tidying, server.holding("write peers/agent0/receipts/*"):
        run_monitored_tick(agent, tidying=tidying)
        assert run_turn_in_process(agent, lambda turn: None, Peer.from_local)
    assert homes.list_due_receipts(agent)
    run_monitored_tick(agent)
    team.api().wait([message_id], "processed", timeout=1)


def test_halt_that_arrives_after_the_round_has_begun_stops_the_turn(team, started_turns) -> None:
    """HALT-5, TICK-8."""
    agent = team["agent0"]
    team.api().send("agent0", "Pay the bill.")
    with share_reads(agent.raw_share):
        assert agent.raw_share.list_names(layout.ORDERS, 9) == []
        sign_halt(team.network.signing(), "*", "a mistake")
        shutil.rmtree(Path(team.network.home, "stewards"))  # As if it were on another machine.
        run_monitored_tick(agent)
    assert started_turns == []


def test_late_heartbeat_does_not_hide_what_a_command_has_published_meanwhile(team, server) -> None:
    host, path = team["core"], layout.heartbeat_path("core")
    command = open_peer(host.folder, host.identity, clock=team.clock, share=MemoryShare())
    with closing(command.home), Tidying() as tidying, server.holding(f"write {path}"):
        run_monitored_tick(host, tidying=tidying)
        command.raw_share.make_folder("peers/core")
        seq = publish_current_heartbeat(command, halted=False)  # As if it had overtaken the tick's.
    assert json.loads(Path(team.network.share, path).read_bytes())["signed"]["seq"] > seq


def test_postponed_write_that_outlasts_a_deadline_is_recorded_as_a_failed_tick(team, server):
    """TICK-5: a bridge has a deadline in place of a watchdog."""
    peer = open_peer(team["core"].folder, team["core"].identity)
    with closing(peer.home), server.holding("write *"), pytest.raises(ShareUnavailableError):
        run_monitored_tick(peer.with_deadline(peer.clock.monotonic_ms() + 1_000))
    assert homes.get_value(team["core"], state_keys.LAST_TICK_RESULT) == "failed"
    assert not lock.is_held(team["core"].folder, lock.TICK_LOCK)


@pytest.mark.parametrize("is_served", [False, True])
def test_file_in_place_of_an_idle_agents_inbox_is_removed_and_stops_no_tick(team, is_served):
    """LAYOUT-7."""
    inboxes = [Path(team.network.share, layout.inbox_folder(name)) for name in NAMES]
    agents = HostedAgents(team["core"], lambda: None, tidying := Tidying())
    with closing(agents), tidying:
        assert not is_served or agents.tick_due()
        for inbox in inboxes:
            inbox.rmdir()
            inbox.touch()
        if is_served:
            agents.scan()
            agents.tick_due()
        else:
            tick_peer(team["core"])
    assert all(inbox.is_dir() for inbox in inboxes)


def test_unwritable_receipt_is_reported_and_stays_due(team, server) -> None:
    """TICK-8."""
    team.api("agent0").send("core", "Hello.")
    server.errors["write peers/core/receipts/*"] = ShareDeniedError("it is read-only")
    [problem] = run_monitored_tick(team["core"]).problems
    assert "receipt for agent0" in problem
    assert homes.list_due_receipts(team["core"])


def test_unwritable_heartbeat_fails_every_tick_as_one_outage(team, server) -> None:
    """TICK-8."""
    host, starts = team["core"], set()
    server.errors["write peers/core/heartbeat.json"] = ShareFullError("the drive is full")
    for _ in range(2):
        team.clock.advance(1_000)
        with pytest.raises(ShareFullError):
            tick_peer(host)
        assert homes.get_value(host, state_keys.LAST_TICK_RESULT) == "failed"
        outage = homes.get_outage(host)
        assert outage
        starts.add(outage.since_ms)
    assert len(starts) == 1
    assert not any(lock.is_held(team[name].folder, lock.TICK_LOCK) for name in ("core", *NAMES))


def test_halt_that_only_a_later_heartbeat_shows_stops_the_turn(team, started_turns) -> None:
    """HALT-5, HALT-7: the listing of the orders can be older than the heartbeats."""
    agent = team["agent0"]
    team.api().send("agent0", "Pay the bill.")
    with share_reads(agent.raw_share):
        assert agent.raw_share.list_names(layout.ORDERS, 9) == []
        sign_halt(team.network.signing(), "*", "a mistake")
        team.network.tick("core")
        shutil.rmtree(Path(team.network.home, "stewards"))  # As if it were on another machine.
        run_monitored_tick(agent)
    authorization = get_authorization(agent)
    assert (authorization.halted, bool(authorization.withheld_orders)) == (True, False)
    assert started_turns == []


def test_service_gets_a_page_of_its_machine_before_the_drive_has_it(team, server) -> None:
    """SHARE-24."""
    host = team["core"]

    def send() -> str:
        peer = open_peer(host.folder, host.identity)
        with closing(peer.home):
            return Peer.from_local(peer).send("agent0", "Hello.").state

    with lock.try_acquire(host.folder, lock.DAEMON_LOCK), ThreadPoolExecutor() as threads:
        with server.holding("write peers/agent0/inbox/*"):
            state = threads.submit(send)
            wait_until(lambda: server.list_begun("write peers/agent0/inbox/*"))
            assert run_monitored_tick(team["agent0"]).received == 1
            assert not state.done()
        assert state.result() == "delivered"
    run_monitored_tick(team["agent0"])
    assert len(homes.list_unhandled_causes(team["agent0"])) == 1
    assert not list_files(team, "peers/agent0/inbox")


def test_pages_for_several_recipients_are_written_together(team, server) -> None:
    """SHARE-23."""
    host = team["core"]

    def send() -> str:
        peer = open_peer(host.folder, host.identity)
        with closing(peer.home):
            return Peer.from_local(peer).send(NAMES, "Hello.").state

    server.errors["write peers/agent3/inbox/*"] = ShareDeniedError("it is read-only")
    with ThreadPoolExecutor() as threads, server.holding("write */inbox/*"):
        state = threads.submit(send)
        wait_until(lambda: len(server.list_begun("write */inbox/*")) == len(NAMES))
    assert state.result() == "delivered"
    assert [len(list_files(team, layout.inbox_folder(name))) for name in NAMES] == [1, 1, 1, 0, 1]
    assert list_files(team, layout.mail_folder("core", "agent3"))


def test_lists_show_what_has_arrived_and_say_that_they_may_be_incomplete(team, server, monkeypatch):
    monkeypatch.setattr("peer.bus.mail.mailbox.POLL_TIMEOUT_S", 0.1)
    monkeypatch.setattr("peer.interfaces.reading.RECEIVE_TIMEOUT_MS", 700)
    monkeypatch.setattr("peer.bus.delivery.tick_lock.SHARE_TIMEOUT_MS", 100)
    team.api("agent0").send("core", "Hello.")
    peer = open_peer(team["core"].folder, team["core"].identity)
    user = Peer.from_local(peer)
    with closing(peer.home), server.holding("read peers/agent4/heartbeat.json"):
        assert [message.text for message in user.inbox()] == ["Hello."]
        assert "may be incomplete" in str(user.warning)
        for command in (show, attention, list_own_agents):
            assert "may be incomplete" in str(command.run(peer, {}).warnings)
