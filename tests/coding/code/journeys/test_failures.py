"""Tasks that meet a halt, a dead machine, a killed worker, a conflict or a missing sandbox."""

from __future__ import annotations

import psutil
import pytest

from peer.platform.processes import is_process_running
from tests.journeys.team import Account
from tests.support.polling import wait_until

pytestmark = [pytest.mark.integration, pytest.mark.posix]

HANG_ONCE = """
[ -e "$ACCOUNT/pid" ] && exec echo finished
echo $$ > "$ACCOUNT/new"; mv "$ACCOUNT/new" "$ACCOUNT/pid"
exec sleep 300
"""
# Both tasks start from the same commit and append to one file. A returned task removes the markers.
CONFLICTING_AGENT = """
side=$(printf %s "$1" | grep -o 'SIDE:[a-z]*' | head -n 1 | cut -d: -f2)
touch "$ACCOUNT/$side"
until [ -e "$ACCOUNT/left" ] && [ -e "$ACCOUNT/right" ]; do sleep 0.1; done
{ grep '^[a-z]' list.txt; echo "$side"; } | sort -u > new; mv new list.txt
echo appended
"""


def wait_for_hanging_agent(account: Account) -> int:
    """Return the PID of the first run of `HANG_ONCE`."""
    wait_until((account.directory / "pid").exists)
    return int((account.directory / "pid").read_text())


def test_halt_stops_a_remote_agent_and_resume_finishes_its_task(
    laptop: Account, server: Account
) -> None:
    server.install_agent(HANG_ONCE)
    server.start_daemon()
    task_id = laptop.submit("--on", "scout", "Count the stock.")
    pid = wait_for_hanging_agent(server)

    laptop("halt")
    wait_until(lambda: not is_process_running(pid))
    server.wait_for_state(task_id, "open")

    laptop("resume")
    assert server.wait_for_state(task_id, "done")["result"] == "finished"


def test_laptop_takes_over_the_task_of_a_dead_coordinator(laptop: Account, server: Account) -> None:
    server.install_agent(HANG_ONCE)
    server.start_daemon()
    laptop.install_agent("echo rescued")
    task_id = laptop.submit("--on", "scout", "Count the stock.")
    wait_for_hanging_agent(server)
    server.power_off()

    laptop("task", "move", "--from", "scout", "--to", "kay")

    assert laptop.wait_for_state(task_id, "done")["result"] == "rescued"


def test_task_of_a_killed_worker_finishes_after_a_restart(laptop: Account) -> None:
    laptop.install_agent(HANG_ONCE)
    task_id = laptop.submit("Count the stock.")
    pid = wait_for_hanging_agent(laptop)
    psutil.Process(psutil.Process(pid).ppid()).kill()

    laptop.start_daemon()

    assert laptop.wait_for_state(task_id, "done")["result"] == "finished"
    assert not is_process_running(pid)


def test_conflicting_result_goes_back_to_its_agent_and_both_changes_are_merged(
    laptop: Account,
) -> None:
    laptop.install_agent(CONFLICTING_AGENT)
    laptop.create_repository()
    task_ids = [laptop.submit("--repo", ".", f"SIDE:{side}") for side in ("left", "right")]

    tasks = [laptop.wait_for_state(task_id, "done") for task_id in task_ids]
    laptop("task", "merge")

    outcomes = sorted([attempt["outcome"] for attempt in task["attempts"]] for task in tasks)
    assert outcomes == [["conflict", "landed"], ["landed"]]
    assert (laptop.base / "list.txt").read_text().split() == ["first", "left", "right"]


def test_machine_without_a_sandbox_does_not_run_another_machines_task(
    laptop: Account, server: Account
) -> None:
    server.install_agent('touch "$ACCOUNT/escaped"; echo finished', sandbox="on")
    server.start_daemon()

    task_id = laptop.submit("--on", "scout", "Count the stock.")

    assert "sandbox" in server.wait_for_state(task_id, "failed")["reason"]
    assert not (server.directory / "escaped").exists()
