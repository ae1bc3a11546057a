"""Select the engine for a task: the cheapest one for its level that is installed and available.

The settings `work.light`, `work.normal` and `work.hard` list engines, cheapest first, each with an
optional model. Each failed attempt escalates to the next level. An interrupted session is resumed
with the same engine.
"""

from __future__ import annotations

from peer.core.context import Context
from peer.core.providers import describe_disabled_provider, list_enabled_providers, list_providers
from peer.platform.programs import find_program
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Session, Task
from peer.tasks.confinement import SandboxMode, describe_missing_sandbox
from peer.tasks.engine_status import ALL_PAUSED_REASON, get_cooldown
from peer.tasks.terminal_state import has_interface, is_attached
from peer.worker.engines import ENGINES, CommandEngine, Engine
from peer.worker.engines.acp import AcpEngine
from peer.worker.engines.acp_profiles import CustomProfile
from peer.worker.engines.api import ApiEngine
from peer.worker.outcome import AttemptOutcome
from soma_protocol import HOUR_MS
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.records import record
from soma_protocol.tasks import escalate_level


@record
class EngineChoice:
    """The engine (an agent program such as Claude Code) and model selected to run a task.

    Attributes:
        name: The engine's name in the settings.
        engine: The engine.
        model: The model, or empty for the engine's default.
        previous_session: The session to resume, if any.
    """

    name: str
    engine: Engine
    model: str
    previous_session: Session | None = None


def select_engine(peer: Context, task: Task, mode: SandboxMode) -> EngineChoice | AttemptOutcome:
    """Select the agent program that runs a task, preferring one whose session can be resumed.

    Args:
        peer: The local peer.
        task: The task to run.
        mode: The sandbox mode. "no-shell" excludes the custom engines defined in the settings.

    Returns:
        The engine and model, or an outcome that says why no engine is available.
    """

    def is_permitted(name: str) -> bool:
        return mode != "no-shell" or name not in (*peer.settings.engines, *peer.settings.acp)

    previous = next(reversed(peer.home.tasks.list_sessions(task)), None)
    is_resumable = (
        previous is not None
        and previous.handle
        and (previous.ended_ms is None or not previous.reason)
    )
    if (
        previous is not None
        and is_permitted(previous.engine)
        and (
            (is_resumable and is_engine_available(peer, previous.engine, previous.model))
            # The user wants to see this session, even if it has failed or reached a usage limit.
            or (is_attached(peer, task) and is_engine_installed(peer, previous.engine))
        )
    ):
        return EngineChoice(
            previous.engine, get_engine(peer, previous.engine), previous.model, previous
        )
    candidates = list_candidates(peer, task.options, task.failed_attempts)
    permitted = [(name, model) for name, model in candidates if is_permitted(name)]
    for name, model in permitted:
        if is_engine_available(peer, name, model):
            return EngineChoice(name, get_engine(peer, name), model)
    cooldowns = [
        cooldown
        for name, model in permitted
        if is_engine_installed(peer, name) and (cooldown := get_cooldown(peer, name, model))
    ]
    if cooldowns:
        until_ms, reason = min(cooldowns)
        return AttemptOutcome(
            error=f"{ALL_PAUSED_REASON}: {reason}",
            retry_at_ms=until_ms,
        )
    for name, _ in candidates:
        if not is_permitted(name):
            return reject_task(peer, task, describe_missing_sandbox(peer, f"the engine {name}"))
    if task.coordinator or task.options.squad:  # Another peer may have a suitable engine.
        return reject_task(peer, task, "no suitable agent is installed")
    names = ", ".join(dict.fromkeys(name for name, _ in permitted))
    return AttemptOutcome(
        error=f"no suitable agent is installed ({names}); see `peer engines` for instructions",
        is_permanent=True,
    )


def reject_task(peer: Context, task: Task, reason: str) -> AttemptOutcome:
    """Return the outcome for a task that cannot run on this machine.

    Another peer's task is declined, so that it can be assigned elsewhere. A result that only awaits
    its check is kept for another try. Any other task fails.

    Args:
        peer: The local peer.
        task: The task that cannot run.
        reason: The explanation, which becomes the outcome's error.
    """
    if task.coordinator or task.options.squad or task.result is not None:
        return AttemptOutcome(error=reason, retry_at_ms=peer.clock.wall_ms() + HOUR_MS)
    return AttemptOutcome(error=reason, is_permanent=True)


def list_candidates(
    peer: Context, options: TaskOptions, failed_attempts: int = 0
) -> list[tuple[str, str]]:
    """Return the (agent program, model) pairs that could run a task, in order of preference.

    Args:
        peer: The local peer.
        options: The task's options, which may name the level, engine or model.
        failed_attempts: The number of levels to escalate. Engines of lower levels follow as
            fallbacks.
    """
    levels = dict.fromkeys(
        escalate_level(options.level, escalation) for escalation in range(failed_attempts, -1, -1)
    )
    entries = options.engine or " ".join(getattr(peer.settings.work, level) for level in levels)
    candidates = [
        (name, model) for name, _, model in (entry.partition(":") for entry in entries.split())
    ]
    if options.terminal:
        candidates = [entry for entry in candidates if has_interface(peer, entry[0])]
    return [(name, options.model or model) for name, model in candidates]


def predict_engine(peer: Context, options: TaskOptions) -> str:
    """Return the name of the agent program that would run a new task with these options.

    Raises:
        UsageError: The options name an unknown engine.
        HumanNeededError: No suitable engine is installed or enabled.
    """
    candidates = [name for name, _ in list_candidates(peer, options)]
    providers = list_providers(peer.settings)
    for name in candidates if options.engine else ():
        if name not in (*list_engine_names(peer), *providers):
            raise UsageError(
                f"unknown engine {name[:40]!r}; choose from {', '.join(list_engine_names(peer))}, "
                "or add one with `peer config set engines.NAME COMMAND`"
            )
    installed = [name for name in candidates if is_engine_installed(peer, name)]
    for name in () if installed else filter(providers.__contains__, candidates):
        if remedy := describe_disabled_provider(peer.settings, providers[name]):
            raise HumanNeededError(f"the {name} engine is disabled; {remedy}")
    if not installed:
        remedy = "see `peer engines` for instructions"
        unused = [name for name in peer.settings.engines if is_engine_installed(peer, name)]
        if unused and not options.engine:
            remedy = f"to use {unused[0]}, run `peer config set work.{options.level} {unused[0]}`"
        raise HumanNeededError(
            f"no suitable agent is installed ({', '.join(dict.fromkeys(candidates))}); {remedy}"
        )
    return next((name for name in installed if is_engine_available(peer, name)), installed[0])


def list_engine_names(peer: Context) -> list[str]:
    """Return the names of all built-in and configured agent programs, installed or not."""
    providers = list_enabled_providers(peer.settings)
    return list(dict.fromkeys([*ENGINES, *providers, *peer.settings.engines, *peer.settings.acp]))


def get_engine(peer: Context, name: str) -> Engine:
    """Return the adapter that runs the agent program with a name from `list_engine_names`."""
    command = peer.settings.engines.get(name)
    if command is not None:
        return CommandEngine(command, ENGINES)
    if name in peer.settings.acp:
        return AcpEngine(CustomProfile(peer.settings.acp[name]))
    provider = list_providers(peer.settings).get(name)
    return ENGINES[name] if provider is None else ApiEngine(provider)


def is_engine_installed(peer: Context, name: str) -> bool:
    """Return whether an agent program is known and its executable is on PATH."""
    return (
        name in list_engine_names(peer) and find_program(get_engine(peer, name).program) is not None
    )


def is_engine_available(peer: Context, name: str, model: str | None = None) -> bool:
    """Return whether an agent program is installed and not paused after a rate limit or error."""
    return is_engine_installed(peer, name) and get_cooldown(peer, name, model) is None
