"""The single decisions about a call: its form, its record, its replay and its states."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from peer import Call, CallError, CallPendingError, HumanNeededError, NotFoundError, UsageError
from peer.agents.connections import states
from peer.agents.connections.approvals import announce_calls, decide_call, report_problem
from peer.agents.connections.calls import Attempt, ConnectionClient
from peer.agents.connections.clients import send_approved_calls
from peer.agents.connections.permissions import hash_connection
from peer.agents.connections.results import CallResult, format_failure, require_connection
from peer.agents.connections.transport import NoReplyError, NotSentError, Reply, Tool, ToolListing
from peer.agents.runner.control import cancel_turn
from peer.agents.turns.limits import pause_agent
from peer.home.storage import state_keys
from peer.membership.stewards.halts import sign_halt
from soma_protocol.errors import SomaError
from soma_protocol.records import replace
from tests.support import homes
from tests.support.agents.office import Office
from tests.support.agents.till import GITHUB_TOKEN, HELD, MAIL, READ, REFUND, SHOP, Till


@pytest.fixture
def till(office: Office) -> Till:
    return Till(office)


def test_call_is_committed_as_sending_before_it_leaves(till: Till, monkeypatch) -> None:
    """CALL-3."""
    seen = []

    def send(call: Call, idempotency_key: str) -> Reply:
        [entry] = homes.list_journal_entries(till.agent, 1)
        seen.append((till.stored.state, till.stored.send_count, entry.result, idempotency_key))
        return Reply("no", True, 409, [{"type": "image"}], [("retry-after", "5")])

    monkeypatch.setattr(till, "send", send)
    result = till.call()
    assert seen == [("sending", 1, None, till.stored.idempotency_key)]
    assert len(result.id) == 26
    extras = ([{"type": "image"}], [("retry-after", "5")])
    assert result == CallResult("done", "no", result.id, 409, True, False, *extras)
    assert homes.list_journal_entries(till.agent, 1)[0].result == format_failure(409, "no")
    till.repeat_turn()
    assert till.call() == CallResult("done", "no", result.id, 409, True, True, (), (*extras[1],))


def test_journal_keeps_2000_characters_of_a_call_and_of_its_reply(till: Till) -> None:
    till.outcomes.append(Reply("y" * 3_000))
    assert len(till.call(REFUND._replace(data="x" * 20_000)).text) == 3_000
    [entry] = homes.list_journal_entries(till.agent, 1)
    assert (len(entry.text), len(entry.result or "")) == (2_000, 2_000)


def test_first_50_reads_are_recorded_without_their_replies_or_credentials(till: Till) -> None:
    till.outcomes += [Reply("no", True, 404), NoReplyError("lost"), NotSentError("down")]
    results = [till.call(READ._replace(path=f"/{GITHUB_TOKEN}/{'x' * 500}")) for _ in range(53)]
    assert [result.state for result in results[:4]] == ["done", "failed", "failed", "done"]
    assert not any(result.id or result.is_replayed for result in results)
    entries = homes.list_journal_entries(till.agent, 1)
    assert [entry.result for entry in entries] == ["failed"] * 3 + ["done"] * 48
    assert [len(entry.text) == 400 for entry in entries] == [True] * 50 + [False]
    assert GITHUB_TOKEN not in entries[0].text


def test_client_opens_its_transport_once_and_masks_its_tools(till: Till) -> None:
    client = till.open_client("mail")
    client.close()
    till.listing = ToolListing([Tool("list", "Lists.", {})], "Be brief.")
    assert client.connect() == till.listing
    for text in (GITHUB_TOKEN, f"{GITHUB_TOKEN} é"):
        till.listing = ToolListing([Tool("list", text, {text: [text, 5]}, True)], text)
        masked = text.replace(GITHUB_TOKEN, "[secret]")
        assert client.connect() == ([Tool("list", masked, {masked: [masked, 5]}, True)], masked, [])
    client.close()
    assert (till.opened, till.closed) == (1, 1)


def test_arguments_of_a_tool_have_one_form_of_up_to_a_million_characters(till: Till) -> None:
    till.listing = ToolListing([Tool("GET", "", {})])
    for data in ("", '{"b":"\\u00e9","a":1}', "{}".ljust(1_000_000)):
        assert till.call(Call("mail", "GET", "", data)).id, "a tool named GET is no read"
    assert [call.data for call in till.sent] == ["{}", '{"a": 1, "b": "é"}', "{}"]


@pytest.mark.parametrize(
    "call",
    [
        Call("mail", "send", "/path", "{}"),
        Call("mail", "send", "", "{"),
        Call("mail", "send", "", '{"a": NaN}'),
        Call("mail", "send", "", '{"a": "\\ud800"}'),
        Call("mail", "send", "", "[" * 100_000),
        Call("mail", "send\ud800"),
        Call("mail", "send", "", "{}".ljust(1_000_001)),
        REFUND._replace(data="x" * (1_000_001 - len(REFUND.path))),
    ],
)
def test_malformed_call_is_neither_sent_nor_recorded(till: Till, call: Call) -> None:
    with pytest.raises(UsageError):
        till.call(call)
    assert (till.sent, homes.list_journal_entries(till.agent, 1)) == ([], [])


@pytest.mark.parametrize("call", [READ, REFUND])
@pytest.mark.parametrize("change", ["end", "repeat", "cancel", "halt", "removal", "address"])
def test_turn_that_has_lost_its_right_makes_no_call(till: Till, change: str, call: Call) -> None:
    """CALL-5."""
    client, attempt = till.open_client(), till.attempt
    if change == "end":
        till.office.end_turn()
    elif change == "repeat":
        till.repeat_turn()
    elif change == "cancel":
        cancel_turn(till.agent)
    elif change == "halt":
        sign_halt(till.office.network.signing, "*", "", None)
        till.office.tick()
    else:
        till.define(*([replace(SHOP, url="https://other.test")] if change == "address" else []))
    with pytest.raises(HumanNeededError if change == "halt" else UsageError):
        client.make_call(call, attempt)
    assert till.sent == []


def test_any_change_of_address_or_turn_stops_a_client(till: Till) -> None:
    """CALL-5. The digests and the ids differ in both directions."""
    client = till.open_client()
    with pytest.raises(UsageError):
        client.make_call(REFUND, Attempt(2))
    for number in range(12):
        till.define(replace(SHOP, url=f"https://{number}.test"))
        with pytest.raises(UsageError):
            client.make_call(REFUND, till.attempt)
    till.define(replace(SHOP, allow=(), description="Renamed."))
    assert client.make_call(REFUND, till.attempt).state == "held"


def test_pause_while_a_connection_starts_stops_its_call(till: Till) -> None:
    """CALL-5."""
    till.on_connect = lambda: pause_agent(till.agent)
    with pytest.raises(HumanNeededError):
        till.call()
    assert till.sent == []


def test_held_call_has_up_to_16000_characters_and_50_may_wait(till: Till) -> None:
    room = 16_000 - len(states.format_call(HELD._replace(data="x"))) + 1
    with pytest.raises(UsageError):
        till.call(HELD._replace(data="x" * (room + 1)))
    assert till.call(HELD._replace(data="x" * room)).state == "held"
    assert (till.stored.send_count, till.stored.is_in_doubt) == (0, False)
    for number in range(48):
        homes.save_call(till.agent, till.stored._replace(id=str(number), entry_id=100 + number))
    assert till.call(HELD).state == "held"
    for extra_id in ("a", "b"):
        with pytest.raises(UsageError):
            till.call(HELD._replace(data="other"))
        homes.save_call(till.agent, till.stored._replace(id=extra_id, entry_id=ord(extra_id)))
    till.attempt.matched_ids.update(call.id for call in homes.list_calls(till.agent))
    assert till.call().state == "done"


def test_retry_after_a_timeout_gets_the_recorded_result_once(till: Till) -> None:
    """CALL-3."""
    till.attempt.repeatable_ids.add(till.call().id)
    assert [till.call().text for _ in range(2)] == ["#1", "#2"]


def test_call_that_was_not_sent_is_made_again_in_any_words(till: Till) -> None:
    till.outcomes += [NotSentError("down"), NotSentError("down")]
    assert [till.call().state, till.call().state, till.stored.send_count] == ["failed", "failed", 0]
    till.repeat_turn()
    assert till.call(REFUND._replace(data="order=01042")).state == "done"


@pytest.mark.parametrize(
    ("earlier", "later", "session", "state"),
    [
        (REFUND, REFUND._replace(data="other"), "", "held"),
        (REFUND, REFUND._replace(data="other"), "same", "done"),
        (REFUND, REFUND._replace(data="other"), "another", "held"),
        (REFUND, REFUND._replace(data="other"), "this", "held"),
        (HELD, REFUND, "", "held"),
        (REFUND, REFUND._replace(connection="bank"), "", "done"),
        (REFUND._replace(connection="bank"), REFUND, "", "done"),
    ],
)
def test_new_call_is_held_while_an_earlier_attempts_call_is_unaccounted_for(
    till: Till, earlier: Call, later: Call, session: str, state: str
) -> None:
    """CALL-3. A resumed conversation still has the result of the earlier call."""
    till.call(earlier)
    till.change(session="same" if session else "")
    till.repeat_turn()
    till.attempt.session = session
    assert till.call(later).state == state


def test_call_to_another_connection_hides_no_later_one_that_could_be_repeated(till: Till) -> None:
    """CALL-3."""
    till.call(REFUND._replace(connection="bank"))
    till.call()
    till.repeat_turn()
    assert till.call(REFUND._replace(data="other")).state == "held"


def test_call_in_doubt_holds_only_calls_to_its_endpoint(till: Till) -> None:
    """CALL-4."""
    till.outcomes.append(NoReplyError("lost"))
    till.call(REFUND._replace(path="/refunds/5"))
    targets = ["POST /refunds/4", "POST /refunds/6", "PUT /refunds", "POST /refunds/5?again"]
    results = [till.call(Call("shop", *target.split())) for target in targets]
    assert [result.state for result in results] == ["done", "done", "done", "held"]


@pytest.mark.parametrize(
    ("turn", "call", "is_replayed"),
    [
        ({"outcome": "failed"}, {}, True),
        ({"outcome": "done"}, {}, False),
        ({"outcome": "done", "is_suspended": True}, {}, True),
        ({"outcome": "done"}, {"is_approved": True}, True),
        ({"outcome": "done"}, {"state": "denied", "send_count": 0}, True),
        ({"outcome": "done"}, {"state": "withdrawn"}, True),
        ({"outcome": "failed"}, {"state": "withdrawn", "send_count": 0}, True),
        (
            {"outcome": "failed"},
            {"state": "withdrawn", "send_count": 0, "connection_digest": "other"},
            False,
        ),
    ],
)
def test_finished_part_of_a_batch_keeps_its_call_for_itself(
    till: Till, turn: dict[str, Any], call: dict[str, Any], is_replayed: bool
) -> None:
    """CALL-3."""
    till.call()
    till.repeat_turn()
    homes.change_turn(till.agent, 1, **turn)
    till.change(**call)
    assert (till.call().is_replayed, len(till.sent)) == (is_replayed, 2 - is_replayed)
    last_turn_id = homes.list_journal_entries(till.agent, 1)[0].last_turn_id
    assert till.stored.turn_id == last_turn_id == 1 + is_replayed


def test_result_that_a_repeat_has_fetched_needs_no_continuation(till: Till) -> None:
    till.call(HELD)
    till.repeat_turn()
    assert (till.call(HELD).state, till.stored.turn_id) == ("held", 1)
    decide_call(till.agent, till.stored, approve=True)
    send_approved_calls(till.agent, till.open)
    till.repeat_turn()
    assert till.call(HELD).text == "#1"
    till.office.end_turn()
    assert homes.list_unhandled_causes(till.agent) == []


def test_decision_ends_only_the_wait_for_its_own_call(till: Till) -> None:
    ids = [till.call(HELD._replace(data=str(number))).id for number in range(3)]
    middle_id = sorted(ids)[1]
    decide_call(till.agent, homes.list_calls(till.agent)[ids.index(middle_id)], approve=False)
    waits = [till.office.get_state(f"{call_id}/1", "call") for call_id in sorted(ids)]
    assert waits == ["awaited", "arrived", "awaited"]


@pytest.mark.parametrize(
    "change",
    [
        {"state": "approved"},
        {"state": "withdrawn"},
        {"send_count": 0},
        {"send_count": 2},
        {"id": ""},
    ],
)
def test_decision_about_an_outdated_request_is_refused(till: Till, change: dict[str, Any]) -> None:
    """CALL-4."""
    till.outcomes.append(NoReplyError("lost"))
    till.call()
    with pytest.raises(UsageError):
        decide_call(till.agent, till.stored._replace(**change), approve=True)
    assert till.stored.state == "unknown"


@pytest.mark.parametrize("change", ["pause", "cancel", "denial", "completion"])
def test_approved_call_is_checked_again_after_its_connection_has_started(
    till: Till, change: str
) -> None:
    """CALL-5."""
    till.approve_held_call()
    changes: dict[str, Callable[[], object]] = {
        "pause": lambda: pause_agent(till.agent),
        "cancel": lambda: cancel_turn(till.agent),
        "denial": lambda: till.change(state="denied"),
        "completion": lambda: till.change(state="done"),
    }
    till.on_connect = changes[change]
    send_approved_calls(till.agent, till.open)
    assert (till.sent, till.opened - 1, till.closed) == ([], 1, 1)


def test_approved_call_goes_through_no_client_with_another_address(till: Till) -> None:
    """CALL-5."""
    till.approve_held_call()
    for number in range(12):
        other = replace(SHOP, url=f"https://{number}.test")
        ConnectionClient(till.agent, other, till.open).send_approved(till.stored.id)
    till.open_client().send_approved("missing")
    assert till.sent == []


def test_sender_sends_the_approved_calls_in_order_and_leaves_the_others(till: Till) -> None:
    calls = [HELD._replace(data=str(number)) for number in range(5)]
    for call in calls:
        till.call(call)
    stored = homes.list_calls(till.agent)
    for held in stored[:3]:
        decide_call(till.agent, held, approve=True)
    homes.save_call(till.agent, stored[3]._replace(state="sending"))
    send_approved_calls(till.agent, till.open)
    assert till.sent == calls[:3]
    assert [(call.state, call.send_count) for call in homes.list_calls(till.agent)] == [
        *[("done", 1)] * 3,
        ("sending", 0),
        ("held", 0),
    ]


def test_sender_reports_the_call_that_its_predecessor_died_on(till: Till) -> None:
    """CALL-4."""
    till.approve_held_call()
    till.change(state="sending", send_count=1)
    send_approved_calls(till.agent, till.open)
    assert (till.stored.state, till.stored.is_announced, till.sent) == ("unknown", True, [])
    decide_call(till.agent, till.stored, approve=True)
    till.outcomes.append(NotSentError("down"))
    send_approved_calls(till.agent, till.open)
    assert (till.stored.state, till.stored.send_count) == ("unknown", 2)


@pytest.mark.parametrize(
    ("delay_ms", "is_due"), [(-1, True), (0, True), (1, False), (30_000, False), (30_001, True)]
)
def test_approved_call_is_due_unless_its_sender_is_starting(
    till: Till, delay_ms: int, is_due: bool
) -> None:
    till.approve_held_call()
    call = till.change(due_at=till.office.clock.wall_ms() + delay_ms)
    assert (states.list_due_calls(till.agent), states.needs_tick(till.agent)) == (
        [call] * is_due,
        is_due,
    )


@pytest.mark.parametrize(
    "key", [state_keys.AGENT_PAUSED_AT, state_keys.HAS_LEFT, state_keys.HANDOVER_TO]
)
def test_no_call_is_due_while_the_agent_is_paused_removed_or_moving(till: Till, key: Any) -> None:
    """CALL-5."""
    till.approve_held_call()
    homes.set_value(till.agent, key, "desk" if key is state_keys.HANDOVER_TO else 1)
    assert states.list_due_calls(till.agent) == []


def test_call_is_abandoned_only_if_its_turn_is_not_running(till: Till) -> None:
    """CALL-4."""
    till.call()
    sending = till.change(state="sending")
    turns = [states.is_abandoned(till.agent, sending._replace(turn_id=n)) for n in (0, 1, 2)]
    assert (turns, states.needs_tick(till.agent)) == ([True, False, True], False)
    till.office.end_turn(error="crash")
    assert states.needs_tick(till.agent)
    for state in ("held", "approved", "unknown", "done"):
        assert not states.is_abandoned(till.agent, sending._replace(state=state))


def test_call_in_doubt_is_withdrawn_only_after_the_owner_has_heard_of_it(till: Till) -> None:
    """CALL-4, CALL-5."""

    def update() -> list[str]:
        with till.agent.home.transaction():
            states.update_calls(till.agent)
        return [call.state for call in homes.list_calls(till.agent)]

    till.call()
    till.call(HELD)
    till.change(state="sending")
    till.define()
    assert update() == ["sending", "withdrawn"]
    till.change(state="unknown")
    assert update()[0] == "unknown"
    announce_calls(till.agent)
    assert (update()[0], till.count_notices()) == ("withdrawn", 1)


def test_description_of_a_closed_call_in_doubt_warns_of_its_effect(till: Till) -> None:
    till.call(HELD)
    for state in ("unknown", "approved", "denied", "withdrawn"):
        for send_count in (0, 1):
            call = till.stored._replace(state=state, send_count=send_count, reason="too late.")
            text = states.describe_outcome(call)
            is_warned = bool(send_count) and state in ("denied", "withdrawn")
            assert text.endswith(": too late.")
            assert ("taken effect" in text.lower()) == is_warned
            assert ("MAY HAVE" in text) == (is_warned and state == "withdrawn")


def test_rejected_credentials_are_reported_once_until_a_call_works(till: Till) -> None:
    """CALL-6."""
    counts = []
    for status in (400, 402, 401, 401, 200, 401):
        till.outcomes.append(Reply("", status != 200, status))
        till.call(READ)
        counts.append(till.count_notices())
    assert counts == [0, 0, 1, 1, 1, 2]


@pytest.mark.parametrize("tools", [(), (Tool("list", "", {}),)])
def test_only_a_listing_with_tools_shows_that_a_connection_is_repaired(till: Till, tools) -> None:
    """CALL-6. Checking an HTTP connection sends nothing."""
    till.listing = ToolListing(tools)
    for _ in range(2):
        assert report_problem(till.agent, "shop", SomaError("it is down"))
        till.open_client().connect()
    assert till.count_notices() == 1 + len(tools)


def test_each_new_remedy_is_reported_unless_the_agent_is_halted(till: Till) -> None:
    """CALL-6."""
    for remedy in ("log in", "log in", "start it"):
        assert report_problem(till.agent, "shop", SomaError("x" * 900, remedy))
    assert till.count_notices() == 2
    problem = homes.get_value(till.agent, state_keys.CONNECTION_PROBLEM["shop"])
    assert problem[500:] == "; start it"
    assert {message.depth for message in till.office.network.messages("kay")} == {1}
    assert homes.list_journal_entries(till.agent, 1) == []
    homes.pause_peer(till.agent, "its key is in use elsewhere")
    assert not report_problem(till.agent, "shop", SomaError("it is down", "repair it"))


@pytest.mark.parametrize("state", ["held", "approved", "sending", "unknown"])
def test_open_result_asks_its_turn_to_wait(state: str) -> None:
    with pytest.raises(CallPendingError, match="call abcdefgh:"):
        CallResult(state, "It waits.", "abcdefghij").check()


@pytest.mark.parametrize("state", ["denied", "done", "failed", "withdrawn"])
def test_error_of_a_result_blames_the_service_only_if_it_has_replied(state: str) -> None:
    with pytest.raises(CallError) as caught:
        CallResult(state, "no", is_error=state == "done").check()
    assert (caught.value.state, caught.value.status, caught.value.text) == (state, 0, "no")
    assert (caught.value.problem == "no") is (state != "done")
    assert ("404" in format_failure(404, ""), "HTTP" in format_failure(0, "")) == (True, False)


def test_error_about_an_unknown_name_lists_the_known_ones_and_cuts_that_name(till: Till) -> None:
    with pytest.raises(NotFoundError, match=r"'x{40}'.*shop or bank or mail"):
        require_connection(till.agent, "x" * 100)
    till.listing = ToolListing([Tool("list", "", {}), Tool("send", "", {})])
    with pytest.raises(NotFoundError, match=r" x{80}\b.*list, send"):
        till.call(Call("mail", "x" * 100))


def test_digest_of_a_connection_is_stable_because_approvals_store_it() -> None:
    assert hash_connection(SHOP) == "a86f2a1b9e5c823461a4fb7895b7356c"


def test_tool_that_is_not_selected_is_neither_listed_nor_called(till: Till) -> None:
    """SERVER-11."""
    tools = [Tool(name, "", {}) for name in ("get_a", "send")]
    till.listing = ToolListing(tools, "", [("odd", "it is left out")])
    till.define(replace(MAIL, tools=("get_*", "typo")))
    listing = till.open_client("mail").connect()
    assert (listing.tools, [name for name, _ in listing.problems]) == (tools[:1], ["typo"])
    for selection in (("get_*",), ("typo",)):
        till.define(replace(MAIL, tools=selection))
        with pytest.raises(NotFoundError):
            till.call(Call("mail", "send"))
    assert not till.sent


@pytest.mark.parametrize(("selection", "state"), [("send", "done"), ("list", "withdrawn")])
def test_approved_call_is_sent_only_while_its_tool_is_selected(
    till: Till, selection: str, state: str
) -> None:
    """SERVER-11."""
    till.define(replace(MAIL, allow=()))
    till.call(Call("mail", "send"))
    till.office.end_turn(is_suspended=True)
    decide_call(till.agent, till.stored, approve=True)
    till.define(replace(MAIL, allow=(), tools=(selection,)))
    send_approved_calls(till.agent, till.open)
    till.office.tick(10_000)
    assert (till.stored.state, len(till.sent)) == (state, state == "done")
