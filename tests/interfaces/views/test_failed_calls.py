"""A call that has not succeeded needs the owner's attention on each machine."""

from __future__ import annotations

from contextlib import suppress

import pytest

from peer import CallError, Peer
from peer.agents.connections.approvals import decide_call
from peer.agents.connections.clients import send_approved_calls
from peer.agents.connections.transport import NoReplyError, Reply
from peer.home.action_item import ActionItem
from peer.home.caller import UNREGISTERED, Caller
from peer.interfaces.views.action_items import list_action_items
from soma_protocol.messages import Control, Question
from soma_protocol.records import replace
from tests.agents.conftest import make_team
from tests.support import homes
from tests.support.agents.office import Office
from tests.support.agents.till import HELD, REFUND, SHOP, Till
from tests.support.colleagues import open_office
from tests.support.turns import OWNER, AcceptingService
from tests.support.web_client import WebClient

__all__ = ["make_team", "open_office"]


def list_failures(peer) -> list[ActionItem]:
    return [item for item in list_action_items(peer) if item.kind == "failed_call"]


def count_failures(office: Office) -> list[int]:
    office.network.run_rounds(2, hours=0)
    return [len(list_failures(office.network.peers[name])) for name in ("kay", "desk")]


def refuse_approved_call(till: Till, reply: Reply | Exception | None = None) -> None:
    till.call(HELD)
    till.office.end_turn(is_suspended=True)
    decide_call(till.agent, homes.list_calls(till.agent, till.attempt.turn_id)[0], approve=True)
    till.outcomes.append(reply or Reply("no", True, 422))
    send_approved_calls(till.agent, till.open)


@pytest.mark.parametrize("asker", ["kay", "ben", "session"])
@pytest.mark.parametrize("text", ["All paid.", "NO_REPLY"])
def test_refusal_needs_attention_on_each_machine_until_it_is_read_on_one(
    asker: str, text: str
) -> None:
    """CALL-24."""
    till = Till(office := Office())
    kay = office.network.peers["kay"]
    if asker != "kay":
        office.end_turn(text="Nothing to do.")
        if asker == "session":
            session = replace(kay, caller=Caller(UNREGISTERED, program="claude"))
            Peer.from_local(session).send("clerk", "Pay?", kind="question")
        else:
            office.receive(asker, Question(text="Pay?"))
        till.begin_next_turn()
    refuse_approved_call(till)
    till.begin_next_turn()
    office.end_turn(text=text)
    assert count_failures(office) == [1, 1]
    [item] = list_failures(kay)
    assert item.needs_user
    assert "POST /payouts" in item.text
    desk = Peer.from_local(office.network.peers["desk"])
    desk.mark_read([desk.message(item.subject)])
    assert count_failures(office) == [0, 0]


@pytest.mark.parametrize(
    ("status", "next_call", "count"),
    [(402, "", 1), (429, "", 1), (402, "order=2", 1), (402, REFUND.data, 0), (422, "order=2", 1)],
)
def test_silent_turns_refused_call_under_a_rule_needs_attention_unless_it_is_repeated(
    status: int, next_call: str, count: int
) -> None:
    """CALL-22, CALL-24."""
    till = Till(office := Office())
    office.end_turn(text="Nothing to do.")
    office.receive("kay", "Refund it.")
    till.begin_next_turn()
    till.outcomes.append(Reply("no", True, status))
    till.call()
    if next_call:
        till.call(REFUND._replace(data=next_call))
    office.end_turn(text="NO_REPLY")
    assert count_failures(office) == [count, count]


def test_refused_call_under_a_rule_needs_no_attention_if_a_colleague_is_told() -> None:
    """CALL-22."""
    till = Till(office := Office())
    office.end_turn(text="Nothing to do.")
    office.receive("ben", Question(text="Refund?"))
    till.begin_next_turn()
    till.outcomes.append(Reply("no", True, 402))
    till.call()
    till.repeat_turn()
    office.end_turn(text="It has failed.")
    assert (count_failures(office), till.count_notices()) == ([0, 0], 0)


@pytest.mark.parametrize(("text", "count"), [("It has failed.", 0), ("NO_REPLY", 1)])
@pytest.mark.parametrize("asked", ["clerk", "lead"])
def test_refused_call_under_a_rule_needs_attention_only_if_no_answer_lists_it(
    make_team, asked: str, text: str, count: int
) -> None:
    """CALL-22, CALL-24."""

    class Refusing(AcceptingService):
        def send(self, call, idempotency_key: str) -> Reply:
            return Reply("no", True, 402)

    def refund(turn) -> str:
        with suppress(CallError):
            turn.call("shop", "POST", "/refunds")
        return text if asked == "clerk" else "It has failed."

    def delegate(turn) -> str:
        if not homes.list_calls(team["clerk"]):
            turn.ask("clerk", "Refund it.")
            return "NO_REPLY"
        return text

    team = make_team(clerk=refund, lead=delegate)
    team.configure("clerk", connections=(SHOP,))
    team.services["shop"] = Refusing()
    team.api().send(asked, "Refund it.")
    for _ in range(4):
        team.run()
    assert [call.outcome for call in homes.list_calls(team["clerk"])] == ["refused"]
    assert len(list_failures(team[OWNER])) == count


def test_refusal_is_reported_although_the_next_turn_takes_long() -> None:
    """CALL-22, CALL-24."""
    till = Till(office := Office())
    refuse_approved_call(till)
    till.begin_next_turn()
    office.tick(60_000)
    assert count_failures(office) == [1, 1]


def test_unknown_call_of_a_cancelled_request_needs_attention() -> None:
    """CALL-24."""
    till = Till(office := Office())
    refuse_approved_call(till, NoReplyError("timeout"))
    office.receive("kay", Control(action="cancel", request=till.request_id), thread=till.request_id)
    assert count_failures(office) == [1, 1]


@pytest.mark.costly
@pytest.mark.parametrize("repeat", ["same", "other"])
def test_only_the_same_call_replaces_a_refused_one(open_office, repeat: str) -> None:
    """CALL-24."""
    office = open_office()
    shop, replies = office.shop, [Reply("no", True, 422), Reply("ok", False, 200)]
    office.send = lambda call, key: replies.pop(0)

    def pay(turn) -> str:
        with suppress(CallError):
            turn.call("shop", "POST", "/refunds", data={"order": 1})
        turn.call("shop", "POST", "/refunds", data={"order": 1 if repeat == "same" else 2})
        return "Paid."

    def approve() -> None:
        office.run(1)
        [approval] = shop.server("approve", "--json").json
        shop.server("approve", approval["id"])

    office.function = pay
    Peer.from_local(shop.kay).send("clerk", "Refund.", kind="question")
    approve()
    send_approved_calls(shop.agent, lambda connection: office)
    assert len(list_failures(shop.host)) == 1  # No message has reported it yet.
    approve()
    office.run()
    assert replies == []
    expected = int(repeat == "other")
    assert [len(list_failures(peer)) for peer in (shop.host, shop.kay)] == [expected] * 2
    assert sum("[action] refused" in each.text for each in office.owner.messages) == 1
    for screen in (shop.laptop("status").stdout, WebClient(shop.laptop).log_in().get("/")):
        assert ("a call of clerk was refused" in screen) == (repeat == "other")
