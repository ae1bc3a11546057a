"""`peer routine`: the commands and tools with which an agent keeps its own appointments."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Annotated

from peer.agents.definition.config import load_agent_config
from peer.agents.routines import reminders
from peer.agents.routines.status import (
    RoutineStatus,
    format_local_time,
    format_routine,
    list_routines,
)
from peer.agents.turns.sight import load_callers_sight
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.text import Row
from peer.home.untrusted import quote_untrusted
from peer.interfaces.operation import Note, Result, Tool, operation
from peer.interfaces.parameters import Param, Text
from soma_protocol.errors import UsageError


@operation(
    "routine add",
    callers=("agent", "outsider"),
    tools=[
        Tool(
            ["turn"],
            "add_routine",
            "Schedule work. text: what to do then. Give either at, to run only once (30m, 3d,"
            " 'friday 09:00'), or every, to repeat (6h, cron '0 9 * * mon').",
        )
    ],
    examples=[
        'peer routine add "Remind Kay of the rent." --at "friday 09:00"',
        'peer routine add "Report the sales." --every "0 9 * * mon"',
    ],
)
def add_routine(
    peer: LocalPeer,
    text: Text,
    *,
    at: Annotated[str, Param(metavar="TIME")] = "",
    every: Annotated[str, Param(metavar="SCHEDULE")] = "",
) -> Result[RoutineStatus]:
    """In an agent's turn, set a reminder or a recurring routine.

    The owner must approve a recurring routine, unless the owner's message has caused this turn.

    Note: The agent is woken with TEXT, and its final text goes to its owner.

    Args:
        at: Run once, at a local time ("friday 09:00", "2027-03-05 14:30") or after a delay (2h).
        every: Repeat by an interval (6h) or a cron expression.
    """
    routine = reminders.add_own_routine(peer, text, at=at, every=every)
    lines = list(_format_added(peer, routine))
    if every:
        lines += _format_reminders(peer, *reminders.replace_reminders(peer, routine))
    return Result(routine, map(Note, lines))  # Stdout is the final text.


def _format_added(peer: LocalPeer, routine: RoutineStatus) -> Iterator[str]:
    if routine.next_at and not routine.every:
        option = "`every`" if load_agent_config(peer.home).engines else "--every"
        yield (
            f"Added {routine.name}. It runs only once, on "
            f"{format_local_time(peer, routine.next_at)}. If the work is to repeat, add the same "
            f"text again with only {option}, such as '0 9 * * mon' for Mondays at 09:00."
        )
    elif routine.next_at:
        yield f"Added {routine.name}. It next runs on {format_local_time(peer, routine.next_at)}."
    elif not routine.problem:
        yield f"An earlier attempt has added {routine.name}, and it has run or was removed."
    if routine.problem:
        yield f"{routine.name} cannot run yet: {routine.problem}"


def _format_reminders(peer: LocalPeer, removed: list[str], kept: list[str]) -> Iterator[str]:
    if removed:
        yield f"It replaces {', '.join(removed)}."
    if kept:
        means = (
            "`remove_routine`" if load_agent_config(peer.home).engines else "peer routine remove"
        )
        yield (
            f"Still set to run once: {', '.join(kept)}. If this routine replaces that, remove it "
            f"with {means}."
        )


@operation(
    "routine list",
    callers=("agent", "outsider"),
    is_query=True,
    examples=["peer routine list"],
)
def list_own_routines(peer: LocalPeer) -> Result[Sequence[RoutineStatus]]:
    """In an agent's turn, list its routines and reminders."""
    if not is_agent_home(peer.home):
        raise UsageError(f"{peer.name} is not an agent", "see `peer agent show NAME`")
    routines = list_routines(peer, load_callers_sight(peer))
    lines = [quote_untrusted(format_routine(peer, routine)) for routine in routines]
    return Result(routines, lines or ["No routines or reminders"])


@operation(
    "routine remove",
    callers=("agent", "outsider"),
    tools=[Tool(["turn"], "remove_routine", "Remove a routine or reminder that you have set.")],
    examples=["peer routine remove reminder-12"],
)
def remove_routine(peer: LocalPeer, name: str) -> Result[Row]:
    """In an agent's turn, remove a routine or reminder that it has set."""
    reminders.remove_own_routine(peer, name)
    return Result({"removed": name}, [Note(f"Removed {name}.")])
