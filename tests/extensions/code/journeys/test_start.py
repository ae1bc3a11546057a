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


@pytest.mark.journey
def test_skipped_wait_promises_nothing_and_a_full_wait_permits_sleep(
    laptop: Account, server: Account
) -> None:
    """START-1, START-2."""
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
def test_failed_setup_ends_the_wait_and_a_red_check_is_repaired_without_the_laptop(
    laptop: Account, server: Account
) -> None:
    server.start_daemon()
    commit_file(laptop, "list.txt", "BROKEN\n")
    commit_file(laptop, ".peer.toml", 'setup = "expr 6000 + 789; false"')
    exit_code, screen = run_in_terminal(laptop, SUBMIT, [])
    assert (exit_code, "6789" in screen, "--repair" in screen) == (6, True, False), screen
    [task] = laptop("task", "list", "--json").json

    run_git(laptop.base, "revert", "--no-edit", "HEAD")
    exit_code, screen = run_in_terminal(laptop, ("task", "rebase"), [("[Y/n]", "y")])
    assert exit_code == 0, screen
    laptop.power_off()
    server.wait_for_state(task["id"], "done")

    laptop("config", "set", "work.sandbox", "off")
    laptop.wait_for_state(task["id"], "done")
    laptop("task", "merge", task["id"])
    assert (laptop.base / "list.txt").read_text() == "repaired\n"
    assert (laptop.base / "copy.txt").read_text() == "repaired\n"


@pytest.mark.parametrize("is_plan", [False, True])
@pytest.mark.integration
def test_wait_for_the_result_continues_after_an_accepted_repair(
    laptop: Account, server: Account, is_plan: bool
) -> None:
    server.start_daemon()
    commit_file(laptop, "list.txt", "BROKEN\n")
    (laptop.base / "plan.toml").write_text('[[task]]\nname = "copy"\ntext = "Copy the list."\n')
    command = (*SUBMIT[:-1], "--plan", "plan.toml") if is_plan else SUBMIT
    exit_code, screen = run_in_terminal(laptop, (*command, "--wait"), [("[Y/n]", "y")])
    assert exit_code == 0, screen
    assert [task["state"] for task in laptop("task", "list", "--json").json] == ["done", "done"]


@pytest.mark.parametrize("answer", ["n", "y"])
@pytest.mark.integration
def test_wait_for_the_result_ends_after_a_declined_or_failed_repair(
    laptop: Account, server: Account, answer: str
) -> None:
    server.install_agent("echo BROKEN >> list.txt; echo finished")
    server.start_daemon()
    commit_file(laptop, "list.txt", "BROKEN\n")
    exit_code, screen = run_in_terminal(laptop, (*SUBMIT, "--wait"), [("[Y/n]", answer)])
    assert exit_code == 6, screen
    assert len(laptop("task", "list", "--all", "--json").json) == (2 if answer == "y" else 1)
