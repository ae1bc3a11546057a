"""Run one engine for a turn: send the prompt, follow its events and record its usage."""

from __future__ import annotations

import os
from uuid import UUID

from peer.agents.runner.context import POLL_INTERVAL_S, RunningTurn
from peer.agents.turns.limits import compute_remaining_budget
from peer.agents.turns.result import TurnResult
from peer.extensions.engines.base.engine import EngineEvent, EngineRequest, InterruptibleEngine
from peer.extensions.engines.base.engine_events import clean_event
from peer.extensions.engines.base.turn_progress import TurnProgress
from peer.extensions.engines.json_fields import clean_text
from peer.extensions.engines.sandbox.policy import Sandbox
from peer.extensions.engines.sandbox.refusals import RefusalFinder
from peer.extensions.engines.sandbox.spawn import build_unconfined_environment, start_process
from peer.extensions.engines.selection.billing import estimate_cost
from peer.extensions.engines.selection.candidate import Candidate
from peer.extensions.engines.selection.engines import get_engine, select_engine_variables
from peer.extensions.engines.selection.ranking import is_model_name
from peer.extensions.engines.selection.rate_limits import record_usage_windows
from peer.extensions.engines.settings import WORK
from peer.kernel.base.caller import GATEWAY_VARIABLE, TURN_VARIABLE
from peer.kernel.base.child_process import TaskProcess, locate_group_records
from peer.kernel.base.secrets import mask_own_secrets
from peer.kernel.base.text import one_line
from peer.kernel.base.version import PEER_COMMAND
from peer.kernel.platform.temporary import open_temporary_directory
from soma_protocol.records import replace

# This uses up a retry, or one costly message would take the whole budget of every day.
BUDGET_SPENT = TurnResult(error="it has spent its --budget for 24 hours")
# A program that keeps retrying is given up, so that the next engine gets its chance.
MAX_RETRY_MS = 20_000
_MIN_RETRIES = 3  # After a single dropped connection, the model may be thinking for minutes.
_BUDGET_GRACE_MS = 1_000  # Some programs report their usage just before their answer.
_MAX_RESULT_CHARS = 1_000  # Of a tool's result in the log.


class EngineRun:
    """One conversation of an engine.

    Attributes:
        engine: The engine.
        tokens: The tokens that it has used.
        micro_usd: Their reported or estimated cost, in millionths of a dollar.
        has_acted: Whether it has called a tool.
        refusals: Finds the hosts and ports that its sandbox has refused.
    """

    def __init__(
        self, turn: RunningTurn, candidate: Candidate, sandbox: Sandbox | None, gateway: str
    ) -> None:
        """Prepare the run. `gateway` is the address of the directory's MCP servers, or ""."""
        self.engine = get_engine(turn.host, candidate.engine)
        self.tokens = self.micro_usd = 0
        self.has_acted = False
        self.refusals = RefusalFinder(turn.host, sandbox, may_probe=True)
        self._turn = turn
        self._candidate = self._reported = candidate
        self._sandbox = sandbox
        self._gateway = gateway
        self._clock = turn.peer.clock
        self._progress = TurnProgress(self._clock, accepts_notes=False)
        self._started_ms = self._clock.monotonic_ms()
        self._budget_micro_usd = compute_remaining_budget(turn.peer)
        self._earlier = turn.peer.home.turns.get_last_turn()  # With the usage of other engines.
        self._saved_usage: tuple[str, int, int] | None = None
        self._spent_at_ms = 0
        self._is_free = self._is_cost_reported = False
        self._retries: list[tuple[int, EngineEvent]] = []

    def run(self, prompt: str) -> EngineEvent | TurnResult:
        """Return the engine's final event with its answer, or a result if it had to be stopped.

        Raises:
            OSError: The program cannot be started.
            UsageError: Its configuration cannot be used.
        """
        turn = self._turn
        if not self._budget_micro_usd:
            return BUDGET_SPENT
        with open_temporary_directory("engine-", turn.peer.folder) as directory:
            launch = self.engine.launch(self._build_request(prompt, directory))
            name = turn.variables[TURN_VARIABLE]
            # The agent keeps the records of its processes, because its tick ends a dead turn.
            starter = replace(turn.host, folder=turn.peer.folder)
            process = start_process(starter, launch, name, None, self._add_stderr, TURN_VARIABLE)
            try:
                process.write(
                    self.engine.encode_input(prompt), last=not self.engine.accepts_live_input
                )
                interruption = self._follow_output(process)
            finally:
                exit_code = process.stop()
        if interruption is not None:
            return interruption
        if (event := self._progress.get_final_event(exit_code)) is None:
            event = self._progress.explain_exit(clean_event(self.engine.handle_exit(exit_code)))
            self._record_event(event)
        if event.error and not (self.tokens or self.has_acted or self._is_cost_reported):
            self._is_free = True  # No model has answered.
        self._save_usage()
        if event.error and self.micro_usd >= self._budget_micro_usd:
            return BUDGET_SPENT
        return replace(event, answer=event.answer or event.question or self._progress.answer)

    def _build_request(self, prompt: str, directory: str) -> EngineRequest:
        turn = self._turn
        host = turn.host
        sandbox = self._sandbox
        base = (
            sandbox.environment if sandbox else build_unconfined_environment(host, is_trusted=False)
        )
        environment, login = select_engine_variables(host, self.engine, base, is_restricted=True)
        # A program fetches pages from outside the sandbox, past the list of hosts.
        tools = [tool for tool in host.settings[WORK].tools.split() if "WebFetch" not in tool]
        return EngineRequest(
            prompt=prompt,
            folder=turn.config.directory,
            session=str(UUID(bytes=turn.peer.entropy.random_bytes(16))),
            resumed=False,
            model=self._candidate.model,
            tools=tools,
            server=[*PEER_COMMAND, "mcp"],
            server_environment=turn.variables | {GATEWAY_VARIABLE: self._gateway},
            environment=environment,
            login=login,
            access_level="own" if "WebSearch" in tools else "folder",  # It decides on searches.
            inputs=turn.inputs,
            state_directory=os.path.join(directory, "state"),
            record_prefix=locate_group_records(turn.peer.folder, turn.variables[TURN_VARIABLE]),
            is_trusted=False,
            is_task=False,
            sandbox_mode="on" if sandbox else "off",
            sandbox=sandbox,
            budget_micro_usd=self._budget_micro_usd,
        )

    def _follow_output(self, process: TaskProcess) -> TurnResult | None:
        """Handle the program's output until it ends, or return the reason to stop the turn."""
        progress = self._progress
        interruption = None
        for line in process.read_lines(POLL_INTERVAL_S):
            if line is not None:
                event = clean_event(self.engine.parse_line(line))
                self._record_event(event)
                if event.ended:
                    progress.end_turn(event)
                    process.write("", last=True)
            self._save_usage()
            if progress.is_exit_overdue():
                break
            if progress.is_exit_expected:  # An answer counts even if its cost exceeds the budget.
                continue
            if stalled := self._find_stalled_retry():
                progress.end_turn(stalled)
                break
            if interruption := self._check_budget() or self._turn.check_interrupt():
                if not isinstance(self.engine, InterruptibleEngine):
                    break
                process.write(self.engine.encode_interrupt(), last=True)  # It reports its cost.
                progress.expect_exit()
        return interruption

    def _check_budget(self) -> TurnResult | None:
        if self.micro_usd < self._budget_micro_usd:
            return None
        now_ms = self._clock.monotonic_ms()
        self._spent_at_ms = self._spent_at_ms or now_ms
        return BUDGET_SPENT if now_ms - self._spent_at_ms >= _BUDGET_GRACE_MS else None

    def _find_stalled_retry(self) -> EngineEvent | None:
        if not self._retries:
            return None
        first_ms, event = self._retries[0][0], self._retries[-1][1]
        is_persistent = event.error_kind != "outage" or len(self._retries) >= _MIN_RETRIES
        is_overdue = self._clock.monotonic_ms() - first_ms >= MAX_RETRY_MS
        return event if is_persistent and is_overdue else self._progress.find_stalled_retry()

    def _add_stderr(self, line: str) -> None:
        self._progress.add_stderr(clean_text(line))
        self.refusals.add_output(line)
        self._write_log(clean_text(line))

    def _write_log(self, text: str) -> None:
        self._turn.write_log(mask_own_secrets(text))

    def _record_event(self, event: EngineEvent) -> None:
        self._progress.add_event(event)
        if event.error and event.error_kind:
            self._retries.append((self._clock.monotonic_ms(), event))
        elif event.answer or event.transcript or event.calls:
            self._retries.clear()
        if event.text:
            self._write_log(event.text)
        for entry in event.transcript:
            if entry.kind in ("result", "error"):
                self.refusals.add_output(entry.text)
                self._write_log(f"  {entry.kind}: {one_line(entry.text, _MAX_RESULT_CHARS)}")
        if event.usage_windows:
            record_usage_windows(self._turn.host, self._candidate.engine, event.usage_windows)
        if is_model_name(event.model):
            self._reported = self._candidate._replace(model=event.model)
        self.has_acted |= event.calls > 0
        self._is_free |= event.is_free
        self.tokens = event.tokens or self.tokens
        if event.micro_usd:
            self._is_cost_reported = True
            self.micro_usd = event.micro_usd

    def _save_usage(self) -> None:
        if self._is_free:
            self.micro_usd = 0
        elif not self._is_cost_reported:
            elapsed_ms = self._clock.monotonic_ms() - self._started_ms
            self.micro_usd = estimate_cost(self.tokens, elapsed_ms)
        earlier = self._earlier
        assert earlier is not None
        usage = (
            str(self._reported),
            earlier.tokens + self.tokens,
            earlier.micro_usd + self.micro_usd,
        )
        if usage != self._saved_usage:
            self._saved_usage = usage
            self._turn.record_usage(*usage)
