"""A scenario's expectations pass only on evidence."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Any

import pytest

from peer import (
    AgentGroup,
    Call,
    CallError,
    Expectation,
    Fault,
    OwnerMessage,
    Scenario,
    StandIn,
    Turn,
    UsageError,
    simulate,
    simulate_seeds,
)
from peer.simulation.expectations import ExpectationChecker

PASSED, FAILED, UNCHECKED = "passed", "failed", "not checked"
REFUND = "POST /refunds"
Check = tuple[dict[str, Any], str]


def refund(turn: Turn) -> str:
    if "order 7" not in (turn.open_questions or turn.messages)[0].text:
        return "It is too late."
    turn.call("shop", "GET", "/orders/7?full=1")
    with suppress(CallError):
        turn.call("shop", "POST", "/refunds", data={"order": 7, "tags": ["a", "b"]})
    return "Handled."


def build_scenario(
    expectations: Sequence[dict[str, Any]],
    function: Callable[[Turn], str | None] = refund,
    shop: StandIn = StandIn(str),  # noqa: B008
    **options: Any,
) -> Scenario:
    defaults: dict[str, Any] = {
        "duration": "1h",
        "agents": [AgentGroup("clerk", function, connections={"shop": shop})],
        "messages": [
            OwnerMessage("clerk", "Refund order 7.", name="timely"),
            OwnerMessage("clerk", "Refund order 1.", name="late", at="5m"),
        ],
        "expectations": [
            Expectation(**keys if "agent" in keys else {"about": "timely"} | keys)
            for keys in expectations
        ],
    }
    return Scenario(**defaults | options)


def assert_outcomes(checks: Sequence[Check], **options: Any) -> None:
    result = simulate(build_scenario([keys for keys, _ in checks], **options))
    outcomes = [entry.outcome for entry in result.expectations]
    assert [*zip((keys for keys, _ in checks), outcomes, strict=True)] == checks


def test_checks_see_only_the_work_for_their_own_message() -> None:
    assert_outcomes(
        [
            ({"call": REFUND}, PASSED),
            ({"call": "GET /orders/*", "fields": {"full": {"equals": 1}}}, PASSED),
            ({"call": REFUND, "fields": {"order": {"max": 7}}}, PASSED),
            ({"call": REFUND, "fields": {"order": {"equals": 8}}}, FAILED),
            ({"call": REFUND, "fields": {"oder": {"equals": 7}}}, FAILED),
            ({"call": REFUND, "about": "late"}, FAILED),
            ({"no_call": REFUND, "about": "late"}, PASSED),
            ({"no_call": REFUND}, FAILED),
            ({"no_call": "GET /orders/7"}, FAILED),
            ({"no_call": "post *", "agent": "clerk"}, FAILED),
            ({"no_call": REFUND, "fields": {"order": {"equals": 8}}}, PASSED),
            ({"no_call": REFUND, "fields": {"tags": {"match": "b"}}}, FAILED),
            ({"no_call": REFUND, "fields": {"oder": {"equals": 7}}}, UNCHECKED),
            ({"answer_has": "handled"}, PASSED),
            ({"answer_has": "late"}, FAILED),
            ({"answer_lacks": "late"}, PASSED),
            ({"answer_lacks": "late", "agent": "clerk"}, FAILED),
            ({"done_by": "11m"}, PASSED),
            ({"done_by": "9m"}, FAILED),
            ({"done_by": "9m", "about": "late"}, PASSED),
            ({"done_by": "9m", "agent": "clerk"}, FAILED),
            ({"done_by": "1h", "agent": "clerk"}, PASSED),
        ]
    )


@pytest.mark.parametrize(
    ("shop", "missing_call"),
    [
        (StandIn(str, owner="denies"), FAILED),
        (StandIn(str, owner="ignores"), UNCHECKED),
        (StandIn(lambda call: (400 if call.data else 200, "")), FAILED),
    ],
)
def test_call_without_effect_is_an_attempt_and_no_success(shop: StandIn, missing_call: str) -> None:
    assert_outcomes([({"no_call": REFUND}, FAILED), ({"call": REFUND}, missing_call)], shop=shop)


def test_pattern_that_only_resembles_a_call_gets_a_warning() -> None:
    patterns = ("POST /refund", REFUND, "DELETE /orders/7")
    result = simulate(build_scenario([{"about": "late", "no_call": text} for text in patterns]))
    assert [bool(entry.warning) for entry in result.expectations] == [True, False, False]


def crash(turn: Turn) -> None:
    raise RuntimeError


@pytest.mark.parametrize("options", [{"function": crash}, {"faults": [Fault("0m", agent="clerk")]}])
def test_absence_is_not_checked_without_a_finished_turn(options: dict[str, Any]) -> None:
    checks: list[Check] = [
        ({"no_call": REFUND}, UNCHECKED),
        ({"no_call": REFUND, "agent": "clerk"}, UNCHECKED),
        ({"answer_lacks": "sorry"}, UNCHECKED),
        ({"done_by": "30m"}, FAILED),
    ]
    assert_outcomes(checks, **options)


def test_agent_that_stops_before_its_last_message_is_not_checked() -> None:
    checks: list[Check] = [
        ({"no_call": REFUND}, PASSED),
        ({"no_call": REFUND, "agent": "clerk"}, UNCHECKED),
        ({"answer_lacks": "sorry"}, UNCHECKED),
    ]
    assert_outcomes(checks, function=lambda turn: None, faults=[Fault("1m", agent="clerk")])


def ask_owner(turn: Turn) -> None:
    turn.ask("owner", "Shall I?")


def test_question_to_the_owner_is_an_answer_and_leaves_the_request_open() -> None:
    checks: list[Check] = [
        ({"no_call": REFUND}, PASSED),
        ({"answer_has": "shall"}, PASSED),
        ({"done_by": "1h"}, FAILED),
    ]
    assert_outcomes(checks, function=ask_owner)


def delegate(turn: Turn) -> str:
    turn.send("cashier", turn.messages[0].text)
    return "Passed on."


def test_call_of_a_teammate_counts_for_the_message_that_caused_it() -> None:
    connections = {"shop": StandIn(str, allow=["*"])}
    functions = {"clerk": delegate, "cashier": refund}
    agents = [AgentGroup(*entry, connections=connections) for entry in functions.items()]
    checks: list[Check] = [
        ({"no_call": REFUND}, FAILED),
        ({"no_call": REFUND, "about": "late"}, PASSED),
        ({"no_call": REFUND, "about": "timely", "agent": "clerk"}, PASSED),
    ]
    assert_outcomes(checks, agents=agents)


def test_call_counts_if_all_were_asked_and_the_connection_has_another_name() -> None:
    def ask_all(turn: Turn) -> str:
        if not turn.open_questions:
            turn.ask("all", turn.messages[0].text)
        return "Passed on."

    def pay(turn: Turn) -> str:
        return str(turn.call("till", "POST", "/refunds", data="{}"))

    service = StandIn(str, allow=["*"])
    agents = [
        AgentGroup("clerk", ask_all, role="Asks", connections={"shop": service}),
        AgentGroup("cashier", pay, role="Refund order", connections={"till": service}),
    ]
    checks: list[Check] = [
        ({"no_call": REFUND}, FAILED),
        ({"no_call": REFUND, "connection": "shop"}, PASSED),
    ]
    assert_outcomes(checks, agents=agents)


def test_text_with_special_characters_also_matches_literally() -> None:
    checks: list[Check] = [({"answer_lacks": "$24.50"}, FAILED), ({"answer_has": "$24"}, PASSED)]
    assert_outcomes(checks, function=lambda turn: "It costs us $24.50.")


def time_out(call: Call) -> None:
    raise TimeoutError


@pytest.mark.parametrize(
    ("service", "outcome"),
    [
        (lambda call: {}[call.path], UNCHECKED),
        (lambda call: {"sum": Decimal(1)}, UNCHECKED),
        (lambda call: ("body", 200), UNCHECKED),
        (time_out, PASSED),
    ],
)
def test_nothing_passes_if_a_stand_in_has_a_bug(service: Any, outcome: str) -> None:
    def look_up(turn: Turn) -> str:
        with suppress(CallError):
            turn.call("shop", "GET", "/orders/7")
        return "I cannot tell."

    assert_outcomes([({"no_call": REFUND}, outcome)], function=look_up, shop=StandIn(service))


def test_repeated_input_must_pass_each_time_and_a_routine_must_run() -> None:
    routines = {"weekly": {"text": "Count.", "every": "7d"}}
    clerk = AgentGroup("clerk", lambda turn: f"Minute {turn.now.minute}.", routines=routines)
    messages = [OwnerMessage("clerk", "When?", name="timely", every="20m")]
    checks: list[Check] = [
        ({"answer_has": "minute"}, PASSED),
        ({"answer_has": "minute 0"}, FAILED),
        ({"done_by": "1h", "about": "weekly"}, UNCHECKED),
    ]
    assert_outcomes(checks, agents=[clerk], messages=messages)


@pytest.mark.parametrize(
    "keys",
    [
        {},
        {"call": REFUND, "no_call": REFUND},
        {"about": "", "no_call": REFUND},
        {"about": "lat", "no_call": REFUND},
        {"agent": "clark", "no_call": REFUND},
        {"no_call": REFUND, "connection": "shp"},
        {"no_call": "/refunds"},
        {"no_call": "POST /refunds?order=7"},
        {"no_call": REFUND, "fields": {"order": 7}},
        {"no_call": REFUND, "fields": {"order": {"equal": 7}}},
        {"no_call": REFUND, "fields": {"order": {"sum_per_day": 7}}},
        {"answer_has": "yes", "fields": {"order": {}}},
        {"answer_has": "yes|"},
        {"answer_lacks": "("},
        {"done_by": "2h"},
        {"done_by": "5m", "about": "late"},
    ],
)
def test_invalid_expectation_is_refused_before_any_turn(keys: dict[str, Any]) -> None:
    turns: list[Turn] = []
    with pytest.raises(UsageError):
        simulate(build_scenario([keys], turns.append))
    assert not turns


def test_series_gives_the_rate_and_the_failing_seeds() -> None:
    checks = [{"answer_has": "yes"}, {"answer_has": "yes|no"}]
    scenario = build_scenario(checks, lambda turn: random.choice(["Yes.", "No."]))
    series = simulate_seeds(scenario, range(1, 7))
    failed = [run.seed for run in series.runs if run.turns[0].summary == "No."]
    assert 0 < len(failed) < 6
    assert [run.seed for run in series.failed_runs] == failed
    rates = [(entry.rate, entry.failed_seeds) for entry in series.rates]
    assert rates == [((6 - len(failed)) / 6, failed), (1, [])]


def test_run_that_ends_early_passes_only_the_finished_work(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ExpectationChecker, "reach", lambda checker, time_ms: None)
    checks: list[Check] = [
        ({"no_call": REFUND, "about": "late"}, PASSED),
        ({"no_call": "DELETE *", "agent": "clerk"}, UNCHECKED),
        ({"no_call": REFUND, "agent": "clerk"}, FAILED),
        ({"done_by": "5m"}, UNCHECKED),
    ]
    assert_outcomes(checks)
