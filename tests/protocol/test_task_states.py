"""The table of states of a task, and what a text says of how it is to be done."""

from __future__ import annotations

import pytest

from soma_protocol import tasks
from soma_protocol.tasks import FINISHED_STATES, TRANSITIONS


def test_every_task_can_end_and_nothing_leaves_its_end_but_a_new_try() -> None:
    reached = set(FINISHED_STATES)
    for _ in TRANSITIONS:
        reached |= {state for (state, _), becomes in TRANSITIONS.items() if becomes in reached}
    assert reached == {state for state, _ in TRANSITIONS} | set(FINISHED_STATES)
    left = {event for (state, event) in TRANSITIONS if state in FINISHED_STATES}
    assert left == {"retried", "cancelled", "given again"}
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
def test_a_method_is_named_by_the_whole_text_or_not_at_all(
    text: str, method: str, seconds: int | None
) -> None:
    assert tasks.infer_method(text) == method
    assert tasks.parse_sleep_seconds(text) == seconds


def test_each_failed_try_waits_longer_and_asks_for_more() -> None:
    pauses = [tasks.retry_backoff_ms(tries) for tries in (1, 2, 3, 4)]
    assert pauses == [60_000, 300_000, 1_500_000, 1_500_000]
    assert [tasks.escalate_level("light", tries) for tries in range(4)] == [
        "light",
        "normal",
        "hard",
        "hard",
    ]
