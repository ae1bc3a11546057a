"""Lay out the attempts at a plan's tasks on one time axis, grouped by machine."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Literal, NamedTuple

from peer.extensions.tasks.lifecycle.evidence import derive_evidence, describe_evidence
from peer.extensions.tasks.storage.rows import Task, TaskAttempt
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.wire.tasks import Outcome
from peer.kernel.base.local_peer import LocalPeer

MAX_BARS = 300
_MIN_WIDTH_PERCENT = 0.8

Tone = Literal["good", "attention", "bad", "neutral"]
_OUTCOMES: dict[Outcome | None, tuple[str, Tone]] = {
    "question": ("asked a question", "attention"),
    "conflict": ("conflict", "bad"),
    "check_failed": ("check failed", "bad"),
    "rejected": ("rejected", "bad"),
    "gave_up": ("gave up", "bad"),
    "error": ("error", "bad"),
    "moved": ("moved", "neutral"),
    "lease_expired": ("lease expired", "bad"),
    "declined": ("interrupted or declined", "neutral"),
    "cancelled": ("cancelled", "neutral"),
    None: ("no outcome yet", "neutral"),
}


class Bar(NamedTuple):
    """One attempt. Times are Unix milliseconds; `left` and `width` are percent of the axis."""

    task: Task
    attempt: int
    machine: str
    started_at: int
    ended_at: int
    duration: str
    outcome: str
    tone: Tone
    left: float = 0
    width: float = 0


class Timeline(NamedTuple):
    """The bars of each machine, oldest first, and the times at the axis's start, middle and end."""

    machines: dict[str, list[Bar]]
    ticks: tuple[int, int, int]
    duration: str
    omitted_count: int


def build_timeline(peer: LocalPeer, tasks: Sequence[Task]) -> Timeline | None:
    """Return the timeline of the latest attempts at some tasks, or None if none has started."""
    all_bars = [bar for task in tasks for bar in _list_bars(peer, task)]
    bars = sorted(all_bars, key=lambda bar: bar.started_at)[-MAX_BARS:]
    if not bars:
        return None
    start_ms = bars[0].started_at
    span_ms = max(max(bar.ended_at for bar in bars) - start_ms, 1)
    machines: dict[str, list[Bar]] = {}
    for bar in bars:
        width = max(100 * (bar.ended_at - bar.started_at) / span_ms, _MIN_WIDTH_PERCENT)
        left = min(100 * (bar.started_at - start_ms) / span_ms, 100 - width)
        placed = bar._replace(left=round(left, 1), width=round(width, 1))
        machines.setdefault(bar.machine, []).append(placed)
    ticks = (start_ms, start_ms + span_ms // 2, start_ms + span_ms)
    return Timeline(machines, ticks, _format_length(span_ms), len(all_bars) - len(bars))


def _list_bars(peer: LocalPeer, task: Task) -> Iterator[Bar]:
    attempts = peer.home[TaskStore].list_attempts(task)
    times = peer.home[TaskStore].get_attempt_times(task)
    for attempt in attempts:
        started_at, ended_at = times[attempt.attempt]
        if started_at is None:
            continue
        if task.state == "running" and attempt.attempt == task.attempt:
            ended_at = peer.clock.wall_ms()
        end_ms = max(started_at, ended_at or 0)
        duration = _format_length(end_ms - started_at) if ended_at else "end unknown"
        machine = peer.short_name(attempt.worker or peer.address)
        outcome, tone = _describe_outcome(task, attempt)
        yield Bar(task, attempt.attempt, machine, started_at, end_ms, duration, outcome, tone)


def _describe_outcome(task: Task, attempt: TaskAttempt) -> tuple[str, Tone]:
    is_latest = attempt.attempt == task.attempt
    if is_latest and (evidence := derive_evidence(task)):
        return describe_evidence(evidence), "good" if evidence == "checked" else "attention"
    if attempt.outcome in _OUTCOMES:
        return _OUTCOMES[attempt.outcome]
    return "done" if is_latest and task.state == "done" else "an earlier result", "neutral"


def _format_length(duration_ms: int) -> str:
    hours, minutes = divmod(duration_ms // 60_000, 60)
    if hours:
        return f"{hours} h {minutes} min"
    return f"{minutes} min" if minutes else f"{duration_ms // 1000} s"
