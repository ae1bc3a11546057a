"""The messages to the lead, its teammates and the owner about a broken chain of steps."""

from __future__ import annotations

from collections.abc import Callable

from peer import Turn
from peer.agents.board_rows import describe_wait
from peer.agents.requests.board import find_request, load_board
from peer.agents.requests.orders import give_order
from peer.agents.requests.tree import trace_request
from peer.interfaces.mcp import turn_tools
from tests.support.agents.agency import TICK_INTERVAL_MS, Agency

TEXT = "Write the text of the bakery's order page from the research."


def start_chain(agency: Agency, repair: Callable[[Turn], str]) -> list[str]:
    """Let the lead send four steps, of which the second goes to a dead machine."""
    ids: list[str] = []

    def lead(turn: Turn) -> str:
        if any("has stopped responding" in message.text for message in turn.messages):
            return repair(turn)
        if turn.open_questions:
            return "Report."
        steps = (("scout", "Research."), ("writer", TEXT), ("scout", "Build."), ("ops", "Deploy."))
        for name, text in steps:
            ids.append(turn.ask(name, text, after=ids[-1:]))
        agency.off.add("studio")
        return "Planned."

    agency.functions["boss"] = lead
    agency.machines["server"]("agent", "add", "boss", "--lead", "--yes")
    agency.run(2)
    agency.machines["kay"]("charter", "goal", "add", "launch", "Launch the page.")
    agency.run_until(lambda: ids)
    return ids


def count_reports(agency: Agency) -> int:
    return sum(message.text == "Report." for message in agency.api().inbox())


def list_steps(agency: Agency, step_id: str) -> dict[str, tuple[str, tuple[str, ...]]]:
    trace = trace_request(
        agency.peers["kay"], find_request(agency.peers["kay"], step_id).parent or ""
    )
    assert trace is not None
    return {span.id: (span.state, span.remarks) for span in trace.root.walk()}


def test_cancelled_step_takes_the_later_ones_along_and_all_texts_stay_true(agency: Agency) -> None:
    """ASSIGN-5, ASSIGN-8."""
    results: dict[str, str] = {}

    def repair(turn: Turn) -> str:
        results["cancel"] = " ".join(turn_tools.requests(turn.peer, "cancel", ids[1]))
        results["again"] = turn.cancel_request(ids[2]).state
        results["list"] = " ".join(turn_tools.requests(turn.peer))
        results["send"] = " ".join(turn_tools.send_message(turn.peer, "ops", TEXT, after=(ids[0],)))
        return "Rerouted."

    ids = start_chain(agency, repair)
    research, _, page, deploy = (each[:8] for each in ids)
    agency.run(2)
    [wait] = find_request(agency.peers["kay"], deploy).waiting_for
    assert describe_wait(wait) == f"request {page}"
    agency.run_until(lambda: results, TICK_INTERVAL_MS)
    agency.run_until(lambda: count_reports(agency))
    agency.run(2)

    for machine in ("server", "kay"):
        status = agency.machines[machine]("status", "--json").stdout
        assert "studio has stopped" in status or "dead_peer" in status
        assert "a message waits" not in status
    _, note, last = agency.prompts["boss"]
    assert f"come `after` {research}, which is done. Your request {page} comes after it." in note
    assert f"Your request {deploy} comes after it." in note
    assert f"also cancelled, because they come after it: {page}, {deploy}" in results["cancel"]
    assert results["again"] == "cancelled"
    assert "Goal launch: last progress" in results["list"]
    assert "its call" not in results["list"]
    assert f"request {research} is answered, and it waits only for scout" in results["send"]
    assert "Open request" not in agency.prompts["ops"][0].partition("| writer (")[2]
    assert "resembles yours" not in agency.prompts["ops"][0]
    assert "has failed" not in last.partition("# Why you were woken")[2]
    assert " to ops, which is quoted" in last.partition("# Earlier turns on this request")[2]
    assert [list_steps(agency, page)[each] for each in ids[2:]] == [("cancelled", ())] * 2
    assert "failed request" not in agency.machines["kay"]("status").stdout


def test_open_request_of_a_dead_agent_causes_no_warning_of_overlap(agency: Agency) -> None:
    start_chain(agency, lambda turn: "It can wait.")
    agency.run_until(lambda: agency.prompts["boss"][1:], TICK_INTERVAL_MS)
    agency.api().send("ops", TEXT, kind="question")
    agency.run_until(lambda: agency.prompts["ops"])
    assert "Open request" not in agency.prompts["ops"][0]
    assert "resembles yours" not in agency.prompts["ops"][0]


def test_step_that_has_failed_unstarted_ends_with_its_parent(agency: Agency) -> None:
    """ASSIGN-5."""
    kay = agency.peers["kay"]
    ids = start_chain(agency, lambda turn: "It can wait.")
    agency.off.clear()
    agency.machines["studio"]("agent", "pause", "writer")
    agency.run(4)
    give_order(kay, ids[1], "cancel")
    agency.run_until(lambda: count_reports(agency))
    agency.run(3)
    assert list_steps(agency, ids[3])[ids[3]] == ("failed", (f"request {ids[2][:8]} has failed",))
    assert "failed request" not in agency.machines["kay"]("status").stdout
    assert load_board(kay).requests == []

    for step_id in ids[2:]:
        give_order(kay, step_id, "retry")
    agency.run(5)
    assert [find_request(kay, each).state for each in ids[2:]] == ["failed"] * 2
    assert len(agency.prompts["boss"]) == 2
