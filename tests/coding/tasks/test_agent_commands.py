"""An agent's command adds tasks with `peer do`, and real workers run them."""

from __future__ import annotations

import pytest

from tests.journeys.conftest import laptop
from tests.journeys.team import Account
from tests.support.polling import wait_until

__all__ = ["laptop"]

pytestmark = [pytest.mark.posix, pytest.mark.integration]

SCRIPT = """\
if grep -q '"kind": "task"' "$PEER_TURN"; then echo Slept.; exit; fi
peer do noop --every '0 7 * * *'; echo $? >> codes
peer do true --method shell; echo $? >> codes
peer do --plan plan.toml; echo $? >> codes
peer task plan 'Do everything'; echo $? >> codes
peer do noop --as kay; echo $? >> codes
peer do Fix --repo /; echo $? >> codes
peer do 'sleep 5 seconds'
"""


def test_service_wakes_an_agent_when_its_task_ends(laptop: Account) -> None:
    directory = laptop.directory / "planner"
    directory.mkdir()
    (directory / "turn.sh").write_text(SCRIPT)
    (directory / "plan.toml").write_text('[[task]]\nname = "only"\ntext = "noop"\n')
    laptop("agent", "add", "planner", str(directory), "--run", "sh turn.sh", "--yes")
    laptop.start_daemon()
    laptop("send", "planner", "Take a nap.", "--kind", "question")
    [answer] = laptop.wait_for_rows("inbox")
    assert answer["text"] == "Slept."
    assert (directory / "codes").read_text().split() == ["2", "2", "2", "2", "6", "6"]
    [task] = laptop("task", "list", "--all", "--json").json
    assert (task["state"], task["submitted_by"]) == ("done", "kay/planner")


def test_task_runs_while_the_turn_that_added_it_goes_on(laptop: Account) -> None:
    directory = laptop.directory / "planner"
    directory.mkdir()
    (directory / "turn.sh").write_text("peer do noop; while test -e turn.sh; do sleep 1; done")
    laptop("agent", "add", "planner", str(directory), "--run", "sh turn.sh", "--yes")
    laptop("send", "planner", "Start it.")
    laptop("tick", "--all")
    try:
        wait_until(
            lambda: (
                [row["state"] for row in laptop("task", "list", "--all", "--json").json] == ["done"]
            )
        )
    finally:
        (directory / "turn.sh").unlink()


def test_granted_repository_must_be_one(laptop: Account) -> None:
    laptop("agent", "add", "coder", "../coder", "--run", "cat", "--repo", ".", "--yes", code=2)
    laptop.create_repository()
    added = laptop(
        "agent", "add", "coder", "../coder", "--run", "cat", "--repo", ".", "-y", "--json"
    )
    assert added.json["repositories"] == [str(laptop.base.resolve())]
