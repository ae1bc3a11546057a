"""The exact limits of an agent's money, tokens and turns, and the state that it announces."""

from __future__ import annotations

from typing import Any

import pytest

from peer.agents.runner import lifecycle
from peer.agents.turns import hooks, limits
from peer.agents.turns.store import Cause
from peer.home.storage import state_keys
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.governance.documents import Budget
from soma_protocol.messages import Alert, Question
from tests.support import homes
from tests.support.agents.office import Office, configure_agent


def spend(office: Office, micro_usd: int, tokens: int = 0, **result: Any) -> None:
    office.serve()
    homes.charge_last_turn(office.agent, "claude", tokens, micro_usd)
    office.end_turn(**result)


def set_charter_budget(office: Office, resource: str, amount: int) -> None:
    budget = Budget(resource=resource, amount=amount, window_ms=HOUR_MS)
    office.network.sign_charter(budgets=(budget,))
    office.tick()


@pytest.fixture
def delegated(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let an extension describe the wait for its `job`."""

    class Jobs(hooks.TurnHooks):
        awaited_work = {"job": "waiting for a job"}  # noqa: RUF012 - the base class declares it

    monkeypatch.setattr(limits, "list_hooks", lambda _: [Jobs()])


@pytest.mark.parametrize(
    ("spent", "remaining", "spare"), [(0, 993, 493), (492, 501, 1), (493, 500, 0), (992, 1, 0)]
)
@pytest.mark.parametrize("source", ["agent.toml", "charter"])
def test_costs_and_charges_share_a_budget_of_which_linked_clusters_get_half(
    office: Office, source: str, spent: int, remaining: int, spare: int
) -> None:
    """CAUSE-5."""
    if source == "charter":
        set_charter_budget(office, "money", 1_000)
    else:
        configure_agent(office.agent, budget_micro_usd=1_000)
    spend(office, spent, tokens=5_000)
    homes.change_turn(office.agent, 1, micro_usd=4, charge=3)
    assert limits.compute_daily_cost(office.agent) == (spent + 4, 3)
    assert limits.compute_remaining_budget(office.agent) == remaining
    assert limits.compute_remaining_budget(office.agent, is_restricted=True) == spare
    assert limits.has_spare_budget(office.agent) == bool(spare)
    assert not limits.find_obstacle(office.agent)


@pytest.mark.parametrize("excess", [0, 1])
@pytest.mark.parametrize("resource", ["own", "money", "tokens"])
def test_exhausted_budget_stops_turns_until_its_window_has_passed(
    office: Office, resource: str, excess: int
) -> None:
    """CAUSE-5."""
    window_ms = DAY_MS if resource == "own" else HOUR_MS
    if resource == "own":
        configure_agent(office.agent, budget_micro_usd=2_500_000)
    else:
        set_charter_budget(office, resource, 2_500_000)
    amount = 2_500_000 + excess
    spend(office, *((0, amount) if resource == "tokens" else (amount, 0)))
    office.clock.advance(window_ms - 1)
    assert ("$2.50" if resource == "own" else resource) in limits.find_obstacle(office.agent)
    office.clock.advance(2)
    assert not limits.find_obstacle(office.agent)


@pytest.mark.parametrize(("tokens", "has_spare"), [(499, True), (500, False), (999, False)])
def test_linked_clusters_get_half_of_the_charters_tokens(
    office: Office, tokens: int, has_spare: bool
) -> None:
    set_charter_budget(office, "tokens", 1_000)
    spend(office, 0, tokens)
    assert limits.has_spare_budget(office.agent) is has_spare
    assert not limits.find_obstacle(office.agent)


def test_only_the_agents_own_finished_turns_of_a_day_count(office: Office) -> None:
    """CAUSE-5."""
    configure_agent(office.agent, max_turns=7)
    for _ in range(3):
        spend(office, 0)
    spend(office, 0, error="paused", is_stopped=True)
    homes.change_turn(office.agent, 1, causes='[{"kind":"linked"}]')
    office.clock.advance(DAY_MS - 1)
    assert limits.count_remaining_turns(office.agent) == 5
    configure_agent(office.agent, max_turns=1)
    assert limits.count_remaining_turns(office.agent) == 0
    office.clock.advance(1)
    assert limits.count_remaining_turns(office.agent) == 1


def test_cause_is_due_at_its_time_although_its_routine_has_a_waiting_run(office: Office) -> None:
    """ROUTINE-3."""
    now_ms = office.clock.wall_ms()
    for cause in (
        Cause("charter", "now", "pending", 0, due_at=now_ms),
        Cause("charter", "later", "pending", 0, due_at=now_ms + 1),
        Cause("charter", "waiting", "waiting", 0),
        Cause("routine", "sales/1", "waiting", 0),
        Cause("routine", "sales/2", "pending", 0),
    ):
        homes.save_cause(office.agent, cause)
    due = limits.list_due_causes(office.agent)
    assert [cause.subject for cause in due] == ["now", "sales/2"]


@pytest.mark.parametrize(
    ("key", "value"),
    [
        (state_keys.HANDOVER_TO, "desk"),
        (state_keys.AGENT_UNFINISHED_UNDO, "1"),
        (state_keys.AGENT_PAUSED_AT, 1),
        (state_keys.HAS_LEFT, 1),
    ],
)
def test_move_undo_pause_and_removal_prevent_a_turn(office: Office, key: Any, value: Any) -> None:
    office.receive("kay", "Work.")
    homes.set_value(office.agent, key, value)
    assert lifecycle.begin_turn(office.agent) is None


def test_pause_keeps_the_time_of_its_latest_request_that_is_not_in_the_future(
    office: Office,
) -> None:
    def pause(requested_at_ms: int | None) -> Any:
        limits.pause_agent(office.agent, requested_at_ms)
        return homes.get_value(office.agent, state_keys.AGENT_PAUSED_AT)

    now_ms = office.clock.wall_ms()
    assert [pause(at_ms) for at_ms in (50, 40, None, now_ms + 9)] == [50, 50, now_ms, now_ms]


def test_resume_resets_the_depth_the_failures_and_the_delay(office: Office) -> None:
    states: tuple[Any, ...] = ("failed", "held", "waiting")
    for state in states:
        cause = Cause("charter", state, state, 0, depth=10, due_at=2**50, failures=3)
        homes.save_cause(office.agent, cause)
    assert limits.resume_agent(office.agent) == 2
    for state in states[:2]:
        retried = office.get_cause(state, "charter")._replace(request_id="")
        assert retried == Cause("charter", state, "pending", 0)


def test_status_follows_a_request_from_its_arrival_to_its_continuation(office: Office) -> None:
    """TEAM-1."""

    def summarize() -> tuple[object, ...]:
        status = limits.build_agent_status(office.agent)
        return status.state, status.work, status.waiting_messages, status.open_questions

    status = limits.build_agent_status(office.agent)
    assert (status.last_turn_at, status.last_turn_cost, status.reason) == (None, 0, None)
    assert summarize() == ("idle", None, 0, 0)
    office.receive("kay", Question(text="Profit?"))
    assert summarize() == ("idle", None, 1, 1)
    office.begin_turn()
    office.receive("desk", "Later.")
    office.receive("desk", Alert(text="Down.", severity="critical"), "all")
    handling = "handling a message from kay"
    assert summarize() == ("busy", handling, 2, 1)
    question_id = office.send("ben", Question(text="Costs?"))
    office.send("all", Question(text="Sales?"))
    office.end_turn()
    waits = "waiting for an answer from ben, waiting for an answer from the team"
    assert summarize() == ("idle", f"{handling}, {waits}", 2, 1)
    office.receive("ben", "14", re=question_id)
    office.begin_turn()
    assert "ben" not in str(summarize()[1])
    assert limits.build_agent_status(office.agent).last_turn_at == office.clock.wall_ms()


@pytest.mark.parametrize(
    ("kind", "subject", "state", "work"),
    [
        ("routine", "sales/1", "waiting", "running its routine sales"),
        ("routine", "sales/1", "pending", None),
        ("linked", "a", "waiting", "answering a linked cluster"),
        ("linked", "a", "pending", None),
        ("call", "a/1", "awaited", "waiting for its owner's decision about a call"),
        ("call", "a/1", "arrived", None),
        ("charter", "a", "waiting", None),
        ("search", "a", "waiting", None),
        ("message", "a" * 52, "waiting", None),
        ("silence", "a" * 52, "awaited", None),
        ("job", "a", "awaited", "waiting for a job"),
        ("job", "a", "arrived", None),
        ("job", "a", "pending", None),
    ],
)
@pytest.mark.usefixtures("delegated")
def test_status_names_only_the_work_that_has_begun(
    office: Office, kind: str, subject: str, state: Any, work: str | None
) -> None:
    """TEAM-1."""
    homes.save_cause(office.agent, Cause(kind, subject, state, 0))
    assert limits.build_agent_status(office.agent).work == work


@pytest.mark.usefixtures("delegated")
def test_status_names_the_latest_awaited_job(office: Office) -> None:
    for kind, subject in (("job", "old"), ("job", "new"), ("call", "a/1")):
        homes.save_cause(office.agent, Cause(kind, subject, "awaited", 0))
    assert limits.build_agent_status(office.agent).task == "new"


def test_running_turn_is_busy_at_its_limit_but_an_outage_outlasts_a_retry(office: Office) -> None:
    configure_agent(office.agent, max_turns=1)
    office.serve()
    assert limits.build_agent_status(office.agent).state == "busy"
    office.end_turn(error="logged out", is_unavailable=True)
    office.clock.advance(HOUR_MS)
    office.begin_turn()
    status = limits.build_agent_status(office.agent)
    assert (status.state, "logged out" in str(status.reason)) == ("paused", True)


def test_message_of_a_failed_turn_counts_as_waiting(office: Office) -> None:
    office.serve()
    office.end_turn(error="crash")
    assert limits.build_agent_status(office.agent).waiting_messages == 1
