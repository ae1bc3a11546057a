"""Run a turn with an agent program or a model API, in the sandbox.

`peer.engines.chain` tries the agent's engines in order. If none can work, the turn is postponed.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import ExitStack
from functools import cache, partial

from peer.agents.briefing.prompt import split_briefing
from peer.agents.definition.engine_logins import (
    describe_shell_login,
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
from peer.agents.runner.engine.turn_run import MAX_CAUSE_CHARS, TurnPrompt, TurnRun
from peer.agents.runner.protection import (
    Protection,
    check_search_path,
    protect_directory,
    protect_write_folder,
    restore_directory,
)
from peer.agents.turns.degradation import record_engine
from peer.agents.turns.store import TurnResult
from peer.agents.workspace.reader import Workspace
from peer.engines.chain import EngineFailure, run_chain
from peer.engines.providers import list_providers
from peer.engines.sandbox.paths import has_prefix
from peer.engines.sandbox.policy import Sandbox
from peer.engines.sandbox.probe import find_sandbox_problem, has_passed_probe
from peer.engines.selection.candidate import Candidate
from peer.engines.selection.engines import get_engine
from peer.engines.settings import WORK
from peer.engines.variables import override_environment
from peer.home.agent_facts import get_agent_directory
from peer.home.secrets import SecretDetector
from peer.home.text import one_line
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

_RESTRICTED_NOTICE = "# This turn\nYou answer an outsider, without your directory and your tools."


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
            return _try_engines(turn, Protection, TurnPrompt(rules, turn.read_briefing()), [])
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
        remarks: list[str] = []
        result = _try_engines(turn, protect, prompt, remarks)
    remarks = list(dict.fromkeys([*remarks, *turn.granted_folders.remarks]))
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
    lines += [
        f"\n{copy} has the last commit of {path}, which itself is hidden"
        for copy, path in granted.originals.items()
    ]
    lines += [f"\nYou can also read and change {path}" for path in granted.writable]
    lines += [
        f"\nDo not change {path}, because you watch it"
        for path in turn.config.watched_folders
        if has_prefix(path, granted.writable)
    ]
    lines += [f"\nOnly your owner can fix this: {remark}" for remark in granted.remarks]
    return "".join(lines)


def _try_engines(
    turn: RunningTurn, protect: Callable[[], Protection], prompt: TurnPrompt, remarks: list[str]
) -> TurnResult:
    """Return the result of the first engine that works, or the reasons why none does.

    Args:
        turn: The turn.
        protect: Is called only before a sandbox opens.
        prompt: The text for each engine.
        remarks: Gets the refusals of their sandboxes, each with the option that lifts it.
    """
    candidates = {entry: _find_obstacle(turn, entry) for entry in map(parse_engine, turn.engines)}

    def open_sandbox(name: str, stack: ExitStack) -> Sandbox | None:
        if problem := _describe_sandbox_problem(turn):
            raise UsageError(problem)
        if turn.is_restricted:
            return stack.enter_context(confinement.open_restricted_sandbox(turn, name))
        command = get_engine(turn.host, name).arguments[:2]
        sandbox = stack.enter_context(confinement.open_turn_sandbox(turn, protect(), command))
        return sandbox and stack.enter_context(open_private_home(turn, sandbox, remarks))

    def run_engine(candidate: Candidate) -> TurnResult | EngineFailure:
        if interruption := turn.check_interrupt():
            return interruption
        try:
            with ExitStack() as stack:
                run = TurnRun(
                    turn, candidate, prompt, partial(open_sandbox, candidate.engine, stack)
                )
                result = run.run()
                remarks.extend(confinement.describe_refusals(turn, run.refusals.list_refusals()))
        except (OSError, UsageError) as error:
            return EngineFailure("broken", f"cannot start {candidate.engine}: {error}")
        # An answer for a linked cluster passes over some engines that work.
        if not (result.error or turn.is_restricted):
            record_engine(turn.peer, is_fallback=candidate != next(iter(candidates)))
        return result

    result = run_chain(turn.host, candidates, run_engine, turn.write_log, has_backoff=True)
    return result if isinstance(result, TurnResult) else _explain_failures(result)


def _find_obstacle(turn: RunningTurn, candidate: Candidate) -> str:
    host, name = turn.host, candidate.engine
    return (
        find_engine_problem(host, name)
        or (turn.is_restricted and find_answer_problem(host, turn.config, candidate))
        # The program would fall back to a stored login, which may be another account.
        or describe_shell_login(host, turn.peer.name, name, {*os.environ})
    )


def _explain_failures(failures: dict[Candidate, EngineFailure]) -> TurnResult:
    errors = (
        f"{name} is paused: {one_line(each.error, MAX_CAUSE_CHARS)}"
        if each.kind == "cooldown"
        else each.error
        for (name, _), each in failures.items()
    )
    error = ". ".join(dict.fromkeys(errors))
    if any(each.kind == "unusable" for each in failures.values()):
        return TurnResult(error=error)  # It uses a retry, because waiting does not improve a model.
    # Any other cause may be fixed sooner than its pause ends.
    ends = (each.until_ms * (each.kind in ("usage_limit", "reserve")) for each in failures.values())
    return _postpone(error, min(ends))
