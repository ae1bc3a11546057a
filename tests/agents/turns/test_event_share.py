"""The exact share of an agent's turns, money and held calls that outsiders' events may use."""

from __future__ import annotations

from typing import Any

import pytest

from peer.agents.routines.runs import add_event
from peer.agents.routines.store import StoredRoutine
from peer.agents.turns import limits
from peer.agents.turns.store import Cause, TurnRecord
from soma_protocol import DAY_MS
from tests.support import homes
from tests.support.agents.office import Office, configure_agent

ORDERS = StoredRoutine("orders", "Check.")


def add_run(office: Office, trigger: Any = "when") -> Cause:
    with office.agent.home.transaction():
        subject = add_event(office.agent, ORDERS, trigger, b"order 77")
    return office.get_cause(subject, "routine")


def begin_run(office: Office, trigger: Any = "when") -> TurnRecord:
    add_run(office, trigger)
    return office.begin_turn()


def spend(office: Office, micro_usd: int, charge: int = 0) -> None:
    """End the running turn with a known cost, and a charge for tokens without a price."""
    homes.charge_last_turn(office.agent, "claude", 0, micro_usd)
    office.end_turn()
    homes.change_turn(office.agent, homes.list_turns(office.agent)[-1].id, charge=charge)


def await_calls(office: Office, request_id: str, count: int, kind: str = "call") -> None:
    for number in range(count):
        cause = Cause(kind, f"{request_id}{number}/1", "awaited", 0, parent_turn=1)
        homes.save_cause(office.agent, cause._replace(request_id=request_id))


def list_limited(office: Office) -> list[str]:
    return [cause.subject for cause, _ in limits.list_limited_events(office.agent)]


def list_due(office: Office) -> list[str]:
    return [cause.subject for cause in limits.list_due_causes(office.agent)]


@pytest.mark.parametrize(("max_turns", "allowed"), [(1, 1), (2, 1), (5, 4), (6, 4)])
def test_events_wait_after_four_fifths_of_the_days_turns_and_other_work_does_not(
    office: Office, max_turns: int, allowed: int
) -> None:
    """ROUTINE-8."""
    configure_agent(office.agent, max_turns=max_turns)
    for _ in range(allowed):
        begin_run(office)
        assert list_limited(office) == [], "a running turn is not delayed"
        office.end_turn()
    manual, event = add_run(office, "manual"), add_run(office)
    [(cause, reason)] = limits.list_limited_events(office.agent)
    assert (cause, "--max-turns" in reason) == (event, True)
    assert list_due(office) == [manual.subject]
    office.clock.advance(DAY_MS - 1)
    assert list_limited(office) == [event.subject]
    office.clock.advance(2)
    assert list_due(office) == [manual.subject, event.subject]


@pytest.mark.parametrize(("micro_usd", "is_limited"), [(698, False), (699, True), (750, True)])
def test_events_wait_after_four_fifths_of_the_days_budget(
    office: Office, micro_usd: int, is_limited: bool
) -> None:
    """ROUTINE-8."""
    configure_agent(office.agent, budget_micro_usd=1_000)
    begin_run(office)
    spend(office, micro_usd, charge=101)
    add_run(office)
    reasons = [reason for _, reason in limits.list_limited_events(office.agent)]
    assert ["--budget" in reason for reason in reasons] == [True] * is_limited


def test_share_of_an_events_turn_is_taken_from_what_other_work_has_left(office: Office) -> None:
    """ROUTINE-8."""
    configure_agent(office.agent, budget_micro_usd=1_500, max_turns=11)
    office.serve()
    spend(office, 500)
    begin_run(office)
    spend(office, 200, charge=100)
    assert limits.compute_turn_limits(office.agent, begin_run(office)) == (500, 6)
    office.end_turn()
    assert limits.compute_turn_limits(office.agent, begin_run(office, "manual")) == (700, 7)


def test_new_events_wait_while_40_of_their_calls_are_held_but_a_continuation_does_not(
    office: Office,
) -> None:
    """ROUTINE-8."""
    manual, begun, new = add_run(office, "manual"), add_run(office), add_run(office)
    office.change_cause(begun.subject, "routine", journal_id=1)
    await_calls(office, manual.request_id, 2)
    await_calls(office, begun.request_id, 2, "silence")
    await_calls(office, begun.request_id, 39)
    assert list_limited(office) == []
    await_calls(office, begun.request_id, 40)
    [(cause, reason)] = limits.list_limited_events(office.agent)
    assert (cause, "peer approve" in reason) == (new, True)
    configure_agent(office.agent, budget_micro_usd=1)
    assert list_limited(office) == [begun.subject, new.subject]
