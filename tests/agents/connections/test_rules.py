"""Rules, corrections and unused approvals, as an owner and a misled agent meet them."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from peer import Call, CallError, CallPendingError, Turn, UsageError
from peer.agents.connections.approvals import decide_call
from peer.agents.connections.calls import Attempt
from peer.agents.connections.clients import open_transport, send_approved_calls
from peer.agents.connections.states import compute_approval_id
from peer.agents.connections.transport import NoReplyError, NotSentError, Reply
from peer.agents.definition.config import Condition, Rule
from peer.home.storage import state_keys
from soma_protocol import DAY_MS
from soma_protocol.messages import Question
from soma_protocol.records import replace
from tests.support import homes
from tests.support.agents.office import Office
from tests.support.agents.till import HELD, SHOP, Till
from tests.support.moves import Shop, open_shop, take_turns

RULE = """\
[[connections.shop.allow]]  # Small refunds.
call = "POST /refunds"
per_day = 3
fields.order = {}
fields.amount = { max = 1000, sum_per_day = 1500 }
"""
LIMITED = replace(
    SHOP, allow=(Rule(call="POST /refunds", per_day=2, fields=(Condition(name="order"),)),)
)


@pytest.fixture
def till(office: Office) -> Till:
    return Till(office)


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shop]:
    with open_shop(tmp_path, monkeypatch) as shop:
        yield shop


def refund_order(till: Till, order: int) -> str:
    return till.call(Call("shop", "POST", "/refunds", f"order={order}")).state


def begin_request(till: Till, delay_ms: int = 0) -> None:
    till.office.end_turn()
    till.office.tick(delay_ms)
    till.office.serve(Question(text="Another refund?"))
    till.attempt = Attempt(homes.list_turns(till.agent)[-1].id)


def test_unknown_call_counts_for_24_hours_and_a_refused_call_does_not(till: Till) -> None:
    """CALL-33."""
    till.define(LIMITED)
    till.outcomes = [Reply("later", True, 429), Reply("ok", status=200), NoReplyError("it closed")]
    assert [refund_order(till, order) for order in range(3)] == ["failed", "done", "unknown"]
    begin_request(till, DAY_MS - 60_000)
    assert refund_order(till, 3) == "held"
    assert "2" in homes.list_open_calls(till.agent)[-1].exceeded_limit
    begin_request(till, 60_000)
    assert refund_order(till, 4) == "done"


@pytest.mark.parametrize(("ahead_ms", "state"), [(400 * DAY_MS, "done"), (600_000, "held")])
def test_calls_that_are_dated_in_the_future_use_up_a_rule_only_after_a_small_correction(
    till: Till, ahead_ms: int, state: str
) -> None:
    """AGE-20."""
    till.define(LIMITED)
    till.office.clock.shift_wall_clock(ahead_ms)
    assert [refund_order(till, order) for order in range(2)] == ["done", "done"]
    till.office.clock.shift_wall_clock(-ahead_ms)
    begin_request(till)
    assert refund_order(till, 2) == state


def test_loss_of_records_that_is_dated_in_the_future_blocks_a_rule_for_one_day(till: Till) -> None:
    """AGE-20."""
    till.define(LIMITED)
    for key in (state_keys.DOUBT_UNTIL, state_keys.CALLS_LOST_UNTIL):
        homes.set_value(till.agent, key, till.office.clock.wall_ms() + 400 * DAY_MS)
    begin_request(till)
    assert refund_order(till, 0) == "held"
    begin_request(till, DAY_MS + 60_000)
    assert refund_order(till, 1) == "done"


def test_call_whose_process_is_killed_counts(till: Till) -> None:
    """CALL-33."""
    till.define(LIMITED)
    for order in range(2):
        till.outcomes = [KeyboardInterrupt()]
        with pytest.raises(KeyboardInterrupt):
            refund_order(till, order)
        begin_request(till)
    assert (refund_order(till, 2), len(till.sent)) == ("held", 2)


def test_declared_read_is_free_and_never_replayed(till: Till) -> None:
    """CALL-2."""
    till.define(replace(SHOP, allow=(), reads=("POST /search",)))
    search = Call("shop", "POST", "/search?page=2", "q=kettle")
    assert [till.call(search).text for _ in range(2)] == ["#1", "#2"]
    assert till.call(search._replace(path="/search/delete")).state == "held"


@pytest.mark.parametrize(
    "body",
    [
        "a=1&a=2",
        pytest.param("&".join(f"a{number}=1" for number in range(101)), id="many fields"),
        pytest.param(json.dumps({"to": "x", "k" * 201: 1}), id="long key"),
        r'{"a": 1, "b": NaN, "\u0061": 2}',
        pytest.param('\ufeff[{"a": 1,' + " " * 200 + '"a": 2}] and more', id="padding"),
        "a=1&b=%ff&%61=2",
    ],
)
def test_call_that_cannot_be_shown_is_refused_unless_no_person_reads_it(
    till: Till, body: str
) -> None:
    """CALL-30."""
    with pytest.raises(UsageError):
        till.call(HELD._replace(data=body))
    assert not homes.list_calls(till.agent)
    assert till.call(Call("shop", "POST", "/refunds", body)).state == "done"


@pytest.mark.parametrize("body", ["[shop] Dear {guest}, 10% off", '{"amount": 5,'])
def test_text_and_a_short_malformed_body_are_held(till: Till, body: str) -> None:
    """CALL-30."""
    assert till.call(HELD._replace(data=body)).state == "held"


def refuse_approved_call(till: Till, refusal: Any, corrected: Call | None = None) -> None:
    till.call(HELD)
    till.office.end_turn(is_suspended=True)
    decide_call(till.agent, till.stored, approve=True, corrected=corrected)
    till.outcomes = [refusal]
    send_approved_calls(till.agent, till.open)
    till.begin_next_turn()


@pytest.mark.parametrize(
    "refusal", [*(Reply("no", True, status) for status in (401, 408, 429)), NotSentError("down")]
)
def test_refused_approval_covers_one_identical_call_of_its_request(
    till: Till, refusal: Any
) -> None:
    """CALL-8."""
    corrected = HELD._replace(data="euros=4")
    refuse_approved_call(till, refusal, corrected)
    till.outcomes = [refusal]
    assert [till.call(HELD).state for _ in range(3)] == ["failed", "done", "held"]
    assert till.sent == [corrected] * 3


@pytest.mark.parametrize("ending", ["a day", "other values", "another request", "new URL"])
def test_refused_approval_covers_nothing_else(till: Till, ending: str) -> None:
    """CALL-8."""
    refuse_approved_call(till, Reply("no", True, 429))
    if ending == "another request":
        begin_request(till)
    if ending == "a day":
        till.change(approved_until=till.stored.approved_until - DAY_MS)
    if ending == "new URL":
        till.define(replace(SHOP, url="https://other.test"))
    call = HELD._replace(data="euros=6") if ending == "other values" else HELD
    assert till.call(call).state == "held"


def test_approval_of_a_call_that_the_service_has_answered_is_used_up(till: Till) -> None:
    """CALL-8."""
    refuse_approved_call(till, Reply("no", True, 422))
    assert [till.call(HELD).state for _ in range(2)] == ["done", "held"]
    assert till.sent == [HELD]


def define(shop: Shop, rules: str, code: int = 0) -> Any:
    file = shop.directory / "agent.toml"
    start = file.read_text().partition("allow = ")[0].partition("[[")[0]
    file.write_text(start + rules)
    return shop.server("agent", "add", "books", "--yes", code=code)


def refund(turn: Turn) -> str:
    """Make the refunds that the request lists, and ignore those that are held or fail."""
    replies = []
    for fields in json.loads((turn.open_questions or turn.messages)[0].text):
        with suppress(CallPendingError, CallError):
            replies.append(turn.call("shop", "POST", "/refunds", data=fields, reason="It broke."))
    return " ".join(replies)


def ask(shop: Shop, *amounts: int, machine: Any = None) -> list[dict[str, Any]]:
    """Have refunds made, and return the approvals that are then open."""
    machine = machine or shop.server
    shop.ask(json.dumps([{"order": f"A{amount}", "amount": amount} for amount in amounts]))
    take_turns(machine, refund)
    return list(machine("approve", "--json").json)


def list_paid(shop: Shop) -> list[int]:
    return [request["amount"] for request in shop.requests]


def send_approved(shop: Shop) -> None:
    with shop.server.open("books") as agent:
        send_approved_calls(agent, lambda connection: open_transport(agent, agent, connection))


@pytest.mark.costly
def test_call_beyond_a_rule_is_held_also_after_an_edit(shop: Shop) -> None:
    """CALL-32, CALL-33."""
    define(shop, RULE)
    approvals = ask(shop, 900, 1001, 700, 600)
    assert list_paid(shop) == [900, 600]
    assert [each["fields"]["amount"] for each in approvals] == [1001, 700]
    assert "1000" in approvals[0]["notes"][0]
    assert "1500" in approvals[1]["notes"][0]
    assert (approvals[0]["purpose"], approvals[0]["requester"]) == ("It broke.", "kay")
    define(shop, RULE.replace("max = 1000", "max = 500"))
    ask(shop, 1)
    assert list_paid(shop) == [900, 600]
    [grant] = [
        line
        for line in shop.server("agent", "show", "books", "--json").json["grants"]
        if "/refunds" in line
    ]
    assert "2 of 3" in grant
    assert "1500 of 1500" in grant


@pytest.mark.costly
@pytest.mark.parametrize("is_handed_over", [True, False])
def test_limit_holds_across_a_move(shop: Shop, is_handed_over: bool) -> None:
    """CALL-33."""
    define(shop, RULE)
    shop.sync()
    with shop.lose_copies():
        ask(shop, 900)
    shop.move(living=shop.server if is_handed_over else None)
    ask(shop, 700, 600, machine=shop.laptop)
    assert list_paid(shop) == ([900, 600] if is_handed_over else [900])


@pytest.mark.costly
def test_corrected_call_is_sent_once_and_its_original_gets_the_result(shop: Shop) -> None:
    """CALL-31."""
    define(shop, "")
    shop.ask(text := '[{"order": "A", "amount": 5000}]')
    take_turns(shop.server, refund)
    [approval] = shop.server("approve", "--json").json
    shop.server("approve", approval["id"], "--set", "amount=five", code=2)
    shop.server("approve", approval["id"], "--set", "amount=500")
    send_approved(shop)
    [briefing] = take_turns(shop.server, refund)
    [call] = [message.call for message in briefing.messages if message.call]
    assert (call.corrected_fields, json.loads(call.data)["amount"]) == ("amount", 500)
    assert call.state == "done"
    shown = shop.server("request", "show", approval["request"], "--json").stdout
    assert not re.search(r"\b5000\b", shown.replace(json.dumps(text)[1:-1], ""))  # Not in an ID.
    shop.sync()
    assert (list_paid(shop), shop.list_answers()) == ([500], ["refunded"])
    assert shop.server("approve", "--json").json == []


@pytest.mark.costly
@pytest.mark.parametrize(
    "rules",
    [
        "# No rules yet.\n",
        'allow = [\n  "POST /notes",  # Harmless.\n]\n',
        '[[connections.shop.allow]]  # Notes.\ncall = "POST /notes"\n[routines.late]\ntext = "x"\n',
    ],
    ids=["none", "list", "tables"],
)
def test_always_writes_a_bounded_rule_and_activates_no_other_edit(shop: Shop, rules: str) -> None:
    """CALL-34."""
    define(shop, rules)
    file = shop.directory / "agent.toml"
    [approval] = ask(shop, 500)
    file.write_text(edited := f"max_turns = 7\n{file.read_text()}")
    shop.server("approve", approval["id"], "--always", "--max", "amount", "--any", "order")
    send_approved(shop)
    assert [each["fields"]["amount"] for each in ask(shop, 400, 501)] == [501]
    assert list_paid(shop) == [500, 400]
    assert shop.server("agent", "show", "books", "--json").json["max_turns"] != 7
    assert tomllib.loads(file.read_text())["connections"]["shop"]["allow"][-1] == {
        "call": "POST /refunds",
        "per_day": 10,
        "fields": {"order": {}, "amount": {"max": 500, "in": "json"}},
    }
    listed = shop.server("approve", "--all", "--json").json
    [rule] = [each for each in listed if each["kind"] == "rule" and "/refunds" in each["text"]]
    shop.server("approve", rule["id"], "--deny")
    assert file.read_text() == edited
    ask(shop, 300)
    assert list_paid(shop) == [500, 400]


@pytest.mark.costly
def test_rule_can_be_revoked_elsewhere_after_a_kill_during_always(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ASK-23."""
    define(shop, "")
    [approval] = ask(shop, 500)
    with monkeypatch.context() as patch, suppress(KeyboardInterrupt):
        kill = Mock(side_effect=KeyboardInterrupt)
        patch.setattr("peer.agents.definition.editing.write_definition", kill)
        shop.server.run(["approve", approval["id"], "--always"])
    shop.sync()
    [rule] = shop.laptop("approve", "--all", "--json").json
    assert rule["details"]["kind"] == "rule"


@pytest.mark.costly
def test_file_with_a_new_rule_is_in_effect_and_takes_options(shop: Shop) -> None:
    """CALL-34."""
    define(shop, RULE)
    [approval] = ask(shop, 2000)
    shop.server("approve", approval["id"], "--always")
    assert not shop.server("agent", "add", "books", "--yes", "--json").json["changed"]
    (shop.directory / "agent.toml").unlink()
    shop.server("agent", "add", "books", "--max-turns", "9", "--yes")
    shop.server("agent", "add", "books", "--max-turns", "8", "--yes")
    listed = shop.server("approve", "--all", "--json").json
    assert [each["kind"] for each in listed].count("rule") == 2


@pytest.mark.costly
def test_bad_rule_is_refused_with_its_line(shop: Shop) -> None:
    """CALL-32."""
    second = RULE + '[[connections.shop.allow]]\ncall = "POST /notes"\n'
    for rules in [
        second + "per_day = 0",
        second + "perday = 5",
        second + "fields.amount = 5",
        second + "fields.amount = { max = -1 }",
        second + "fields.amount = { maximum = 1 }",
        second + "fields.to = { match = [] }",
        second + "fields.path.2 = { max = 1 }",
        second + "[connections.shop.allow.fields.to]\nmax = 1\nmin = 1",
        RULE + "[[connections.shop.allow]]",
        RULE + '[[connections.shop.allow]]\ncall = "POST /orders/{id}/notes"',
        RULE + '[[connections.shop.allow]]\ncall = "POST /notes?draft=1"',
        'allow = [\n"POST /notes",\n{ call = "notes" }]',
        "allow = []\n[[connections.shop.allow]]",
        'reads = ["DELETE /orders"]',
    ]:
        error = define(shop, rules, code=2).stderr
        assert f"line {rules.count(chr(10)) + 6}:" in " ".join(error.split()), rules


def test_held_call_and_its_approval_have_one_id_until_the_content_changes(till: Till) -> None:
    held_id = till.call(HELD).id[:8]
    assert compute_approval_id("clerk", till.stored) == held_id
    assert compute_approval_id("clerk", till.change(data="euros=6")) != held_id


@pytest.mark.costly
def test_unused_approval_is_listed_in_its_request_until_it_is_denied(shop: Shop) -> None:
    """CALL-8."""
    define(shop, "")
    [approval] = ask(shop, 500)
    shop.server("approve", approval["id"])
    with shop.server.open("books") as agent:
        send_approved_calls(agent, Mock(side_effect=NotSentError("it is down")))

    def show_request() -> str:
        return shop.server("request", "show", approval["request"], "--json").stdout

    [id] = re.findall(r'"unused_approval": ?"(\w+)"', show_request())
    text = shop.server("request", "show", approval["request"]).stdout
    assert f"peer approve {id} --deny" in " ".join(text.split())
    shop.server("approve", id, "--deny")
    assert id not in show_request()


def change_address(shop: Shop, rules: str) -> None:
    define(shop, rules)
    file = shop.directory / "agent.toml"
    file.write_text(re.sub(r'(url = "[^"]*)', r"\1/v2", file.read_text()))
    assert "new address" in shop.server("agent", "add", "books", "--yes").stderr


@pytest.mark.slow
def test_rule_for_another_address_stays_suspended_after_a_denial_and_a_move(shop: Shop) -> None:
    """CALL-38."""
    change_address(shop, 'allow = ["POST /refunds"]\n')
    shop.sync()
    [approval] = shop.laptop("approve", "--json").json
    shop.laptop("approve", approval["id"], "--deny")
    shop.sync()
    assert shop.server("approve", "--json").json == []
    shop.move(living=shop.server)
    shop.laptop("tick", "--all")
    kinds = sorted(each["kind"] for each in ask(shop, 500, machine=shop.laptop))
    assert (kinds, list_paid(shop)) == (["call", "holder"], [])


@pytest.mark.costly
def test_rule_applies_at_a_new_address_only_once_that_is_approved(shop: Shop) -> None:
    """CALL-38."""
    change_address(shop, 'allow = ["POST /refunds"]\n')
    shop.server("agent", "add", "books", "--max-turns", "50", "--yes")
    shop.sync()
    approvals = {each["kind"]: each for each in ask(shop, 500)}
    assert (sorted(approvals), list_paid(shop)) == (["call", "holder"], [])
    shop.server("approve", approvals["holder"]["id"])
    ask(shop, 400)
    assert list_paid(shop) == [400]
