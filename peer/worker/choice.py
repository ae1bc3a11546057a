"""Which engine does a task: the cheapest of its level that is here and does not rest.

The settings `work.light`, `work.normal` and `work.hard` name engines, each with a model or without
one, cheapest first. After a failed try the next level is asked. Who was interrupted goes on.
"""

from __future__ import annotations

from peer.core.context import Context
from peer.core.programs import find_program
from peer.storage.task_options import Options
from peer.storage.tasks import Session, Task
from peer.tasks.agents import resting
from peer.tasks.confinement import SandboxMode, describe_missing_sandbox
from peer.worker.engines import ENGINES, Engine, Program
from peer.worker.engines.api import Api
from peer.worker.outcome import Outcome
from protocol import HOUR_MS
from protocol.errors import HumanNeededError, UsageError
from protocol.records import record
from protocol.tasks import level_after

API = "api"


@record
class Choice:
    """An engine with a model, empty for its own; and the session to go on with, if there is one."""

    name: str
    engine: Engine
    model: str
    before: Session | None = None


def choose(peer: Context, task: Task, mode: SandboxMode) -> Choice | Outcome:
    """Select the engine for an attempt, or return an outcome that says why there is none."""

    def is_permitted(name: str) -> bool:
        return mode != "no-shell" or name not in peer.settings.engines

    before = next(reversed(peer.home.tasks.sessions(task)), None)
    goes_on = before is not None and before.handle and (before.ended is None or not before.why)
    if before is not None and goes_on and is_permitted(before.engine) and can(peer, before.engine):
        return Choice(before.engine, engine(peer, before.engine), before.model, before)
    candidates = wanted(peer, task.options, task.tries)
    named = [(name, model) for name, model in candidates if is_permitted(name)]
    for name, model in named:
        if can(peer, name):
            return Choice(name, engine(peer, name), model)
    rests = [found for name, _ in named if is_here(peer, name) and (found := resting(peer, name))]
    if rests:
        until, why = min(rests)
        return Outcome(fault=f"every agent rests: {why}", rest_ms=until)
    for name, _ in candidates:
        if not is_permitted(name):
            return reject_task(peer, task, describe_missing_sandbox(peer, f"the engine {name}"))
    if task.options.keeper:  # somebody else may have one
        return reject_task(peer, task, "no agent for it is here")
    names = ", ".join(dict.fromkeys(name for name, _ in named))
    return Outcome(fault=f"no agent is here ({names}); `peer engines` says how to", for_good=True)


def reject_task(peer: Context, task: Task, reason: str) -> Outcome:
    """Return the outcome for a task that cannot run on this machine.

    Another peer's task is declined, so that it can be assigned elsewhere. A result that only awaits
    its check is kept for another try. Any other task fails.
    """
    if task.options.keeper or task.result is not None:
        return Outcome(fault=reason, rest_ms=peer.clock.wall_ms() + HOUR_MS)
    return Outcome(fault=reason, for_good=True)


def wanted(peer: Context, options: Options, tries: int = 0) -> list[tuple[str, str]]:
    """(engine, model) for a task after so many failed tries, the first choice first.

    Where nobody for harder tasks can do it, those do who are for easier ones.
    """
    levels = dict.fromkeys(level_after(options.level, more) for more in range(tries, -1, -1))
    listed = options.engine or " ".join(getattr(peer.settings.work, one) for one in levels)
    found = [(name, model) for name, _, model in (one.partition(":") for one in listed.split())]
    return [(name, options.model or model) for name, model in found]


def expected(peer: Context, options: Options) -> str:
    """Who would do a new task now, the first choice first; HumanNeededError where nobody could.

    UsageError for an engine that is named for it and that nobody knows.
    """
    named = [name for name, _ in wanted(peer, options)]
    for name in named if options.engine else ():
        if name not in (*names(peer), API):
            raise UsageError(
                f"no agent is called {name[:40]!r}; there are {', '.join(names(peer))}, and `peer"
                " config set engines.NAME COMMAND` adds one"
            )
    here = [name for name in named if is_here(peer, name)]
    if not here and API in named:
        raise HumanNeededError(f"the agent api is off; {Api.install}")
    if not here:
        raise HumanNeededError(
            f"no agent that could do this is installed ({', '.join(dict.fromkeys(named))});"
            " `peer engines` says how to"
        )
    return next((name for name in here if can(peer, name)), here[0])


def names(peer: Context) -> list[str]:
    """Every engine that is known here."""
    paid = [API] if peer.settings.api.paid == "yes" else []
    return [*ENGINES, *paid, *(name for name in peer.settings.engines if name not in ENGINES)]


def engine(peer: Context, name: str) -> Engine:
    """The engine of a name that is known."""
    own = peer.settings.engines.get(name)
    if own is not None:
        return Program(own, ENGINES)
    return Api(peer.settings.api) if name == API else ENGINES[name]


def is_here(peer: Context, name: str) -> bool:
    """Whether an engine is known, and its program installed."""
    return name in names(peer) and find_program(engine(peer, name).program) is not None


def can(peer: Context, name: str) -> bool:
    """Whether an engine could begin now."""
    return is_here(peer, name) and resting(peer, name) is None
