"""Run a turn with an agent program or a model API, in the sandbox.

The agent's engines are tried in order. After a usage limit, a failed login or an outage, an engine
gets the same cooldown as after a task, and the next one takes over. If all of them are in cooldown,
they are tried regardless: the agent has its own backoff, and the user may have fixed the cause.
The next engine also takes over from a model that gives no answer, which gets no cooldown.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache, partial

from peer.agents.briefing.background import has_background
from peer.agents.briefing.models import TurnBriefing, decode_briefing
from peer.agents.briefing.prompt import split_briefing
from peer.agents.definition.engine_logins import (
    describe_shell_login,
    find_login_command,
    suggest_login,
    use_logins,
)
from peer.agents.definition.engine_options import (
    find_answer_problem,
    find_engine_problem,
    parse_engine,
)
from peer.agents.runner.context import RunningTurn
from peer.agents.runner.engine import confinement, rejected_notes
from peer.agents.runner.engine.private_home import open_private_home
from peer.agents.runner.engine.turn_run import BUDGET_SPENT, TurnPrompt, TurnRun
from peer.agents.runner.launcher import DATA_FILE
from peer.agents.runner.protection import (
    Protection,
    check_search_path,
    protect_directory,
    protect_write_folder,
    restore_directory,
)
from peer.agents.turns.degradation import record_engine
from peer.agents.turns.store import REJECTED, TurnResult
from peer.agents.workspace.reader import Workspace
from peer.engines.interface.engine import Engine, EngineEvent
from peer.engines.interface.error_kinds import classify_message
from peer.engines.providers import list_providers
from peer.engines.sandbox.paths import has_prefix
from peer.engines.sandbox.policy import Sandbox
from peer.engines.sandbox.probe import find_sandbox_problem, has_passed_probe
from peer.engines.selection.candidate import Candidate
from peer.engines.selection.engines import get_engine, pause_engine
from peer.engines.selection.status import (
    clear_cooldown,
    format_cooldown_name,
    get_cooldown,
)
from peer.engines.selection.usage_windows import get_reserve_pause
from peer.engines.settings import WORK
from peer.engines.variables import override_environment
from peer.home.agent_facts import get_agent_directory
from peer.home.secrets import SecretDetector
from peer.home.text import one_line
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

_RESTRICTED_NOTICE = "# This turn\nYou answer an outsider, without your directory and your tools."
_MAX_CAUSE_CHARS = 200  # The fix must survive when a turn's error is shortened.


def run_engines(turn: RunningTurn) -> TurnResult:
    """Run the agent's first available engine.

    Raises:
        OSError: The directory cannot be restored.
        UsageError: It is on the user's PATH.
        HomeError: Another agent's database cannot be read, so its directory is unknown.
    """
    config = turn.config
    folder = turn.peer.folder
    assert folder is not None
    restore_directory(folder)
    directory = get_agent_directory(turn.peer.home) if turn.is_restricted else config.directory
    if os.path.realpath(directory) != directory:
        command = f"peer agent add {turn.peer.name} DIR"
        return _postpone(f"{directory} now leads through a link; confirm it with `{command}`")
    user_path = os.environ.get("PATH", "").split(os.pathsep)
    # The programs that run outside the sandbox must not find one that the agent has written.
    search_path = [
        entry
        for entry in user_path
        if not has_prefix(
            os.path.realpath(os.path.join(config.directory, entry)), [config.directory, directory]
        )
    ]
    with override_environment({"PATH": os.pathsep.join(search_path)}), ExitStack() as stack:
        stack.enter_context(use_logins(folder))
        if not _may_defer_probe(turn) and (problem := _describe_sandbox_problem(turn)):
            return _postpone(problem)
        workspace = Workspace(directory)
        if turn.is_restricted:
            rules = "\n\n".join([*workspace.format_public_instructions(), _RESTRICTED_NOTICE])
            rules = SecretDetector(turn.peer, [directory]).mask(rules)
            return _EngineChain(turn, Protection, TurnPrompt(rules, turn.read_briefing())).run()
        if not config.is_unconfined:  # Otherwise each repeat would pay for a model before it fails.
            check_search_path(config.directory, user_path)
        protect = cache(partial(_protect_files, turn, workspace, user_path, stack))
        rules, request = split_briefing(turn.read_briefing())
        directory_rules = _describe_directory(turn) + _describe_folders(turn)
        lacks_notes = rejected_notes.is_repeated_without_notes(turn)
        notes = [rejected_notes.NOTES_WITHHELD] if lacks_notes else workspace.format_notes()
        prompt = TurnPrompt(
            "\n\n".join([rules, directory_rules, *workspace.format_instructions()]),
            "\n\n".join([*notes, request]),
            () if lacks_notes else tuple(workspace.notes.items()),
            tuple(workspace.instructions),
        )
        chain = _EngineChain(turn, protect, prompt)
        result = chain.run()
    remarks = list(dict.fromkeys([*chain.remarks, *turn.granted_folders.remarks]))
    if lacks_notes and workspace.notes and not result.error:
        remarks.insert(0, rejected_notes.report_notes(turn, workspace.notes))
    for remark in (*remarks, *workspace.omissions):
        turn.write_log(f"--- {remark}")
    return replace(result, remarks=tuple(remarks))


def _protect_files(
    turn: RunningTurn, workspace: Workspace, user_path: list[str], stack: ExitStack
) -> Protection:
    """Protect the agent's directory and its `write` folders until a stack is closed."""
    config = turn.config
    if config.is_unconfined:
        return Protection()
    folder = turn.peer.folder
    assert folder is not None
    sources = [*workspace.sources, *confinement.list_program_files(turn)]
    sources += confinement.list_private_files(turn)
    read_only, pinned = stack.enter_context(
        protect_directory(folder, config.directory, sources, user_path)
    )
    files = [os.path.join(config.directory, source) for source in sources]
    for path in turn.granted_folders.writable:
        added = stack.enter_context(
            protect_write_folder(folder, path, files, config.watched_folders)
        )
        read_only += added.read_only
        pinned += added.pinned
    return Protection(read_only, pinned)


def _may_defer_probe(turn: RunningTurn) -> bool:
    """Return whether the sandbox's probe can wait until a tool needs the sandbox.

    The hourly probe would cost as much as the rest of a simple turn of the built-in engine.
    """
    names = {parse_engine(entry).engine for entry in turn.engines}
    return names <= list_providers(turn.host.settings).keys() and has_passed_probe(turn.host)


def _describe_sandbox_problem(turn: RunningTurn) -> str:
    """Return why the turn's sandbox does not work, or "" if it does or none is needed."""
    if not turn.config.is_unconfined and (problem := find_sandbox_problem(turn.host)):
        return f"its engine needs a sandbox ({problem.description}); {problem.remedy}"
    return ""


def _postpone(error: str, retry_at_ms: int = 0) -> TurnResult:
    return TurnResult(error=error, is_unavailable=True, retry_at_ms=retry_at_ms)


def _describe_directory(turn: RunningTurn) -> str:
    config = turn.config
    if config.is_unconfined:
        return "# Your directory\nYour working directory is kept from turn to turn."
    targets = [f"the package registry {name}" for name in config.packages]
    targets += [*turn.host.settings[WORK].hosts.split(), *config.hosts]
    targets += [f"localhost:{port}" for port in config.ports]
    reach = f"only {', '.join(targets)}" if targets else "no host"
    return (
        "# Your directory\nYou can write it, except instructions, skills and settings. Your owner's"
        f" other files are hidden, and shell commands reach {reach}, unless your owner allows more."
        " Use $TMPDIR, not /tmp."
    )


def _describe_folders(turn: RunningTurn) -> str:
    granted = turn.granted_folders
    lines = [f"\nYou can also read, but not change, {path}" for path in granted.read_only]
    lines += [f"\nYou can also read and change {path}" for path in granted.writable]
    lines += [
        f"\nDo not change {path}, because you watch it"
        for path in turn.config.watched_folders
        if has_prefix(path, granted.writable)
    ]
    lines += [f"\nOnly your owner can fix this: {remark}" for remark in granted.remarks]
    return "".join(lines)


class _EngineChain:
    """The attempts of a turn with each of the agent's engines.

    Attributes:
        remarks: The refusals of their sandboxes, each with the option that lifts it.
    """

    def __init__(
        self, turn: RunningTurn, protect: Callable[[], Protection], prompt: TurnPrompt
    ) -> None:
        """Prepare the attempts. `protect` is called only before a sandbox opens."""
        self.remarks: list[str] = []
        self._turn = turn
        self._protect = protect
        self._prompt = prompt
        self._non_answers: list[TurnResult] = []

    def run(self) -> TurnResult:
        """Return the result of the first engine that works, or the reasons why none does."""
        failures: list[TurnResult] = []
        for result in self._try_engines():
            if not (result.is_unavailable or result in self._non_answers):
                # An answer for a linked cluster passes over some engines that work.
                if not (result.error or self._turn.is_restricted):
                    record_engine(self._turn.peer, is_fallback=bool(failures))
                return result
            self._turn.write_log(f"--- {result.error}")
            failures.append(result)
        error = ". ".join(dict.fromkeys(failure.error for failure in failures))
        if self._non_answers:  # This uses up a retry, because waiting does not improve a model.
            return TurnResult(error=error)
        return _postpone(error, min(failure.retry_at_ms for failure in failures))

    def _try_engines(self) -> Iterator[TurnResult]:
        host = self._turn.host
        candidates = list(map(parse_engine, self._turn.engines))
        obstacles = {candidate: self._find_obstacle(candidate) for candidate in candidates}
        cooldowns = {candidate: get_cooldown(host, *candidate) for candidate in candidates}
        has_choice = any(not (obstacles[entry] or cooldowns[entry]) for entry in candidates)
        for candidate in candidates:
            if obstacle := obstacles[candidate]:
                yield obstacle
            elif has_choice and (cooldown := get_cooldown(host, *candidate)):
                yield _postpone(
                    f"{candidate.engine} is paused: {one_line(cooldown[1], _MAX_CAUSE_CHARS)}"
                )
            else:
                yield self._turn.check_interrupt() or self._run_engine(candidate)

    def _find_obstacle(self, candidate: Candidate) -> TurnResult | None:
        turn = self._turn
        host = self._turn.host
        name = candidate.engine
        if problem := find_engine_problem(host, name):
            return _postpone(problem)
        if turn.is_restricted and (problem := find_answer_problem(host, turn.config, candidate)):
            return _postpone(problem)
        if reserve := get_reserve_pause(host, name):
            return _postpone(reserve[1], reserve[0])
        # The program would fall back to a stored login, which may be another account.
        if problem := describe_shell_login(host, turn.peer.name, name, {*os.environ}):
            return _postpone(problem)
        return None

    def _run_engine(self, candidate: Candidate) -> TurnResult:
        turn = self._turn
        name = candidate.engine
        turn.write_log(f"--- {candidate}")
        try:
            with ExitStack() as stack:
                open_sandbox = partial(self._open_sandbox, name, stack)
                run = TurnRun(turn, candidate, self._prompt, open_sandbox)
                ending = run.run()
                self.remarks += confinement.describe_refusals(turn, run.refusals.list_refusals())
        except (OSError, UsageError) as error:
            return _postpone(f"cannot start {name}: {error}")
        if ending is BUDGET_SPENT and turn.is_restricted:
            return TurnResult(error="the rest of its budget is reserved for its own work")
        if isinstance(ending, TurnResult):
            return ending
        if ending.error:
            # The host keeps the error of a cooldown, and shows it to other members.
            masked = SecretDetector(turn.peer).mask_stored(ending.error)
            return self._explain_failure(candidate, run.engine, replace(ending, error=masked))
        for cooldown in (name, format_cooldown_name(*candidate)):
            clear_cooldown(turn.host, cooldown)
        return TurnResult(text=ending.answer)

    def _open_sandbox(self, name: str, stack: ExitStack) -> Sandbox | None:
        """Open an engine's sandbox until a stack is closed, or raise `UsageError` or `OSError`."""
        turn = self._turn
        if problem := _describe_sandbox_problem(turn):
            raise UsageError(problem)
        if turn.is_restricted:
            return stack.enter_context(confinement.open_restricted_sandbox(turn, name))
        command = get_engine(turn.host, name).arguments[:2]
        sandbox = stack.enter_context(confinement.open_turn_sandbox(turn, self._protect(), command))
        return sandbox and stack.enter_context(open_private_home(turn, sandbox, self.remarks))

    def _load_briefing(self) -> TurnBriefing:
        with open(os.path.join(self._turn.folder, DATA_FILE), "rb") as file:
            return decode_briefing(file.read())

    def _explain_failure(
        self, candidate: Candidate, engine: Engine, event: EngineEvent
    ) -> TurnResult:
        """Pause an engine whose error is not the turn's fault, and return the turn's result."""
        name = candidate.engine
        if self._turn.is_restricted:  # An outsider's question must not pause the engine.
            return _postpone(f"{name} failed: {event.error}")
        kind = event.error_kind or classify_message(event.error)
        if kind == "unusable":
            self._non_answers.append(TurnResult(error=f"{name} failed: {event.error}"))
            return self._non_answers[-1]
        if kind in ("flagged", "oversized"):
            # A reply that was too long has nothing to do with the briefing.
            may_shorten = kind == "flagged" or not event.tokens
            may_differ = may_shorten and has_background(self._load_briefing())
            suspicion = remedy = ""
            if kind == "flagged" and not may_differ:
                suspicion = rejected_notes.describe_suspicion(self._turn, dict(self._prompt.notes))
                if not suspicion and (files := " or ".join(self._prompt.instruction_files)):
                    remedy = f"; if that happens to every request, reword {files}"
            return TurnResult(
                error=f"{suspicion or REJECTED} ({name}): {event.error}{remedy}",
                has_background=may_differ or bool(suspicion),
            )
        host, agent = self._turn.host, self._turn.peer
        login = find_login_command(host, agent.name, agent.folder, name) if kind == "login" else ""
        until_ms = pause_engine(
            host, candidate, engine, event, is_trusted=False, login_command=login
        )
        if until_ms is None:
            return TurnResult(error=f"{name} failed: {event.error}")
        cause = one_line(event.error, _MAX_CAUSE_CHARS)
        if kind == "login":
            remedy = suggest_login(host, name, login)
            return _postpone(f"{name} is not logged in; {remedy} ({cause})")
        if kind == "usage_limit":
            options = " ".join(
                f"--engine {entry}" for entry in (*self._turn.config.engines, "OTHER")
            )
            command = f"peer agent add {self._turn.peer.name} {options}"
            remedy = f"wait, or add a fallback with `{command}`"
            if self._turn.routine_engines:
                remedy = "wait, or add a fallback to the routine's `engine` in agent.toml"
            return _postpone(f"{name} has reached a usage limit; {remedy} ({cause})", until_ms)
        return _postpone(f"{name} cannot reach its model; check the server and network ({cause})")
