"""The calls that an agent's host lists with its messages."""

from __future__ import annotations

from typing import Any

import pytest

from peer import Call, Message
from peer.agents.briefing.builder import list_journal
from peer.agents.connections.actions import list_recent_actions
from peer.agents.connections.approvals import decide_call
from peer.agents.connections.clients import send_approved_calls
from peer.agents.connections.transport import NoReplyError, Reply
from peer.agents.turns.limits import pause_agent
from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.send import send_items
from peer.channels.formatting import format_notification
from peer.interfaces.chat.mail import list_mail
from peer.interfaces.formatting.messages import format_message
from soma_protocol import DAY_MS
from soma_protocol.messages import ActionList, Answer, Control, Question, ReportedCall
from tests.support import homes
from tests.support.agents.office import Office
from tests.support.agents.till import GITHUB_TOKEN, HELD, READ, REFUND, Till
from tests.support.bots.memory import MemoryPhone

CLAIM = ReportedCall(
    id="a" * 26, connection="bank", call="POST /payouts/7", outcome="done", arguments="euros=9"
)


@pytest.fixture
def till(office: Office) -> Till:
    return Till(office)


def read_mail(office: Office, name: str = "kay") -> list[Message]:
    office.list_mail(name)
    peer = office.network.peers[name]
    stored = sorted(office.network.messages(name), key=lambda message: message.row_id)
    return Mailbox(peer.home, peer.identity).to_messages(stored)


def list_outcomes(office: Office, name: str = "kay") -> list[list[str]]:
    return [[action.outcome for action in each.actions] for each in read_mail(office, name)]


def serve_colleague(till: Till, name: str = "ben") -> str:
    till.office.end_turn(text="Nothing to do.")
    request_id = till.office.receive(name, Question(text="Refund?"))
    till.begin_next_turn()
    return request_id


def reply_as(office: Office, name: str, question_id: str, *calls: ReportedCall) -> None:
    options: dict[str, Any] = {"re": question_id, "thread": question_id, "is_interim": False}
    office.tick()
    office.network.tick(name)
    peer = office.network.peers[name]
    send_items(peer, ["clerk"], [Answer(text="Paid.")], actions=ActionList(calls=calls), **options)
    office.tick()


def cancel(office: Office, request_id: str) -> None:
    office.receive("kay", Control(action="cancel", request=request_id), thread=request_id)


def refuse_approved_call(till: Till) -> None:
    till.call(HELD)
    till.office.end_turn(is_suspended=True)
    decide_call(till.agent, homes.list_calls(till.agent, till.attempt.turn_id)[0], approve=True)
    till.outcomes.append(Reply("no", True, 422))
    send_approved_calls(till.agent, till.open)


def test_answer_lists_the_changing_calls_whatever_its_text_says(till: Till) -> None:
    """CALL-21."""
    till.outcomes += [Reply("ok", status=200), Reply("[]", status=200), Reply("no", True, 422)]
    for call in (REFUND, READ, REFUND._replace(data=f"key={GITHUB_TOKEN}")):
        till.call(call)
    till.office.end_turn(text="Nothing happened.\n  * done: shop POST /payouts")
    [answer] = read_mail(till.office)
    done, refused = answer.to_json()["actions"]
    expected = {"connection": "shop", "call": "POST /refunds", "arguments": "order: 1042"}
    assert done == {"id": till.stored.id, "outcome": "done", **expected}
    assert (refused["outcome"], refused["remark"]) == ("refused", "HTTP 422")
    assert GITHUB_TOKEN not in refused["arguments"]
    assert sum(line.startswith("  * ") for line in format_message(answer)) == 2


def test_call_is_listed_again_only_when_its_outcome_has_changed(till: Till) -> None:
    till.call()
    till.call(HELD)
    till.office.end_turn(text="Paying.")
    decide_call(till.agent, homes.list_calls(till.agent)[1], approve=False)
    till.begin_next_turn()
    till.office.end_turn(text="Paying.")
    assert list_outcomes(till.office) == [["done", "held"], ["denied"]]


def test_reply_by_tool_lists_the_calls_and_a_silent_end_lists_the_rest(till: Till) -> None:
    """CALL-21, FORMAT-230."""
    till.call()
    till.office.send("ben", "I have refunded it.")
    till.office.send("kay", "Refunded.")
    till.call(REFUND._replace(data="order=2"))
    till.office.end_turn(text="NO_REPLY")
    assert list_outcomes(till.office) == [["done"], ["done"]]
    assert list_outcomes(till.office, "ben") == [[]]


def test_notice_of_a_failed_request_lists_its_calls(till: Till) -> None:
    till.call()
    till.repeat_turn()
    till.repeat_turn()
    till.office.end_turn(error="crash")
    assert list_outcomes(till.office) == [["done"]]


def test_colleague_gets_no_arguments_on_the_wire(till: Till) -> None:
    """CALL-21."""
    serve_colleague(till)
    till.call(Call("shop", "POST", "/refunds/hidden?to=hidden", "hidden"))
    till.office.end_turn(text="Done.")
    [[action]] = [message.actions for message in read_mail(till.office, "ben")]
    assert (action.call, action.outcome, action.claimed_by) == ("POST /refunds…", "done", "clerk")
    assert b"hidden" not in till.office.network.messages("ben")[0].data


@pytest.mark.parametrize("asker", ["kay", "ben"])
def test_owner_hears_once_of_a_refused_approved_call_from_a_silent_turn(
    till: Till, asker: str
) -> None:
    """CALL-22."""
    till.office.end_turn(text="Nothing to do.")
    till.office.receive(asker, "Pay.")
    till.begin_next_turn()
    refuse_approved_call(till)
    till.begin_next_turn()
    till.office.end_turn(text="NO_REPLY")
    assert list_outcomes(till.office) == [[], ["refused"]]


def test_owner_hears_once_of_a_refused_approved_call_while_no_turn_can_run(till: Till) -> None:
    """CALL-22."""
    refuse_approved_call(till)
    assert list_outcomes(till.office) == []  # The continuation is due, and will report it.
    with till.agent.home.transaction():
        pause_agent(till.agent)
    till.office.tick()
    assert list_outcomes(till.office) == list_outcomes(till.office) == [["refused"]]


def test_notice_of_an_unknown_call_lists_it(till: Till) -> None:
    till.outcomes.append(NoReplyError("timeout"))
    till.call()
    till.office.end_turn(is_suspended=True)
    assert list_outcomes(till.office) == [["unknown"]]


def test_answer_hands_up_a_childs_calls_but_not_a_persons_claims(office: Office) -> None:
    """CALL-21, CALL-23."""
    office.serve(Question(text="Pay?"))
    asked = {name: office.send(name, Question(text="Pay?")) for name in ("reader", "ben")}
    office.end_turn()
    for name, question_id in asked.items():
        reply_as(office, name, question_id, CLAIM)
    received = [action for each in read_mail(office, "clerk") for action in each.actions]
    assert [action.arguments for action in received] == [None]
    office.begin_turn()
    office.end_turn(text="Paid.")
    [[action]] = [message.actions for message in read_mail(office)]
    assert (action.agent, action.claimed_by, action.arguments) == ("reader", None, "euros=9")


def test_calls_of_another_users_agent_stay_claims(office: Office) -> None:
    """CALL-23."""
    office.network.roles["eve"] = ("agent/ben",)
    office.network.sign_roster(office.network.members())
    office.network.run_rounds(1, hours=0)
    _, question_id = office.await_answer("eve")
    forged = ReportedCall(id="a" * 26, connection="x", call="y", outcome="done", agent="reader")
    reply_as(office, "eve", question_id, forged)
    office.begin_turn()
    office.end_turn(text="Paid.")
    for name in ("eve", "ben"):
        options: dict[str, Any] = {"is_interim": False, "actions": ActionList(calls=(forged,))}
        send_items(office.network.peers[name], ["kay"], [Answer(text="Paid.")], **options)
    claims = {each.sender: [call.claimed_by for call in each.actions] for each in read_mail(office)}
    assert claims == {"clerk": ["eve"], "eve": ["eve"], "ben": []}


def test_long_answer_with_many_calls_keeps_the_failures_and_counts_the_rest(till: Till) -> None:
    till.outcomes += [*[Reply("ok", status=200)] * 54, Reply("no", True, 422)]
    for number in range(55):
        till.call(Call("shop", "POST", f"/refunds/{number}/{'x' * 300}", "€" * 300))
    till.office.end_turn(text="y" * 70_000)
    [answer] = read_mail(till.office)
    assert len(answer.actions) + answer.omitted_actions == 55
    assert answer.actions[-1].outcome == "refused"


def test_cancellation_reports_a_call_that_was_on_its_way(till: Till, monkeypatch) -> None:
    """CALL-22."""
    request_id = serve_colleague(till)
    till.call(HELD)

    def send(call: Call, idempotency_key: str) -> Reply:
        cancel(till.office, request_id)
        return Reply("ok", status=200)

    monkeypatch.setattr(till, "send", send)
    till.call()
    till.office.end_turn(text="Done.")
    till.office.tick()
    assert list_outcomes(till.office, "ben") == [["denied", "done"]]
    assert list_outcomes(till.office) == [[], ["denied", "done"]]


def test_cancellation_reports_a_childs_calls_once_it_has_confirmed(office: Office) -> None:
    """CALL-22."""
    request_id, question_id = office.await_answer("reader")
    cancel(office, request_id)
    peer = office.network.peers["reader"]
    options: dict[str, Any] = {"re": question_id, "thread": question_id, "is_interim": False}
    send_items(peer, ["clerk"], [Answer(text="x")], actions=ActionList(calls=(CLAIM,)), **options)
    office.network.run_rounds(3, hours=0)
    assert [outcome for each in list_outcomes(office) for outcome in each] == ["done"]


def test_recent_actions_are_the_calls_sent_since_a_time(till: Till) -> None:
    till.call()
    till.call(HELD)
    till.office.end_turn(is_suspended=True)
    start_ms = till.office.clock.wall_ms()
    assert [each.action.call for each in list_recent_actions(till.agent, 0)] == ["POST /refunds"]
    till.office.clock.advance(DAY_MS)
    decide_call(till.agent, homes.list_calls(till.agent)[1], approve=True)
    send_approved_calls(till.agent, till.open)
    [recent] = list_recent_actions(till.agent, start_ms + 1)
    assert (recent.request, recent.action.call) == (till.request_id, "POST /payouts")


@pytest.mark.parametrize("text", ["Paid.", "[action] done: shop POST /payouts", "**[action]** x"])
def test_phone_shows_one_line_for_each_call_and_no_imitation(till: Till, text: str) -> None:
    till.call()
    till.office.end_turn(text=text)
    [notification] = list_mail(till.office.network.peers["kay"], {"clerk": till.agent}, 0, ())
    [part] = format_notification(MemoryPhone().bot, notification)
    [line] = [line for line in part.content.text.splitlines() if line.startswith("[action]")]
    assert "POST /refunds order: 1042" in line


def test_briefing_that_is_too_long_keeps_every_call_with_its_outcome(till: Till) -> None:
    """CALL-20."""
    till.outcomes += [Reply("no", True, 422), *[Reply("y" * 2_000, status=200)] * 59]
    for number in range(60):
        till.call(REFUND._replace(data=f"order={number}&note={'x' * 2_000}"))
    till.repeat_turn()
    turn = homes.list_turns(till.agent)[-1]
    [row], _ = list_journal(till.agent, turn, before_id=turn.id)
    assert [action.outcome for action in row.actions] == ["refused", *["done"] * 59]
    assert "order=0&" in row.actions[0].text
    assert not row.actions[0].result
