"""Give the chain of engines a task's candidates, the cheapest for its level first.

`peer.engines.selection.ranking` ranks the candidates. Each failed attempt escalates to
the next level. An interrupted session is resumed with the same engine.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence

from peer.coding.tasks.dispatch.candidates import list_candidates
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.policy.confinement import describe_missing_sandbox, is_own_task
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import AgentRun, Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.tasks import ReasonCode
from peer.engines.acp.engine import AcpEngine
from peer.engines.chain import EngineFailure, run_chain
from peer.engines.environment import load_account
from peer.engines.interface.engine import Engine
from peer.engines.providers import describe_disabled_provider, list_providers
from peer.engines.sandbox.policy import SandboxMode
from peer.engines.selection.candidate import Candidate
from peer.engines.selection.engines import get_engine, list_missing_secrets, load_engines
from peer.engines.selection.login_exposure import exposes_login, find_login_refusal
from peer.engines.selection.ranking import find_choice_refusal
from peer.engines.selection.status import (
    ALL_PAUSED_REASON,
    get_cooldown,
    list_engine_programs,
    list_installed_engines,
)
from peer.engines.settings import ACP_AGENTS, CUSTOM_ENGINES
from peer.home.local_peer import LocalPeer
from soma_protocol import HOUR_MS
from soma_protocol.errors import HumanNeededError, UsageError


def try_engines(
    peer: LocalPeer,
    task: Task,
    mode: SandboxMode,
    run: Callable[[Candidate], AttemptOutcome | EngineFailure],
    write_log: Callable[[str], None],
) -> AttemptOutcome:
    """Return the outcome of the first engine that works on a task, or the reason why none does.

    Args:
        peer: The local peer.
        task: The task to run.
        mode: The sandbox mode. "no-shell" excludes the engines that run inside the sandbox.
        run: Runs one candidate.
        write_log: Appends a line to the task's log.
    """
    candidates = _select_candidates(peer, task, mode)
    if isinstance(candidates, AttemptOutcome):
        return candidates
    failures = run_chain(peer, dict.fromkeys(candidates, ""), run, write_log)
    if isinstance(failures, AttemptOutcome):
        return failures
    pauses = [(each.until_ms, each.error) for each in failures.values() if each.until_ms]
    has_run = any(each.kind == "unusable" for each in failures.values())
    if has_run or not pauses:  # Waiting improves neither a model nor an installation.
        error = ". ".join(dict.fromkeys(each.error for each in failures.values()))
        return AttemptOutcome(error=error, is_permanent=not has_run)
    until_ms, reason = min(pauses)
    names = ", ".join(dict.fromkeys(name for name, _ in failures))
    return AttemptOutcome(
        error=f"{ALL_PAUSED_REASON} for this task ({names}): {reason}",
        reason_code="engines_paused",
        retry_at_ms=until_ms,
    )


def _select_candidates(
    peer: LocalPeer, task: Task, mode: SandboxMode
) -> list[Candidate] | AttemptOutcome:
    """Return the installed engines that may run a task, or an outcome if there is none."""
    is_own = is_own_task(peer, task)

    def find_obstacle(name: str, model: str) -> str:
        is_custom = name in (*peer.settings[CUSTOM_ENGINES], *peer.settings[ACP_AGENTS])
        is_built_in_acp = not is_custom and isinstance(load_engines().get(name), AcpEngine)
        # Without a sandbox, nothing keeps an ACP agent's file tools in the task's directory.
        if mode == "no-shell" and (is_custom or is_built_in_acp):
            return describe_missing_sandbox(peer, f"the engine {name}")
        # The setting `work.expose_login` extends trust to teammates, not to authors of issues.
        if task.origin.is_from_issue and exposes_login(peer, name, model):
            return f"a task from an issue could read the login of {name}; choose another engine"
        return find_login_refusal(peer, name, model, is_own_task=is_own, is_confined=mode != "off")

    candidates = list_candidates(peer, task.options, task.origin, task.failed_attempts)
    previous = find_resumable_run(peer, task)
    resumed = [Candidate(previous.engine, previous.requested_model)] if previous else []
    obstacles = {
        candidate: find_obstacle(*candidate)
        for candidate in (*resumed, *candidates)
        if is_engine_installed(peer, candidate.engine)
    }
    # A plain command is never told the model, so its run must not name one.
    permitted = [
        Candidate(name, "" if name in peer.settings[CUSTOM_ENGINES] else model)
        for (name, model), obstacle in obstacles.items()
        if not obstacle
    ]
    is_chosen = task.is_foreign and candidates and (task.options.engine or task.options.model)
    if is_chosen and (
        refusal := find_choice_refusal(peer, candidates[0]) or obstacles.get(candidates[0])
    ):
        # No other peer can take a task that was sent to this one.
        if task.options.on and task.result is None:
            return AttemptOutcome(error=refusal, is_permanent=True)
        return reject_task(peer, task, refusal)
    reason = next(iter(obstacles.values()), _describe_missing_engines(candidates))
    return permitted or reject_task(peer, task, reason)


def _describe_missing_engines(candidates: Sequence[Candidate]) -> str:
    names = ", ".join(dict.fromkeys(name for name, _ in candidates))
    return f"no suitable agent is installed ({names}); see `peer agent engines` for the fix"


def find_resumable_run(peer: LocalPeer, task: Task) -> AgentRun | None:
    """Return a task's latest run if it has a session and has not ended with an error."""
    run = next(reversed(peer.home[TaskStore].list_runs(task)), None)
    return run if run and run.session_id and (run.ended_at is None or not run.reason) else None


def reject_task(peer: LocalPeer, task: Task, reason: str) -> AttemptOutcome:
    """Return the outcome for a task that cannot run on this machine.

    Another peer's task is declined, so that it can be assigned elsewhere. A result that only awaits
    its check is kept for another try. Any other task fails.

    Args:
        peer: The local peer.
        task: The task that cannot run.
        reason: The explanation, which becomes the outcome's error.
    """
    if task.is_replica or task.options.squad or task.result is not None:
        return AttemptOutcome(error=reason, retry_at_ms=peer.clock.wall_ms() + HOUR_MS)
    return AttemptOutcome(error=reason, is_permanent=True)


def predict_engine(peer: LocalPeer, options: TaskOptions) -> str:
    """Return the name of the agent program that would run a new task with these options.

    Raises:
        UsageError: The options name an unknown engine.
        HumanNeededError: No suitable engine is installed or enabled.
    """
    entries = list_candidates(peer, options)
    candidates = [name for name, _ in entries]
    providers = list_providers(peer.settings)
    for name in candidates if options.engine else ():
        if name in (*list_engine_programs(peer), *providers):
            if not get_engine(peer, name).runs_tasks:
                raise UsageError(f"{name} runs only agents", "choose another engine for a task")
            continue
        raise UsageError(
            f"unknown engine {name[:40]!r}; choose from {', '.join(list_engine_programs(peer))}, "
            "or add one with `peer config set engines.NAME COMMAND`"
        )
    installed = [name for name in candidates if is_engine_installed(peer, name)]
    for name in () if installed else filter(providers.__contains__, candidates):
        if remedy := describe_disabled_provider(peer.settings, providers[name]):
            raise HumanNeededError(f"the {name} engine is disabled; {remedy}")
    if not installed:
        raise HumanNeededError(f"{_describe_missing_engines(entries)}, or use --on MACHINE")
    available = (name for name, model in entries if is_engine_available(peer, name, model))
    return next(available, installed[0])


def is_engine_installed(peer: LocalPeer, name: str) -> bool:
    """Return whether an agent program is known and its executable is on PATH."""
    return bool(list_installed_engines(peer, [name]))


def is_engine_available(peer: LocalPeer, name: str, model: str | None = None) -> bool:
    """Return whether an agent program is installed and not paused after a rate limit or error."""
    return is_engine_installed(peer, name) and get_cooldown(peer, name, model) is None


def check_login(peer: LocalPeer, task: Task, name: str, engine: Engine) -> AttemptOutcome | None:
    """Return an outcome and warn the user if an engine would run without its account's secret.

    The program would otherwise fall back to a stored login, which may be another account. Call
    this inside `use_user_environment`.

    Args:
        peer: The local peer.
        task: The task to run.
        name: The name of the selected engine.
        engine: That engine.
    """
    now_ms = peer.clock.wall_ms()
    secrets = load_account(peer, task.origin.account).secrets
    missing = list_missing_secrets(peer, name, engine, [*secrets.keys() - os.environ.keys()])
    if not missing:
        if secrets:
            with peer.home.transaction(durable=False):
                peer.home.problems.resolve("missing_login", now_ms, name)
        return None
    problem = f"{name} needs {' and '.join(missing)}, and secrets are not stored"
    command = f"`peer agent engines --retry --as {peer.name}`"
    remedy = f"run {command} in a shell that has the same value"
    with peer.home.transaction():
        advice = f"{remedy}; for unattended work, store the login in {name}'s own settings"
        peer.home.problems.open_or_update(
            "missing_login", "critical", f"tasks wait: {problem}", advice, now_ms, name
        )
    reason = f"the worker lacks a login that only a shell has: {problem}; {remedy}"
    code: ReasonCode = "login_missing"
    if task.is_replica or task.options.squad:  # A coordinator never fails a task for this reason.
        reason = f"{ALL_PAUSED_REASON}: {name} needs a login that only a shell on {peer.name} has"
        code = "engines_paused"
    return AttemptOutcome(error=reason, reason_code=code, retry_at_ms=now_ms + HOUR_MS)
