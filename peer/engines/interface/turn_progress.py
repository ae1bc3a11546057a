"""Decide when one run of an agent program is over, although its process may not exit.

A program can linger after its last event, hang after it has submitted a result with a tool, or
sleep for hours before it retries a request that hit a usage limit. Each has a deadline here.
"""

from __future__ import annotations

from collections import deque
from typing import Literal

from peer.engines.interface.engine import EngineEvent
from peer.engines.interface.error_kinds import MAX_CAUSE_LINES, select_cause
from peer.home.clock import Clock
from soma_protocol.records import replace

EXIT_GRACE_MS = 3_000
# After `finish`, the agent writes a closing message, and the program then reports the cost.
SUBMITTED_SILENCE_MS = 10_000
MAX_SUBMITTED_MS = 30_000
# A note that arrives late in a turn starts another one, and may make the agent finish again.
NOTE_EXIT_GRACE_MS = 15_000
NOTE_SILENCE_MS = 5 * 60_000
MAX_RETRY_WAIT_MS = 60_000
# A dropped connection is usually retried at once, and the model may then think for minutes.
MAX_OUTAGE_WAIT_MS = 10 * 60_000
_MIN_OUTAGE_RETRIES = 3  # Fewer do not count towards a shorter limit, for the same reason.
_MAX_STDERR_LINE_CHARS = 2_000


class TurnProgress:
    """The state of one run of an agent program.

    Attributes:
        answer: The agent's latest answer.
        final_event: The event that ended the turn, or None while the agent is working.
        accepts_notes: Whether the program still reads notes from stdin.
        has_call_after_finish: Whether the agent has used another tool since it called `finish`.
    """

    def __init__(
        self, clock: Clock, *, accepts_notes: bool, max_retry_ms: int | None = None
    ) -> None:
        """Start following a program. `max_retry_ms` shortens the time for which it may retry."""
        self.answer = ""
        self.final_event: EngineEvent | None = None
        self.accepts_notes = accepts_notes
        self.has_call_after_finish = self._has_called_finish = False
        self._has_notes = False
        # A note reaches the model with the next tool result, so the call after that follows it.
        self._note_stage: Literal["sent", "shown", "handled"] = "handled"
        self._may_submit_again = False
        self._earlier_final_event: EngineEvent | None = None
        self._clock = clock
        self._exit_deadline_ms: int | None = None
        self._submitted_ms: int | None = None
        self._retried_error: EngineEvent | None = None
        self._retried_ms = 0
        self._max_retry_ms = max_retry_ms
        self._retries: list[tuple[int, EngineEvent]] = []  # Since the model last answered.
        self._stderr_lines = deque[str](maxlen=MAX_CAUSE_LINES)

    def add_event(self, event: EngineEvent) -> None:
        """Take note of an event. The caller decides whether one with `ended` ends the run."""
        self.answer = event.answer or self.answer
        for entry in event.transcript:
            if entry.kind == "call":
                is_finish = "finish" in entry.tool  # Each program adds the name of the server.
                self.has_call_after_finish = self._has_called_finish and not is_finish
                self._has_called_finish |= is_finish
        if not event.error or event.ended:
            self._retried_error = None
        elif event.error_kind:
            if self._retried_error is None:
                self._retried_ms = self._clock.monotonic_ms()
            self._retried_error = event
        if event.error and event.error_kind:
            self._retries.append((self._clock.monotonic_ms(), event))
        elif event.answer or event.transcript or event.calls:
            self._retries.clear()
        if self._note_stage == "sent" and event.calls < 0:
            self._note_stage = "shown"
        elif self._note_stage == "shown" and event.calls > 0:
            self._note_stage = "handled"
        has_succeeded = self.final_event is not None and not self.final_event.error
        if has_succeeded and self._has_notes and (event.session or event.calls or event.transcript):
            self._earlier_final_event = self.final_event  # The note has started another turn.
            self.final_event = self._exit_deadline_ms = None
            self._may_submit_again = True

    def add_note(self) -> None:
        """Record that a note was sent to the running program."""
        self._has_notes = True
        self._note_stage = "sent"

    def get_final_event(self, exit_code: int) -> EngineEvent | None:
        """Return the event that decides the outcome of a program that has exited, if any."""
        return self.final_event or (None if exit_code else self._earlier_final_event)

    def add_stderr(self, line: str) -> None:
        """Keep a line of stderr, which may explain a failure."""
        if line.strip():
            self._stderr_lines.append(line[:_MAX_STDERR_LINE_CHARS])

    def end_turn(self, event: EngineEvent) -> None:
        """Record the final event, and give the program a few seconds to exit."""
        self.final_event = event
        self.expect_exit(NOTE_EXIT_GRACE_MS if self._has_notes and not event.error else None)

    def expect_exit(self, grace_ms: int | None = None) -> None:
        """Start the time within which the program must exit, unless it is already running."""
        self.accepts_notes = False
        if self._exit_deadline_ms is None:
            self._exit_deadline_ms = self._clock.monotonic_ms() + (grace_ms or EXIT_GRACE_MS)

    @property
    def is_exit_expected(self) -> bool:
        """Whether the turn has ended or was interrupted."""
        return self._exit_deadline_ms is not None

    def is_exit_overdue(self) -> bool:
        """Return whether the program should have exited by now."""
        deadline_ms = self._exit_deadline_ms
        return deadline_ms is not None and self._clock.monotonic_ms() >= deadline_ms

    def is_lingering_after_submission(self, idle_ms: int) -> bool:
        """Return whether an agent has had enough time since it submitted a result or a question.

        The first call starts that time.

        Args:
            idle_ms: The time since the last output, or 0 during a tool call.
        """
        now_ms = self._clock.monotonic_ms()
        if self._submitted_ms is None:
            self._submitted_ms = now_ms
        elapsed_ms = now_ms - self._submitted_ms
        self._may_submit_again |= self._note_stage != "handled"
        if self._may_submit_again:
            return min(idle_ms, elapsed_ms) >= NOTE_SILENCE_MS
        return min(idle_ms, elapsed_ms) >= SUBMITTED_SILENCE_MS or elapsed_ms >= MAX_SUBMITTED_MS

    def find_stalled_retry(self) -> EngineEvent | None:
        """Return the error for which the program has been waiting too long to retry, if any."""
        if self._retries and self._max_retry_ms is not None:
            first_ms, latest = self._retries[0][0], self._retries[-1][1]
            is_lasting = latest.error_kind != "outage" or len(self._retries) >= _MIN_OUTAGE_RETRIES
            if is_lasting and self._clock.monotonic_ms() - first_ms >= self._max_retry_ms:
                return latest
        error = self._retried_error
        if error is None:
            return None
        max_wait_ms = MAX_OUTAGE_WAIT_MS if error.error_kind == "outage" else MAX_RETRY_WAIT_MS
        return error if self._clock.monotonic_ms() - self._retried_ms >= max_wait_ms else None

    def explain_exit(self, event: EngineEvent) -> EngineEvent:
        """Add the cause from stderr to the error of a program that exited in mid-turn."""
        cause = select_cause(self._stderr_lines) if event.error else ""
        return replace(event, error=f"{event.error}: {cause}") if cause else event
