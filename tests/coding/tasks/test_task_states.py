"""The task state machine, method inference and retry backoff."""

from __future__ import annotations

import pytest

from peer.coding.tasks.wire import tasks
from peer.coding.tasks.wire.task_messages import Assignment
from peer.coding.tasks.wire.tasks import FINISHED_STATES, TRANSITIONS
from peer.engines.wire import escalate_level
from soma_protocol import limits
from soma_protocol.canonical import encode
from soma_protocol.errors import RuleError
from soma_protocol.wire import dump, validate


def test_every_task_state_can_finish_and_reopens_only_for_the_user_or_a_rebuild() -> None:
    reached = set(FINISHED_STATES)
    for _ in TRANSITIONS:
        reached |= {state for (state, _), target in TRANSITIONS.items() if target in reached}
    assert reached == {state for state, _ in TRANSITIONS} | set(FINISHED_STATES)
    exit_events = {event for (state, event) in TRANSITIONS if state in FINISHED_STATES}
    assert exit_events == {"retried", "cancelled", "rejected", "enqueued", "merged"}
    assert {tasks.next_state(state, "merged") for state in FINISHED_STATES} == {"done", None}
    assert tasks.next_state("cancelled", "merged") is None
    assert tasks.next_state("done", "retried") is None


@pytest.mark.parametrize(
    ("text", "method", "seconds"),
    [
        ("sleep 5 seconds", "sleep", 5),
        ("Sleep for 2 minutes.", "sleep", 120),
        ("sleep 1h", "sleep", 3600),
        ("echo hello there", "echo", None),
        ("echo", "agent", None),
        ("noop", "noop", None),
        ("noop please", "agent", None),
        ("sleep well", "agent", None),
        ("Find out why we sleep 5 seconds", "agent", None),
    ],
)
def test_task_text_selects_a_builtin_method_only_if_the_whole_text_matches(
    text: str, method: str, seconds: int | None
) -> None:
    assert tasks.infer_method(text) == method
    assert tasks.parse_sleep_seconds(text) == seconds


def test_task_failures_increase_retry_delay_and_difficulty_level_up_to_a_cap() -> None:
    backoffs = [tasks.retry_backoff_ms(failures) for failures in (1, 2, 3, 4)]
    assert backoffs == [60_000, 300_000, 1_500_000, 1_500_000]
    assert [escalate_level("light", failures) for failures in range(4)] == [
        "light",
        "normal",
        "hard",
        "hard",
    ]


@pytest.mark.parametrize(
    "text",
    [1, None, ["a"], "a" * (limits.text_chars_max + 1)],
    ids=["number", "null", "list", "too long"],
)
def test_assignment_with_non_string_or_overlong_context_value_is_rejected(text: object) -> None:
    offer = dump(Assignment(lease_ms=1))
    validate(Assignment, encode(offer | {"context_files": {"result": "a"}}), "T-1")
    with pytest.raises(RuleError, match="T-1"):
        validate(Assignment, encode(offer | {"context_files": {"result": text}}), "T-1")
