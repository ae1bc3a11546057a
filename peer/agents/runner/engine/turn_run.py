"""The part of a turn in a run of an engine: its request, its limits and its records."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from contextlib import ExitStack, suppress

from peer.agents.briefing.history import format_running_turn
from peer.agents.final_text import send_aside
from peer.agents.journal.store import STEERING, JournalStore
from peer.agents.runner import conversations
from peer.agents.runner.context import RunningTurn
from peer.agents.runner.engine.engine_steps import EngineSteps
from peer.agents.runner.engine.tool_journal import ToolJournal
from peer.agents.turns.limits import compute_turn_limits
from peer.agents.turns.store import TurnResult, TurnStore
from peer.engines.api.history import Message
from peer.engines.api.non_answers import SentText
from peer.engines.file_names import AGENT_LOGIN
from peer.engines.interface.engine import DeferringEngine, EngineEvent, EngineRequest
from peer.engines.json_fields import clean_text
from peer.engines.sandbox.policy import Sandbox
from peer.engines.sandbox.refusals import RefusalFinder
from peer.engines.sandbox.spawn import build_unconfined_environment, start_process
from peer.engines.selection.candidate import Candidate
from peer.engines.selection.engines import get_engine, select_engine_variables
from peer.engines.selection.ranking import is_model_name
from peer.engines.settings import WORK
from peer.engines.supervisor import EngineSupervisor, RunState, Session, Timeouts
from peer.engines.unparsed_calls import find_unparsed_call
from peer.home.agent_facts import Guard, load_turn_origin
from peer.home.caller import TURN_VARIABLE
from peer.home.manifest import import_member
from peer.home.processes.child_process import TaskProcess, locate_group_records
from peer.home.secrets import SecretDetector, mask_own_secrets
from peer.home.storage.paths import make_private_folder
from peer.home.storage.usage import RunUsage
from peer.home.text import one_line
from peer.home.version import python_command
from peer.platform.deletion import delete_tree
from peer.platform.process_trees import discard_spare, tie_process_tree
from peer.trust.policy import select_rights
from soma_protocol.errors import SomaError
from soma_protocol.records import record, replace

# The tools of a turn are operations, which lie in a higher layer.
_TOOL_SERVER = "peer.interfaces.mcp.main:serve_turn"
# This uses up a retry, or one costly message would take the whole budget of every day.
BUDGET_SPENT = TurnResult(error="it has spent all of the daily budget that was left for this turn")
MAX_NUDGE_DELAY_MS = 5 * 60_000  # With a short timeout, the nudge comes after a third of it.
MAX_IDLE_MS = 20 * 60_000
# A program that keeps retrying is given up, so that the next engine gets its chance.
MAX_RETRY_MS = 20_000
_BUDGET_GRACE_MS = 1_000  # Some programs report their usage just before their answer.
_MAX_RESULT_CHARS = 1_000  # Of a tool's result in the log.
_UNPARSED_CALL = "its model wrote a tool call as text, so that was not run; try another model"
_COPY = "its model only copied its briefing; try another model"
_RESUMED = (
    "Your turn was interrupted, and continues now. Below is its current briefing. Do not repeat"
    " anything that is already done."
)


@record
class TurnPrompt:
    """The text that an engine gets in a turn.

    Attributes:
        instructions: The part that stays the same from turn to turn, so a provider can cache it.
        request: The notes and the rest of the briefing.
        notes: The relative path and the text of each note in `request`.
        instruction_files: The relative path of each file in `instructions`.
    """

    instructions: str
    request: str
    notes: tuple[tuple[str, str], ...] = ()
    instruction_files: tuple[str, ...] = ()


def _select_tools(turn: RunningTurn) -> list[str]:
    """Return the owner's tools that a turn gets (CONFINE-9).

    A program fetches pages and searches from outside the sandbox, past the list of hosts.
    """
    config = turn.config
    has_private_data = bool(select_rights(config.list_rights(), Guard.PRIVATE_DATA))
    may_search = config.reads_web or not (config.has_sandbox and has_private_data)
    tools = [] if turn.is_restricted else turn.host.settings[WORK].tools.split()
    return [
        tool for tool in tools if "WebFetch" not in tool and (may_search or "WebSearch" not in tool)
    ]


def _find_mistake(sent: SentText, text: str) -> str:
    """Return why an engine's final text is no answer, or ""."""
    answer = sent.remove_continuation(text)
    if find_unparsed_call(answer, {}) is not None or sent.is_stand_in(answer):
        return _UNPARSED_CALL
    return _COPY if (text and not answer) or sent.is_copy(answer, may_quote=True) else ""


class TurnRun(EngineSupervisor[EngineEvent | TurnResult]):
    """The run of one engine in a turn.

    Attributes:
        refusals: Finds the hosts and ports that its sandbox has refused.
    """

    def __init__(
        self,
        turn: RunningTurn,
        candidate: Candidate,
        prompt: TurnPrompt,
        open_sandbox: Callable[[], Sandbox | None],
    ) -> None:
        """Prepare the run. `open_sandbox` is called at most once; None means unconfined."""
        stored = turn.peer.home[TurnStore].find_turn(turn.id)
        assert stored is not None
        self._stored = stored  # It has the usage of the engines that ran before this one.
        # A conversation from before the confinement has the briefing of that time.
        confinement = ["confined"] if load_turn_origin(turn.peer.home).is_confined else []
        self._conversation = conversations.name_conversation(
            *candidate, turn.config.directory, prompt.instructions, *confinement
        )
        self._directory = os.path.join(
            conversations.locate_conversations(turn.peer, stored.journal_id), self._conversation
        )
        session = None
        for attempt in (*conversations.list_earlier_attempts(turn.peer, stored), stored):
            if fields := json.loads(attempt.sessions).get(self._conversation):
                session = Session(*fields)
        nudge_ms = min(MAX_NUDGE_DELAY_MS, turn.config.timeout_ms // 3)
        super().__init__(
            turn.host,
            candidate.engine,
            get_engine(turn.host, candidate.engine),
            session,
            Timeouts(nudge_ms, MAX_IDLE_MS, MAX_RETRY_MS),
        )
        self.refusals = RefusalFinder(turn.host, None, may_probe=True)
        self._turn = turn
        self._secrets = SecretDetector(turn.peer)
        self._candidate = self._reported = candidate
        self._prompt = prompt
        self._open_sandbox = open_sandbox
        self._sandbox: Sandbox | None = None
        self._budget_micro_usd, _ = compute_turn_limits(turn.peer, stored)
        if turn.max_micro_usd is not None:
            remainder = max(turn.max_micro_usd - stored.micro_usd - stored.charge, 0)
            self._budget_micro_usd = min(self._budget_micro_usd, remainder)
        self._cleanup = ExitStack()
        self._server_address = ""
        self._interruption: TurnResult | None = None
        self._saved_usage: tuple[Candidate, RunUsage] | None = None
        self._run_id = 0
        self._saved_session_id = ""
        self._spent_at_ms = 0
        self._has_acted = False
        self._steps = EngineSteps(turn, self.engine)
        self._answers: list[str] = []
        self._unsent_asides: list[str] = []
        self._last_message = ""
        self._is_steered = self._owes_answer = False

    def run(self) -> EngineEvent | TurnResult:
        """Return the engine's final event with its answer, or a result if it had to be stopped.

        Raises:
            OSError: The program cannot be started.
            UsageError: Its configuration cannot be used.
        """
        if not self._budget_micro_usd:
            return BUDGET_SPENT
        conversations.collect_outside_files(self._turn.peer)  # A crash may have left some.
        if not self.is_resumed:
            delete_tree(self._directory)  # It may be left from a turn with other causes.
        make_private_folder(self._directory)
        with self._cleanup:
            self._cleanup.callback(delete_tree, os.path.join(self._directory, AGENT_LOGIN))
            if not isinstance(self.engine, DeferringEngine):
                self._prepare_sandbox()
            serve_turn = import_member(_TOOL_SERVER)
            self._server_address = self._cleanup.enter_context(serve_turn(self._turn))
            self._begin_steering()
            text = self._format_prompt()
            peer, store = self._turn.peer, self._turn.peer.home[TurnStore]
            with peer.home.transaction(durable=False):
                self._run_id = store.start_run(
                    self._stored, peer.name, *self._candidate, peer.clock.wall_ms()
                )
            ending = self.supervise(f"{_RESUMED}\n\n{text}" if self.is_resumed else text)
            with peer.home.transaction(durable=False):
                # The error itself stays in the turn, which is deleted in time.
                store.end_run(self._run_id, "failed" if ending.error else "", peer.clock.wall_ms())
            return ending

    def _begin_steering(self) -> None:
        self._turn.steering.begin_process()
        if not self.engine.accepts_live_input:
            self._turn.steering.close()

    def take_notes(self, *, is_live: bool) -> str:
        """Return the requester's new messages."""
        return self._turn.steering.offer()

    def _follow_steering(self, event: EngineEvent) -> None:
        if self._turn.steering.confirm(event.echo):
            self._is_steered = self._owes_answer = True
        if event.answer and self.engine.accepts_live_input:
            self._answers.append(event.answer)
        if event.ended:
            self._owes_answer = False
            self._turn.steering.close()

    def _prepare_sandbox(self) -> None:
        if self._sandbox is None:
            self._sandbox = self._open_sandbox()
            self.refusals = RefusalFinder(self._turn.host, self._sandbox, may_probe=True)

    def reply_to_event(self, event: EngineEvent) -> None:
        """Give the engine its sandbox if it asks for that."""
        if event.needs_sandbox and isinstance(self.engine, DeferringEngine):
            self._prepare_sandbox()
            self.write(self.engine.encode_sandbox(self.build_request("")))

    def _format_prompt(self) -> str:
        """Return the request, with the journal again if it has grown since the briefing."""
        peer = self._turn.peer
        sections = [] if self.engine.has_system_prompt() else [self._prompt.instructions]
        sections.append(self._prompt.request)
        entries = peer.home[JournalStore].list_entries(self._stored.journal_id)
        if any(entry.turn_id == self._stored.id and entry.kind != STEERING for entry in entries):
            sections.append(format_running_turn(peer, self._stored))
        return "\n\n".join([*sections, *self._turn.steering.accepted])

    def restate_request(self, *, is_restart: bool) -> str:
        """Return the notes, the briefing and everything that the turn has done so far."""
        if is_restart:
            self._write_log("--- the earlier conversation is gone; starting a new one")
            self._begin_steering()
        return self._format_prompt()

    def build_request(self, prompt: str) -> EngineRequest:
        """Return the request, which is never trusted, because other peers' words are in it."""
        turn = self._turn
        host = turn.host
        sandbox = self._sandbox
        base = (
            sandbox.environment if sandbox else build_unconfined_environment(host, is_trusted=False)
        )
        environment, login = select_engine_variables(host, self.engine, base, is_restricted=True)
        tools = _select_tools(turn)
        return EngineRequest(
            prompt=prompt,
            instructions=self._prompt.instructions if self.engine.has_system_prompt() else "",
            folder=turn.config.directory,
            session=self.session.id,
            resumed=self.is_resumed,
            model=self._candidate.model,
            tools=tools,
            server=[*python_command("peer.platform.relay"), self._server_address],
            server_address=self._server_address,
            server_environment=turn.variables,
            environment=environment,
            login=login,
            access_level="own" if "WebSearch" in tools else "folder",  # It decides on searches.
            inputs=turn.inputs,
            read_folders=turn.granted_folders.read_only,
            write_folders=turn.granted_folders.writable,
            shown_files=self._prompt.notes,
            state_directory=os.path.join(self._directory, conversations.STATE_FOLDER),
            record_prefix=locate_group_records(turn.peer.folder, turn.variables[TURN_VARIABLE]),
            is_trusted=False,
            is_task=False,
            has_tools=not turn.is_restricted,
            sandbox_mode="off" if turn.config.is_unconfined else "on",
            defers_sandbox=sandbox is None and not turn.config.is_unconfined,
            sandbox=sandbox,
            budget_micro_usd=self._budget_micro_usd,
            spent_tokens=self.session.tokens,
            spent_micro_usd=self.session.micro_usd,
        )

    def start_process(
        self, request: EngineRequest, on_stderr: Callable[[str], None]
    ) -> TaskProcess:
        """Launch the engine, which ends with this process so that no action goes unrecorded."""
        turn = self._turn
        self._journal = ToolJournal(turn, self.engine)
        if turn.gateway is not None:
            steer = turn.steering.await_offer if self.engine.accepts_live_input else None
            turn.gateway.begin_attempt(request.session if request.resumed else "", steer)
        conversations.expect_outside_files(self._directory, self.engine.list_session_files(request))
        self._cleanup.callback(conversations.collect_outside_files, turn.peer)
        # The agent keeps the records of its processes, because its tick ends a dead turn.
        starter = replace(turn.host, folder=turn.peer.folder)
        name = turn.variables[TURN_VARIABLE]
        launch = self.engine.launch(request)
        process = start_process(starter, launch, name, None, on_stderr, TURN_VARIABLE)
        discard_spare()
        try:
            self._cleanup.enter_context(tie_process_tree(process.pid))
        except OSError:
            process.stop()
            raise
        return process

    def check_limits(self, idle_error: str) -> None:
        """Interrupt the engine for the budget, a timeout, a pause, a halt or its silence."""
        self._turn.publish_steps()
        self._interruption = self._check_budget() or self._turn.check_interrupt()
        if idle_error and self._interruption is None:
            self._interruption = TurnResult(error=idle_error)
        if self._interruption is not None:
            self.interrupt()

    def _check_budget(self) -> TurnResult | None:
        if self.micro_usd + self.charge < self._budget_micro_usd:
            return None
        now_ms = self._clock.monotonic_ms()
        self._spent_at_ms = self._spent_at_ms or now_ms
        return BUDGET_SPENT if now_ms - self._spent_at_ms >= _BUDGET_GRACE_MS else None

    def build_outcome(self, event: EngineEvent) -> EngineEvent | TurnResult:
        """Return the reason for an interruption, or else the final event."""
        if self._interruption is not None:
            self.update_charge(1)
            return self._interruption
        if event.error and self.awaits_cost and not (self.tokens or self._has_acted):
            self.charge = 0  # No model has answered.
        else:
            self.update_charge(1)  # However short it was, its cost is not known to be zero.
        self.save_usage()
        if event.error and self.micro_usd + self.charge >= self._budget_micro_usd:
            return BUDGET_SPENT
        if self._owes_answer and not event.error:
            return replace(event, error="it ended without answering its requester's latest message")
        if self._is_steered:
            event = replace(event, answer=self._turn.steering.join_answers(self._answers))
        # A model may take the text beside its last call for its answer, and then say nothing.
        answer = event.question or event.answer or self._last_message
        request = Message("user", self._prompt.request)
        sent = SentText(self._prompt.instructions, [request], (), is_task=False)
        if not event.error and (mistake := _find_mistake(sent, answer)):
            return replace(event, answer="", error=mistake, error_kind="unusable")
        answer = sent.remove_continuation(answer)
        return replace(event, answer="\n\n".join([*self._unsent_asides, answer]))

    def _pass_on_aside(self, text: str) -> None:
        """Send an aside to the owner, or else keep it for the answer."""
        if not self._turn.is_restricted:  # An outsider cannot have the owner told anything.
            with suppress(SomaError):
                send_aside(self._turn.peer, text)
                return
        self._unsent_asides.append(text)

    def handle_event(self, event: EngineEvent) -> None:
        """Record an event in the journal, the log, the steps and the turn's usage."""
        self._follow_steering(event)
        self._steps.add_event(event)
        if event.aside:
            self._pass_on_aside(event.aside)
        for entry in event.transcript:
            # A program reports a call that it has aborted as failed, whatever effect it has had.
            if not (self._interruption and entry.kind == "error"):
                self._journal.add_step(entry, self.session.id)
            if entry.kind == "message" and entry.text.strip():
                self._last_message = entry.text
        if event.text:
            self._write_log(event.text)
        for entry in event.transcript:
            if entry.kind in ("result", "error"):
                self.refusals.add_output(entry.text)
                result = one_line(self._secrets.mask_stored(entry.text), _MAX_RESULT_CHARS)
                self._write_log(f"  {entry.kind}: {result}")
        if is_model_name(event.model):
            self._reported = self._candidate._replace(model=event.model)
        if event.is_free:
            with self._turn.peer.home.transaction(durable=False):
                self._turn.peer.home[TurnStore].mark_run_free(self._run_id)
        self._has_acted |= event.calls > 0
        if event.session and event.session != self._saved_session_id:
            self._saved_session_id = event.session
            self._saved_usage = None
        self.save_usage()

    def handle_stderr(self, line: str) -> None:
        """Log a line, and look for a refusal of the sandbox in it."""
        self.refusals.add_output(line)
        self._write_log(clean_text(line))

    def handle_state(self, state: RunState) -> None:
        """Log that the agent is stuck or was compacted."""
        if state in ("stuck", "compacted"):
            self._write_log(f"--- {state}")

    def save_usage(self) -> None:
        """Store the run's usage together with the session's, so that a repeat subtracts it."""
        stored = self._stored
        usage = self._reported, RunUsage(self.tokens, self.micro_usd, self.charge)
        if usage == self._saved_usage:
            return
        sessions = json.loads(stored.sessions)
        if self.is_resumed or self.session.id == self._saved_session_id:  # It is known to exist.
            _, earlier_tokens, earlier_micro_usd = self.session
            sessions[self._conversation] = Session(
                self.session.id, earlier_tokens + self.tokens, earlier_micro_usd + self.micro_usd
            )
        is_new_session = self._saved_usage is None and bool(self._saved_session_id)
        with self._turn.peer.home.transaction(durable=is_new_session):
            store = self._turn.peer.home[TurnStore]
            store.update_turn(stored.id, engine=str(self._reported), sessions=json.dumps(sessions))
            store.set_run_model(self._run_id, self._reported.model)
            store.update_run(self._run_id, None, usage[1])
        self._saved_usage = usage

    def _write_log(self, text: str) -> None:
        self._turn.write_log(mask_own_secrets(self._secrets.mask_stored(text)))
