"""Find the changing calls that may have been made already, or corrected (CALL-7, CALL-14).

Such a call is *in doubt*: `allow` does not cover it, so the owner is asked. `explain_doubt` checks
six situations in this order.

| Situation                                          | Calls in doubt                            |
|----------------------------------------------------|-------------------------------------------|
| Another machine may still run the agent (`rivals`) | All                                       |
| Records may be lost; see `begin_doubt`             | All for earlier input, and those of each  |
|                                                    | routine's first run that makes any        |
| An earlier attempt made calls that are not matched | Those to the same connection              |
| Another input of the request or batch made calls   | Identical ones                            |
| A timed routine's run failed after changing calls  | Those to the same endpoint, until a run   |
|                                                    | has succeeded or waits                    |
| The request has an unread message or mail, or its  | All                                       |
| requester an unread chat line                      |                                           |

The first two kinds pass to the messages and reminders of such work, which may be repetitions too.
A call whose outcome is unknown never counts as matched for its own endpoint.
"""

from __future__ import annotations

from collections.abc import Callable

from peer.agents.connections.states import ABSENT, UNREAD, list_corrections, store_call
from peer.agents.connections.store import CALL, OPEN_STATES, CallStore, StoredCall
from peer.agents.connections.transport import Call
from peer.agents.definition.config import Rule
from peer.agents.routines.store import RoutineStore, StoredRoutine
from peer.agents.turns.rivals import compute_digest, list_rivals, load_rivalry, save_rivalry
from peer.agents.turns.store import Cause, TurnRecord, TurnStore
from peer.agents.turns.succession import mark_first_run, may_be_begun
from peer.agents.turns.unread import find_first_failure
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home, state_keys
from peer.home.text import format_minute, format_timestamp
from peer.trust.governance.authorization import get_authorization
from soma_protocol import DAY_MS
from soma_protocol.records import replace

_REWORDED = "it could repeat an earlier call of this request in other words"
_REPEATED = "an identical call was already made for this request"
_DENIED = "an identical call was denied for this request"
_HANDED_DOWN = "its requester was restored, repaired or moved, and may have asked for this before"
_AFTER_FAILURE = "an earlier run of this routine made such a call, and then failed"
_BY_RIVAL = "may have made this call before or after the takeover"
_BEFORE_LOSS = (
    "the agent may have made this call already, before it was restored, repaired or moved"
)
_MAX_TIME_MS = 1 << 45  # A later one has no date.


def explain_doubt(
    agent: LocalPeer, new: StoredCall, turn: TurnRecord, is_known: Callable[[StoredCall], bool]
) -> str:
    """Return why a turn's new call is in doubt, or "". Requires the transaction that stores it.

    Args:
        agent: The agent.
        new: The call.
        turn: The running turn.
        is_known: Tells whether the present attempt knows of one of its journal's calls.
    """
    store, call = agent.home[CallStore], new.call
    routine, subject = _find_run(agent, turn.journal_id)
    if may_be_begun(agent, turn.journal_id):
        mark_first_run(agent, turn.journal_id)
        return describe_unrecorded_call(agent, new)
    for earlier in store.list_in_journal(turn.journal_id):
        has_effect = earlier.send_count or earlier.state in OPEN_STATES
        is_unmatched = earlier.connection == call.connection and not is_known(earlier)
        if (has_effect and is_unmatched) or (earlier.is_in_doubt and _is_alike(earlier, call)):
            return _REWORDED
        if (
            earlier.send_count
            and earlier.is_identical(call)
            and _is_of_other_part(agent, earlier, turn)
        ):
            return _REPEATED
    for earlier in store.list_of_other_inputs(turn.request_id, turn.journal_id):
        if earlier.send_count and earlier.is_identical(call):
            return _REPEATED
        if earlier.state == "denied" and earlier.is_identical(call):  # Perhaps because it was made.
            return _DENIED
        if earlier.send_count and earlier.state in OPEN_STATES and _is_alike(earlier, call):
            return _REWORDED
    failed = store.list_of_failed_runs(subject) if routine.is_timed else []
    if any(_is_alike(earlier, call) for earlier in failed):
        return _AFTER_FAILURE
    return UNREAD if list_unread_for_call(agent, call, turn) else ""


def describe_unrecorded_call(agent: LocalPeer, call: StoredCall) -> str:
    """Return a clause if a call may have been made without a record here, or else ""."""
    if reported := describe_rival_call(agent.home, call):
        return reported
    if may_be_begun(agent, call.journal_id):
        until_ms = agent.home.state.get(state_keys.DOUBT_UNTIL)
        return _describe_loss(agent.home, until_ms) if until_ms else _HANDED_DOWN
    return next((line for line in call.reason.split("\n") if line.startswith(ABSENT)), "")


def list_unread_for_call(agent: LocalPeer, call: Call, turn: TurnRecord) -> list[Cause]:
    """Return the messages and mails that keep every rule from covering a turn's new call."""
    return list_corrections(agent, call, turn, find_first_failure(agent, turn))


def _is_of_other_part(agent: LocalPeer, earlier: StoredCall, turn: TurnRecord) -> bool:
    """Return whether a call of a turn's journal belongs to another part of a split batch."""
    other = agent.home[TurnStore].find_turn(earlier.turn_id)
    return other is not None and other.request_id != turn.request_id


def _is_alike(earlier: StoredCall, call: Call) -> bool:
    """Return whether two calls have the same connection, and method and path or tool."""
    new, *old = (
        (each.connection, each.method, each.path.partition("?")[0])
        for each in (call, earlier.call, earlier.original)
    )
    return new in old


def _find_run(agent: LocalPeer, journal_id: int) -> tuple[StoredRoutine, str]:
    """Return the routine and the subject of the run that a journal serves, or empty ones."""
    for cause in agent.home[TurnStore].list_inputs(journal_id):
        if cause.routine and (routine := agent.home[RoutineStore].find(cause.routine)):
            return routine, cause.subject
    return StoredRoutine(""), ""


def list_call_digests(call: StoredCall) -> list[str]:
    """Return the names of a call in a stop report, as it was made and as it was corrected."""
    return [compute_digest(*form) for form in dict.fromkeys((call.original, call.call))]


def compute_denial_digest(home: Home, call: StoredCall) -> str:
    """Return the name of a denied call in a stop report. It concerns no other request."""
    turn = home[TurnStore].find_turn(call.turn_id)
    return compute_digest(turn.request_id if turn else "", *call.original)


def describe_rival_call(home: Home, call: StoredCall) -> str:
    """Return a clause if a replaced host has reported an identical call, or else ""."""
    digests = list_call_digests(call)
    matches = [entry for entry in load_rivalry(home).calls if entry.call.digest in digests]
    if not matches:
        return ""
    latest = max(matches, key=lambda entry: (entry.call.is_done, entry.call.at))
    time = format_timestamp(min(latest.call.at, _MAX_TIME_MS))
    if latest.call.is_done:
        return f"{latest.machine} HAS MADE an identical call at {time}, before it stopped the agent"
    return f"{latest.machine} HAS SENT an identical call at {time}, and got no result"


def describe_rivals(home: Home) -> str:
    """Return a clause if other machines may still run an agent, or else ""."""
    machines = " or ".join(list_rivals(home))
    return machines and f"{machines} {_BY_RIVAL}"


def list_stop_notes(home: Home, call: StoredCall) -> list[str]:
    """Return the news from stop reports for a held call that a replaced host may have made.

    The call's reason stays as it is, because the ID of its approval depends on that.
    """
    is_doubted = _BY_RIVAL in call.reason or _BEFORE_LOSS in call.reason
    if call.is_in_doubt or not is_doubted or describe_rival_call(home, call):
        return []
    return [
        f"update: {stop.machine} has stopped the agent; it had worked since its last copy, but its"
        " report lists no identical call"
        if stop.has_worked
        else f"update: {stop.machine} has stopped the agent, and has NOT made this call or any"
        " other since its last copy"
        for stop in load_rivalry(home).reported
    ]


def record_held_rule(home: Home) -> None:
    """Have the owner asked about the rivals, which have kept a rule from covering a call."""
    if rivals := list_rivals(home):
        rivalry = load_rivalry(home)
        stops = (replace(stop, is_asked=stop.machine in rivals) for stop in rivalry.awaited)
        save_rivalry(home, replace(rivalry, awaited=tuple(stops)))


def _describe_loss(home: Home, until_ms: int) -> str:
    # With the time, each loss gives an approval a new ID, to which no earlier decision applies.
    if rivals := describe_rivals(home):
        return f"{rivals} ({format_timestamp(until_ms)})"
    return f"{_BEFORE_LOSS} ({format_timestamp(until_ms)})"


def begin_doubt(home: Home, until_ms: int, *, has_all_calls: bool = False) -> None:
    """Record that an agent's database may lack what it did up to a time. Requires a transaction.

    That is so after a restore or a repair, and whenever another machine may have run the agent.
    Every open call then needs a new decision.

    Args:
        home: The agent's database.
        until_ms: The wall-clock time.
        has_all_calls: Whether its old machine has handed it over. Otherwise the daily limits of its
            rules count as used up for a day.
    """
    if not has_all_calls:
        home.state.put(state_keys.CALLS_LOST_UNTIL, until_ms)
    home.state.put(state_keys.DOUBT_UNTIL, until_ms)
    if (rivalry := load_rivalry(home)).reported:  # They say nothing about this loss.
        save_rivalry(home, replace(rivalry, reported=()))
    _redate_causes(home, until_ms)  # The clock that dated the inputs may have been ahead.
    home[RoutineStore].doubt_next_runs(with_reminders=not has_all_calls)
    store = home[CallStore]
    store.revoke_unused_approvals()
    for call in store.list_open():
        reason = _describe_loss(home, until_ms)
        doubted = call._replace(reason=reason, is_announced=False, sent_at=0)
        if call.state in ("approved", "unknown"):
            doubted = doubted._replace(state="unknown", send_count=call.send_count + 1)
            doubted = doubted._replace(changed_at=until_ms)
        store_call(home, doubted)
    for cause in home[TurnStore].list_causes("awaited"):
        if cause.kind == CALL and store.find(cause.subject) is None:
            home[TurnStore].save_cause(cause._replace(state="arrived"))


def extend_doubt(home: Home, until_ms: int, *, has_worked: bool) -> None:
    """Doubt the inputs up to the end of a rival. The records of this machine's calls stay valid.

    Args:
        home: The agent's database, in a transaction.
        until_ms: The wall-clock time.
        has_worked: Whether the rival may have used up limits, or have done the work of routines.
    """
    home.state.put(state_keys.DOUBT_UNTIL, max(until_ms, home.state.get(state_keys.DOUBT_UNTIL)))
    if has_worked:
        home.state.put(state_keys.CALLS_LOST_UNTIL, until_ms)
        home[RoutineStore].doubt_next_runs(with_reminders=True)


def redate_doubt(agent: LocalPeer) -> None:
    """Move a loss of records that is dated in the future to the present. Requires a transaction."""
    home, now_ms = agent.home, agent.clock.wall_ms()
    for key in (state_keys.DOUBT_UNTIL, state_keys.CALLS_LOST_UNTIL):
        home.state.put_all({key: min(home.state.get(key), now_ms) or None})
    _redate_causes(home, now_ms)


def _redate_causes(home: Home, until_ms: int) -> None:
    home.db.write("UPDATE turn_cause SET added_at = ?1 WHERE added_at > ?1", until_ms)


def find_renewal_time(agent: LocalPeer) -> int:
    """Return the wall-clock time until which a loss of records uses up all limits, or 0."""
    lost_until_ms = agent.home.state.get(state_keys.CALLS_LOST_UNTIL)
    renewed_at = lost_until_ms + DAY_MS
    return renewed_at if lost_until_ms and renewed_at > agent.clock.wall_ms() else 0


def describe_lost_limit(agent: LocalPeer, rule: str | Rule) -> str:
    """Return a phrase if a rule lets no call pass after a loss of records, or else "" (CALL-33)."""
    is_limited = isinstance(rule, Rule) and bool(rule.per_day or rule.summed_fields)
    if not (is_limited and (renewed_at := find_renewal_time(agent))):
        return ""
    until = format_minute(format_timestamp(renewed_at))
    return f"used up until {until} UTC, because records of calls may be lost"


def doubt_until_admission(agent: LocalPeer) -> None:
    """Doubt a moved agent's work up to its admission, since its earlier key was valid so long."""
    state = agent.home.state
    if roster := get_authorization(agent).roster:
        admitted_at = min(roster.at, agent.clock.wall_ms())
        moved_at = state.get(state_keys.DOUBT_AWAITS_ADMISSION)
        begin_doubt(
            agent.home,
            max(state.get(state_keys.DOUBT_UNTIL), admitted_at),
            has_all_calls=state.get(state_keys.CALLS_LOST_UNTIL) < moved_at,
        )
        state.delete(state_keys.DOUBT_AWAITS_ADMISSION)
