"""Every message and turn belongs to one request (WEB-13), whose trace marks its gaps (WEB-14)."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer import Turn
from peer.agents.connections.calls import MAX_RECORDED_READS
from peer.agents.definition.config import Connection, Routine
from peer.agents.live.steering import Steering
from peer.agents.requests.board import load_board
from peer.agents.requests.models import RequestTrace
from peer.agents.requests.tree import trace_request
from peer.agents.routines.runs import run_by_hand
from peer.interfaces.conversation import send_to_agent
from peer.membership.stewards.describe import format_key_fingerprint
from peer.trust.approvals.decisions import decide, list_pending
from tests.support import homes
from tests.support.agent_machines import create_laptop
from tests.support.turns import OWNER, AcceptingService, Team

pytestmark = pytest.mark.costly


@pytest.fixture(autouse=True)
def _start_no_process(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peer.interfaces.conversation.tick_unattended_agents", lambda host: None)


def list_traces(team: Team) -> list[RequestTrace]:
    """Return the traces without a parent, oldest first, after comparing all with the board."""
    traces = {}
    for request in load_board(team[OWNER], include_finished=True).requests:
        trace = trace_request(team[OWNER], request.id[:8])
        assert trace is not None
        assert (trace.id, trace.state, trace.cost) == (request.id, request.state, request.cost)
        traces[trace.id] = trace
    roots = [trace for trace in traces.values() if trace.parent is None]
    turns = []
    for trace in roots:
        ids = {trace.id, *(span.request or span.id for span in trace.root.walk())}
        for span in trace.root.walk():
            if span.kind == "turn":
                turns.append((span.actor, int(span.id)))
            elif span.to:
                assert trace_request(team[OWNER], span.id[:8]) in map(traces.get, ids & {*traces})
    taken = [(name, turn.id) for name in team.functions for turn in team.list_turns(name)]
    assert sorted(turns) == sorted(taken)
    return roots


def list_texts(trace: RequestTrace) -> list[str]:
    return [span.text for span in trace.root.walk() if span.kind == "message"]


def pass_on(turn: Turn, to: str) -> str:
    if turn.open_questions:
        return "Settled."
    turn.ask(to, "Can you refund it?")
    return ""


def test_question_through_two_agents_and_an_approval_is_one_request(make_team) -> None:
    team = make_team(
        clerk=lambda turn: pass_on(turn, "books"),
        books=lambda turn: turn.call("shop", "POST", "/refunds"),
    )
    team.services["shop"] = AcceptingService()
    team.configure("books", connections=(Connection(name="shop", url="https://shop.test"),))
    send_to_agent(team[OWNER], "clerk", "It broke.")
    team.run(2)
    [waiting] = list_traces(team)
    assert [span.kind for span in waiting.root.walk() if span.state == "needs you"] == ["call"]
    decide(team[OWNER], list_pending(team[OWNER])[0], approve=True)
    team.run(3)
    for name in team.functions:
        homes.charge_last_turn(team[name], "stub", 10, 250_000)
    [trace] = list_traces(team)
    assert list_texts(trace) == ["It broke.", "Can you refund it?", "Refunded.", "Settled."]
    assert (trace.state, trace.turn_count, trace.cost, trace.is_complete) == ("done", 4, 0.5, True)
    [call] = trace.root.children[0].children[0].children[0].children
    assert (call.kind, call.result, call.duration_ms) == ("call", "Refunded.", 20_000)


def test_reads_are_listed_up_to_a_limit(make_team) -> None:
    paths = [f"/orders/{number}" for number in range(MAX_RECORDED_READS + 5)]
    team = make_team(clerk=lambda turn: "".join(turn.call("shop", "GET", path) for path in paths))
    team.services["shop"] = AcceptingService()
    team.configure("clerk", connections=(Connection(name="shop", url="https://shop.test"),))
    send_to_agent(team[OWNER], "clerk", "Check the orders.")
    team.run(2)
    [trace] = list_traces(team)
    *reads, _ = [span for span in trace.root.walk() if span.kind == "read"]
    assert [span.title.split()[1] for span in reads] == paths[:MAX_RECORDED_READS]


def test_chat_has_a_request_for_each_message_but_not_for_an_answer(make_team) -> None:
    team = make_team(clerk=lambda turn: pass_on(turn, OWNER))
    for text in ("It broke.", "Yes.", "Another broke."):
        send_to_agent(team[OWNER], "clerk", text)
        team.run(2)
    first, second = list_traces(team)
    assert list_texts(first) == ["It broke.", "Can you refund it?", "Yes.", "Settled."]
    assert (first.state, second.state) == ("done", "waiting")


def test_steering_message_is_a_step_of_its_turn(make_team, tmp_path: Path) -> None:
    def work(turn: Turn) -> str:
        team.configure("clerk", engines=("claude",))
        send_to_agent(team[OWNER], "clerk", "Only the blue ones.")
        team.network.tick("clerk")
        Steering(team["clerk"], str(tmp_path), str(tmp_path)).begin_process()
        return "Three."

    team = make_team(clerk=work)
    send_to_agent(team[OWNER], "clerk", "Count the teapots.")
    team.run()
    [trace] = list_traces(team)
    assert list_texts(trace) == ["Count the teapots.", "Only the blue ones.", "Three."]


def test_repeated_routine_shows_its_replayed_message_once(make_team) -> None:
    def report(turn: Turn) -> str:
        turn.send(f"{OWNER},books", "Counting.")
        assert len(team.briefings["clerk"]) > 1
        return "14 orders."

    team = make_team(clerk=report, books=lambda turn: None)
    team.configure("clerk", routines=(Routine(name="morning", text="Report."),))
    run_by_hand(team["clerk"], "morning", b"")
    team.run(3, 120_000)
    trace, note = list_traces(team)
    assert note.id in [span.request for span in trace.root.walk()]
    assert (trace.root.kind, trace.state, trace.turn_count) == ("routine", "done", 2)
    assert [turn.state for turn in trace.root.children] == ["failed", "done"]
    assert list_texts(trace) == ["Counting.", "Counting.", "14 orders."]


def test_batch_and_reply_are_inputs_of_one_request(make_team) -> None:
    team = make_team(clerk=lambda turn: "Booked.")
    first, _ = team.api().send("clerk", ["One is sold.", "And another."]).ids
    team.run(2)
    send_to_agent(team[OWNER], "clerk", "It was returned.", reply_to=first)
    team.run(2)
    [trace] = list_traces(team)
    assert [span.kind for span in trace.root.children] == ["message", "turn", "message", "turn"]


def test_question_to_the_team_names_the_request_of_its_expert(make_team) -> None:
    team = make_team(clerk=lambda turn: pass_on(turn, "all"), books=lambda turn: "Yes.")
    team.configure("books", role="Can refund orders")
    team.run()
    send_to_agent(team[OWNER], "clerk", "It broke.")
    team.run(6, 60_000)
    expert, trace = sorted(list_traces(team), key=lambda each: each.agents)
    assert list_texts(trace) == ["It broke.", "Can you refund it?", "Yes.", "Settled."]
    assert [span.request for span in trace.root.walk() if span.request] == [expert.id]
    assert (expert.agents, expert.state, expert.is_complete) == (("books",), "done", True)


def test_deleted_message_leaves_its_turn_with_a_gap(make_team) -> None:
    team = make_team(clerk=lambda turn: "Done.")
    [asked] = send_to_agent(team[OWNER], "clerk", "Count.").ids
    team.run(2)
    for name in (OWNER, "clerk"):
        homes.delete_item(team[name], asked)
    [trace] = list_traces(team)
    assert (trace.turn_count, trace.is_complete) == (1, False)


def test_agent_of_another_owner_shows_only_its_answer(tmp_path: Path, monkeypatch) -> None:
    laptop = create_laptop(tmp_path, monkeypatch)
    other = laptop.invite("supplier", "--squad", "trade")
    other.add_agent("sales")
    with other.open("sales") as sales:
        fingerprint = format_key_fingerprint(sales.identity.key)
    laptop("member", "admit", "sales", "--fingerprint", fingerprint)
    [asked] = laptop("send", "sales", "Any boxes?", "--kind", "question", "--json").json["ids"]
    other("tick")
    other("message", "reply", asked, "Yes.", "--as", "sales")
    laptop("tick")
    request = laptop("message", "trace", asked, "--json").json["request"]
    assert (request["turn_count"], request["is_complete"]) == (0, False)
    assert [span["text"] for span in request["root"]["children"]] == ["Yes."]
