"""Which engine does a task: the cheapest of its level that is here and does not rest.

The settings `work.light`, `work.normal` and `work.hard` name engines, each with a model or without
one, cheapest first. After a failed try the next level is asked. Who was interrupted goes on.
"""

from __future__ import annotations

from peer.core.context import Context
from peer.core.programs import find_program
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Session, Task
from peer.tasks.confinement import SandboxMode, describe_missing_sandbox
from peer.tasks.engine_status import get_cooldown
from peer.worker.engines import ENGINES, CommandEngine, Engine
from peer.worker.engines.api import ApiEngine
from peer.worker.outcome import AttemptOutcome
from soma_protocol import HOUR_MS
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.records import record
from soma_protocol.tasks import escalate_level

API = "api"


@record
class EngineChoice:
    """An engine with a model, empty for its own; and the session to go on with, if there is one."""

    name: str
    engine: Engine
    model: str
    previous_session: Session | None = None


def select_engine(peer: Context, task: Task, mode: SandboxMode) -> EngineChoice | AttemptOutcome:
    """Select the engine for an attempt, or return an outcome that says why there is none."""

    def is_permitted(name: str) -> bool:
        return mode != "no-shell" or name not in peer.settings.engines

    before = next(reversed(peer.home.tasks.list_sessions(task)), None)
    goes_on = (
        before is not None and before.handle and (before.ended_ms is None or not before.reason)
    )
    if (
        before is not None
        and goes_on
        and is_permitted(before.engine)
        and is_engine_available(peer, before.engine)
    ):
        return EngineChoice(before.engine, get_engine(peer, before.engine), before.model, before)
    candidates = list_candidates(peer, task.options, task.failed_attempts)
    named = [(name, model) for name, model in candidates if is_permitted(name)]
    for name, model in named:
        if is_engine_available(peer, name):
            return EngineChoice(name, get_engine(peer, name), model)
    rests = [
        found
        for name, _ in named
        if is_engine_installed(peer, name) and (found := get_cooldown(peer, name))
    ]
    if rests:
        until, why = min(rests)
        return AttemptOutcome(error=f"every agent rests: {why}", retry_at_ms=until)
    for name, _ in candidates:
        if not is_permitted(name):
            return reject_task(peer, task, describe_missing_sandbox(peer, f"the engine {name}"))
    if task.options.keeper:  # somebody else may have one
        return reject_task(peer, task, "no agent for it is here")
    names = ", ".join(dict.fromkeys(name for name, _ in named))
    return AttemptOutcome(
        error=f"no agent is here ({names}); `peer engines` says how to", is_permanent=True
    )


def reject_task(peer: Context, task: Task, reason: str) -> AttemptOutcome:
    """Return the outcome for a task that cannot run on this machine.

    Another peer's task is declined, so that it can be assigned elsewhere. A result that only awaits
    its check is kept for another try. Any other task fails.
    """
    if task.options.keeper or task.result is not None:
        return AttemptOutcome(error=reason, retry_at_ms=peer.clock.wall_ms() + HOUR_MS)
    return AttemptOutcome(error=reason, is_permanent=True)


def list_candidates(
    peer: Context, options: TaskOptions, failed_attempts: int = 0
) -> list[tuple[str, str]]:
    """(engine, model) for a task after so many failed tries, the first choice first.

    Where nobody for harder tasks can do it, those do who are for easier ones.
    """
    levels = dict.fromkeys(
        escalate_level(options.level, more) for more in range(failed_attempts, -1, -1)
    )
    listed = options.engine or " ".join(getattr(peer.settings.work, one) for one in levels)
    found = [(name, model) for name, _, model in (one.partition(":") for one in listed.split())]
    return [(name, options.model or model) for name, model in found]


def predict_engine(peer: Context, options: TaskOptions) -> str:
    """Who would do a new task now, the first choice first; HumanNeededError where nobody could.

    UsageError for an engine that is named for it and that nobody knows.
    """
    named = [name for name, _ in list_candidates(peer, options)]
    for name in named if options.engine else ():
        if name not in (*list_engine_names(peer), API):
            raise UsageError(
                f"no agent is called {name[:40]!r}; there are {', '.join(list_engine_names(peer))}, and `peer"
                " config set engines.NAME COMMAND` adds one"
            )
    here = [name for name in named if is_engine_installed(peer, name)]
    if not here and API in named:
        raise HumanNeededError(f"the agent api is off; {ApiEngine.install_hint}")
    if not here:
        raise HumanNeededError(
            f"no agent that could do this is installed ({', '.join(dict.fromkeys(named))});"
            " `peer engines` says how to"
        )
    return next((name for name in here if is_engine_available(peer, name)), here[0])


def list_engine_names(peer: Context) -> list[str]:
    """Every engine that is known here."""
    paid = [API] if peer.settings.api.paid == "yes" else []
    return [*ENGINES, *paid, *(name for name in peer.settings.engines if name not in ENGINES)]


def get_engine(peer: Context, name: str) -> Engine:
    """The engine of a name that is known."""
    own = peer.settings.engines.get(name)
    if own is not None:
        return CommandEngine(own, ENGINES)
    return ApiEngine(peer.settings.api) if name == API else ENGINES[name]


def is_engine_installed(peer: Context, name: str) -> bool:
    """Whether an engine is known, and its program installed."""
    return (
        name in list_engine_names(peer) and find_program(get_engine(peer, name).program) is not None
    )


def is_engine_available(peer: Context, name: str) -> bool:
    """Whether an engine could begin now."""
    return is_engine_installed(peer, name) and get_cooldown(peer, name) is None
