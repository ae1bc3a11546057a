"""`peer routine`: the commands and tools with which an agent keeps its own appointments."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Annotated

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
            "Set a reminder. text: what to do then. at: when, as a delay such as 30m or 3d, or"
            " 'friday 09:00'. Leave out every, unless the work repeats (6h, or cron).",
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
        at: A local time such as "friday 09:00" or "2027-03-05 14:30", or a delay such as 2h.
        every: An interval such as 6h, or a cron expression.
    """
    routine = reminders.add_own_routine(peer, text, at=at, every=every)
    return Result(routine, map(Note, _format_added(peer, routine)))  # Stdout is the final text.


def _format_added(peer: LocalPeer, routine: RoutineStatus) -> Iterator[str]:
    if routine.next_at:
        yield f"Added {routine.name}. It next runs on {format_local_time(peer, routine.next_at)}."
    elif not routine.problem:
        yield f"An earlier attempt has added {routine.name}, and it has run or was removed."
    if routine.problem:
        yield f"{routine.name} cannot run yet: {routine.problem}"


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
