"""Let a turn set and remove the agent's own routines and reminders (ROUTINE-6).

Each change is an entry of the journal, so a repeated turn does not make it again.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import date, datetime, time, timedelta, tzinfo
from itertools import chain, count

from peer.agents.definition.config import HEARTBEAT
from peer.agents.journal.replay import find_calling_turn, record_action, replay_action
from peer.agents.journal.store import JournalStore
from peer.agents.routines import runs
from peer.agents.routines.slots import schedule_after
from peer.agents.routines.status import (
    RoutineStatus,
    describe_routine,
    find_setting_request,
    format_local_time,
    list_routines,
)
from peer.agents.routines.store import RoutineStore, StoredRoutine
from peer.agents.turns import causes
from peer.agents.turns.limits import is_below_event_share, is_event_turn
from peer.agents.turns.requesters import get_request_depth, report_removed_reminder
from peer.agents.turns.requests import check_may_end
from peer.agents.turns.sight import load_sight
from peer.agents.turns.store import TurnRecord, TurnStore
from peer.agents.turns.succession import NEXT_RUN, may_be_begun
from peer.home.local_peer import LocalPeer
from peer.home.schedule import describe_schedule, load_zone, parse_schedule
from peer.home.secrets import mask_secrets
from peer.home.text import one_line
from peer.home.validation import parse_duration_ms, validate_text
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.errors import HumanNeededError, UsageError

MAX_ROUTINES = 10
MAX_REMINDERS = 100
MAX_TEXT_CHARS = 4_000
MAX_DELAY_MS = 366 * DAY_MS
NEW_CHAIN_DELAY_MS = HOUR_MS
DEFAULT_TIME = time(9)
_KIND = "routine"  # The kind of journal entry.
_LINE_CHARS = 120
_WEEKDAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_TIME_FORMS = "use a local time such as 'friday 14:30' or '2027-03-05 09:00', or a delay such as 2h"


def add_own_routine(peer: LocalPeer, text: str, *, at: str = "", every: str = "") -> RoutineStatus:
    """Store a reminder or a recurring routine for the calling turn's agent, and return it.

    Args:
        peer: The agent.
        text: The request for its turns.
        at: For a reminder, the argument of `parse_time_ms`.
        every: For a routine, an interval or a cron expression.

    Raises:
        UsageError: The caller is no turn, an argument is invalid, or the agent has too many.
    """
    if bool(at) == bool(every):
        raise UsageError(
            "give either `at` for one time, or `every` for a schedule",
            "for a single reminder, repeat the call with only text and at"
            if at
            else "for example, at 'friday 09:00' or every '0 9 * * mon'",
        )
    if len(validate_text(text)) > MAX_TEXT_CHARS:
        raise UsageError(f"the text is longer than {MAX_TEXT_CHARS} characters", "shorten it")
    arguments = ["add", text, every]  # A repeat may compute a later `at` from the present time.
    routine = StoredRoutine("", mask_secrets(text.strip(), peer), every and parse_schedule(every))
    with peer.home.transaction():
        turn = _get_calling_turn(peer)
        if entry := replay_action(peer, turn, _KIND, arguments):
            ended = routine._replace(name=entry.result or "", set_by="agent")
            return describe_routine(peer, peer.home[RoutineStore].find(ended.name) or ended)
        if every:
            routine = _add_recurring(peer, turn, routine)
        else:
            due_ms, delay_ms = parse_time_ms(peer, at)
            name = _choose_name(peer, f"reminder-{turn.id}")
            routine = routine._replace(name=name, next_at=due_ms, delay_ms=delay_ms)
            routine = _add_reminder(peer, turn, routine)
        record_action(
            peer,
            turn,
            _KIND,
            arguments,
            result=routine.name,
            text=_describe_addition(peer, routine),
        )
    return describe_routine(peer, routine)


def replace_reminders(peer: LocalPeer, routine: RoutineStatus) -> tuple[list[str], list[str]]:
    """Remove the calling request's reminders that a new recurring routine's first run repeats.

    Returns:
        Their names, and those of the remaining reminders that the routine may be meant to replace.
    """
    removed, kept = [], []
    request_id = _get_calling_turn(peer).request_id
    for row in list_routines(peer, load_sight(peer)):
        stored = peer.home[RoutineStore].find(row.name)
        if not (stored and stored.is_reminder and row.next_at):
            continue
        signs = [stored.request_id == request_id, row.text == routine.text]
        signs.append(row.next_at == routine.next_at)
        if all(signs):
            remove_own_routine(peer, row.name)
            removed.append(row.name)
        elif any(signs):
            kept.append(row.name)
    return removed, kept


def set_follow_up(peer: LocalPeer, turn: TurnRecord, summary: str, delay_ms: int) -> None:
    """Set a reminder of a turn's summary. Requires a transaction.

    The repeat of a failed turn replaces that turn's follow-ups, in their order.

    Raises:
        UsageError: The agent has too many reminders.
    """
    first_id = turn.id
    for earlier in reversed(peer.home[TurnStore].list_journal_turns(turn.journal_id)):
        if earlier.outcome == "done":
            break
        first_id = earlier.id
    name = f"follow-up-{first_id}"
    entries = peer.home[JournalStore].list_entries(turn.journal_id)
    taken = {entry.result for entry in entries if entry.last_turn_id == turn.id}
    name = next(each for each in _number_names(name) if each not in taken)
    arguments = [name, delay_ms]
    if replay_action(peer, turn, _KIND, arguments) is None:
        text = f"Follow up on turn {turn.id}: {summary}"
        due_ms = peer.clock.wall_ms() + delay_ms
        routine = StoredRoutine(name, text, next_at=due_ms, delay_ms=max(delay_ms, 1))
        routine = _add_reminder(peer, turn, routine)
        record_action(
            peer, turn, _KIND, arguments, result=name, text=_describe_addition(peer, routine)
        )


def _get_calling_turn(peer: LocalPeer) -> TurnRecord:
    if (turn := find_calling_turn(peer)) is None:
        raise UsageError(
            "only an agent's turn can do this",
            "ask the agent in a message, or edit the routines in its agent.toml",
        )
    return turn


def _number_names(stem: str) -> Iterator[str]:
    return chain([stem], (f"{stem}-{number}" for number in count(2)))


def _choose_name(peer: LocalPeer, stem: str) -> str:
    return next(name for name in _number_names(stem) if peer.home[RoutineStore].find(name) is None)


def _make_own_routine(peer: LocalPeer, turn: TurnRecord, routine: StoredRoutine) -> StoredRoutine:
    """Return a routine as the agent's own, or raise `UsageError` if it has too many of its kind."""
    limit, noun = (MAX_ROUTINES, "routines") if routine.every else (MAX_REMINDERS, "reminders")
    others = [
        other
        for other in peer.home[RoutineStore].list_all()
        if other.set_by == "agent" and bool(other.every) == bool(routine.every)
        if other.name != routine.name
    ]
    request_ids = [other.request_id for other in others]
    if len(others) >= limit or (
        is_event_turn(peer, turn) and not is_below_event_share(peer, request_ids, limit)
    ):
        raise UsageError(f"you already have {len(others)} {noun} of your own", "remove one first")
    now_ms = peer.clock.wall_ms()
    zone = peer.settings.schedule.zone
    return routine._replace(set_by="agent", added_at=now_ms, computed_at=now_ms, zone=zone)


def _add_reminder(peer: LocalPeer, turn: TurnRecord, routine: StoredRoutine) -> StoredRoutine:
    delay_ms = routine.delay_ms or routine.next_at - peer.clock.wall_ms()
    # The result wakes the requester, so starting at 0 would let two agents go on for ever.
    is_long = delay_ms >= NEW_CHAIN_DELAY_MS
    depth = get_request_depth(peer, turn.request_id) if is_long else turn.depth
    routine = _make_own_routine(peer, turn, routine)
    routine = routine._replace(depth=depth, request_id=turn.request_id)
    if may_be_begun(peer, turn.journal_id):  # The same reminder may have come already.
        routine = routine._replace(doubted_run=NEXT_RUN)
    peer.home[RoutineStore].save(routine)
    return routine


def _add_recurring(peer: LocalPeer, turn: TurnRecord, routine: StoredRoutine) -> StoredRoutine:
    for other in peer.home[RoutineStore].list_all():
        if (other.set_by, other.text, other.every) == ("agent", routine.text, routine.every):
            return other  # A model may take a routine's own text for a request to add it.
    routine = _make_own_routine(
        peer, turn, routine._replace(name=_choose_name(peer, f"routine-{turn.id}"))
    )
    routine = routine._replace(is_approved=_is_caused_by_owner(peer, turn))
    routine = schedule_after(peer.home, routine, routine.added_at)
    if routine.is_approved:
        step = f"To remove it, run `peer agent cancel {peer.name} {routine.name}`."
    else:
        step = "It runs only after you approve it, with its button or `peer approve`."
    schedule = describe_schedule(routine.every)
    notice = f"{peer.name} has set itself a routine, {schedule}:\n{routine.text}\n{step}"
    peer.home[RoutineStore].save(routine._replace(notice=notice))
    return routine


def _is_caused_by_owner(peer: LocalPeer, turn: TurnRecord) -> bool:
    """Return whether the owner in person wrote each request or answer that has woken a turn."""
    if peer.home[TurnStore].select_event_requests([turn.request_id]):
        return False
    authorities = set()
    for cause in peer.home[TurnStore].list_causes("pending", "arrived"):
        message = causes.find_cause_message(peer, cause)
        is_context = cause.state == "pending" and message and causes.is_context(message)
        if cause.turn_id == turn.id and not is_context:
            authorities.add(causes.get_authority(peer, message) if message else "")
    return authorities == {"owner"}


def _describe_addition(peer: LocalPeer, routine: StoredRoutine) -> str:
    if routine.every:
        occasion = describe_schedule(routine.every)
    else:
        occasion = f"for {format_local_time(peer, routine.next_at)}"
    return f"added {routine.name} {occasion}: {one_line(routine.text, _LINE_CHARS)}"


def remove_own_routine(peer: LocalPeer, name: str) -> None:
    """Remove a routine or reminder of the calling turn's agent. See `remove_routine`."""
    arguments = ["remove", name]
    with peer.home.transaction():
        turn = _get_calling_turn(peer)
        if replay_action(peer, turn, _KIND, arguments) is None:
            routine = runs.get_routine(peer, name)
            if routine.set_by == "agent":
                check_may_end(peer, turn, find_setting_request(peer, routine), name)
            remove_routine(peer, name)
            record_action(peer, turn, _KIND, arguments, result=name, text=f"removed {name}")


def remove_routine(peer: LocalPeer, name: str) -> None:
    """Remove a routine or reminder that an agent has set, with its slot unless that has begun.

    Raises:
        NotFoundError: There is none with that name.
        HumanNeededError: It is one of the owner's.
    """
    store = peer.home[RoutineStore]
    with peer.home.db.atomic(durable=True):
        routine = runs.get_routine(peer, name)
        if routine.set_by != "agent":
            command = f"peer agent add {peer.name}"
            remedy = f"the owner removes it from agent.toml, and runs `{command}`"
            if name == HEARTBEAT:
                remedy = f"the owner turns it off with `{command} --every never`"
            raise HumanNeededError(
                f"{peer.name} has not set the routine {name} itself",
                remedy,
            )
        if routine.next_at or not all(run.is_active for run in runs.list_open_runs(peer, name)):
            report_removed_reminder(peer, routine.request_id)
        store.delete(name)
        runs.update_open_slots(peer, {each.name: each for each in store.list_all()})


def parse_time_ms(peer: LocalPeer, text: str) -> tuple[int, int]:
    """Return the wall-clock time that a text names, and its delay if it is one, or else 0.

    Args:
        peer: The agent, whose clock and time zone apply.
        text: A delay such as `2h`, a time in ISO 8601, or a day and a time of day. The day is a
            date, `today`, `tomorrow` or a weekday. Without a time of day it is `DEFAULT_TIME`.
            A weekday or a time of day alone means its next occurrence. A result of
            `format_local_time` is valid too.

    Raises:
        UsageError: The text is none of these, or the time is not within the next year.
    """
    now_ms = peer.clock.wall_ms()
    if re.fullmatch(r"\d+[A-Za-z]+", text.strip()) and not text.lower().endswith(("am", "pm")):
        delay_ms = parse_duration_ms(text, "the time")
        return now_ms + delay_ms, delay_ms
    zone = load_zone(peer.settings.schedule.zone)
    now = datetime.fromtimestamp(now_ms // 1000, zone).replace(tzinfo=None)
    try:
        moment = _parse_local_time(_remove_decoration(text.strip(), zone), now)
        due_ms = int(moment.replace(tzinfo=moment.tzinfo or zone).timestamp()) * 1000
    except (ValueError, OverflowError, OSError) as error:
        raise UsageError(f"{text[:80]!r} is not a time", _TIME_FORMS) from error
    if not now_ms < due_ms <= now_ms + MAX_DELAY_MS:
        raise UsageError(
            f"{text[:80]!r} is not within the next year",
            f"it is now {format_local_time(peer, now_ms)}",
        )
    return due_ms, 0


def _remove_decoration(text: str, zone: tzinfo | None) -> str:
    """Remove the weekday and the zone of `format_local_time` from a time, if they are right."""
    if match := re.fullmatch(r"(?:(\w+),? )?(\d{4}-\d\d-\d\d \d\d:\d\d)(?: (\S+))?", text):
        moment = datetime.fromisoformat(match[2]).replace(tzinfo=zone).astimezone(zone)
        weekday = _WEEKDAYS[moment.weekday()]
        if (match[1] or weekday).lower() == weekday and match[3] in (None, moment.tzname()):
            return match[2]
    return text


def _parse_local_time(text: str, now: datetime) -> datetime:
    match = re.fullmatch(r"([a-z]+|\d{4}-\d\d-\d\d)?,? ?(?:(\d\d?):(\d\d))?", text.lower())
    if match is None or not text:
        return datetime.fromisoformat(text)
    day = match[1] or ""
    clock = time(int(match[2]), int(match[3])) if match[2] else DEFAULT_TIME
    week = [datetime.combine(now.date() + timedelta(days), clock) for days in range(8)]
    if day in ("today", "tomorrow"):
        return week[day == "tomorrow"]
    for moment in week:
        weekday = _WEEKDAYS[moment.weekday()]
        if moment > now and day in ("", weekday, weekday[:3]):
            return moment
    return datetime.combine(date.fromisoformat(day), clock)
