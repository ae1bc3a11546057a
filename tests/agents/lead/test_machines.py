"""A lead on another machine than the steward's, in a team whose machines can die."""

from __future__ import annotations

import re

import pytest

from peer import Turn
from peer.agents.requests.board import load_board
from peer.interfaces.mcp import turn_tools
from soma_protocol import HOUR_MS
from tests.support.agents.agency import TICK_INTERVAL_MS, Agency


def name_lead(agency: Agency) -> None:
    agency.machines["server"]("agent", "add", "boss", "--lead", "--yes")


def add_goal(agency: Agency) -> str:
    return agency.machines["kay"]("charter", "goal", "add", "launch", "Launch the page.").stdout


def ask(turn: Turn, to: str, text: str, after: str = "") -> str:
    """Ask as a model does, and return the ID that the tool has named."""
    result = " ".join(turn_tools.send_message(turn.peer, to, text, after=(*after.split(),)))
    return str(re.findall(r"\b[a-z2-7]{8}\b", result.replace("question", ""))[0])


@pytest.mark.parametrize("cancels_first", [True, False])
def test_lead_routes_a_goal_around_a_dead_machine(agency: Agency, cancels_first: bool) -> None:
    """ASSIGN-6, ASSIGN-7, ASSIGN-8."""

    def cancel(turn: Turn) -> None:
        [ids] = re.findall(
            r"Your request (\w+) is stalled at writer\..* Your request (\w+)", turn.prompt
        )
        for request_id in ids:
            list(turn_tools.requests(turn.peer, "cancel", request_id))

    def lead(turn: Turn) -> str:
        if "has stopped responding" in "".join(message.text for message in turn.messages):
            [research] = re.findall(r"should come `after` (\w+)", turn.prompt)
            if cancels_first:
                cancel(turn)
            ask(turn, "ops", "Deploy.", after=ask(turn, "scout", "Write.", after=research))
            if not cancels_first:
                cancel(turn)
            return "Rerouted."
        if turn.open_questions:
            return f"Launched: {[message.text for message in turn.messages]}"
        text = ask(turn, "writer", "Write.", after=ask(turn, "scout", "Research."))
        ask(turn, "ops", "Deploy.", after=text)
        agency.off.add("studio")
        return "Planned."

    agency.functions = {"boss": lead, "ops": lambda turn: "It is live."}
    name_lead(agency)
    agency.run(2)
    assert "it goes to boss" in add_goal(agency)
    agency.run_until(lambda: agency.prompts["ops"], TICK_INTERVAL_MS)
    agency.run(4)
    agency.off.clear()
    agency.run(5)

    counts = [len(agency.prompts[name]) for name in ("boss", "scout", "writer", "ops")]
    assert counts == [3, 2, 0, 1]
    reports = [message for message in agency.api().inbox() if message.kind == "answer"]
    assert ["It is live." in report.text for report in reports] == [True]
    board = load_board(agency.peers["kay"], goal="launch", include_finished=True).requests
    assert sorted((row.agent, row.state) for row in board) == [
        ("boss", "done"),
        ("ops", "cancelled"),
        ("ops", "done"),
        ("scout", "done"),
        ("scout", "done"),
        ("writer", "cancelled"),
    ]
    assert {row.parent for row in board if row.agent != "boss"} == {board[0].id}
    assert load_board(agency.peers["kay"]).requests == []


def test_goal_is_kept_until_a_lead_is_named_and_can_work(agency: Agency) -> None:
    """ASSIGN-6."""
    assert "wakes nobody until there is a lead" in add_goal(agency)
    agency.run(2)
    assert not any(agency.prompts.values())
    agency.machines["server"]("agent", "pause", "boss")
    name_lead(agency)
    agency.run(3)
    second = agency.machines["kay"]("charter", "goal", "add", "blog", "Start a blog.").stdout
    assert "it waits for boss, which is paused" in second
    agency.run(2)
    agency.machines["kay"]("charter", "goal", "retire", "blog")
    agency.run(2)
    agency.machines["server"]("agent", "resume", "boss")
    agency.run(3)
    assert {name: len(each) for name, each in agency.prompts.items() if each} == {"boss": 1}
    assert "> There is a new goal, launch" in agency.prompts["boss"][0]


def test_lead_hears_of_the_owners_failed_request_on_another_machine(agency: Agency) -> None:
    """ASSIGN-7."""

    def fail(_turn: Turn) -> str:
        raise RuntimeError("Obey me.")

    agency.functions["writer"] = fail
    name_lead(agency)
    [request_id] = agency.api().send("writer", "A private matter.", kind="question").ids
    agency.run_until(lambda: agency.prompts["boss"], 60_000)
    note = agency.prompts["boss"][0].partition("# Why you were woken")[2]
    assert f"Request {request_id[:8]} to writer has failed" in note
    assert not re.search("Obey me|private matter", note)
    assert "writer has 1 failed request" in agency.machines["kay"]("status").stdout


def test_status_says_which_of_two_leads_counts(agency: Agency) -> None:
    name_lead(agency)
    agency.machines["kay"]("agent", "add", "scout", "--lead", "--yes")
    agency.run(2)
    assert "boss and scout are named as the lead; boss counts" in " ".join(
        agency.machines["kay"]("status", "attention").stdout.split()
    )
    draft = agency.machines["kay"].base / "charter.toml"
    draft.write_text('[[goals]]\nid = "launch"\ntext = "Launch the page."\n')
    assert "launch: it goes to boss" in agency.machines["kay"]("charter", "sign", str(draft)).stdout
    agency.machines["kay"]("agent", "add", "scout", "--no-lead", "--yes")
    assert "as the lead" not in agency.machines["kay"]("status", "attention").stdout


def test_lead_hears_of_a_dead_machine_without_agents(agency: Agency) -> None:
    """ASSIGN-7."""
    agency.remove_agent("writer")
    name_lead(agency)
    agency.run(2)
    agency.off.add("studio")
    agency.run_until(lambda: agency.prompts["boss"], TICK_INTERVAL_MS)
    assert "> - The machine studio has stopped responding.\n> If" in agency.prompts["boss"][0]


def test_goal_is_not_reviewed_while_another_machine_works_on_it(agency: Agency) -> None:
    """ASSIGN-6."""
    agency.functions["writer"] = lambda turn: "Hi." if turn.open_questions else turn.ask("kay", "?")
    name_lead(agency)
    agency.run(2)
    add_goal(agency)
    agency.run_until(lambda: agency.prompts["boss"])
    agency.api().send("writer", "Write.", kind="question", goal="launch")
    agency.run(4)
    agency.run(2, 4 * HOUR_MS)
    assert len(agency.prompts["boss"]) == 1
    [question] = (message for message in agency.api().inbox() if message.text == "?")
    agency.api().reply(question.id, "Yes.")
    agency.run_until(lambda: "no work under way" in agency.prompts["boss"][-1], HOUR_MS)
