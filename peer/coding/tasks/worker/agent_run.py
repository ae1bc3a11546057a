"""Run a task's agent: supply the task's part of the chain of engines and of its supervisor.

The result is the text that the agent submits with the tool `finish`, or else its last message. The
agent sends messages through the peer that owns the task, under the name of its engine.

A session is resumed after a restart, a note, an answer or a rejected result. Its lifecycle state is
derived from the events that the engine prints.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial

from peer.bus.mail.updates import queue_aside
from peer.coding.tasks.budgets import limits
from peer.coding.tasks.dispatch.launcher import start_worker
from peer.coding.tasks.dispatch.select_engine import check_login, find_resumable_run, try_engines
from peer.coding.tasks.equipment.selection import may_use_personal_files
from peer.coding.tasks.git.message_text import MAX_MESSAGE_BYTES
from peer.coding.tasks.learning import feedback
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.policy.permissions import get_access_level
from peer.coding.tasks.storage.rows import ResultMetadata, Task, TaskNote
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.task_paths import AGENT_STATE
from peer.coding.tasks.task_secrets import open_detector, select_mask
from peer.coding.tasks.views.task_notes import format_note, is_from_submitter
from peer.coding.tasks.wire.tasks import Lifecycle
from peer.coding.tasks.worker.attempt import Attempt
from peer.coding.tasks.worker.equipment import EquipmentError, install_equipment
from peer.coding.tasks.worker.prompt import build_opening_prompt, build_prompt, join_sections
from peer.engines.acp.permissions import collect_answers
from peer.engines.api.engine import ApiEngine
from peer.engines.chain import EngineFailure, find_reserve
from peer.engines.interface.engine import (
    EngineEvent,
    EngineRequest,
    HookedEngine,
)
from peer.engines.interface.transcript import TranscriptEntry, append_transcript
from peer.engines.json_fields import parse_object
from peer.engines.sandbox.policy import Sandbox
from peer.engines.sandbox.refusals import RefusalFinder
from peer.engines.selection.candidate import Candidate
from peer.engines.selection.engines import get_engine
from peer.engines.settings import WORK
from peer.engines.supervisor import EngineSupervisor, Session, Timeouts
from peer.home.local_peer import LocalPeer
from peer.home.processes.child_process import TaskProcess, locate_group_records
from peer.home.processes.departure import is_departing
from peer.home.text import one_line
from peer.home.version import PEER_COMMAND
from soma_protocol.errors import SomaError
from soma_protocol.records import replace

_RESTARTED = "An earlier session may have begun this task. Check its files before you repeat work."
_NO_RESULT = "the agent exited without a result"
# An agent that is silent outside a tool call is nudged after half of this time, then stopped.
MAX_IDLE_MS = 30 * 60_000


def run_agent(attempt: Attempt) -> AttemptOutcome:
    """Run one attempt of a task with the first engine that works, and return its outcome."""
    peer, task, run = attempt.peer, attempt.task, partial(_run_engine, attempt)
    return check_budget(peer, task) or try_engines(
        peer, task, attempt.sandbox_mode, run, attempt.write_log
    )


def _run_engine(attempt: Attempt, candidate: Candidate) -> AttemptOutcome | EngineFailure:
    peer, task = attempt.peer, attempt.task
    engine = get_engine(peer, candidate.engine)
    if outcome := (
        attempt.check_interrupt()
        or check_budget(peer, task)
        # The worker of the submitter's shell takes such a task back, so no other engine is billed.
        or check_login(peer, task, candidate.engine, engine)
    ):
        return outcome
    try:
        with (
            attempt.place_git_directory(engine),
            install_equipment(attempt),
            attempt.open_sandbox(engine.arguments) as sandbox,
        ):
            return _TaskRun(attempt, candidate, sandbox).run()
    except (OSError, EquipmentError) as error:
        attempt.failure = error
        reason = f"cannot prepare the agent's files ({error})"
        return AttemptOutcome(error=reason, is_permanent=isinstance(error, EquipmentError))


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


class _TaskRun(EngineSupervisor[AttemptOutcome]):
    """The run of one engine in an attempt of a task."""

    def __init__(self, attempt: Attempt, candidate: Candidate, sandbox: Sandbox | None) -> None:
        from peer.coding.delegation.insights import TaskInsights

        peer, task = attempt.peer, attempt.task
        self._attempt = attempt
        self._sandbox = sandbox
        self._store = peer.home[TaskStore]
        self._task_runs = runs = self._store.list_runs(task)
        last = find_resumable_run(peer, task)
        self._previous = last if last and (last.engine, last.requested_model) == candidate else None
        session = Session(self._previous.session_id or "") if self._previous else None
        super().__init__(peer, peer, candidate, session, Timeouts(MAX_IDLE_MS // 2, MAX_IDLE_MS))
        session_id = self.session.id
        # The name is derived, so that the log is found even if the start was never recorded.
        if isinstance(self.engine, ApiEngine) and session is None:
            failures = sum(bool(run.ended_at and run.reason) for run in runs)
            session_id = f"{candidate.engine}-{failures}"
        earlier = [run for run in runs if run.session_id == session_id]
        self.session = Session(
            session_id, sum(run.tokens for run in earlier), sum(run.micro_usd for run in earlier)
        )
        # A daily budget must also bound an engine that reports no cost, or reports it only late.
        ancestry = self._store.list_ancestry(task)
        self.awaits_cost = any(each.origin.has_daily_budget for each in ancestry)
        self.min_charge = min(limits.MIN_RUN_CHARGE, limits.remaining_micro_usd(peer, task))
        self.refusals = RefusalFinder(peer, sandbox, may_probe=attempt.is_trusted)
        self._reserve: EngineFailure | None = None
        self._subtask_starts = set[tuple[str, int]]()
        insights = TaskInsights(attempt)
        self._insights = insights if insights.is_enabled else None

    def run(self) -> AttemptOutcome | EngineFailure:
        """Supervise the engine."""
        attempt = self._attempt
        new_notes = self._store.list_notes(attempt.task, undelivered=True)
        prompt = build_opening_prompt(
            attempt, self._task_runs, self._previous, has_tools=self.engine.has_task_tools
        )
        append_transcript(attempt.folder, [TranscriptEntry("session", str(self.candidate))])
        self._transcribe_notes(new_notes)
        self._permission_answers = self._collect_permission_answers(new_notes)
        result = self.supervise(prompt)
        attempt.refusals += self.refusals.list_refusals()
        return result

    def start_run(self) -> int:
        """Book the run to the task."""
        session_id = self._previous.session_id if self._previous else None
        return self._store.start_run(
            self._attempt.task, *self.candidate, session_id, self._clock.wall_ms()
        )

    def end_run(self, result: AttemptOutcome | EngineFailure) -> None:
        """End the run. An interrupted one stays open, so that the next one continues its work."""
        if isinstance(result, EngineFailure):
            is_interrupted = result.kind != "unusable"
        else:
            is_interrupted = result.retry_at_ms is not None
        if is_interrupted:
            self._store.end_run(self.run_id, result.error, None)
            self.handle_state("paused")
        else:
            self._store.end_run(self.run_id, result.error, self._clock.wall_ms())
            self.handle_state("dead" if result.error else "idle")

    def write_log(self, text: str) -> None:
        """Append a text to the task's log."""
        self._attempt.write_log(text)

    def mask_error(self, text: str) -> str:
        """Mask all secrets, including those of the task's repository."""
        return open_detector(self.peer, self._attempt.task).mask(text)

    def _collect_permission_answers(self, notes: list[TaskNote]) -> dict[str, bool]:
        """Return the submitter's answers. Only the user can extend the rights of their own task."""
        attempt = self._attempt
        return collect_answers(
            (note.question, note.text)
            for note in notes
            if is_from_submitter(self.peer, attempt.task, note)
            and not (attempt.is_trusted and note.sender)
            and not note.agent
        )

    def restate_request(self, *, is_restart: bool) -> str:
        """Return the whole task with all notes."""
        has_tools = self.engine.has_task_tools
        if not is_restart:
            return build_prompt(self._attempt, None, has_tools=has_tools)
        prompt = build_opening_prompt(self._attempt, self._task_runs, None, has_tools=has_tools)
        return join_sections([prompt, _RESTARTED])

    def handle_state(self, state: Lifecycle) -> None:
        """Store the state for `peer task list`."""
        with self.peer.home.db.atomic():
            self._store.set_run_state(self.run_id, state)

    def start_process(
        self, request: EngineRequest, on_stderr: Callable[[str], None]
    ) -> TaskProcess:
        """Launch the engine as a process of the attempt."""
        self._reserve = None
        self._earlier_submission = self._read_submission()
        return self._attempt.start(self.engine.launch(request), on_stderr)

    def build_outcome(
        self, event: EngineEvent, failure: EngineFailure | None
    ) -> AttemptOutcome | EngineFailure:
        """Return the agent's question, its result or its failure."""
        if event.question:
            return self._build_question_outcome(event.question)
        outcome = self._find_submission()
        if outcome is None and event.answer.strip() and not event.error:
            outcome = self._parse_answer(event)
            if event.is_cut_off or not event.is_submitted:
                outcome = replace(outcome, ending="cut_off" if event.is_cut_off else "message")
        if outcome is not None:
            return self._mark_cut_off(outcome) if event.error or event.is_cut_off else outcome
        return (
            check_budget(self.peer, self._attempt.task)  # The engine probably stopped for it.
            or self._reserve
            or failure
            or AttemptOutcome(error=one_line(event.error, 300) or _NO_RESULT)
        )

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
        task = self._store.get_by_row_id(self._attempt.task.row_id)
        return task.result, task.question

    def _pause_for_reserve(self) -> None:
        """End the turn between two tool calls if the rest of the subscription is the user's."""
        reserve = find_reserve(self.peer, self.candidate.engine)
        if reserve and not self.progress.is_exit_expected and self._find_submission() is None:
            self._reserve = reserve
            self.interrupt()

    def _start_subtasks(self) -> None:
        """Start a worker when the agent has added a task or answered the question of one.

        The agent's MCP server cannot do this, because a worker would inherit its environment.
        """
        subtasks = self._store.list_subtasks(self._attempt.task)
        # An answered task is open again, with a higher attempt number than before.
        starts = {(task.id, task.attempt if task.state == "open" else 0) for task in subtasks}
        if not starts <= self._subtask_starts:
            self._subtask_starts |= starts
            start_worker(self.peer)

    def describe_request(self) -> EngineRequest:
        """Return the request with the task's rights and its remaining budget."""
        peer = self.peer
        attempt = self._attempt
        task = attempt.task
        access_level = get_access_level(peer, task)
        address = peer.address if access_level == "own" else ""
        sandbox = self._sandbox
        return EngineRequest(
            folder=attempt.workdir,
            tools=peer.settings[WORK].tools.split(),
            server=[*PEER_COMMAND, "mcp"],
            server_environment=attempt.identity_variables(address, self.candidate.engine),
            environment=sandbox.environment if sandbox else attempt.unconfined_environment(),
            access_level=access_level,
            inputs=attempt.inputs_directory,
            state_directory=os.path.join(attempt.folder, f"{AGENT_STATE}-{self.candidate.engine}"),
            record_prefix=locate_group_records(peer.folder, attempt.name),
            is_trusted=attempt.is_trusted,
            sandbox_mode=attempt.sandbox_mode,
            sandbox=sandbox,
            budget_micro_usd=limits.remaining_micro_usd(peer, task),
            may_use_personal_files=may_use_personal_files(peer, task),
            has_hooks=self._insights is not None,
            can_ask=task.can_ask,
            permission_answers=tuple(self._permission_answers.items()),
        )

    def may_continue(self, outcome: AttemptOutcome | EngineFailure) -> bool:
        """Return whether the process has ended without an error."""
        return not outcome.error

    def take_notes(self, *, is_live: bool) -> str:
        """Return the task's undelivered notes as prompt text, and mark them as delivered."""
        if not is_live:
            self._permission_answers = {}  # A yes must not count again in another process.
        notes = self._store.list_notes(self._attempt.task, undelivered=True)
        if not notes:
            return ""
        with self.peer.home.transaction():
            self._store.mark_notes_delivered(notes)
        texts = self._transcribe_notes(notes)
        for text in texts if is_live else ():
            self.write_log(f"< {text}")
        return join_sections(texts)

    def _transcribe_notes(self, notes: list[TaskNote]) -> list[str]:
        """Add notes to the transcript, and return them as the agent sees them."""
        texts = [format_note(self.peer, self._attempt.task, note) for note in notes]
        append_transcript(self._attempt.folder, [TranscriptEntry("note", text) for text in texts])
        return texts

    def handle_event(self, event: EngineEvent) -> None:
        """Record an event in the transcript."""
        if event.transcript:
            append_transcript(self._attempt.folder, event.transcript)
        elif event.text:
            append_transcript(self._attempt.folder, [TranscriptEntry("message", event.text)])
        if event.aside:
            self._send_aside(event.aside)

    def _send_aside(self, text: str) -> None:
        """Tell the submitter at once, because the attempt may never have a result (ASIDE-1)."""
        peer, task = self.peer, self._attempt.task
        ancestry = peer.home[TaskStore].list_ancestry(task)
        source = next((each for each in ancestry if each.is_foreign), task)
        text = f"The agent of task {source.id[:8]} writes:\n\n{select_mask(peer, source)(text)}"
        try:
            queue_aside(peer, peer.address if source.is_own else source.submitter, text)
        except SomaError as error:
            self.write_log(f"--- cannot pass that message on: {error}")

    def check_limits(self, idle_error: str) -> AttemptOutcome | None:
        """Stop an agent that has submitted its result, exhausted its budget or stayed idle."""
        has_submitted = self._read_submission() != self._earlier_submission
        if has_submitted and self.progress.is_lingering_after_submission(self.idle_ms):
            self.interrupt()
        outcome = check_budget(self.peer, self._attempt.task)
        if idle_error:
            outcome = AttemptOutcome(error=idle_error)
        return None if outcome is None else self._mark_cut_off(self._find_submission() or outcome)

    def _find_submission(self) -> AttemptOutcome | None:
        """Return the result or question that the agent has submitted with a tool, if any."""
        task = self._store.get_by_row_id(self._attempt.task.row_id)
        if task.question is not None:
            return AttemptOutcome(question=task.question)
        if task.result is not None:
            return AttemptOutcome(result=task.result, metadata=task.result_metadata)
        return None

    def _parse_answer(self, event: EngineEvent) -> AttemptOutcome:
        """Take from an agent's last message what it would otherwise have passed to `finish`."""
        report = feedback.parse_closing_report(event.answer)
        feedback.store_verdicts(
            self.peer, self._attempt.task, report.helped, report.wrong, report.outdated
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
