"""Run a task's agent: choose its engine, and supply the task's part of an `EngineSupervisor`.

The result is the text that the agent submits with the tool `finish`, or else its last message. The
agent sends messages through the peer that owns the task, under the name of its engine.

A session is resumed after a restart, a note, an answer or a rejected result. Its lifecycle state is
derived from the events that the engine prints.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress

from peer.bus.mail.updates import queue_aside
from peer.coding.tasks.budgets import limits
from peer.coding.tasks.dispatch.launcher import start_worker
from peer.coding.tasks.dispatch.select_engine import EngineChoice, check_login, select_engine
from peer.coding.tasks.equipment.selection import may_use_personal_files
from peer.coding.tasks.git.message_text import MAX_MESSAGE_BYTES
from peer.coding.tasks.learning import feedback
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.policy.permissions import get_access_level
from peer.coding.tasks.storage.rows import ResultMetadata, Task, TaskNote
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.task_paths import AGENT_STATE
from peer.coding.tasks.task_secrets import select_mask
from peer.coding.tasks.views.task_notes import format_note, is_from_submitter
from peer.coding.tasks.wire.tasks import Lifecycle
from peer.coding.tasks.worker.attempt import Attempt
from peer.coding.tasks.worker.equipment import EquipmentError, install_equipment
from peer.coding.tasks.worker.prompt import build_opening_prompt, build_prompt, join_sections
from peer.engines.acp.permissions import collect_answers
from peer.engines.api.engine import ApiEngine
from peer.engines.interface.engine import (
    EngineEvent,
    EngineRequest,
    HookedEngine,
)
from peer.engines.interface.transcript import TranscriptEntry, append_transcript
from peer.engines.json_fields import clean_text, parse_object
from peer.engines.sandbox.policy import Sandbox
from peer.engines.selection import rate_limits
from peer.engines.selection.billing import describe_api_keys
from peer.engines.selection.candidate import Candidate
from peer.engines.selection.engines import pause_engine, select_engine_variables
from peer.engines.selection.ranking import is_model_name
from peer.engines.selection.status import ALL_PAUSED_REASON
from peer.engines.selection.usage_windows import get_reserve_pause
from peer.engines.settings import WORK
from peer.engines.supervisor import EngineSupervisor, RunState, Session, Timeouts
from peer.home.local_peer import LocalPeer
from peer.home.processes.child_process import TaskProcess, locate_group_records
from peer.home.processes.departure import is_departing
from peer.home.storage.usage import RunUsage
from peer.home.text import one_line
from peer.home.version import PEER_COMMAND
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace

_RESTARTED = "An earlier session may have begun this task. Check its files before you repeat work."
# An agent that is silent outside a tool call is nudged after half of this time, then stopped.
MAX_IDLE_MS = 30 * 60_000


def run_agent(attempt: Attempt) -> AttemptOutcome:
    """Run one attempt of a task with the best available agent program, and return its outcome.

    If that program is paused, for example by a usage limit, the next one continues at once. A task
    of another peer or a squad is declined only when all are paused.
    """
    pause_reasons: dict[tuple[str, str], str] = {}
    while True:
        if (budget_outcome := check_budget(attempt.peer, attempt.task)) is not None:
            return budget_outcome
        choice = select_engine(attempt.peer, attempt.task, attempt.sandbox_mode)
        if isinstance(choice, AttemptOutcome):
            return choice
        if postponed := check_login(attempt.peer, attempt.task, choice.name, choice.engine):
            return postponed
        if reason := pause_reasons.get((choice.name, choice.model)):  # Its pause is already over.
            now_ms = attempt.peer.clock.wall_ms()
            return AttemptOutcome(
                error=f"{ALL_PAUSED_REASON}: {reason}",
                reason_code="engines_paused",
                retry_at_ms=now_ms,
            )
        try:
            with (
                attempt.place_git_directory(choice.engine),
                install_equipment(attempt),
                attempt.open_sandbox(choice.engine.arguments) as sandbox,
                attempt.collect_refusals(sandbox) as scan_output,
            ):
                run = _TaskRun(attempt, choice, sandbox, scan_output)
                outcome = run.run()
        except (OSError, EquipmentError) as error:
            attempt.failure = error
            reason = f"cannot prepare the agent's files ({error})"
            return AttemptOutcome(error=reason, is_permanent=isinstance(error, EquipmentError))
        # A requeued task of this peer gets the next engine anyway; any other would be declined.
        if not run.is_engine_paused or not (attempt.task.is_replica or attempt.task.options.squad):
            return outcome
        pause_reasons[choice.name, choice.model] = outcome.error
        if (interruption := attempt.check_interrupt()) is not None:
            return interruption


def check_budget(peer: LocalPeer, task: Task) -> AttemptOutcome | None:
    """Return an outcome if a budget is exhausted. It is a failure if the budget never refills."""
    budget = limits.find_exhausted_budget(peer, task)
    if budget is None:
        return None
    if not budget.refills:
        return AttemptOutcome(error=budget.exhausted_reason, is_permanent=True)
    retry_at_ms = peer.clock.wall_ms() + budget.retry_ms
    return AttemptOutcome(
        error=budget.exhausted_reason, reason_code=budget.reason_code, retry_at_ms=retry_at_ms
    )


class _LaunchError(Exception):
    """The engine's program cannot be started. The message gives the reason."""


class _TaskRun(EngineSupervisor[AttemptOutcome]):
    """The run of one engine in an attempt of a task.

    Attributes:
        is_engine_paused: Whether the run ended because its engine cannot be used for a while.
    """

    def __init__(
        self,
        attempt: Attempt,
        choice: EngineChoice,
        sandbox: Sandbox | None,
        scan_output: Callable[[str], None],
    ) -> None:
        from peer.coding.delegation.insights import TaskInsights

        self.is_engine_paused = False
        self._sandbox = sandbox
        self._scan_output = scan_output
        self._subtask_starts = set[tuple[str, int]]()
        self._attempt = attempt
        self._choice = choice
        self._peer = attempt.peer
        previous = choice.previous_run
        self._task_runs = runs = attempt.peer.home[TaskStore].list_runs(attempt.task)
        timeouts = Timeouts(nudge_ms=MAX_IDLE_MS // 2, idle_ms=MAX_IDLE_MS)
        session = Session(previous.session_id) if previous and previous.session_id else None
        super().__init__(attempt.peer, choice.name, choice.engine, session, timeouts)
        self.is_resumed = previous is not None
        session_id = self.session.id
        # The name is derived, so that the log is found even if the start was never recorded.
        if isinstance(choice.engine, ApiEngine) and previous is None:
            failures = sum(bool(run.ended_at and run.reason) for run in runs)
            session_id = f"{choice.name}-{failures}"
        earlier = [run for run in runs if run.session_id == session_id]
        self.session = Session(
            session_id, sum(run.tokens for run in earlier), sum(run.micro_usd for run in earlier)
        )
        # A daily budget must also bound an engine that reports no cost, or reports it only late.
        self.awaits_cost = any(
            task.origin.has_daily_budget
            for task in self._peer.home[TaskStore].list_ancestry(attempt.task)
        )
        self._reserve_reason = ""
        insights = TaskInsights(attempt)
        self._insights = insights if insights.is_enabled else None
        self._permission_answers: dict[str, bool] = {}
        with self._peer.home.transaction():
            now_ms = self._peer.clock.wall_ms()
            self._run_id = self._peer.home[TaskStore].start_run(
                attempt.task, choice.name, choice.model, previous and previous.session_id, now_ms
            )
            self._save_state("warm")

    def run(self) -> AttemptOutcome:
        """Supervise the engine, and record the end of the run."""
        has_tools = self._choice.engine.has_task_tools
        new_notes = self._peer.home[TaskStore].list_notes(self._attempt.task, undelivered=True)
        prompt = build_opening_prompt(
            self._attempt, self._task_runs, self._choice.previous_run, has_tools=has_tools
        )
        agent = f"{self._choice.name} {self._choice.model}".rstrip()
        self._attempt.write_log(f"--- {agent}")
        append_transcript(self._attempt.folder, [TranscriptEntry("session", agent)])
        if not self._choice.model:  # Some programs never report their model.
            with suppress(OSError, UsageError):  # The launch reports damaged settings.
                self.record_event(EngineEvent(model=self._choice.engine.find_default_model()))
        self._transcribe_notes(new_notes)
        self._permission_answers = self._collect_permission_answers(new_notes)
        if notice := describe_api_keys(self._peer, self._choice.name, self._choice.engine):
            self._attempt.write_log(f"--- {notice}")
        portion = limits.remaining_micro_usd(self._peer, self._attempt.task)
        try:
            outcome = self.supervise(prompt)
        except _LaunchError as error:
            outcome = AttemptOutcome(error=str(error), is_permanent=True)
        if outcome.retry_at_ms is None:  # An engine that is rate-limited or logged out is free.
            self.update_charge(min(limits.MIN_RUN_CHARGE, portion))
        with self._peer.home.transaction():
            # A postponed run stays open, so that it can be resumed.
            ended_ms = self._peer.clock.wall_ms() if outcome.retry_at_ms is None else None
            self._peer.home[TaskStore].end_run(self._run_id, outcome.error, ended_ms)
            if ended_ms is None:
                self._save_state("paused")
            else:
                self._save_state("dead" if outcome.error else "idle")
        return outcome

    def _collect_permission_answers(self, notes: list[TaskNote]) -> dict[str, bool]:
        """Return the submitter's answers. Only the user can extend the rights of their own task."""
        attempt = self._attempt
        return collect_answers(
            (note.question, note.text)
            for note in notes
            if is_from_submitter(self._peer, attempt.task, note)
            and not (attempt.is_trusted and note.sender)
            and not note.agent
        )

    def restate_request(self, *, is_restart: bool) -> str:
        """Return the whole task with all notes."""
        prompt = build_prompt(self._attempt, None, has_tools=self.engine.has_task_tools)
        if not is_restart:
            return prompt
        self._attempt.write_log("--- the earlier session is gone; starting a new one")
        return join_sections([prompt, _RESTARTED])

    def handle_state(self, state: RunState) -> None:
        """Store the state for `peer task list`."""
        self._save_state(state)
        if state in ("stuck", "compacted"):
            self._attempt.write_log(f"--- {state}")

    def _save_state(self, state: Lifecycle) -> None:
        with self._peer.home.db.atomic():
            self._peer.home[TaskStore].set_run_state(self._run_id, state)

    def start_process(
        self, request: EngineRequest, on_stderr: Callable[[str], None]
    ) -> TaskProcess:
        """Launch the engine as a process of the attempt."""
        self._reserve_reason = ""
        self._earlier_submission = self._read_submission()
        try:
            return self._attempt.start(self.engine.launch(request), on_stderr)
        except UsageError as error:
            raise _LaunchError(str(error)) from error
        except OSError as error:
            program = error.filename or self.engine.program
            raise _LaunchError(f"cannot run {program} ({error.strerror})") from error

    def build_outcome(self, event: EngineEvent) -> AttemptOutcome:
        """Return the agent's question, its result or its failure."""
        if event.question:
            return self._build_question_outcome(event.question)
        outcome = self._build_outcome(event.answer, event)
        return self._mark_cut_off(outcome) if event.error or event.is_cut_off else outcome

    def _mark_cut_off(self, outcome: AttemptOutcome) -> AttemptOutcome:
        """Mark the result of an aborted turn if its agent had gone back to work after `finish`."""
        is_outdated = outcome.result and self.progress.has_call_after_finish
        return replace(outcome, ending="cut_off") if is_outdated else outcome

    def reply_to_event(self, event: EngineEvent) -> None:
        """Answer a hook, and keep the user's reserve after each tool call."""
        if event.hook_input and isinstance(self.engine, HookedEngine):
            call = parse_object(event.hook_input)
            comment = self._insights.answer_hook(call) if self._insights else ""
            self.write(self.engine.encode_hook_reply(call, comment))
        if event.calls < 0 and not (event.ended or self.is_in_tool_call):
            self._pause_for_reserve()

    def handle_stderr(self, line: str) -> None:
        """Log a line, and look for a refusal of the sandbox in it."""
        self._scan_output(line)
        self._attempt.write_log(clean_text(line))

    def check_cancellation(self, *, has_exited: bool) -> AttemptOutcome | None:
        """Start new subtasks, and return an outcome if the attempt has been interrupted."""
        if not has_exited:
            self._start_subtasks()
        elif not is_departing(None):  # The exit that a shutdown causes is not the agent's result.
            return None
        outcome = self._attempt.check_interrupt()
        return None if outcome is None else self._mark_cut_off(outcome)

    def _read_submission(self) -> tuple[str | None, str | None]:
        """Return the result and the question that the agent has submitted with a tool."""
        task = self._peer.home[TaskStore].get_by_row_id(self._attempt.task.row_id)
        return task.result, task.question

    def _pause_for_reserve(self) -> None:
        """End the turn between two tool calls if the rest of the subscription is the user's."""
        pause = get_reserve_pause(self._peer, self._choice.name)
        if pause and not self.progress.is_exit_expected and self._find_submission() is None:
            self._reserve_reason = pause[1]
            self.interrupt()

    def _start_subtasks(self) -> None:
        """Start a worker when the agent has added a task or answered the question of one.

        The agent's MCP server cannot do this, because a worker would inherit its environment.
        """
        subtasks = self._peer.home[TaskStore].list_subtasks(self._attempt.task)
        # An answered task is open again, with a higher attempt number than before.
        starts = {(task.id, task.attempt if task.state == "open" else 0) for task in subtasks}
        if not starts <= self._subtask_starts:
            self._subtask_starts |= starts
            start_worker(self._peer)

    def build_request(self, prompt: str) -> EngineRequest:
        """Return the request with the task's rights and its remaining budget."""
        peer = self._peer
        attempt = self._attempt
        task = attempt.task
        access_level = get_access_level(peer, task)
        address = peer.address if access_level == "own" else ""
        environment, login = select_engine_variables(
            peer,
            self._choice.engine,
            self._sandbox.environment if self._sandbox else attempt.unconfined_environment(),
            is_restricted=self._sandbox is not None or not attempt.is_trusted,
        )
        return EngineRequest(
            prompt=prompt,
            folder=attempt.workdir,
            session=self.session.id,
            resumed=self.is_resumed,
            model=self._choice.model,
            tools=peer.settings[WORK].tools.split(),
            server=[*PEER_COMMAND, "mcp"],
            server_environment=attempt.identity_variables(address, self._choice.name),
            environment=environment,
            login=login,
            access_level=access_level,
            inputs=attempt.inputs_directory,
            state_directory=os.path.join(attempt.folder, f"{AGENT_STATE}-{self._choice.name}"),
            record_prefix=locate_group_records(peer.folder, attempt.name),
            is_trusted=attempt.is_trusted,
            sandbox_mode=attempt.sandbox_mode,
            sandbox=self._sandbox,
            budget_micro_usd=limits.remaining_micro_usd(peer, task),
            may_use_personal_files=may_use_personal_files(peer, task),
            has_hooks=self._insights is not None,
            can_ask=task.can_ask,
            permission_answers=tuple(self._permission_answers.items()),
            spent_tokens=self.session.tokens + self.tokens,
            spent_micro_usd=self.session.micro_usd + self.micro_usd,
        )

    def may_continue(self, outcome: AttemptOutcome) -> bool:
        """Return whether the process has ended without an error."""
        return not outcome.error

    def take_notes(self, *, is_live: bool) -> str:
        """Return the task's undelivered notes as prompt text, and mark them as delivered."""
        if not is_live:
            self._permission_answers = {}  # A yes must not count again in another process.
        tasks = self._peer.home[TaskStore]
        notes = tasks.list_notes(self._attempt.task, undelivered=True)
        if not notes:
            return ""
        with self._peer.home.transaction():
            tasks.mark_notes_delivered(notes)
        texts = self._transcribe_notes(notes)
        for text in texts if is_live else ():
            self._attempt.write_log(f"< {text}")
        return join_sections(texts)

    def _transcribe_notes(self, notes: list[TaskNote]) -> list[str]:
        """Add notes to the transcript, and return them as the agent sees them."""
        texts = [format_note(self._peer, self._attempt.task, note) for note in notes]
        append_transcript(self._attempt.folder, [TranscriptEntry("note", text) for text in texts])
        return texts

    def handle_event(self, event: EngineEvent) -> None:
        """Record an event in the transcript, the log and the task's run."""
        outputs = [entry.text for entry in event.transcript if entry.kind in ("result", "error")]
        self._scan_output("\n".join(outputs))
        if event.transcript:
            append_transcript(self._attempt.folder, event.transcript)
        elif event.text:
            append_transcript(self._attempt.folder, [TranscriptEntry("message", event.text)])
        if event.text:
            self._attempt.write_log(event.text)
        if event.aside:
            self._send_aside(event.aside)
        if event.is_free:
            with self._peer.home.transaction(durable=False):
                self._peer.home[TaskStore].mark_run_free(self._run_id)
        if is_model_name(event.model):
            with self._peer.home.transaction(durable=False):
                self._peer.home[TaskStore].set_run_model(self._run_id, event.model)
        if event.session or event.tokens or event.micro_usd:
            self._update_run(self.session.id)

    def _send_aside(self, text: str) -> None:
        """Tell the submitter at once, because the attempt may never have a result (ASIDE-1)."""
        peer, task = self._peer, self._attempt.task
        ancestry = peer.home[TaskStore].list_ancestry(task)
        source = next((each for each in ancestry if each.is_foreign), task)
        text = f"The agent of task {source.id[:8]} writes:\n\n{select_mask(peer, source)(text)}"
        try:
            queue_aside(peer, peer.address if source.is_own else source.submitter, text)
        except SomaError as error:
            self._attempt.write_log(f"--- cannot pass that message on: {error}")

    def save_usage(self) -> None:
        """Store the charge, but no session, which the engine may not have started yet."""
        self._update_run(None)

    def _update_run(self, session_id: str | None) -> None:
        with self._peer.home.transaction(durable=False):
            self._peer.home[TaskStore].update_run(
                self._run_id, session_id, RunUsage(self.tokens, self.micro_usd, self.charge)
            )

    def check_limits(self, idle_error: str) -> AttemptOutcome | None:
        """Stop an agent that has submitted its result, exhausted its budget or stayed idle."""
        has_submitted = self._read_submission() != self._earlier_submission
        if has_submitted and self.progress.is_lingering_after_submission(self.idle_ms):
            self.interrupt()
        outcome = check_budget(self._peer, self._attempt.task)
        if idle_error:
            outcome = AttemptOutcome(error=idle_error)
        return None if outcome is None else self._mark_cut_off(self._find_submission() or outcome)

    def _find_submission(self) -> AttemptOutcome | None:
        """Return the result or question that the agent has submitted with a tool, if any."""
        task = self._peer.home[TaskStore].get_by_row_id(self._attempt.task.row_id)
        if task.question is not None:
            return AttemptOutcome(question=task.question)
        if task.result is not None:
            return AttemptOutcome(result=task.result, metadata=task.result_metadata)
        return None

    def _parse_answer(self, answer: str, event: EngineEvent) -> AttemptOutcome:
        """Take from an agent's last message what it would otherwise have passed to `finish`."""
        report = feedback.parse_closing_report(answer)
        feedback.store_verdicts(
            self._peer, self._attempt.task, report.helped, report.wrong, report.outdated
        )
        message = (
            event.commit_message[:MAX_MESSAGE_BYTES] if self._attempt.task.options.repo else ""
        )
        metadata = ResultMetadata(gave_up=report.has_failed, commit_message=message or None)
        outcome = AttemptOutcome(result=report.text, metadata=metadata)
        return feedback.extract_lesson(outcome) if self._attempt.task.leaves_lesson else outcome

    def _build_question_outcome(self, question: str) -> AttemptOutcome:
        if self._attempt.task.can_ask:
            return AttemptOutcome(question=question)
        error = f"the agent asked a question that nobody can answer: {one_line(question, 200)}"
        return AttemptOutcome(error=error)

    def _build_outcome(self, answer: str, event: EngineEvent) -> AttemptOutcome:
        """Return the outcome of a turn from the agent's last answer and the final event."""
        choice = self._choice
        candidate = Candidate(choice.name, choice.model)
        is_paused = pause_engine(
            self._peer, candidate, choice.engine, event, is_trusted=self._attempt.is_trusted
        )
        outcome = self._find_submission()
        if outcome is None and answer.strip() and not event.error:
            outcome = self._parse_answer(answer, event)
            if event.is_cut_off or not event.is_submitted:
                outcome = replace(outcome, ending="cut_off" if event.is_cut_off else "message")
        if outcome is not None:
            rate_limits.clear_finished_cooldowns(self._peer, self._choice.name, self._choice.model)
            return outcome
        if (budget_outcome := check_budget(self._peer, self._attempt.task)) is not None:
            return budget_outcome  # The engine probably stopped for this reason.
        error = self._reserve_reason or event.error or "the agent exited without a result"
        if not is_paused and not self._reserve_reason:
            return AttemptOutcome(error=one_line(error, 300))
        self.is_engine_paused = True
        self._attempt.write_log(f"--- {self._choice.name} is paused: {one_line(error, 300)}")
        return AttemptOutcome(error=one_line(error, 300), retry_at_ms=self._peer.clock.wall_ms())
