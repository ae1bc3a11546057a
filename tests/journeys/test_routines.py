"""Routines with real processes, defined in `agent.toml` and used only through commands."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.journeys.team import Account, add_agent, make_routine_due
from tests.support.polling import wait_until

pytestmark = [pytest.mark.posix, pytest.mark.integration]

PRELUDE = """\
import json, os, sys
from pathlib import Path
turn = json.loads(Path(os.environ["PEER_TURN"]).read_text())
"""
FAIL_ONCE = """\
if not Path("failed").exists():
    Path("failed").touch()
    sys.exit(1)
"""
NEVER_DUE = '"0 9 29 2 *"'


def define(account: Account, code: str, routines: str) -> Path:
    definition = f'run = "{sys.executable} agent.py"\n{routines}'
    return add_agent(account, "books", agent_py=PRELUDE + code, agent_toml=definition)


def read_inbox(account: Account) -> list[str]:
    return [message["text"] for message in account("inbox", "--json").json]


def read_log(account: Account) -> list[Any]:
    return list(account("agent", "log", "books", "--json").json)


def test_routines_that_are_run_by_hand_report_or_stay_silent(laptop: Account) -> None:
    code = """print(*[m["text"] for m in turn["messages"]] or ["NO_REPLY"])"""
    routines = "".join(
        f'[routines.{name}]\nevery = {NEVER_DUE}\ntext = "Report."\n' for name in ("sales", "stock")
    )
    define(laptop, code, routines)
    (laptop.base / "data").write_text("Sales: 12.")
    laptop("agent", "run", "books", "stock")
    laptop("agent", "run", "books", "sales", "--file", "data")
    laptop("agent", "run", "books", "sails", code=3)
    laptop("agent", "run", "books", "sales", "--file", "missing", code=2)
    laptop("agent", "run", "books", "sales", env={"OPENCODE": "1"}, code=6)
    wait_until(lambda: [turn["outcome"] for turn in read_log(laptop)] == ["done"] * 2)
    wait_until(lambda: read_inbox(laptop) == ["Sales: 12."])


def test_condition_wakes_the_agent_and_its_event_survives_a_failure(laptop: Account) -> None:
    when = "touch polled; cat event 2>/dev/null && rm event; true"
    routines = f'[routines.new]\nevery = {NEVER_DUE}\ntext = "Check."\nwhen = "cd; {when}"\n'
    define(laptop, FAIL_ONCE + """print("Saw", turn["messages"][0]["text"])""", routines)
    (laptop.directory / "event").write_text("order 77")
    make_routine_due(laptop, "books", "new")
    laptop("tick")
    wait_until(lambda: read_inbox(laptop) == ["Saw order 77"])
    assert [turn["outcome"] for turn in read_log(laptop)] == ["failed", "done"]


@pytest.mark.parametrize("has_service", [False, True])
def test_scanned_file_arrives_as_an_attachment(laptop: Account, has_service: bool) -> None:
    scans = laptop.directory / "Scans"
    scans.mkdir()
    code = """print(Path(turn["messages"][0]["attachments"][0]).read_text())"""
    directory = define(laptop, code, f'[routines.scans]\nwatch = "{scans}"\ntext = "Book."\n')
    if has_service:
        laptop.start_daemon()
    (scans / "invoice.txt").write_text("14 euros")
    if not has_service:
        laptop("tick")
    wait_until(lambda: read_inbox(laptop) == ["14 euros"])
    assert not (directory / "invoice.txt").exists()


def test_command_sets_a_routine_that_the_owner_cancels(laptop: Account) -> None:
    script = (
        'peer routine add "Pay the rent." --at friday --json > reminder.json;'
        ' peer routine add "Report." --every "0 9 * * mon" >&2; cat > briefing.md'
    )
    directory = add_agent(laptop, "books", "--run", script)
    laptop("send", "books", "Remind me on Friday, and report on Mondays.")
    laptop("tick")
    wait_until(lambda: read_inbox(laptop))
    wait_until(lambda: read_log(laptop)[0]["outcome"] == "done")
    assert "peer routine add" in (directory / "briefing.md").read_text()
    assert json.loads((directory / "reminder.json").read_text())["next_at"]
    laptop(*read_inbox(laptop)[0].split("`")[1].split()[1:])
    laptop("agent", "cancel", "books", "heartbeat", code=6)
    laptop("routine", "add", "Mine.", "--at", "2h", code=2)
    routines = laptop("routine", "list", "--as", "books", "--json").json
    assert [routine["text"] for routine in routines if routine["set_by"] == "agent"] == [
        "Pay the rent."
    ]
