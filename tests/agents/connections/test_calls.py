"""A changing call needs permission, and reaches its service at most once."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import pytest

from peer import (
    Call,
    CallError,
    CallPendingError,
    HumanNeededError,
    NotFoundError,
    Turn,
    UsageError,
)
from peer.agents.connections import calls
from peer.agents.connections.approvals import CallApprovals, list_moving_agents_with_calls
from peer.agents.connections.clients import send_approved_calls
from peer.agents.connections.permissions import covers_target
from peer.agents.connections.secrets import save_secret
from peer.agents.connections.states import compute_approval_id
from peer.agents.connections.transport import NoReplyError, NotSentError, Reply, Tool, ToolListing
from peer.agents.definition.config import Connection, Rule
from peer.agents.runner.control import cancel_turn
from peer.agents.runner.launcher import START_TIMEOUT_MS, is_tick_needed
from peer.agents.status import explain_agent, list_agents
from peer.agents.turn import TurnFunction
from peer.agents.turns.limits import pause_agent, resume_agent
from peer.home.agent_facts import list_rights
from peer.home.storage import state_keys
from peer.trust.approvals.decisions import decide, find_approval, list_approvals, list_pending
from peer.trust.approvals.store import Approval
from soma_protocol import DAY_MS
from soma_protocol.records import replace
from tests.support import homes
from tests.support.turns import OWNER, Team

REFUND = Call("shop", "POST", "/refunds", "order=1042")


class Killed(BaseException):
    """The process that makes a call has died."""


class Shop:
    """A service that records its calls, and then raises each of its `faults` once."""

    def __init__(self, team: Team, *allow: str, tools: tuple[Tool, ...] = ()) -> None:
        self.team = team
        self.calls: list[Call] = []
        self.keys: list[str] = []
        self.faults: list[BaseException] = []
        self.is_down = False
        self._tools = tools
        team.services["shop"] = self
        self.define(allow=allow)
        team.api().send("clerk", "Handle order 1042.", kind="question")

    def define(self, **fields: Any) -> None:
        address = {"mcp_command": ("shop",)} if self._tools else {"url": "https://shop.test"}
        self.team.configure("clerk", connections=(Connection(name="shop", **(address | fields)),))

    def connect(self) -> ToolListing:
        return ToolListing(self._tools)

    def send(self, call: Call, idempotency_key: str) -> Reply:
        if self.is_down:
            raise NotSentError("it is down", "start it")
        self.calls.append(call)
        self.keys.append(idempotency_key)
        if self.faults:
            raise self.faults.pop(0)
        status = 404 if call.path == "/missing" else 200
        return Reply(f"receipt {len(self.calls)} {call.data}".strip(), status == 404, status)

    def close(self) -> None:
        pass

    def list_pending(self) -> list[Approval]:
        return list_pending(self.team[OWNER])

    def list_rules(self) -> list[Approval]:
        return [each for each in list_approvals(self.team[OWNER]) if each.kind == "rule"]

    def decide(self, **options: Any) -> None:
        [request] = self.list_pending()
        options.setdefault("approve", True)
        decide(self.team[OWNER], request, **options)

    def list_answers(self) -> list[str]:
        return [text for kind, text in self.team.read_inbox() if kind == "answer"]


OpenShop = Callable[..., Shop]


@pytest.fixture
def open_shop(make_team: Callable[..., Team]) -> OpenShop:
    return lambda function, *allow, **options: Shop(make_team(clerk=function), *allow, **options)


def refund(turn: Turn, data: str = REFUND.data) -> str:
    return str(turn.call("shop", "POST", "/refunds", data=data))


def fail_after(first: TurnFunction, then: TurnFunction) -> TurnFunction:
    """Return a function whose first attempt runs `first` and fails."""

    def take_turn(turn: Turn) -> str | None:
        if turn.briefing.journal:
            return then(turn)
        with suppress(CallPendingError):
            first(turn)
        raise RuntimeError("crash")

    return take_turn


@pytest.mark.parametrize(
    ("pattern", "target", "is_matched"),
    [
        ("POST /notes", "POST /notes", True),
        ("POST /notes", "PUT /notes", False),
        ("POST /notes", "POST /notes/7", False),
        ("POST /notes", "POST /notes?delete=1", False),
        ("POST /notes*", "POST /notes/7?draft=1", True),
        ("POST /orders/*/notes", "POST /orders/7/notes", True),
        ("POST /orders/*/notes", "POST /orders/7/refund/notes", False),
        ("POST /orders/*/notes", "POST /orders/7?next=/notes", False),
        ("POST /notes*", "POST /notes/a%2Fb", False),
        ("POST /notes*", "POST /notes?next=a%2Fb", True),
        ("POST /projects/*/notes", "POST /projects/a%2Fb/notes", False),
        ("POST /projects/a%2F*/notes", "POST /projects/a%2Fb/notes", True),
        ("POST /projects/a%2F*/notes", "POST /projects/a%2Fb%2Fc/notes", False),
        ("POST /a.b", "POST /axb", False),
        ("list_*", "list_mail", True),
        ("list_*", "unlist_mail", False),
    ],
)
def test_pattern_covers_only_its_calls(pattern: str, target: str, is_matched: bool) -> None:
    """CALL-2, CALL-44."""
    call = Call("shop", *target.split())
    assert covers_target(pattern, call) is is_matched
    assert is_matched or "?" in target or not covers_target(Rule(call=pattern), call)


def test_repeated_turn_gets_the_recorded_reply_but_reads_again(open_shop: OpenShop) -> None:
    """CALL-3."""

    def work(turn: Turn) -> str:
        return f"{refund(turn)}, {refund(turn)}, {turn.call('shop', 'get', 'orders')}"

    shop = open_shop(fail_after(work, work), "POST /refunds")
    shop.team.run(3)
    read = Call("shop", "GET", "/orders")
    assert shop.calls == [REFUND, REFUND, read, read]
    assert [bool(key) for key in shop.keys] == [True, True, False, False]
    assert shop.keys[0] != shop.keys[1]
    assert shop.list_answers() == ["receipt 1 order=1042, receipt 2 order=1042, receipt 4"]


def test_later_request_makes_the_same_call_again(open_shop: OpenShop) -> None:
    shop = open_shop(refund, "POST /refunds")
    shop.team.api().send("clerk", "Once more.", kind="question")
    shop.team.run(3)
    assert shop.calls == [REFUND, REFUND]


def test_held_call_is_made_once_after_approval_and_continues_the_turn(open_shop: OpenShop) -> None:
    """CALL-2."""

    def ask_twice(turn: Turn) -> str:
        with suppress(CallPendingError):
            return refund(turn)
        return refund(turn)

    shop = open_shop(ask_twice)
    shop.team.run(3, DAY_MS)
    [request] = shop.list_pending()
    assert request.fields == {"path.1": "refunds", "order": "1042"}
    assert (shop.calls, len(shop.team.list_turns("clerk"))) == ([], 1)
    shop.decide()
    shop.team.run(3)
    assert (shop.calls, shop.list_answers()) == ([REFUND], ["receipt 1 order=1042"])
    [answer] = shop.team.briefings["clerk"][-1].messages
    assert (answer.kind, answer.text) == ("answer", "receipt 1 order=1042")
    assert answer.call is not None
    assert (answer.call.state, answer.call.status) == ("done", 200)
    assert "\n| receipt 1" in shop.team.prompts["clerk"][-1]
    assert not shop.list_rules()
    with pytest.raises(UsageError):
        decide(shop.team[OWNER], request, approve=True)


@pytest.mark.parametrize("data", [REFUND.data, "order=7"])
def test_approval_covers_neither_a_second_nor_another_call(open_shop: OpenShop, data: str) -> None:
    """CALL-2."""
    shop = open_shop(lambda turn: refund(turn) + refund(turn, data))
    shop.team.run(2)
    shop.decide()
    shop.team.run(3)
    assert (shop.calls, len(shop.list_pending())) == ([REFUND], 1)


def test_denial_continues_the_turn_and_is_not_asked_again(open_shop: OpenShop) -> None:
    def report(turn: Turn) -> str:
        try:
            return refund(turn)
        except CallError as error:
            return f"{error.state} {'too late' in turn.messages[0].text}"

    shop = open_shop(report)
    shop.team.run(2)
    shop.decide(approve=False, reason="too late")
    assert is_tick_needed(shop.team["clerk"])  # The service does not wait for its schedule.
    shop.team.run(3)
    assert (shop.calls, shop.list_pending(), shop.list_answers()) == ([], [], ["denied True"])
    shop.team.api().send("clerk", "What has happened?")
    shop.team.run()
    assert "too late" in shop.team.briefings["clerk"][-1].recent_turns[0].calls[0]


@pytest.mark.parametrize("fault", [NoReplyError("it closed the connection"), Killed()])
@pytest.mark.parametrize("approve", [True, False])
def test_unknown_call_is_sent_again_only_by_the_owner(
    open_shop: OpenShop, fault: BaseException, approve: bool
) -> None:
    """CALL-4."""

    def work(turn: Turn) -> str:
        try:
            return refund(turn)
        except CallError as error:
            return error.state

    shop = open_shop(work, "POST /refunds")
    shop.faults.append(fault)
    with suppress(Killed):
        shop.team.run()
    shop.team.run(5, START_TIMEOUT_MS)
    assert shop.calls == [REFUND]
    assert sum(REFUND.data in text for _, text in shop.team.read_inbox()) == 1
    assert "lasting" not in shop.list_pending()[0].details
    shop.decide(approve=approve)
    shop.team.run(3)
    assert shop.keys == shop.keys[:1] * (1 + approve)
    assert shop.list_answers() == ["receipt 2 order=1042" if approve else "denied"]


def test_kill_during_an_approved_call_needs_a_new_decision(open_shop: OpenShop) -> None:
    """CALL-4."""
    shop = open_shop(refund)
    shop.team.run(2)
    [first] = shop.list_pending()
    shop.decide()
    shop.faults.append(Killed())
    with pytest.raises(Killed):
        shop.team.run()
    shop.team.run(3)
    [second] = shop.list_pending()
    assert (shop.calls, second.id != first.id) == ([REFUND], True)
    shop.is_down = True
    shop.decide()
    shop.team.run(3)
    assert (shop.calls, len(shop.list_pending())) == ([REFUND], 1)


def test_reworded_call_of_a_repeated_turn_needs_approval(open_shop: OpenShop) -> None:
    """CALL-3."""
    shop = open_shop(fail_after(refund, lambda turn: refund(turn, "order=01042")), "*")
    shop.team.run(4)
    assert (shop.calls, len(shop.list_pending())) == ([REFUND], 1)


def test_new_call_is_free_once_the_repeat_has_matched_the_earlier_ones(open_shop: OpenShop) -> None:
    """CALL-3."""
    shop = open_shop(fail_after(refund, lambda turn: refund(turn) + refund(turn, "order=7")), "*")
    shop.team.run(4)
    assert ([call.data for call in shop.calls], shop.list_pending()) == (
        [REFUND.data, "order=7"],
        [],
    )


def test_unknown_call_in_other_words_needs_approval(open_shop: OpenShop) -> None:
    """CALL-4."""

    def insist(turn: Turn) -> str:
        for path, data in (("/refunds", REFUND.data), ("/refunds?why=late", "order=01042")):
            with suppress(CallPendingError):
                turn.call("shop", "POST", path, data=data)
        return str(turn.call("shop", "POST", "/notes"))

    shop = open_shop(insist, "*")
    shop.faults.append(NoReplyError("it closed the connection"))
    shop.team.run(2)
    assert ([call.path for call in shop.calls], len(shop.list_pending())) == (
        ["/refunds", "/notes"],
        2,
    )


@pytest.mark.parametrize("is_approved", [False, True])
@pytest.mark.parametrize("change", ["cancel", "address", "removal"])
def test_obsolete_call_is_withdrawn(open_shop: OpenShop, change: str, is_approved: bool) -> None:
    """CALL-5."""
    shop = open_shop(lambda turn: "Gave up." if turn.open_questions else refund(turn))
    team = shop.team
    team.run(2)
    if is_approved:
        shop.decide()
    if change == "cancel":
        cancel_turn(team["clerk"])
    elif change == "address":
        shop.define(url="https://other.test")
    else:
        team.configure("clerk")
    assert shop.list_pending() == []
    send_approved_calls(team["clerk"], lambda _: shop)
    team.run(3)
    assert (shop.calls, shop.list_answers()) == ([], [] if change == "cancel" else ["Gave up."])


def test_pause_defers_an_approved_call(open_shop: OpenShop) -> None:
    """CALL-5."""
    shop = open_shop(refund)
    shop.team.run(2)
    shop.decide()
    pause_agent(shop.team["clerk"])
    send_approved_calls(shop.team["clerk"], lambda _: shop)
    shop.team.run(2)
    assert shop.calls == []
    resume_agent(shop.team["clerk"])
    shop.team.run(2)
    assert shop.calls == [REFUND]


def test_turn_makes_no_call_after_a_pause_or_after_its_pattern_is_removed(
    open_shop: OpenShop,
) -> None:
    """CALL-5."""

    def work(turn: Turn) -> str:
        pause_agent(shop.team["clerk"])
        with pytest.raises(HumanNeededError):
            refund(turn)
        resume_agent(shop.team["clerk"])
        shop.define()
        return refund(turn)

    shop = open_shop(work, "*")
    shop.team.run(2)
    assert (shop.calls, len(shop.list_pending())) == ([], 1)


def test_dead_service_is_reported_to_the_turn_and_once_to_the_owner(open_shop: OpenShop) -> None:
    """CALL-6."""

    def work(turn: Turn) -> str:
        with suppress(CallError):
            return refund(turn)
        with pytest.raises(CallError) as caught:
            refund(turn)
        return caught.value.state

    def list_omissions() -> list[str]:
        [summary] = list_agents(team[OWNER])
        return list(explain_agent(team[OWNER], team["clerk"], summary)["omissions"])

    shop = open_shop(work, "*")
    team = shop.team
    shop.is_down = True
    team.run(2)
    [(kind, notice), answer] = team.read_inbox()
    assert (kind, "start it" in notice, answer) == ("note", True, ("answer", "failed"))
    assert any("start it" in text for text in list_omissions())
    assert "connection" in [item.kind for item in team.api().status().action_items]
    shop.is_down = False
    team.api().send("clerk", "Again.", kind="question")
    team.run(2)
    assert shop.calls == [REFUND]
    assert not any("start it" in text for text in list_omissions())


def test_reply_is_masked_and_an_error_status_raises(open_shop: OpenShop) -> None:
    def work(turn: Turn) -> str:
        with pytest.raises(NotFoundError):
            turn.call("bank", "GET", "/")
        with pytest.raises(CallError) as caught:
            turn.call("shop", "GET", "/missing")
        return f"{caught.value.status} {'made-up-7Qm2Vx' in refund(turn, 'made-up-7Qm2Vx9Lk4')}"

    shop = open_shop(work, "*")
    save_secret(shop.team["clerk"], "TOKEN", "made-up-7Qm2Vx9Lk4")
    shop.team.run(2)
    assert shop.list_answers() == ["404 False"]


def test_tool_is_a_read_only_if_it_is_marked_and_allowed(open_shop: OpenShop) -> None:
    """CALL-2, CALL-3."""

    def work(turn: Turn) -> str:
        with pytest.raises(NotFoundError):
            turn.call("shop", "list_nothing")
        with pytest.raises(UsageError):
            turn.call("shop", "list_mail", data="[]")
        turn.call("shop", "list_mail", data={"page": 1})
        turn.call(
            "shop",
            "list_and_delete",
            data={"b": 1, "a": 2} if turn.briefing.journal else '{"a":2, "b":1}',
        )
        return str(turn.call("shop", "read_bank"))

    names = {"list_mail": True, "list_and_delete": False, "read_bank": True}
    tools = tuple(Tool(name, "", {}, is_read_only) for name, is_read_only in names.items())
    shop = open_shop(fail_after(work, work), "list_*", tools=tools)
    shop.team.run(3)
    assert [call.method for call in shop.calls] == ["list_mail", "list_and_delete", "list_mail"]
    assert ["read_bank" in request.text for request in shop.list_pending()] == [True]


def test_call_that_is_too_long_or_too_many_to_review_is_refused(
    open_shop: OpenShop, monkeypatch: pytest.MonkeyPatch
) -> None:
    def work(turn: Turn) -> None:
        with pytest.raises(UsageError):
            refund(turn, "x" * 20_000)
        with pytest.raises(CallPendingError):
            refund(turn)
        with pytest.raises(UsageError):
            refund(turn, "order=7")

    monkeypatch.setattr(calls, "MAX_OPEN_CALLS", 1)
    shop = open_shop(work)
    shop.team.run(2)
    assert [turn.outcome for turn in shop.team.list_turns("clerk")] == ["done"]
    assert len(shop.list_pending()) == 1


def test_rule_and_a_new_address_are_new_rights(open_shop: OpenShop) -> None:
    """CAUSE-21. An accepted sender is then asked about again."""

    def list_sandboxed_rights(url: str = "https://shop.test", *allow: str) -> set[str]:
        connections = (Connection(name="shop", url=url, allow=allow),)
        shop.team.configure("clerk", function="", engines=("api",), connections=connections)
        return {right.describe() for right in list_rights(shop.team["clerk"].home)}

    shop = open_shop(refund)
    before = list_sandboxed_rights()
    assert list_sandboxed_rights("https://shop.test", "POST /refunds") > before
    assert not list_sandboxed_rights("https://other.test") >= before


def test_suspended_function_that_words_a_call_differently_does_not_repeat_it(
    open_shop: OpenShop,
) -> None:
    """CALL-3."""

    def work(turn: Turn) -> str:
        return str(refund(turn, f"order=1042&at={turn.now}") + turn.call("shop", "POST", "/mail"))

    shop = open_shop(work, "POST /refunds")
    shop.team.run(2)
    shop.decide()
    shop.team.run(3)
    assert [call.path for call in shop.calls] == ["/refunds", "/mail"]
    assert len(shop.list_pending()) == 1


def test_function_that_handles_the_answer_itself_may_make_its_next_call(
    open_shop: OpenShop,
) -> None:
    def work(turn: Turn) -> None:
        with suppress(CallPendingError):
            turn.call("shop", "POST", "/notes" if turn.open_questions else "/refunds")

    shop = open_shop(work, "POST /notes")
    shop.team.run(2)
    shop.decide()
    shop.team.run(3)
    assert [call.path for call in shop.calls] == ["/refunds", "/notes"]


def test_identical_calls_of_two_requests_have_two_approvals(open_shop: OpenShop) -> None:
    """CALL-10."""
    shop = open_shop(refund)
    owner = shop.team[OWNER]
    second_id = shop.team.api().send("clerk", "Once more.", kind="question").ids[0]
    shop.team.run(3)
    first, second = shop.list_pending()
    assert (first.notes, second.request) == ((), second_id)
    assert first.request[:8] in second.notes[0]
    for call in homes.list_open_calls(shop.team["clerk"]):
        decide(owner, find_approval(owner, compute_approval_id("clerk", call)), approve=True)
    shop.team.run(4)
    assert (shop.calls, len(set(shop.keys)), len(shop.list_answers())) == ([REFUND] * 2, 2, 2)


def test_reply_lets_a_turn_replace_the_held_call_which_then_stays_withdrawn(
    open_shop: OpenShop,
) -> None:
    """CALL-11."""

    def work(turn: Turn) -> str:
        text = (turn.open_questions or turn.messages)[0].text
        for held in turn.briefing.held_calls if text == "euros=12" else ():
            turn.withdraw_call(held.id)
        try:
            return refund(turn, text)
        except CallError as error:
            return error.state

    shop = open_shop(work)
    team = shop.team
    team.run(2)
    [first] = shop.list_pending()
    pause_agent(team["clerk"])
    team.api().reply(first.request, "euros=12")
    team.run(2)
    assert [(each.id, len(each.notes)) for each in shop.list_pending()] == [
        (first.id, len(first.notes) + 1)
    ]
    resume_agent(team["clerk"])
    team.run(4)
    [second] = shop.list_pending()
    assert (second.request, second.notes) == (first.request, ())
    assert second.text.partition("\n")[2] in team.prompts["clerk"][-1]
    shop.decide()
    team.run(3)
    assert [call.data for call in shop.calls] == ["euros=12"]


def test_denying_a_resend_keeps_the_approval_for_good(open_shop: OpenShop) -> None:
    shop = open_shop(refund)
    shop.team.run(2)
    shop.decide(always=True)
    shop.faults.append(NoReplyError("it closed the connection"))
    shop.team.run(2)
    shop.decide(approve=False)
    assert shop.list_rules()


def test_search_finds_the_latest_result_of_a_held_call(open_shop: OpenShop) -> None:
    """PAST-1."""
    shop = open_shop(refund)

    def search() -> list[bool]:
        shop.team.run(3)
        hits = shop.team.api("clerk").recall("refund 1042", kinds=["action"]).hits
        return ["receipt 1" in hit.text for hit in hits]

    assert search() == [False]
    shop.decide()
    assert search() == [True]


def test_start_of_a_key_in_one_field_hides_no_other_field(
    open_shop: OpenShop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A customer can choose such a name."""
    begin, end = (f"-----{word} PRIVATE KEY-----\n" for word in ("BEGIN", "END"))
    line = "Zq7Xw3" * 8
    charges: list[object] = [
        {"name": f'{begin}{line}"}}\\'},
        {"amount": 5},
        {"lines": [begin + line, line, end]},
    ]
    charges.append({"name": f'ghp_{line}"', "note": f"\npm_{line}"})
    shop = open_shop(lambda turn: turn.call("shop", "GET", "/charges"))
    monkeypatch.setattr(shop, "send", lambda *_: Reply(json.dumps(charges), status=200))
    shop.team.run(2)
    [answer] = shop.list_answers()
    assert line not in answer
    assert json.loads(answer)[:2] == [{"name": "[secret]"}, {"amount": 5}]


SECRET = "made-up-7Qm2Vx9Lk4"
LEAKS: dict[str, Reply | Exception] = {
    "lost reply": NoReplyError(f"no reply from /{SECRET}"),
    "problem": NotSentError(f"cannot reach /{SECRET}", "start it"),
    "remedy": NotSentError("it is down", f"check /{SECRET}"),
    "start": NotSentError(f"it printed {SECRET}", f"check {SECRET}"),
    "error reply": Reply(f"{SECRET} has expired", True, 403),
}


@pytest.mark.parametrize("method", ["GET", "POST"])
@pytest.mark.parametrize("leak", LEAKS)
def test_secret_in_the_error_of_a_call_reaches_neither_the_turn_nor_the_database(
    open_shop: OpenShop, monkeypatch: pytest.MonkeyPatch, leak: str, method: str
) -> None:
    """CALL-1."""
    errors = []

    def fail(*_: object) -> Reply:
        if isinstance(outcome := LEAKS[leak], Reply):
            return outcome
        raise outcome

    def work(turn: Turn) -> None:
        with pytest.raises((CallError, CallPendingError)) as caught:
            turn.call("shop", method, "/refunds")
        errors.append(f"{caught.value} {vars(caught.value)}")

    shop = open_shop(work, "*")
    save_secret(shop.team["clerk"], "TOKEN", SECRET)
    monkeypatch.setattr(shop, "connect" if leak == "start" else "send", fail)
    shop.team.run()
    assert [("[secret]" in error, SECRET in error) for error in errors] == [(True, False)]
    for name in ("clerk", OWNER):
        assert SECRET.encode() not in homes.serialize_database(shop.team[name])


def test_secret_in_the_start_error_of_an_approved_call_is_masked(
    open_shop: OpenShop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """CALL-1, CALL-6."""

    def fail() -> None:
        raise NotSentError(f"it printed {SECRET}", "repair it")

    shop = open_shop(lambda turn: None if turn.open_questions else refund(turn))
    save_secret(shop.team["clerk"], "TOKEN", SECRET)
    shop.team.run()
    shop.decide()
    monkeypatch.setattr(shop, "connect", fail)
    shop.team.run()
    [result] = shop.team.briefings["clerk"][-1].messages
    assert result.call is not None
    assert (result.call.state, "[secret]" in result.text, shop.calls) == ("failed", True, [])
    assert SECRET.encode() not in homes.serialize_database(shop.team["clerk"])


def test_decision_applies_only_to_its_own_request(open_shop: OpenShop) -> None:
    """CALL-2."""

    def work(turn: Turn) -> None:
        for number in range(3):
            with suppress(CallPendingError):
                turn.call("shop", "POST", f"/refunds/{number}")

    shop = open_shop(work)
    owner = shop.team[OWNER]
    shop.team.run()
    requests = shop.list_pending()
    for request in sorted(requests, key=lambda request: request.id)[::-1]:
        decide(owner, request, approve=True, always=True)
        assert [each for each in requests if each not in shop.list_pending()] == [request]
        requests.remove(request)
    lasting = sorted(list_approvals(owner), key=lambda approval: approval.text)
    assert [approval.state for approval in lasting] == ["approved"] * 3
    decide(owner, lasting[1], approve=False)
    assert shop.list_rules() == sorted(lasting[::2], key=shop.list_rules().index)


@pytest.mark.parametrize("approve", [True, False])
@pytest.mark.parametrize("is_paused", [True, False])
def test_owner_is_warned_if_an_approved_call_has_to_wait(
    open_shop: OpenShop, approve: bool, is_paused: bool
) -> None:
    shop = open_shop(refund)
    shop.team.run()
    if is_paused:
        pause_agent(shop.team["clerk"])
    kind = CallApprovals(shop.team[OWNER])
    [approval] = kind.list_approvals()
    decision = replace(approval, state="approved" if approve else "denied")
    kind.decide(decision)
    assert bool(kind.warnings) == (approve and is_paused)
    with pytest.raises(UsageError):
        kind.decide(decision)


@pytest.mark.parametrize("excess", [-1, 0, 123])
def test_request_to_resend_a_long_call_says_how_much_it_leaves_out(
    open_shop: OpenShop, excess: int
) -> None:
    """CALL-4."""
    heading = "POST /refunds on shop\n"
    text = heading.ljust(16_000 + excess, "x")
    shop = open_shop(lambda turn: refund(turn, text.removeprefix(heading)), "*")
    shop.faults.append(NoReplyError("it closed the connection"))
    shop.team.run()
    [request] = shop.list_pending()
    if excess <= 0:
        assert request.fields["body"] == text.removeprefix(heading)
    else:
        assert request.text == f"{text[:16_000]}\n[123 more characters]"
    assert ("AGAIN" in request.summary, request.is_correctable) == (True, False)
    [(_, notice)] = shop.team.read_inbox()
    assert (len(notice.split("\n", 1)[1].rpartition("\n")[0]), "peer approve" in notice) == (
        500,
        True,
    )


@pytest.mark.parametrize(("data", "is_warned"), [("amount=1", False), ("amount=1&amount=9", True)])
def test_approval_warns_of_a_call_whose_fields_cannot_be_listed(
    open_shop: OpenShop, data: str, is_warned: bool
) -> None:
    """Version 0.6 held such calls, and a rule without `fields` lets them pass."""
    shop = open_shop(partial(refund, data=data), "POST /refunds")
    shop.faults.append(NoReplyError("it timed out"))
    shop.team.run()
    [request] = shop.list_pending()
    assert len(request.notes) == 1 + is_warned  # The first is about the missing reply.


def test_moved_agents_calls_are_not_listed_until_its_admission(open_shop: OpenShop) -> None:
    """HOSTED-13."""
    shop = open_shop(refund)
    owner, clerk = shop.team[OWNER], shop.team["clerk"]
    homes.set_value(clerk, state_keys.DOUBT_AWAITS_ADMISSION, 1)
    homes.set_value(clerk, state_keys.DOUBT_UNTIL, shop.team.clock.wall_ms())
    assert list_moving_agents_with_calls(owner) == []
    shop.define(allow=("*",))
    shop.team.run()
    [request] = shop.list_pending()
    assert (shop.calls, len(request.notes), list_moving_agents_with_calls(owner)) == ([], 1, [])
    homes.set_value(clerk, state_keys.DOUBT_AWAITS_ADMISSION, 1)
    assert (shop.list_pending(), list_moving_agents_with_calls(owner)) == ([], ["clerk"])


@pytest.mark.parametrize("is_revoked", [True, False])
def test_owner_can_end_an_approval_that_a_refusal_has_left_unused(
    open_shop: OpenShop, is_revoked: bool
) -> None:
    """CALL-8."""

    def refund_once(turn: Turn) -> str:
        with suppress(CallError):
            return refund(turn)
        return "The shop is down."

    shop = open_shop(refund_once)
    owner = shop.team[OWNER]
    shop.team.run(2)
    shop.is_down = True
    shop.decide()
    shop.team.run(3)
    [unused] = list_approvals(owner)
    assert (unused.state, unused.fields["order"]) == ("approved", "1042")
    if is_revoked:
        decide(owner, unused, approve=False)
    shop.is_down = False
    [answer] = [each for each in shop.team.api().inbox() if "The shop is down." in each.text]
    shop.team.api().reply(answer.id, "Try again.")
    shop.team.run(3)
    assert (len(shop.calls), len(list_approvals(owner))) == ((0, 1) if is_revoked else (1, 0))
