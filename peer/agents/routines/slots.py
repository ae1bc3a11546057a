"""Follow an agent's configuration, and store the slots of its routines as they come (ROUTINE-1).

An interval counts from the time when its routine was added, so late ticks do not shift it. Of
several slots that have passed, only the last runs. After the clock was set back, the slots are
computed again, without those that have already run.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterable

from peer.agents.definition.config import HEARTBEAT, Routine, load_agent_config
from peer.agents.journal.store import JournalStore
from peer.agents.routines import runs
from peer.agents.routines.folders import FolderListing, identify_files, list_folder
from peer.agents.routines.store import RoutineStore, StoredRoutine
from peer.agents.turns.store import TurnStore
from peer.home.local_peer import LocalPeer
from peer.home.schedule import NEVER, Schedule
from peer.home.storage import Home, state_keys, statistics
from peer.platform.deletion import delete_tree
from peer.trust.governance.authorization import get_authorization
from soma_protocol import DAY_MS, HOUR_MS

DEFAULT_HEARTBEAT = "6h"
MAX_BACKOFF_MS = 7 * DAY_MS
EVENT_RETENTION_MS = 7 * DAY_MS  # A late answer may continue an event's turn.
_DEFAULT_HEARTBEAT_MS = 6 * HOUR_MS
_HEARTBEAT_TEXT = "Do your regular work."
_SCANNED_TURNS = 50
GoalLister = Callable[[LocalPeer], list[str]]


def sync_routines(home: Home, zone: str, now_ms: int) -> None:
    """Make the stored routines match an agent's configuration. Requires a transaction.

    A routine keeps its slots unless its schedule has changed. The files that a folder has when it
    is first watched are not new.

    Args:
        home: The agent's database.
        zone: The setting `schedule.zone`.
        now_ms: The wall-clock time.
    """
    store = home[RoutineStore]
    stored = {routine.name: routine for routine in store.list_all()}
    defined = _list_defined_routines(home, zone)
    for name, routine in stored.items():
        if name not in defined and routine.set_by != "agent":
            store.delete(name)
    for name, wanted in defined.items():
        old = stored.get(name, StoredRoutine(name))
        routine = old._replace(text=wanted.text, set_by=wanted.set_by, is_approved=True)
        if wanted.every != old.every:
            routine = routine._replace(every=wanted.every, added_at=now_ms, poll_at=0)
            routine = schedule_after(home, routine._replace(zone=wanted.zone), now_ms)
        elif routine.next_at:
            routine = _follow_clock(home, routine, wanted.zone, now_ms)
        if wanted.when != old.when:
            routine = routine._replace(
                when=wanted.when, failures=0, condition_error="", is_failure_reported=False
            )
            routine = routine._replace(poll_at=routine.poll_at if wanted.when else 0)
        if wanted.watch != old.watch:
            listing = list_folder(wanted.watch) if wanted.watch else FolderListing({}, {}, "", "")
            files = identify_files(wanted.watch, listing)
            store.save_files(name, files)
            # Without a digest, a check follows, which hashes the files and reports any problem.
            digest = "" if listing.error or listing.skipped or files else listing.digest
            routine = routine._replace(watch=wanted.watch, folder_digest=digest, folder_error="")
        if wanted.mail != old.mail or _has_other_login(home, old):
            earlier = [each for each in stored.values() if not _has_other_login(home, each)]
            routine = _follow_mailbox(routine, wanted.mail, earlier, now_ms)
            home.state.delete(state_keys.MAIL_POLL_AT[name])
            home.state.delete(state_keys.MAIL_BACKLOG[name])
        if routine != stored.get(name):
            store.save(routine)


def _has_other_login(home: Home, routine: StoredRoutine) -> bool:
    """Return whether a routine's mailbox is now another, and not the same one on a new server."""
    if not (keys := json.loads(routine.mail_cursors)):
        return False
    mailbox = Routine(name=routine.name, mail=routine.mail).mailbox
    return any(
        all(f" {connection.user or connection.address} " not in key for key in keys)
        for connection in load_agent_config(home).connections
        if connection.name == mailbox
    )


def _follow_mailbox(
    routine: StoredRoutine, mail: str, earlier: Iterable[StoredRoutine], now_ms: int
) -> StoredRoutine:
    """Return a routine that watches a new folder. If it was only renamed, it misses no mail."""
    new = StoredRoutine("", mail_since=now_ms)
    source = next((other for other in earlier if mail and other.mail == mail), new)
    return routine._replace(
        mail=mail, mail_since=source.mail_since, mail_cursors=source.mail_cursors, failures=0
    )


def _list_defined_routines(home: Home, zone: str) -> dict[str, StoredRoutine]:
    config = load_agent_config(home)
    defined = [
        StoredRoutine(
            routine.name,
            routine.text,
            routine.every,
            routine.when,
            routine.watch,
            mail=routine.mail,
            zone=routine.zone or zone,
        )
        for routine in config.routines
        if routine.name != HEARTBEAT
    ]
    heartbeat = StoredRoutine(HEARTBEAT, _HEARTBEAT_TEXT, config.every or DEFAULT_HEARTBEAT)
    heartbeat = heartbeat._replace(zone=config.get_routine(HEARTBEAT).zone or zone)
    if config.every != NEVER:
        defined.insert(0, heartbeat if config.every else heartbeat._replace(set_by="default"))
    return {routine.name: routine for routine in defined}


def schedule_after(home: Home, routine: StoredRoutine, after_ms: int) -> StoredRoutine:
    """Return a routine whose `next_at` is its first slot after a time that has not run."""
    next_ms = 0
    if routine.every not in ("", NEVER) and routine.is_approved:
        schedule = _get_schedule(routine)
        next_ms = schedule.next_ms(after_ms)
        while home[RoutineStore].has_slot(routine.name, next_ms):
            next_ms = schedule.next_ms(next_ms)
    return routine._replace(next_at=next_ms, computed_at=after_ms)


def _get_schedule(routine: StoredRoutine) -> Schedule:
    is_cron = " " in routine.every
    return Schedule(routine.every, routine.zone, None if is_cron else routine.added_at)


def collect_runs(peer: LocalPeer, list_goals: GoalLister | None = None) -> None:
    """Store the slots that have come, and drop what is obsolete. Requires a transaction.

    `list_goals` is as in `find_run_ms`.
    """
    store = peer.home[RoutineStore]
    now_ms, zone = peer.clock.wall_ms(), peer.settings.schedule.zone
    sync_routines(peer.home, zone, now_ms)
    for stored in store.list_all():
        is_own = stored.next_at and stored.set_by == "agent"  # The others have just followed.
        routine = _follow_clock(peer.home, stored, zone, now_ms) if is_own else stored
        if 0 < routine.next_at <= now_ms:
            routine = _take_slot(peer, routine, list_goals)
        if routine != stored:
            store.save(routine)
        if routine.is_reminder and not (routine.next_at or runs.list_open_runs(peer, routine.name)):
            store.delete(routine.name)
    runs.update_open_slots(peer, {routine.name: routine for routine in store.list_all()})
    runs.report_event_limit(peer)
    for folder in store.release_events(now_ms - EVENT_RETENTION_MS):
        delete_tree(os.path.join(peer.folder or "", folder))


def _follow_clock(home: Home, routine: StoredRoutine, zone: str, now_ms: int) -> StoredRoutine:
    """Compute the next time again if the clock was set back, or the time zone has changed."""
    if routine.computed_at <= now_ms and routine.zone == zone:
        return routine
    after_ms = min(routine.computed_at, now_ms)
    if not routine.is_reminder:
        return schedule_after(home, routine._replace(zone=zone), after_ms)
    if routine.delay_ms:
        routine = routine._replace(next_at=min(routine.next_at, now_ms + routine.delay_ms))
    return routine._replace(computed_at=after_ms, zone=zone)


def _take_slot(
    peer: LocalPeer, routine: StoredRoutine, list_goals: GoalLister | None
) -> StoredRoutine:
    """Store the last slot that has passed, and return the routine with its next one."""
    now_ms = peer.clock.wall_ms()
    if routine.is_reminder:
        return runs.add_slot(peer, routine, routine.next_at)._replace(next_at=0)
    slot_ms = _find_last_slot_ms(_get_schedule(routine), routine.next_at, now_ms)
    if peer.home[RoutineStore].has_slot(routine.name, slot_ms):
        slot_ms = routine.next_at  # The later one has run while the clock was ahead.
    if routine.when:
        routine = routine._replace(poll_at=routine.poll_at or slot_ms)
    elif find_run_ms(peer, routine, slot_ms, list_goals) == slot_ms:
        routine = runs.add_slot(peer, routine, slot_ms)
    return schedule_after(peer.home, routine, now_ms)


def _find_last_slot_ms(schedule: Schedule, first_ms: int, now_ms: int) -> int:
    """Return the last slot up to `now_ms`, given one. A long sleep costs only a few more steps."""
    slot_ms, end_ms = first_ms, now_ms
    while schedule.next_ms(slot_ms) <= now_ms:
        middle_ms = (slot_ms + end_ms) // 2
        if (later_ms := schedule.next_ms(middle_ms)) <= now_ms:
            slot_ms = later_ms
        else:
            end_ms = middle_ms
    return slot_ms


def find_run_ms(
    peer: LocalPeer, routine: StoredRoutine, slot_ms: int, list_goals: GoalLister | None = None
) -> int:
    """Return the first slot from `slot_ms` on at which a routine runs, or 0 if there is none.

    Only the default heartbeat without a checklist skips slots. It needs a goal to review, and each
    of its turns that does nothing doubles its interval, until that has grown by `MAX_BACKOFF_MS`. A
    new offer makes its next slot run in any case. `list_goals` returns the goals to review. A
    forecast can do without it, and then ignores the teammates' work, which may end by then.
    """
    if not runs.is_idle_heartbeat(peer, routine):
        return slot_ms
    if _has_new_offer(peer):
        return slot_ms
    if not _has_idle_goal(peer, list_goals):
        return 0
    idle_times_ms = _list_idle_heartbeats(peer)
    if not idle_times_ms:
        return slot_ms
    backoff_ms = min(_DEFAULT_HEARTBEAT_MS * ((1 << len(idle_times_ms)) - 1), MAX_BACKOFF_MS)
    return max(slot_ms, _get_schedule(routine).next_ms(idle_times_ms[0] + backoff_ms))


def _has_idle_goal(peer: LocalPeer, list_goals: GoalLister | None) -> bool:
    if not get_authorization(peer).policy.goals:
        return False
    from peer.agents.lead.review import list_idle_goals

    return bool((list_goals or list_idle_goals)(peer))


def _has_new_offer(peer: LocalPeer) -> bool:
    if not statistics.has_unsettled_assignment(peer.home.db):
        return False
    from peer.bus.mail.assignments import AssignmentStore, is_offered_here
    from peer.trust.policy import build_classifier

    causes = peer.home[TurnStore].list_history("routine", f"{HEARTBEAT}/")
    last_ms = max((cause.added_at for cause in causes if cause.is_served), default=0)
    return any(
        is_offered_here(peer, offer) and build_classifier(peer).accepts(offer.requester)
        for offer in peer.home[AssignmentStore].list_open()
        if offer.updated_at >= last_ms and not offer.is_claimed
    )


def _list_idle_heartbeats(peer: LocalPeer) -> list[int]:
    """Return the starts of the heartbeats since the last action, newest first."""
    times_ms = []
    for turn in peer.home[TurnStore].list_own_turns(_SCANNED_TURNS):
        causes = json.loads(turn.causes)
        entries = peer.home[JournalStore].list_entries(turn.journal_id)
        if any(entry.kind != "tool_call" for entry in entries):
            break
        if turn.outcome == "done" and any(cause.get("routine") == HEARTBEAT for cause in causes):
            times_ms.append(turn.started_at)
    return times_ms
