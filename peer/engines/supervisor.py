"""Supervise one run of an engine, for a task or for an agent's turn.

A run starts the engine's process, sends the prompt and follows the events. If notes arrive too late
for that process, another one resumes the session. The supervisor also:

- nudges an agent that is silent outside a tool call, and stops it if it stays silent;
- repeats the request after the agent's context was compacted;
- starts a new session with the whole request if the one to resume is gone;
- gives up a program that keeps retrying a failed request;
- stores the run with the usage that earlier runs of the session have not recorded;
- starts the engine's cooldown after an error, and ends it after a success.

Only a program that reads its input while it works can be nudged or reminded. Every text passes
through the engine's `escape_mentions` on its way to the program.

A subclass supplies the request, its limits, the names under which the run is booked, and the
outcome. `peer.engines.chain` decides which engine runs.
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from typing import Literal, NamedTuple, get_args
from uuid import UUID

from peer.engines.acp.engine import AcpEngine
from peer.engines.chain import EngineFailure
from peer.engines.interface.command import CommandEngine
from peer.engines.interface.engine import (
    STUCK_NOTE,
    EngineEvent,
    EngineRequest,
    ErrorKind,
    InterruptibleEngine,
    UsageWindow,
)
from peer.engines.interface.error_kinds import classify_message, is_lost_session, is_model_limit
from peer.engines.interface.mentions import escape_quotations
from peer.engines.interface.transcript import TranscriptEntry
from peer.engines.interface.turn_progress import TurnProgress
from peer.engines.json_fields import Json, clean_text, read_number, read_text
from peer.engines.prices import compute_charge
from peer.engines.sandbox.refusals import RefusalFinder
from peer.engines.selection import rate_limits
from peer.engines.selection.billing import describe_api_keys, load_price_list
from peer.engines.selection.candidate import Candidate
from peer.engines.selection.engines import get_engine, select_engine_variables
from peer.engines.selection.ranking import is_model_name
from peer.engines.selection.status import clear_cooldown, format_cooldown_name, read_cooldown
from peer.home.local_peer import LocalPeer
from peer.home.processes.child_process import TaskProcess
from peer.home.storage.usage import RunUsage, UsageStore
from peer.home.text import one_line
from soma_protocol.errors import UsageError
from soma_protocol.records import field_names, replace

POLL_INTERVAL_S = 0.5
COMMAND_SILENCE_MS = 10_000  # After its JSON result, a command may still have to save files.
_COMPACTED = "Your context was compacted. Here is your task again; continue where you left off."

RunState = Literal["warm", "busy", "idle", "stuck", "compacted"]

_MAX_WINDOWS = 10
_MAX_ERROR_CHARS = 300
_EMPTY_EVENT = EngineEvent()
# A session's ID becomes an argument of the program, so it must not look like an option.
_SESSION_ID = re.compile(r"(?!-)[ -~]{1,256}")


class Session(NamedTuple):
    """A conversation that an engine can resume, with the usage that has been recorded for it."""

    id: str
    tokens: int = 0
    micro_usd: int = 0


class Timeouts(NamedTuple):
    """The times for which a supervisor waits.

    Attributes:
        nudge_ms: The silence outside a tool call after which the agent is nudged.
        idle_ms: The silence after which it is stopped.
        retry_ms: The time for which the program may keep retrying a request, if that is to be
            shorter than the limits of `TurnProgress`.
    """

    nudge_ms: int
    idle_ms: int
    retry_ms: int | None = None


class EngineSupervisor[Outcome](ABC):
    """One run of an engine, which may span several processes.

    Attributes:
        peer: The agent or the worker, whose home stores the run.
        candidate: The engine's name and the requested model.
        engine: That engine.
        model: The model that it has reported, or else the requested one.
        session: The current session, with the usage of its earlier runs.
        is_resumed: Whether that session already exists.
        run_id: The run's row in the table `run`, once it has started.
        tokens: The tokens of this run.
        micro_usd: Its known cost, in millionths of a dollar.
        charge: The part of a budget that its usage without a price has used up, in the same unit.
        awaits_cost: Whether all its tokens and time are charged, which ends with the first cost.
        min_charge: The least charge in that case, unless the engine is paused or reached no model.
        may_pause: Whether an error may start the engine's cooldown.
        progress: The state of the current process.
        refusals: Finds the resources that its sandbox has refused.
    """

    awaits_cost = may_pause = True
    min_charge = 1  # However short a run was, its cost is not known to be zero.
    refusals: RefusalFinder

    def __init__(
        self,
        peer: LocalPeer,
        host: LocalPeer,
        candidate: Candidate,
        session: Session | None,
        timeouts: Timeouts,
    ) -> None:
        """Prepare the run.

        Args:
            peer: The agent or the worker.
            host: The peer that owns the engine's login and keeps its cooldowns.
            candidate: The engine's name in that peer's settings, and the model.
            session: The session to resume, or None for a new one.
            timeouts: The times for which to wait.
        """
        self.peer = peer
        self._host = host
        self.candidate = candidate
        self._clock = host.clock
        self._timeouts = timeouts
        self.engine = get_engine(host, candidate.engine)
        self.session = session or self._create_session()
        self.is_resumed = session is not None
        self._known_session_id = session.id if session else None  # It exists in the program.
        self._saved_row: tuple[object, ...] = (self._known_session_id,)
        self.model = candidate.model
        self.run_id = self.tokens = self.micro_usd = self.charge = 0
        self._open_tool_calls = self._unpriced_tokens = 0
        self.progress = TurnProgress(self._clock, accepts_notes=False)
        self._started_ms = self._last_output_ms = self._clock.monotonic_ms()
        self._state: RunState = "warm"
        self._is_trusted = self._is_nudged = self._has_acted = self._is_free = False
        self._is_interrupted = False
        names = candidate.engine, format_cooldown_name(*candidate)
        self._earlier_cooldowns = {name: read_cooldown(host, name) for name in names}

    @abstractmethod
    def describe_request(self) -> EngineRequest:
        """Return the rights and limits of the next process, with its sandbox's environment."""

    @abstractmethod
    def start_process(
        self, request: EngineRequest, on_stderr: Callable[[str], None]
    ) -> TaskProcess:
        """Launch the engine, or raise `OSError` or `UsageError`."""

    @abstractmethod
    def restate_request(self, *, is_restart: bool) -> str:
        """Return the whole request, for a new session or else for a compacted one."""

    @abstractmethod
    def handle_event(self, event: EngineEvent) -> None:
        """Record an event. The session and the usage are already up to date."""

    @abstractmethod
    def write_log(self, text: str) -> None:
        """Append a text to the log of the work."""

    @abstractmethod
    def mask_error(self, text: str) -> str:
        """Remove the secrets from an engine's error, which a cooldown shows to other members."""

    @abstractmethod
    def start_run(self) -> int:
        """Add the run's row inside a transaction, and return its ID."""

    @abstractmethod
    def end_run(self, result: Outcome | EngineFailure) -> None:
        """Record the end of the run inside a transaction."""

    @abstractmethod
    def check_limits(self, idle_error: str) -> Outcome | None:
        """Return an outcome to stop the process at once, or call `interrupt` to stop it in order.

        This is not called after the final event, so an answer is accepted even if its cost, which
        arrives with it, exceeds a budget.

        Args:
            idle_error: The reason to stop an agent that has been silent for too long, or "".
        """

    @abstractmethod
    def build_outcome(
        self, event: EngineEvent, failure: EngineFailure | None
    ) -> Outcome | EngineFailure:
        """Return the outcome of a process, or a failure to let the next engine take over.

        Args:
            event: Its final event, with the kind of any error.
            failure: The failure to return unless the work has ended regardless. It is None after
                a success, and after an error that another engine would not avoid.
        """

    def find_login_command(self) -> str:
        """Return the fix for a failed login."""
        return self.engine.login_command

    def handle_state(self, state: RunState) -> None:
        """Record a new lifecycle state."""
        return

    def save_session(self, session: Session | None) -> None:
        """Store any session with its total usage, in the transaction that stores the run's."""
        return

    def check_cancellation(self, *, has_exited: bool) -> Outcome | None:
        """Return an outcome that overrides even a final event, and stops the process at once."""
        return None

    def reply_to_event(self, event: EngineEvent) -> None:
        """Act on the running process after one of its events has been recorded."""
        return

    def take_notes(self, *, is_live: bool) -> str:
        """Return the new notes as one text, for the running process or else for the next one."""
        return ""

    def may_continue(self, outcome: Outcome | EngineFailure) -> bool:
        """Return whether late notes may start another process after an outcome."""
        return False

    def supervise(self, prompt: str) -> Outcome | EngineFailure:
        """Run processes until one ends without new notes, and return its outcome."""
        self.write_log(f"--- {self.candidate}")
        with self.peer.home.transaction(durable=False):
            self.run_id = self.start_run()
        self.handle_state(self._state)
        if not self.candidate.model:  # Some programs never report their model.
            with suppress(OSError, UsageError):  # The launch reports damaged settings.
                self._record_event(EngineEvent(model=self.engine.find_default_model()))
        if notice := describe_api_keys(self._host, self.candidate.engine, self.engine):
            self.write_log(f"--- {notice}")
        outcome = self._run_process(prompt)
        while self.may_continue(outcome) and (prompt := self.take_notes(is_live=False)):
            self.is_resumed = True
            outcome = self._run_process(prompt)
        with self.peer.home.transaction(durable=False):
            self.end_run(outcome)
        return outcome

    def build_request(self, prompt: str) -> EngineRequest:
        """Return the request for the next process, in the current session."""
        request = self.describe_request()
        self._is_trusted = request.is_trusted
        environment, login = select_engine_variables(
            self._host,
            self.engine,
            request.environment,
            is_restricted=request.sandbox is not None or not request.is_trusted,
        )
        return replace(
            request,
            prompt=self._escape(prompt),
            session=self.session.id,
            resumed=self.is_resumed,
            model=self.candidate.model,
            environment=environment,
            login=login,
            prices=load_price_list(self._host, self.candidate.engine),
            spent_tokens=self.session.tokens + self.tokens,
            spent_micro_usd=self.session.micro_usd + self.micro_usd,
        )

    @property
    def idle_ms(self) -> int:
        """The time since the last output, or 0 during a tool call."""
        return 0 if self._open_tool_calls else self._clock.monotonic_ms() - self._last_output_ms

    @property
    def is_in_tool_call(self) -> bool:
        """Whether a tool call is running."""
        return self._open_tool_calls > 0

    def write(self, text: str, *, last: bool = False) -> bool:
        """Queue encoded input for the process, and return whether it can still arrive."""
        return self._process.write(text, last=last)

    def interrupt(self) -> None:
        """End the process early, in a way that lets the program report its cost if it can."""
        engine = self.engine
        if not (
            isinstance(engine, InterruptibleEngine)
            and self.write(engine.encode_interrupt(), last=True)
        ):
            self._process.terminate()
        self.progress.expect_exit()
        self._is_interrupted = True

    def _update_charge(self, minimum: int = 0) -> None:
        """Charge the run by its tokens or its time until the engine reports a cost."""
        elapsed_ms = self._clock.monotonic_ms() - self._started_ms
        charge = max(compute_charge(self.tokens, elapsed_ms), minimum)
        if self.awaits_cost and charge > self.charge:
            self.charge = charge
            self._save_usage()

    def _record_event(self, event: EngineEvent) -> None:
        """Update the lifecycle state, the session and the usage, and pass the event on."""
        self._last_output_ms = self._clock.monotonic_ms()
        self._open_tool_calls = max(self._open_tool_calls + event.calls, 0)
        self._has_acted |= event.calls > 0
        if event.compacted:
            self._set_state("compacted")
        elif event.ended:
            self._set_state("idle")
        elif event.text or event.calls or event.draft:
            self._set_state("busy")
        if event.usage_windows:
            rate_limits.record_usage_windows(self._host, self.candidate.engine, event.usage_windows)
        if event.session:
            self.session = self.session._replace(id=event.session)
        if event.tokens:
            self.tokens = max(event.tokens - self.session.tokens, 0)
        if event.micro_usd:
            self.micro_usd = max(event.micro_usd - self.session.micro_usd, 0)
        if event.micro_usd or event.is_free:
            self.awaits_cost = False
        self._unpriced_tokens += event.unpriced_tokens
        self.charge = max(self.charge * self.awaits_cost, compute_charge(self._unpriced_tokens))
        self._known_session_id = event.session or self._known_session_id
        self._is_free |= event.is_free
        self.model = event.model if is_model_name(event.model) else self.model
        self._save_usage()
        if event.text:
            self.write_log(event.text)
        for entry in event.transcript:
            if entry.kind in ("result", "error"):
                self.refusals.add_output(entry.text)
        self.handle_event(event)

    def _save_usage(self) -> None:
        """Store the usage so far, so that it counts even if this process is killed."""
        usage = RunUsage(self.tokens, self.micro_usd, self.charge)
        row = self._known_session_id, usage, self.model, self._is_free
        if row == self._saved_row:
            return
        runs = self.peer.home[UsageStore]
        with self.peer.home.transaction(durable=row[0] != self._saved_row[0]):
            runs.update_run(self.run_id, self._known_session_id, usage)
            runs.set_run_model(self.run_id, self.model)
            if self._is_free:
                runs.mark_run_free(self.run_id)
            session_id, tokens, micro_usd = self.session
            total = Session(session_id, tokens + self.tokens, micro_usd + self.micro_usd)
            self.save_session(total if session_id == self._known_session_id else None)
        self._saved_row = row

    def _create_session(self) -> Session:
        return Session(str(UUID(bytes=self._host.entropy.random_bytes(16))))

    def _set_state(self, state: RunState) -> None:
        if state != self._state:
            self._state = state
            self.handle_state(state)
            if state in ("stuck", "compacted"):
                self.write_log(f"--- {state}")

    def _escape(self, text: str) -> str:
        escape = self.engine.escape_mentions
        return escape_quotations(text, escape) if self._is_trusted else escape(text)

    def _send(self, text: str, *, last: bool = False) -> bool:
        return self.write(self.engine.encode_input(self._escape(text)), last=last)

    def _run_process(self, prompt: str) -> Outcome | EngineFailure:
        engine = self.engine
        self.progress = progress = TurnProgress(
            self._clock,
            accepts_notes=engine.accepts_live_input,
            max_retry_ms=self._timeouts.retry_ms,
        )
        self._last_output_ms = self._clock.monotonic_ms()
        self._open_tool_calls = 0
        self._is_nudged = False
        try:
            self._process = process = self.start_process(
                self.build_request(prompt), self._read_stderr
            )
        except UsageError as error:
            return EngineFailure("broken", str(error))
        except OSError as error:
            program = error.filename or engine.program
            return EngineFailure("broken", f"cannot run {program} ({error.strerror or error})")
        try:
            self._send(prompt, last=not engine.accepts_live_input)
            outcome = self._follow_output()
        finally:  # Stop the process even if recording fails, for example on a full disk.
            exit_code = process.stop()
        if aside := engine.take_aside():  # The process has ended before it could say more.
            self._record_event(clean_event(EngineEvent(aside=aside)))
        if outcome is not None:
            self._update_charge(self.min_charge)
            return outcome
        if (event := progress.get_final_event(exit_code)) is None:
            event = progress.explain_exit(clean_event(engine.handle_exit(exit_code)))
            self._record_event(event)
        if self.is_resumed and (event.lost_session or is_lost_session(event.error)):
            self.write_log("--- the earlier session is gone; starting a new one")
            self.session = self._create_session()
            self.is_resumed = False
            return self._run_process(self.restate_request(is_restart=True))
        return self._conclude(replace(event, answer=event.answer or progress.answer))

    def _conclude(self, event: EngineEvent) -> Outcome | EngineFailure:
        """Settle the cooldown and the charge after a final event, and return the outcome."""
        failure = None
        if event.error:
            event = replace(event, error_kind=event.error_kind or classify_message(event.error))
            event = replace(event, error=self.mask_error(event.error))
            failure = self._pause_engine(event)
        has_reached_model = not event.error or self.tokens or self._has_acted
        # Without any reports, or with a reply under way, no usage does not mean no cost.
        may_have_cost = has_reached_model or self._is_interrupted or not self.engine.reports_cost
        if may_have_cost:
            self._update_charge(0 if failure else self.min_charge)
        elif self.awaits_cost:
            self.charge = 0
            self._save_usage()
        if has_reached_model and not failure:
            for name, earlier in self._earlier_cooldowns.items():
                # A newer cooldown stays, because parallel work has just started it.
                if read_cooldown(self._host, name) in (None, earlier):
                    clear_cooldown(self._host, name)
        if event.error_kind == "unusable":
            failure = EngineFailure("unusable", one_line(event.error, _MAX_ERROR_CHARS))
        return self.build_outcome(event, failure)

    def _pause_engine(self, event: EngineEvent) -> EngineFailure | None:
        """Start a cooldown if an error is a usage limit, an outage or a failed login."""
        now_ms = self._clock.wall_ms()
        until_ms = rate_limits.cooldown_end_ms(event, now_ms)
        if until_ms is None:
            return None
        if not self._is_trusted and isinstance(self.engine, AcpEngine | CommandEngine):
            until_ms = min(until_ms, now_ms + rate_limits.MAX_UNTRUSTED_COOLDOWN_MS)
        engine, model = self.candidate
        name = format_cooldown_name(engine, model if is_model_limit(event) else None)
        error, kind = one_line(event.error, _MAX_ERROR_CHARS), event.error_kind
        if self.may_pause:
            command = self.find_login_command() if kind == "login" else ""
            error = rate_limits.start_cooldown(self._host, name, error, until_ms, command, kind)
        return EngineFailure(kind, error, until_ms)

    def _follow_output(self) -> Outcome | None:
        """Handle the output. Return None once the events decide the outcome of the process."""
        progress = self.progress
        for line in self._process.read_lines(POLL_INTERVAL_S):
            if line is not None:
                self._read_line(line)
            self._deliver_notes()
            self._nudge_if_stuck()
            self._update_charge()
            if (outcome := self.check_cancellation(has_exited=False)) is not None:
                return outcome
            if progress.is_exit_overdue():
                return None
            if progress.is_exit_expected:
                continue
            if (event := progress.find_stalled_retry() or self._find_printed_result()) is not None:
                progress.end_turn(event)
                return None
            if (outcome := self.check_limits(self._describe_idleness())) is not None:
                return outcome
        return self.check_cancellation(has_exited=True)

    def _read_line(self, line: str) -> None:
        progress = self.progress
        event = clean_event(self.engine.parse_line(line))
        progress.add_event(event)
        self._record_event(event)
        if event.reply:
            self.write(event.reply)
        self.reply_to_event(event)
        if event.compacted and progress.accepts_notes:
            self._send(f"{_COMPACTED}\n\n{self.restate_request(is_restart=False)}")
            progress.add_note()
        if event.ended and (event.error or not self._deliver_notes()):
            # An agent that was only slow responds to the nudge after it has given its answer.
            if not (self._is_nudged and progress.final_event):
                progress.end_turn(event)
            self.write("", last=True)

    def _read_stderr(self, line: str) -> None:
        self._last_output_ms = self._clock.monotonic_ms()
        self.progress.add_stderr(clean_text(line))
        self.refusals.add_output(line)
        self.write_log(clean_text(line))

    def _deliver_notes(self) -> bool:
        """Send new notes to a program that reads them while it works; return whether any were."""
        if not (self.progress.accepts_notes and (text := self.take_notes(is_live=True))):
            return False
        self.progress.add_note()
        return self._send(text)

    def _nudge_if_stuck(self) -> None:
        if self._state != "stuck" and self.idle_ms > self._timeouts.nudge_ms:
            self._set_state("stuck")
            if self.progress.accepts_notes:
                self._is_nudged = self._send(STUCK_NOTE)

    def _describe_idleness(self) -> str:
        limit_ms = self._timeouts.idle_ms
        if self.idle_ms <= limit_ms:
            return ""
        return f"the agent produced no output for {limit_ms // 60_000} minutes"

    def _find_printed_result(self) -> EngineEvent | None:
        """Return the outcome of a command that has printed its JSON result but does not exit."""
        engine = self.engine
        if isinstance(engine, CommandEngine) and self.idle_ms >= COMMAND_SILENCE_MS:
            return clean_event(engine.handle_exit(0)) if engine.has_final_output() else None
        return None


def clean_event(event: EngineEvent) -> EngineEvent:
    """Return an event in which every field has its declared type and a value that can be stored."""
    fields: Json = {}
    for name in field_names(event):
        value = getattr(event, name)
        default = getattr(_EMPTY_EVENT, name)
        if isinstance(default, str):
            fields[name] = clean_text(read_text(value))
        elif isinstance(default, bool):
            fields[name] = bool(value)
        elif isinstance(default, int):
            fields[name] = round(read_number(value))
    calls: object = event.calls  # A driver's line may have any type in any field.
    fields["calls"] = calls if isinstance(calls, int) else 0
    session: object = event.session
    fields["session"] = (
        session if isinstance(session, str) and _SESSION_ID.fullmatch(session) else ""
    )
    if fields["error_kind"] not in get_args(ErrorKind):
        fields["error_kind"] = ""
    fields["transcript"] = tuple(
        TranscriptEntry._make(clean_text(read_text(field)) for field in entry)
        for entry in event.transcript
    )
    fields["usage_windows"] = tuple(map(_clean_window, event.usage_windows[:_MAX_WINDOWS]))
    return replace(event, **fields)


def _clean_window(window: UsageWindow) -> UsageWindow:
    name = re.sub(r"[^A-Za-z0-9_ -]", "", read_text(window.name))[:40]
    used_percent = min(int(read_number(window.used_percent)), 100)
    return UsageWindow(name, used_percent, round(read_number(window.reset_at_ms)))
