"""Agents with real processes, set up and used only through commands that a user would type."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import psutil
import pytest

from peer.agents.runner.launcher import MAX_RUNNING_TURNS
from tests.journeys.team import Account, add_agent
from tests.support.polling import wait_until
from tests.support.processes import is_running

pytestmark = [pytest.mark.posix, pytest.mark.integration]

WRITER = """\
from peer import Turn

def turn(turn: Turn) -> str:
    print("This goes to the log.")
    [message] = turn.messages
    if message.kind == "answer":
        return f"Draft: {message.text}"
    turn.ask("research", "What does Birch charge?")
    return "Asked research."
"""
# The first run waits until it is stopped.
SLOW_ONCE = (
    "if [ -e pid ]; then echo 42; else echo $$ $PPID > pid.new; mv pid.new pid; sleep 600; fi"
)


def read_log(account: Account, name: str) -> list[Any]:
    return list(account("agent", "log", name, "--json").json)


def read_inbox(account: Account) -> list[str]:
    return [message["text"] for message in account("inbox", "--json").json]


def start_slow_turn(account: Account) -> tuple[psutil.Process, psutil.Process]:
    """Return the command of a turn that does not end, and the turn's own process."""
    directory = add_agent(account, "slow", "--run", SLOW_ONCE)
    account("send", "slow", "What is it?", "--kind", "question")
    account("tick")
    wait_until((directory / "pid").exists)
    command, runner = map(int, (directory / "pid").read_text().split())
    return psutil.Process(command), psutil.Process(runner)


def test_command_proposes_an_instruction_that_its_next_turn_has(laptop: Account) -> None:
    """PROPOSE-1."""
    script = "grep kind AGENTS.md || { peer agent propose AGENTS.md '- Be kind.' && echo Asked.; }"
    add_agent(laptop, "clerk", "--run", script)
    laptop("send", "clerk", "Be kind.", "--wait", "answer")
    [request] = laptop("approve", "--json").json
    laptop("approve", request["id"])
    [answer] = laptop("send", "clerk", "And now?", "--wait", "answer", "--json").json["answers"]
    assert answer["text"] == "- Be kind."


def test_request_passes_through_a_function_and_a_command_and_is_printed(laptop: Account) -> None:
    add_agent(laptop, "research", "--run", "cat NOTES.md", NOTES_md="14 euros")
    add_agent(laptop, "writing", "--python", "agent.py:turn", agent_py=WRITER)
    result = laptop("send", "writing", "Draft a line.", "--wait", "answer", "--json").json
    assert [answer["text"] for answer in result["answers"]] == [
        "Asked research.",
        "Draft: 14 euros",
    ]
    assert read_inbox(laptop) == []
    [turn] = read_log(laptop, "research")
    assert (turn["outcome"], turn["summary"], turn["cost"]) == ("done", "14 euros", 0)
    assert "goes to the log" in laptop("agent", "log", "writing", "1", "--json").json["log"]


def test_owner_clears_an_agents_alert_with_the_suggested_command(laptop: Account) -> None:
    add_agent(laptop, "research", "--run", "true")
    laptop("message", "alert", "Birch is cheaper.", "--as", "research")

    def list_remedies() -> list[str]:
        laptop("tick")
        items = laptop("status", "attention", "--json").json
        return [item["remedy"] for item in items if "Birch" in item["text"]]

    [remedy] = list_remedies()
    laptop(*remedy.split("`")[-2].split()[1:])
    assert list_remedies() == []


def test_command_gets_its_data_and_acts_with_an_agents_rights(laptop: Account) -> None:
    script = (
        'cp "$PEER_TURN" turn.json; cat > briefing.md; peer send kay Hello;'
        " peer charter goal add rule Everything; echo $? > codes;"
        " peer agent add helper --budget 999 --yes; echo $? >> codes;"
        " peer send kay Forged --as kay; echo $? >> codes"
    )
    laptop("charter", "goal", "add", "grow", "Reach 1,000 subscribers.")
    laptop("tick")  # A goal that is new would be a second request.
    directory = add_agent(laptop, "helper", "--run", script)
    (laptop.base / "figures.csv").write_text("14")
    laptop("send", "helper", "Start.", "--attach", "figures.csv")
    laptop("tick")
    wait_until(lambda: [turn["outcome"] for turn in read_log(laptop, "helper")] == ["done"])
    data = json.loads((directory / "turn.json").read_text())
    assert {"agent", "now", "causes", "goals", "values", "team", "insights"} <= data.keys()
    [message] = data["messages"]
    assert (message["from"], message["kind"], message["text"]) == ("kay", "note", "Start.")
    assert Path(message["attachments"][0]).read_text() == "14"
    assert "1,000 subscribers" in (directory / "briefing.md").read_text()
    assert (directory / "codes").read_text().split() == ["6"] * 3
    assert [(entry["from"], entry["text"]) for entry in laptop("inbox", "--json").json] == [
        ("helper", "Hello")
    ]


def test_service_ticks_an_agent_that_is_added_later_and_retries_its_turn(laptop: Account) -> None:
    laptop.start_daemon()
    add_agent(laptop, "flaky", "--run", "[ -e failed ] && echo 42 || { touch failed; exit 1; }")
    laptop("send", "flaky", "What is it?", "--kind", "question")
    wait_until(lambda: read_inbox(laptop) == ["42"])
    wait_until(
        lambda: [turn["outcome"] for turn in read_log(laptop, "flaky")] == ["failed", "done"]
    )


def test_killed_turn_is_repeated_after_its_command_has_been_ended(laptop: Account) -> None:
    """CAUSE-2."""
    command, runner = start_slow_turn(laptop)
    runner.kill()
    wait_until(lambda: not is_running(runner))
    laptop("tick")
    wait_until(lambda: read_inbox(laptop) == ["42"])
    assert not is_running(command)


@pytest.mark.parametrize("stop", [("halt",), ("agent", "pause", "--all")])
def test_stopped_turn_is_repeated_after_the_resumption(
    laptop: Account, stop: tuple[str, ...]
) -> None:
    """CAUSE-6."""
    command, runner = start_slow_turn(laptop)
    laptop(*stop)
    wait_until(lambda: not is_running(command) and not is_running(runner))
    laptop("tick")
    assert [turn["outcome"] for turn in read_log(laptop, "slow")] == ["failed"]
    laptop(*(["resume"] if stop == ("halt",) else ["agent", "resume", "slow"]))
    laptop("tick")
    wait_until(lambda: read_inbox(laptop) == ["42"])


def test_exit_code_75_pauses_the_agent_and_sets_nothing_aside(laptop: Account) -> None:
    add_agent(laptop, "limited", "--run", "echo quota >&2; exit 75")
    laptop.run(["send", "limited", "Hello", "--wait", "answer", "--timeout", "0.1"])
    wait_until(lambda: laptop("agent", "list", "--json").json[0]["state"] == "paused")
    [agent] = laptop("agent", "list", "--json").json
    assert ("quota" in agent["reason"], agent["failed_requests"]) == (True, 0)


def test_wait_for_an_answer_names_the_approval_that_delays_it(laptop: Account) -> None:
    # A call in the second turn would be a second approval, with a warning of its own.
    command = "mkdir called && peer call shop POST /refunds; echo NO_REPLY"
    directory = add_agent(laptop, "clerk", "--run", command)
    with (directory / "agent.toml").open("a") as definition:
        definition.write('[connections.shop]\nurl = "http://127.0.0.1:9"\n')
    assert "--max-turns" in laptop("agent", "add", "clerk", "--budget", "1", "--yes").stderr
    laptop("send", "clerk", "Refund it.", "--kind", "question")
    laptop("tick", "--all")
    [approval] = wait_until(lambda: laptop("approve", "--json").json)
    result = laptop.run(["send", "clerk", "Is it done?", "--wait", "answer", "--timeout", "0.5"])
    assert result.stderr.count(f"{approval['summary']}, which may delay the answer") == 1


def test_guest_starts_no_turn_and_its_text_reaches_none(laptop: Account, tmp_path: Path) -> None:
    """CAUSE-1."""
    directory = add_agent(
        laptop, "assistant", "--run", 'cat - "$PEER_TURN" >> seen; peer inbox >> seen'
    )
    code = laptop("member", "invite", "visitor", "--json").json["code"]
    guest = {"HOME": str(tmp_path / "visitor")}
    laptop("join", str(tmp_path / "net"), "--code", code, "--every", "never", env=guest)
    laptop("tick")
    for command in (("send", "assistant"), ("knowledge", "add"), ("message", "alert")):
        laptop(*command, "GUEST TEXT", env=guest)
    laptop("tick")
    assert read_log(laptop, "assistant") == []
    laptop("send", "assistant", "OWNER TEXT")
    laptop("tick")
    wait_until(lambda: [turn["outcome"] for turn in read_log(laptop, "assistant")] == ["done"])
    assert "GUEST TEXT" not in (directory / "seen").read_text()
    assert laptop("agent", "list", "--json").json[0]["guest_messages"] == 1


def test_machine_runs_a_bounded_number_of_turns(laptop: Account) -> None:
    names = [f"agent{number}" for number in range(MAX_RUNNING_TURNS + 1)]
    for name in names:
        add_agent(laptop, name, "--run", "until [ -e ../go ]; do sleep 0.1; done; echo ok")
    laptop("send", ",".join(names), "Go?", "--kind", "question")
    laptop("tick")
    states = [agent["state"] for agent in laptop("agent", "list", "--json").json]
    assert states.count("busy") == MAX_RUNNING_TURNS
    (laptop.directory / "go").touch()
    wait_until(lambda: len(read_inbox(laptop)) == len(names))


def test_failed_turn_is_repeated_without_a_further_tick(laptop: Account) -> None:
    add_agent(laptop, "flaky", "--run", "[ -e failed ] && echo 42 || { touch failed; exit 1; }")
    laptop("send", "flaky", "What is it?", "--kind", "question")
    laptop("tick")
    wait_until(lambda: read_inbox(laptop) == ["42"])


def test_cancelled_turn_stops_and_is_not_repeated(laptop: Account) -> None:
    """CAUSE-10."""
    command, _ = start_slow_turn(laptop)
    assert laptop("agent", "cancel", "slow", "--json").json["turn"] == 1
    assert not is_running(command)
    laptop("agent", "resume", "slow")
    laptop("tick")
    assert [turn["outcome"] for turn in read_log(laptop, "slow")] == ["failed"]
    assert [message["auto"] for message in laptop("inbox", "--json").json] == [True]
    laptop("agent", "cancel", "slow", code=3)


def test_turns_that_wait_for_a_teammate_leave_it_a_slot(laptop: Account) -> None:
    names = [f"agent{number}" for number in range(MAX_RUNNING_TURNS)]
    add_agent(laptop, "research", "--run", "echo 14")
    for name in names:
        add_agent(laptop, name, "--run", "peer send research Price --wait answer >&2 && echo ok")
    laptop("send", ",".join(names), "Go?", "--kind", "question")
    laptop("tick")
    wait_until(lambda: read_inbox(laptop) == ["ok"] * len(names))
    assert len(read_log(laptop, names[0])) == 1, "an answer that the turn has read wakes nothing"
