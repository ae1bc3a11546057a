"""The part of a turn in a run of an engine: its request, its limits and its records."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from contextlib import ExitStack, suppress

from peer.agents.briefing.background import has_background
from peer.agents.briefing.history import format_running_turn
from peer.agents.briefing.models import decode_briefing
from peer.agents.definition.engine_logins import find_login_command, suggest_login
from peer.agents.final_text import send_aside
from peer.agents.journal.store import STEERING, JournalStore
from peer.agents.runner import conversations
from peer.agents.runner.context import RunningTurn
from peer.agents.runner.engine import rejected_notes
from peer.agents.runner.engine.engine_steps import EngineSteps
from peer.agents.runner.engine.tool_journal import ToolJournal
from peer.agents.runner.launcher import DATA_FILE
from peer.agents.turns.limits import compute_turn_limits
from peer.agents.turns.store import REJECTED, TurnResult, TurnStore
from peer.engines.api.history import Message
from peer.engines.api.non_answers import SentText
from peer.engines.chain import EngineFailure
from peer.engines.file_names import AGENT_LOGIN
from peer.engines.interface.engine import DeferringEngine, EngineEvent, EngineRequest
from peer.engines.sandbox.policy import Sandbox
from peer.engines.sandbox.refusals import RefusalFinder
from peer.engines.sandbox.spawn import build_unconfined_environment, start_process
from peer.engines.selection.candidate import Candidate
from peer.engines.settings import WORK
from peer.engines.supervisor import EngineSupervisor, Session, Timeouts
from peer.engines.unparsed_calls import find_unparsed_call
from peer.home.agent_facts import Guard, load_turn_origin
from peer.home.caller import TURN_VARIABLE
from peer.home.manifest import import_member
from peer.home.processes.child_process import TaskProcess, locate_group_records
from peer.home.secrets import SecretDetector, mask_own_secrets
from peer.home.storage.paths import make_private_folder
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
_BUDGET_SPENT = TurnResult(error="it has spent all of the daily budget that was left for this turn")
_BUDGET_RESERVED = TurnResult(error="the rest of its budget is reserved for its own work")
MAX_CAUSE_CHARS = 200  # The fix must survive when a turn's error is shortened.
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


class TurnRun(EngineSupervisor[TurnResult]):
    """The run of one engine in a turn."""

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
        timeouts = Timeouts(nudge_ms, MAX_IDLE_MS, MAX_RETRY_MS)
        super().__init__(turn.peer, turn.host, candidate, session, timeouts)
        self.may_pause = not turn.is_restricted  # An outsider's question must not pause the engine.
        self._budget_spent = _BUDGET_RESERVED if turn.is_restricted else _BUDGET_SPENT
        self.refusals = RefusalFinder(turn.host, None, may_probe=True)
        self._turn = turn
        self._secrets = SecretDetector(turn.peer)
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
        self._spent_at_ms = 0
        self._steps = EngineSteps(turn, self.engine)
        self._answers: list[str] = []
        self._unsent_asides: list[str] = []
        self._last_message = ""
        self._is_steered = self._owes_answer = False

    def run(self) -> TurnResult | EngineFailure:
        """Supervise the engine.

        Raises:
            OSError: Its files or its sandbox cannot be prepared.
            UsageError: The sandbox does not work.
        """
        if not self._budget_micro_usd:
            return self._budget_spent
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
            return self.supervise(f"{_RESUMED}\n\n{text}" if self.is_resumed else text)

    def start_run(self) -> int:
        """Book the run to the agent and its request."""
        peer, store = self.peer, self.peer.home[TurnStore]
        return store.start_run(self._stored, peer.name, *self.candidate, peer.clock.wall_ms())

    def end_run(self, result: TurnResult | EngineFailure) -> None:
        """End the run without its error. That stays in the turn, which is deleted in time."""
        reason = "failed" if result.error else ""
        self.peer.home[TurnStore].end_run(self.run_id, reason, self._clock.wall_ms())

    def save_session(self, session: Session | None) -> None:
        """Store the model and the session in the turn, so that a repeat subtracts its usage."""
        sessions = json.loads(self._stored.sessions) | (
            {self._conversation: session} if session else {}
        )
        self.peer.home[TurnStore].update_turn(
            self._stored.id,
            engine=str(self.candidate._replace(model=self.model)),
            sessions=json.dumps(sessions),
        )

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
            self._begin_steering()
        return self._format_prompt()

    def describe_request(self) -> EngineRequest:
        """Return the request, which is never trusted, because other peers' words are in it."""
        turn = self._turn
        host = turn.host
        sandbox = self._sandbox
        base = (
            sandbox.environment if sandbox else build_unconfined_environment(host, is_trusted=False)
        )
        tools = _select_tools(turn)
        return EngineRequest(
            instructions=self._prompt.instructions if self.engine.has_system_prompt() else "",
            folder=turn.config.directory,
            tools=tools,
            server=[*python_command("peer.platform.relay"), self._server_address],
            server_address=self._server_address,
            server_environment=turn.variables,
            environment=base,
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
        return self._budget_spent if now_ms - self._spent_at_ms >= _BUDGET_GRACE_MS else None

    def build_outcome(
        self, event: EngineEvent, failure: EngineFailure | None
    ) -> TurnResult | EngineFailure:
        """Return the reason for an interruption, or else the answer or the error."""
        if self._interruption is not None:
            return self._interruption
        if event.error and self.micro_usd + self.charge >= self._budget_micro_usd:
            return self._budget_spent
        if self._owes_answer and not event.error:
            event = replace(
                event, error="it ended without answering its requester's latest message"
            )
        if event.error:
            return self._explain_error(event, failure)
        if self._is_steered:
            event = replace(event, answer=self._turn.steering.join_answers(self._answers))
        # A model may take the text beside its last call for its answer, and then say nothing.
        answer = event.question or event.answer or self._last_message
        request = Message("user", self._prompt.request)
        sent = SentText(self._prompt.instructions, [request], (), is_task=False)
        if mistake := _find_mistake(sent, answer):
            return self._explain_error(
                EngineEvent(error=mistake), EngineFailure("unusable", mistake)
            )
        return TurnResult(
            text="\n\n".join([*self._unsent_asides, sent.remove_continuation(answer)])
        )

    def _explain_error(
        self, event: EngineEvent, failure: EngineFailure | None
    ) -> TurnResult | EngineFailure:
        """Return an error in the words for the agent's owner, with its fix."""
        turn, name = self._turn, self.candidate.engine
        error = f"{name} failed: {event.error}"
        if turn.is_restricted:  # It has no effects, so any other engine may try.
            return EngineFailure("broken", error)
        if event.error_kind in ("flagged", "oversized"):
            return self._explain_rejection(event)
        if failure is None:
            return TurnResult(error=error)
        cause = one_line(event.error, MAX_CAUSE_CHARS)
        if failure.kind == "login":
            remedy = suggest_login(turn.host, name, self.find_login_command())
            error = f"{name} is not logged in; {remedy} ({cause})"
        elif failure.kind == "outage":
            error = f"{name} cannot reach its model; check the server and network ({cause})"
        elif failure.kind == "usage_limit":
            options = " ".join(f"--engine {entry}" for entry in (*turn.config.engines, "OTHER"))
            place = f"with `peer agent add {turn.peer.name} {options}`"
            if turn.routine_engines:
                place = "to the routine's `engine` in agent.toml"
            error = f"{name} has reached a usage limit; wait, or add a fallback {place} ({cause})"
        return replace(failure, error=error)

    def _explain_rejection(self, event: EngineEvent) -> TurnResult:
        """Return a provider's rejection, with the part of the prompt that may be to blame."""
        is_flagged = event.error_kind == "flagged"
        # A reply that was too long has nothing to do with the briefing.
        may_shorten = is_flagged or not event.tokens
        with open(os.path.join(self._turn.folder, DATA_FILE), "rb") as file:
            may_differ = may_shorten and has_background(decode_briefing(file.read()))
        suspicion = remedy = ""
        if is_flagged and not may_differ:
            suspicion = rejected_notes.describe_suspicion(self._turn, dict(self._prompt.notes))
            if not suspicion and (files := " or ".join(self._prompt.instruction_files)):
                remedy = f"; if that happens to every request, reword {files}"
        return TurnResult(
            error=f"{suspicion or REJECTED} ({self.candidate.engine}): {event.error}{remedy}",
            has_background=may_differ or bool(suspicion),
        )

    def find_login_command(self) -> str:
        """Return the command that replaces the agent's own login, if it has one."""
        peer = self.peer
        return find_login_command(self._host, peer.name, peer.folder, self.candidate.engine)

    def _pass_on_aside(self, text: str) -> None:
        """Send an aside to the owner, or else keep it for the answer."""
        if not self._turn.is_restricted:  # An outsider cannot have the owner told anything.
            with suppress(SomaError):
                send_aside(self._turn.peer, text)
                return
        self._unsent_asides.append(text)

    def handle_event(self, event: EngineEvent) -> None:
        """Record an event in the journal, the log and the steps."""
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
            if entry.kind in ("result", "error"):
                result = one_line(self._secrets.mask_stored(entry.text), _MAX_RESULT_CHARS)
                self.write_log(f"  {entry.kind}: {result}")

    def mask_error(self, text: str) -> str:
        """Mask all secrets that the agent's home knows or recognises."""
        return self._secrets.mask(text)

    def write_log(self, text: str) -> None:
        """Append a text to the turn's log, without the agent's secrets."""
        self._turn.write_log(mask_own_secrets(self._secrets.mask_stored(text)))
