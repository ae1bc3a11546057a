"""Pass a replaced host's unfinished reminders to the agent on its new host (STANDBY-6).

A host that is cut off goes on answering, and its copies do not arrive. Its reminders would be lost
although their requesters have been told that they are set.

The new host lacks the requests that have set them, so a result goes to the owner. It would also
lack the limits of a request from outside, whose reminder is therefore never passed on.
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.agents.routines.reminders import MAX_DELAY_MS, MAX_REMINDERS, MAX_TEXT_CHARS
from peer.agents.routines.store import RoutineStore, StoredRoutine
from peer.agents.turns.rivals import compute_reminder_digest
from peer.agents.turns.store import TurnStore
from peer.agents.turns.succession import NEXT_RUN
from peer.home.local_peer import LocalPeer
from soma_protocol import canonical, wire
from soma_protocol.messages import StoppedReminder

_MAX_EXPORT_BYTES = 12_000  # The calls and inputs of a report may fill the rest of its item.


def export_reminders(agent: LocalPeer) -> tuple[tuple[StoppedReminder, ...], list[StoredRoutine]]:
    """Return the newest reminders for a stop report, and those that it leaves out."""
    exported, omitted = [], []
    free_bytes = _MAX_EXPORT_BYTES
    reminders = [routine for routine in agent.home[RoutineStore].list_all() if routine.is_reminder]
    for reminder in sorted(reminders, key=lambda each: each.added_at, reverse=True):
        entry = StoppedReminder(
            digest=compute_reminder_digest(reminder.name, reminder.added_at),
            text=reminder.text,
            due_at=reminder.next_at,  # It is 0 during an unfinished run.
            delay_ms=reminder.delay_ms,
            depth=reminder.depth,
        )
        size_bytes = len(canonical.encode(wire.dump(entry)))
        request = agent.home[TurnStore].find_request(reminder.request_id)
        is_trusted = not reminder.request_id or (request is not None and not request.origin)
        if is_trusted and size_bytes <= free_bytes:
            exported.append(entry)
            free_bytes -= size_bytes
        else:
            omitted.append(reminder)
    return tuple(exported), omitted


def inherit_reminders(agent: LocalPeer, reminders: Sequence[StoppedReminder]) -> None:
    """Set the reminders of a report, whose calls no rule covers. Requires a transaction."""
    now_ms = agent.clock.wall_ms()
    for reminder in reminders[:MAX_REMINDERS]:
        # The old host's clock may have been ahead.
        latest_ms = now_ms + min(reminder.delay_ms or MAX_DELAY_MS, MAX_DELAY_MS)
        routine = StoredRoutine(
            f"reminder-{reminder.digest[:8]}",
            reminder.text[:MAX_TEXT_CHARS],
            set_by="agent",
            added_at=now_ms,
            next_at=min(max(reminder.due_at, now_ms), latest_ms),
            delay_ms=reminder.delay_ms,
            computed_at=now_ms,
            zone=agent.settings.schedule.zone,
            depth=reminder.depth,
            doubted_run=NEXT_RUN,
        )
        if agent.home[RoutineStore].find(routine.name) is None:
            agent.home[RoutineStore].save(routine)
