"""`peer do` at a real terminal, up to the moment at which the laptop may be closed."""

from __future__ import annotations

import pytest

from tests.journeys.team import Account
from tests.support.governance.steward_cli import run_in_terminal
from tests.support.repositories import run_git

pytestmark = pytest.mark.posix

SUBMIT = ("do", "--on", "scout", "--repo", ".", "Copy the list.")
PROMISE = "may sleep"
AGENT = """
case "$1" in
*"Repair the failing"*) grep -q BROKEN ../inputs/check-output.txt && echo repaired > list.txt;;
*) cp list.txt copy.txt;;
esac
echo finished
"""


@pytest.fixture(autouse=True)
def prepare_machines(laptop: Account, server: Account) -> None:
    laptop.create_repository()
    server.install_agent(AGENT)
    server("tick")
    laptop("tick")


def commit_file(laptop: Account, name: str, text: str) -> None:
    (laptop.base / name).write_text(text)
    run_git(laptop.base, "commit", "-qam", "Change a file")


@pytest.mark.integration
def test_skipped_wait_promises_nothing_and_a_full_wait_permits_sleep(
    laptop: Account, server: Account
) -> None:
    """START-1."""
    server.install_agent("sleep 600")
    for options, answers in (
        ((), [("0:00", "")]),
        ((), [("0:00", "\x03")]),
        (("--no-wait-start",), []),
    ):
        exit_code, screen = run_in_terminal(laptop, (*SUBMIT, *options), answers)
        assert (exit_code, PROMISE in screen) == (0, False), screen
    assert laptop(*SUBMIT, "--json").json["may_sleep"] is False
    timed_out = laptop(*SUBMIT, "--json", "--wait-start", "--timeout", "0.1", code=4).json
    assert timed_out["start"]["stage"] == "accepting"
    status = laptop("status", "--json").json
    assert (status["may_sleep"], status["tasks"]) == (False, {"submitted": 5})

    server.start_daemon()
    exit_code, screen = run_in_terminal(laptop, SUBMIT, [])
    assert (exit_code, PROMISE in screen) == (0, True), screen
    assert laptop("status", "--json").json["may_sleep"]


@pytest.mark.integration
def test_failed_setup_ends_the_wait(laptop: Account, server: Account) -> None:
    server.start_daemon()
    commit_file(laptop, "list.txt", "BROKEN\n")
    commit_file(laptop, ".peer.toml", 'setup = "expr 6000 + 789; false"')
    exit_code, screen = run_in_terminal(laptop, SUBMIT, [])
    assert (exit_code, "6789" in screen) == (6, True), screen
