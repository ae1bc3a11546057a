"""Supervise the agent of a task with the option `terminal`, which runs in a tmux session.

While a user is watching, only a stop, a halt, a budget or a limit ends the interface. Otherwise it
ends once the agent has submitted a result or a question. An idle agent is reminded once; if it goes
idle again, the task waits for the user with a question.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

from peer.extensions.engines.base.engine import EngineEvent, EngineRequest
from peer.extensions.engines.base.engine_events import clean_event
from peer.extensions.engines.base.interface import Interface
from peer.extensions.engines.base.transcript import TranscriptEntry, append_transcript
from peer.extensions.engines.catalog import get_program
from peer.extensions.engines.json_fields import clean_text
from peer.extensions.engines.sandbox.launch import Launch
from peer.extensions.engines.sandbox.spawn import resolve_launch
from peer.extensions.tasks.lifecycle import transitions
from peer.extensions.tasks.lifecycle.outcome import AttemptOutcome
from peer.extensions.tasks.storage.rows import ResultMetadata, Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.terminal.keyboard import REMINDER, Keyboard
from peer.extensions.tasks.terminal.relay import Screen, connect_viewer
from peer.extensions.tasks.terminal.state import (
    PANE_SOCKET,
    PENDING_PROMPT,
    has_interface,
    take_pending_prompt,
)
from peer.extensions.tasks.terminal.tmux import TmuxSession
from peer.extensions.tasks.views.task_notes import format_note
from peer.extensions.tasks.worker.attempt import Attempt
from peer.extensions.tasks.worker.prompt import build_prompt, join_sections
from peer.kernel.base.clock import sleep_ms
from peer.kernel.base.text import one_line
from peer.kernel.storage.paths import write_private
from soma_protocol.errors import UsageError
from soma_protocol.records import record, replace

IDLE_MS = 60_000  # An unwatched agent is reminded after this long, and then given as long again.
_SILENCE_MS = 10_000  # An interface animates its screen for as long as its agent works.
_STUCK_MS = 30 * 60_000
_POLL_INTERVAL_MS = 250
_VIEWER_TIMEOUT_MS = 120_000
_MAX_TITLE_CHARS = 200
_MAX_QUOTED_CHARS = 1_000
_OPENING = "Call the tool read_notes now. It shows my full instructions; follow them."
_CONTINUE = (
    "The user stepped into this session and has left again, and may have changed files. Check what"
    " your last step did. Call the tool read_notes, because you may have missed a note. Then"
    " continue the task with the user's latest instructions."
)
_FILES_CHANGED = "This task may have started in a terminal. Check its files before you begin."
_CLOSED = "its tmux session was closed"


@record(kw_only=True)
class TerminalExit:
    """The end of a terminal run. Without an outcome or an error, the background takes over.

    Attributes:
        outcome: The outcome of the attempt, unless the agent has submitted one.
        event: The last event, which may have the error that ended the run.
        prompt: The prompt with which the background continues.
        is_resumable: Whether the agent's session exists.
    """

    outcome: AttemptOutcome | None = None
    event: EngineEvent = EngineEvent()
    prompt: str = ""
    is_resumable: bool = False


class Terminal:
    """The interactive side of one agent session."""

    def __init__(self, attempt: Attempt, engine: str) -> None:
        self._attempt = attempt
        self._interface = _create_interface(attempt, engine)
        self._is_detached = attempt.task.options.terminal

    def is_wanted(self) -> bool:
        """Return whether the next turn belongs in a terminal."""
        return self._interface is not None and self._is_detached

    def run(
        self,
        turn: EngineRequest,
        record_event: Callable[[EngineEvent], None],
        check_interrupt: Callable[[], AttemptOutcome | None],
    ) -> TerminalExit:
        """Run the interface until it ends.

        Args:
            turn: The turn that the background would run.
            record_event: Receives the session's events.
            check_interrupt: Polled regularly. It returns an outcome to end the run.
        """
        attempt = self._attempt
        interface = self._interface
        assert interface is not None
        if turn.resumed and not interface.has_session(turn):
            turn = replace(turn, resumed=False, prompt=build_prompt(attempt, None))
        tmux = TmuxSession(attempt.folder)
        run = _InterfaceRun(attempt, interface, tmux, record_event, check_interrupt)
        prompt_path = os.path.join(attempt.folder, PENDING_PROMPT)
        write_private(prompt_path, turn.prompt.encode(errors="replace"))
        try:
            outcome = run.supervise(replace(turn, prompt=self._build_opening(turn)))
        except (OSError, UsageError) as error:
            reason = one_line(f"cannot open the agent's interface: {error}", 400)
            attempt.write_log(f"--- {reason}")
            outcome = AttemptOutcome(error=reason, is_permanent=True)
        finally:
            run.close()
            unread_prompt = take_pending_prompt(attempt.folder)
        self._is_detached = not run.was_quit
        is_resumable = turn.resumed or (
            run.has_prompt if interface.reports_events else run.has_session
        )
        if not is_resumable:
            prompt = join_sections([build_prompt(attempt, None), _FILES_CHANGED])
        else:
            prompt = join_sections([*filter(None, [unread_prompt]), _CONTINUE])
        return TerminalExit(
            outcome=outcome, event=run.last_event, prompt=prompt, is_resumable=is_resumable
        )

    def _build_opening(self, turn: EngineRequest) -> str:
        """Return the first message. It is on a command line, so it has no private text."""
        task = self._attempt.task
        if turn.resumed:
            return REMINDER
        if task.options.private or not self._attempt.is_trusted:
            return _OPENING
        # This line is announced to the cluster as well.
        title = one_line(task.text.strip().partition("\n")[0], _MAX_TITLE_CHARS)
        return f"Your task: {title}\n\n{_OPENING}"


def _create_interface(attempt: Attempt, engine: str) -> Interface | None:
    if not has_interface(attempt.peer, engine):
        return None
    program = get_program(engine)
    interface: Interface = program.load(program.terminal)(attempt.folder)
    return interface


class _InterfaceRun:
    """One process of an interface, from its viewer's connection to its exit.

    Attributes:
        has_prompt: Whether the session has received a prompt during this run.
        has_session: Whether the session's ID has been reported.
        was_quit: Whether the program has exited by itself.
        last_event: The event that ended the run with an error, or an empty one.
    """

    def __init__(
        self,
        attempt: Attempt,
        interface: Interface,
        tmux: TmuxSession,
        record_event: Callable[[EngineEvent], None],
        check_interrupt: Callable[[], AttemptOutcome | None],
    ) -> None:
        self._attempt = attempt
        self._peer = attempt.peer
        self._interface = interface
        self._tmux = tmux
        self._record_event = record_event
        self._check_interrupt = check_interrupt
        self._viewer: socket.socket | None = None
        self._activity_ms = self._watched_ms = self._now_ms()
        self._open_calls = self._last_note_id = 0
        self._is_busy = self._is_reminded = False
        self._answer = self._title = ""
        self._turn_end = EngineEvent()
        self._idle_question = self._reload_task().question
        self.has_prompt = self.has_session = self.was_quit = False
        self.last_event = EngineEvent()

    def supervise(self, turn: EngineRequest) -> AttemptOutcome | None:
        """Start the viewer and the program, and return an outcome if the attempt ends with them."""
        attempt = self._attempt
        self._tmux.start(f"task {attempt.task.id[:8]}")
        self._viewer, greeting = self._wait_for_viewer()
        attempt.write_log("--- running in tmux")
        with ExitStack() as stack:
            launch = stack.enter_context(self._interface.launch(turn))
            environment = {**launch.environment, **greeting["variables"]}
            for name in ("TMUX", "TMUX_PANE", "COLUMNS", "LINES"):  # These describe another window.
                environment.pop(name, None)
            launch = Launch(launch.command, launch.directory, environment)
            launch, _ = resolve_launch(self._peer, launch, attempt.name, attempt.lock_fd)
            screen = Screen(
                launch,
                attempt.lock_fd,
                self._viewer,
                greeting["size"],
                self._peer.clock,
                peer_folder=self._peer.folder,
            )
            stack.callback(self._read_events)  # The program saves its usage as it exits.
            stack.callback(screen.stop)
            stack.callback(self._log_screen)
            return self._follow(screen, has_opening=bool(turn.prompt))

    def close(self) -> None:
        """Disconnect the viewer and end the tmux session."""
        if self._viewer is not None:
            self._viewer.close()
            self._attempt.write_log("--- the terminal is closed")
        self._tmux.stop()

    def _wait_for_viewer(self) -> tuple[socket.socket, dict[str, Any]]:
        """Return the connection to the viewer and its greeting, or raise OSError."""
        deadline_ms = self._now_ms() + _VIEWER_TIMEOUT_MS
        while self._now_ms() < deadline_ms:
            if connected := connect_viewer(os.path.join(self._attempt.folder, PANE_SOCKET)):
                return connected
            if not self._tmux.is_running():
                break
            sleep_ms(_POLL_INTERVAL_MS)
        raise OSError("the tmux session ended as it started")

    def _follow(self, screen: Screen, *, has_opening: bool) -> AttemptOutcome | None:
        keyboard = Keyboard(self._peer, screen, self._interface.safe_dialog)
        self._is_busy = has_opening
        self._activity_ms = self._now_ms()
        while True:
            keys = screen.relay(_POLL_INTERVAL_MS)
            keyboard.record_user_keys(keys)
            if not self._interface.reports_events and b"\r" in keys:
                self._idle_question = self._reload_task().question
                self._record_prompt()
            self._read_events()
            if self.has_prompt:
                keyboard.stop_expecting_dialog()
            if (outcome := self._check_interrupt()) is not None:
                return outcome
            if not screen.has_viewer:
                return self._handle_lost_viewer()
            if screen.exit_code is not None:
                self._record_exit(screen)
                return None
            if self._log_new_notes():
                keyboard.is_reminder_due = True
            keyboard.type_pending_keys()
            if self._should_close(screen, keyboard):
                return self._build_idle_outcome()

    def _read_events(self) -> None:
        for event in map(clean_event, self._interface.read_events()):
            self._record_event(event)
            if any(entry.kind == "note" for entry in event.transcript):
                self._record_prompt()
            self._open_calls = 0 if event.ended else max(self._open_calls + event.calls, 0)
            self._answer = event.answer or self._answer
            if event.ended or event.text or event.calls:
                self._activity_ms = self._now_ms()
                self._is_busy = not event.ended
            if event.ended:
                self._idle_question = self._reload_task().question
            if event.error:
                self._turn_end = event
            self.has_session = self.has_session or bool(event.session)

    def _record_prompt(self) -> None:
        """Withdraw the agent's question, which a prompt answers, and forget its last error."""
        self.has_prompt = True
        self._turn_end = EngineEvent()
        # Events arrive late, so the current question may be the agent's reply to this prompt.
        if self._idle_question is not None:
            with self._peer.home.transaction():
                self._peer.home[TaskStore].withdraw_question(
                    self._attempt.task, self._idle_question
                )

    def _log_new_notes(self) -> bool:
        """Log the notes that have arrived since the last call, and return whether there are any."""
        attempt = self._attempt
        notes = self._peer.home[TaskStore].list_notes(attempt.task, undelivered=True)
        notes = [note for note in notes if note.row_id > self._last_note_id]
        for note in notes:
            self._last_note_id = max(self._last_note_id, note.row_id)
            text = format_note(self._peer, attempt.task, note)
            attempt.write_log(f"< {text}")
            append_transcript(attempt.folder, [TranscriptEntry("note", text)])
        return bool(notes)

    def _should_close(self, screen: Screen, keyboard: Keyboard) -> bool:
        """Return whether a tmux session has no more purpose, and remind an idle agent once."""
        idle_ms = self._measure_idle_ms(screen)
        if idle_ms is None:
            return False
        has_submitted = self._has_submitted()
        self._show_title(has_submitted)
        if self._tmux.has_clients():
            self._watched_ms = self._now_ms()
            self._is_reminded = False
            return False
        if self._turn_end.error or (has_submitted and not keyboard.is_reminder_due):
            return True
        if min(idle_ms, self._now_ms() - self._watched_ms) < IDLE_MS:
            return False
        if self._is_reminded:
            return True
        self._is_reminded = keyboard.is_reminder_due = True
        self._watched_ms = self._now_ms()
        return False

    def _measure_idle_ms(self, screen: Screen) -> int | None:
        """Return for how long the agent has been waiting for input, or None if it is working."""
        silent_ms = self._now_ms() - screen.output_ms
        if not self._interface.reports_events:
            return silent_ms if silent_ms >= _SILENCE_MS else None
        inactive_ms = self._now_ms() - self._activity_ms
        if not self._is_busy:
            return inactive_ms
        # A dialog, such as the one for logging in, blocks a turn without any event.
        is_blocked = silent_ms >= IDLE_MS or inactive_ms >= (
            _STUCK_MS if self.has_prompt else 2 * IDLE_MS
        )
        return inactive_ms if is_blocked and not self._open_calls else None

    def _show_title(self, has_submitted: bool) -> None:
        title = f"task {self._attempt.task.id[:8]}"
        if has_submitted:
            title += " goes on when you leave"
        if title != self._title:
            self._title = title
            self._tmux.set_title(title)

    def _build_idle_outcome(self) -> AttemptOutcome | None:
        if self._has_submitted():
            return None
        if self._turn_end.error:
            self.last_event = self._turn_end
            return None
        short_id = self._attempt.task.id[:8]
        last_words = self._answer or " ".join(self._tmux.read_screen().split())
        has_code = self._attempt.task.options.repo and not self._attempt.task.discards_changes
        return AttemptOutcome(
            question="The agent is waiting for input and has not finished; answer, and join it "
            f"with `peer task log --follow {short_id}`. Its last output:\n\n"
            f"{last_words[-_MAX_QUOTED_CHARS:]}",
            metadata=ResultMetadata(unfinished="question" if has_code else None),
        )

    def _handle_lost_viewer(self) -> AttemptOutcome | None:
        """Stop a task whose tmux session was killed."""
        if self._has_submitted():
            return None
        with self._peer.home.transaction():
            task = self._reload_task()
            if task.state == "running" and task.continues(self._attempt.task):
                transitions.apply_cancellation(self._peer, task, _CLOSED)
        return AttemptOutcome(error=_CLOSED, is_permanent=True)

    def _record_exit(self, screen: Screen) -> None:
        self.was_quit = self._tmux.has_clients() or screen.exit_code == 0
        if not self.was_quit:
            output = one_line(" ".join(screen.get_recent_text().split())[-200:], 200)
            error = f"the agent exited with code {screen.exit_code}: {output}"
            self.last_event = EngineEvent(error=error)

    def _log_screen(self) -> None:
        """Save the last screen of a program that reports no events."""
        if not (self._interface.reports_events and self.has_prompt):
            self._attempt.write_log(clean_text(self._tmux.read_screen()))

    def _has_submitted(self) -> bool:
        task = self._reload_task()
        return task.result is not None or task.question is not None

    def _reload_task(self) -> Task:
        return self._peer.home[TaskStore].get_by_row_id(self._attempt.task.row_id)

    def _now_ms(self) -> int:
        return self._peer.clock.monotonic_ms()
