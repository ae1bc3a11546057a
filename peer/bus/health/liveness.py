"""Failure detection: classify each neighbour as alive, late, suspect or dead.

A heartbeat's age is measured by the local clock from the time it was first seen. No neighbour
becomes suspect in a tick that follows a jump of the local clock. If most neighbours stop at once, a
local outage is more likely, so no state gets worse than late for the next three checks.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from peer.bus.delivery.heartbeat_age import estimate_silence_ms, measure_heartbeat_age_ms
from peer.bus.health.history import record_states
from peer.home.clock import ClockReading, read_clock
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.neighbours import Neighbour
from peer.trust.governance.authorization import Authorization
from peer.trust.governance.refresh import verify_marker
from soma_protocol import HOUR_MS
from soma_protocol.failure_detector import classify_liveness, compute_phi, is_local_outage

if TYPE_CHECKING:
    from peer.home.tick_report import TickReport

STATE_SEVERITY = {
    "unknown": 0,
    "halted": 0,
    "revoked": 0,
    "alive": 0,
    "late": 1,
    "suspect": 2,
    "dead": 3,
}
UNRESPONSIVE_STATES = frozenset(("suspect", "dead"))
GRACE_CHECKS = 3
MAX_GRACE_INTERVALS = 3
CATCH_UP_MS = 4 * 60_000  # A synchronised folder may show old heartbeats for this long.


def update_liveness(peer: LocalPeer, authorization: Authorization, report: TickReport) -> None:
    """Reassess which other peers are alive, and raise or clear the warnings about dead ones.

    Args:
        peer: The local peer.
        authorization: The current membership and halts.
        report: The tick report, which receives the liveness table and newly revoked peers.
    """
    _reset_last_seen_after_reboot(peer)
    now = read_clock(peer.clock)
    rows = peer.home.neighbours.all()
    members = authorization.other_members
    neighbours = [rows[name] for name in members if name in rows]
    measured = {row.name: evaluate_liveness(peer, authorization, row, now) for row in neighbours}
    states = _apply_grace_period(peer, neighbours, measured)
    changed = [row for row in neighbours if states[row.name] != row.state]
    former_names = rows.keys() - measured.keys()
    former_members = [rows[name] for name in sorted(former_names) if rows[name].state != "unknown"]
    if any(states[row.name] == "dead" for row in changed):
        # Raises if the drive was just unmounted, which must not look like dead peers.
        verify_marker(peer)
    with peer.home.transaction(durable=False):
        peer.home.neighbours.set_states([("unknown", row.name) for row in former_members])
        peer.home.neighbours.set_states([(states[row.name], row.name) for row in changed])
        _update_dead_problems(peer, _select_dead_machines(authorization, states))
        _record_check_time(peer)
        _record_history(peer, authorization, states, now)
    report.problems += [
        f"{row.name} is revoked: a steward withdrew its key, so its signatures are no longer valid"
        for row in changed
        if states[row.name] == "revoked"
    ]
    report.health = _snapshot_liveness(now, peer, authorization)


def evaluate_liveness(
    peer: LocalPeer, authorization: Authorization, row: Neighbour, now: ClockReading
) -> str:
    """Return a neighbour's current liveness state, such as "alive", "dead" or "halted".

    A neighbour is halted only if a signed order covers it, regardless of what its heartbeat claims.
    A halted peer still writes heartbeats, so a silent one is suspect or dead as usual (HEALTH-7).

    Args:
        peer: The local peer.
        authorization: The current membership and halts.
        row: The neighbour's last stored heartbeat.
        now: The current local time.
    """
    if row.name not in authorization.active_members:
        return "revoked"
    state = "unknown"
    if row.lifecycle != "left":
        age_ms = measure_heartbeat_age_ms(row, now)
        state = classify_liveness(age_ms, row.next_tick_ms, row.mean_interval_ms)
    is_halted = authorization.all_halts and authorization.get_halts_for(peer.full_address(row.name))
    return "halted" if is_halted and state not in UNRESPONSIVE_STATES else state


def _apply_grace_period(
    peer: LocalPeer, rows: list[Neighbour], states: dict[str, str]
) -> dict[str, str]:
    """Keep states from getting worse than late while a local problem is the likelier cause."""
    store = peer.home.state
    unresponsive = {row.name: row.state for row in rows if states[row.name] in UNRESPONSIVE_STATES}
    # Neighbours that already got a grace period do not trigger another one.
    deferred = [
        name
        for name in (store.get(state_keys.DEFERRED_PEERS) or "").split()
        if name in unresponsive
    ]
    if _get_ms_since_last_check(peer) > MAX_GRACE_INTERVALS * peer.next_tick_ms:
        deferred = []  # The stored names belong to an earlier outage.
    newly_unresponsive = [
        name
        for name, old_state in unresponsive.items()
        if name not in deferred and old_state not in UNRESPONSIVE_STATES
    ]
    # Count liveness checks instead of ticks, because a tick without the shared folder learns
    # nothing.
    checks_left = previous_checks_left = store.get(state_keys.DEFERRAL_CHECKS_LEFT)
    checks_left = max(checks_left - 1, 0)
    if is_local_outage(len(rows), len(newly_unresponsive)):
        checks_left = GRACE_CHECKS
        deferred += newly_unresponsive
    if deferred or checks_left or previous_checks_left or store.get(state_keys.DEFERRED_PEERS):
        with peer.home.transaction(durable=False):
            store.put(state_keys.DEFERRAL_CHECKS_LEFT, checks_left)
            store.put(state_keys.DEFERRED_PEERS, " ".join(deferred))
    if not checks_left and not _has_clock_jumped(peer):
        return states
    capped = dict(states)
    for row in rows:
        max_severity = max(STATE_SEVERITY[row.state], STATE_SEVERITY["late"])
        if STATE_SEVERITY[states[row.name]] > max_severity:
            capped[row.name] = row.state
    return capped


def _get_ms_since_last_check(peer: LocalPeer) -> int:
    """Return the local time that has passed since the last liveness check."""
    state = peer.home.state
    clock = peer.clock
    if clock.boot_id() == state.get(state_keys.LAST_BOOT_ID):
        return clock.monotonic_ms() - state.get(state_keys.LAST_MONOTONIC_MS)
    return max(clock.wall_ms() - state.get(state_keys.LAST_WALL_MS), 0)


def _has_clock_jumped(peer: LocalPeer) -> bool:
    """Return whether the wall clock moved by over an hour more than can be accounted for."""
    state = peer.home.state
    clock = peer.clock
    last_wall_ms = state.get(state_keys.LAST_WALL_MS)
    if not last_wall_ms:
        return False
    elapsed_ms = clock.wall_ms() - last_wall_ms
    if clock.boot_id() == state.get(state_keys.LAST_BOOT_ID):
        return (
            abs(elapsed_ms - (clock.monotonic_ms() - state.get(state_keys.LAST_MONOTONIC_MS)))
            > HOUR_MS
        )
    return abs(elapsed_ms) > HOUR_MS


def _reset_last_seen_after_reboot(peer: LocalPeer) -> None:
    """Restart the failure detector's ages after a reboot across which the clock jumped.

    The ages that the user sees continue, because the machine may simply have been off.
    """
    boot_id = peer.clock.boot_id()
    if boot_id == peer.home.state.get(state_keys.LAST_BOOT_ID) or not _has_clock_jumped(peer):
        return
    with peer.home.transaction(durable=False):
        peer.home.neighbours.put(
            [
                row._replace(
                    seen_boot_id=boot_id,
                    seen_monotonic_ms=peer.clock.monotonic_ms(),
                    seen_wall_ms=peer.clock.wall_ms(),
                    delay_ms=estimate_silence_ms(row, read_clock(peer.clock)) or None,
                )
                for row in peer.home.neighbours.all().values()
                if row.seen_boot_id != boot_id
            ]
        )


def _record_check_time(peer: LocalPeer) -> None:
    now = read_clock(peer.clock)
    state = peer.home.state
    state.put_all(
        {
            state_keys.LAST_WALL_MS: now.wall_ms,
            state_keys.LAST_MONOTONIC_MS: now.monotonic_ms,
            state_keys.LAST_BOOT_ID: now.boot_id,
            state_keys.AGE_MS: peer.age_ms,
        }
    )


def _record_history(
    peer: LocalPeer, authorization: Authorization, states: dict[str, str], now: ClockReading
) -> None:
    """Record the states as the user sees them, and the local peer's, unless it is an agent."""
    if authorization.member is None or authorization.member.host:
        return
    rows = peer.home.neighbours.all()
    shown = states | {peer.name: "halted" if authorization.halted else "alive"}
    for name in states:
        row = rows[name]
        is_fresh = row.delay_ms == 0 and now.wall_ms - row.seen_wall_ms <= row.next_tick_ms
        if not is_fresh and _is_unconfirmed(row, now):
            shown[name] = "unknown"
    record_states(peer.home, shown, now.wall_ms)


def _select_dead_machines(authorization: Authorization, states: dict[str, str]) -> set[str]:
    """Return the dead peers to warn about. A silent machine stands for all of its agents.

    An agent warns about none, because its host does.
    """
    dead = {name for name, state in states.items() if state == "dead"}
    if not dead or (authorization.member is not None and authorization.member.host):
        return set()
    hosts = {name: authorization.get_host(name) for name in states}
    for host in {hosts[name] for name in dead}:
        agents = {name for name in states if hosts[name] == host}
        # A mailbox has no liveness of its own, so its agents show whether its machine runs.
        if host in authorization.mailboxes and all(STATE_SEVERITY[states[name]] for name in agents):
            dead = dead - agents | {host}
        elif STATE_SEVERITY[states.get(host, "unknown")]:
            dead -= agents
    return dead


def _update_dead_problems(peer: LocalPeer, names: set[str]) -> None:
    problems = peer.home.problems
    reported = problems.get_subjects("dead_peer")
    # Peers that share a removable drive may be silent for weeks.
    if names == reported or peer.identity.for_link:
        return
    now_ms = peer.clock.wall_ms()
    problems.resolve_all("dead_peer", now_ms, keep=names)
    for name in sorted(names - reported):
        problems.open(
            "dead_peer",
            "warn",
            f"{name} has sent no heartbeat for much longer than its announced interval",
            describe_dead_remedy(name),
            now_ms,
            name,
        )


def describe_dead_remedy(name: str) -> str:
    """Return the first step to take when a member's heartbeats have stopped."""
    return f"check that the machine of {name} is running and that its ticks are scheduled"


def list_confirmed_deaths(peer: LocalPeer) -> set[str]:
    """Return the dead peers, except those that may only seem so after a sleep or an outage."""
    checked_ms = peer.home.state.get(state_keys.LAST_WALL_MS)
    return {
        problem.subject
        for problem in peer.home.problems.list_open("dead_peer")
        if checked_ms - min(problem.since_ms, find_return_ms(peer)) >= CATCH_UP_MS
    }


def find_return_ms(peer: LocalPeer) -> int:
    """Return the time since which this machine has been running, and has had the shared folder."""
    outages = [problem for problem in peer.home.problems.list_since(0) if problem.kind == "outage"]
    ends_ms = [outage.resolved_at or peer.clock.wall_ms() for outage in outages]
    return max([peer.home.state.get(state_keys.RETURNED_AT), *ends_ms])


def build_liveness_table(peer: LocalPeer, authorization: Authorization) -> list[dict[str, Any]]:
    """Return one row per other member with its liveness."""
    return _snapshot_liveness(read_clock(peer.clock), peer, authorization)()


def _snapshot_liveness(
    now: ClockReading, peer: LocalPeer, authorization: Authorization
) -> Callable[[], list[dict[str, Any]]]:
    """Return a function that builds the current liveness table, even after the home is closed."""
    rows = peer.home.neighbours.all()
    is_complete = not peer.home.documents.list_withheld()

    def build_table() -> list[dict[str, Any]]:
        table = []
        for name in authorization.other_members:
            row = rows.get(name)
            phi = 0.0
            state = None if row is None else evaluate_liveness(peer, authorization, row, now)
            if row is not None and state not in ("halted", "revoked", "unknown"):
                phi = compute_phi(
                    measure_heartbeat_age_ms(row, now), row.next_tick_ms, row.mean_interval_ms
                )
            if row is not None and state in ("alive", "halted", "revoked"):
                # A heartbeat or order that was read between ticks is newer than the stored state.
                row = row._replace(state=state)
            entry = _liveness_row(name, row, phi, now, is_complete)
            if row is None and name not in authorization.active_members:
                entry["state"] = "revoked"  # It was removed before this peer saw a heartbeat.
            table.append(entry)
        return table

    return build_table


def is_stale(row: Neighbour, now: ClockReading) -> bool:
    """Return whether a heartbeat is too old to be shown as current, counting local sleep too."""
    silence_ms = estimate_silence_ms(row, now)
    return classify_liveness(silence_ms, row.next_tick_ms, row.mean_interval_ms) == "dead"


def _is_unconfirmed(row: Neighbour, now: ClockReading) -> bool:
    """Return whether a neighbour may only seem alive, because its heartbeat was read late."""
    return row.state in ("alive", "late") and (row.delay_ms is None or is_stale(row, now))


def _liveness_row(
    name: str, row: Neighbour | None, phi: float, now: ClockReading, is_complete: bool
) -> dict[str, Any]:
    if row is None:
        return {
            "name": name,
            "state": "unknown",
            "phi": 0.0,
            "last_seen_s": None,
            "lifecycle": "idle",
            "left": False,
            "reputation": None,
        }
    has_left = row.lifecycle == "left"
    silence_ms = estimate_silence_ms(row, now)
    return {
        "name": name,
        "state": row.state if is_complete and not _is_unconfirmed(row, now) else "unknown",
        "phi": round(phi, 3),
        "last_seen_s": silence_ms // 1000,
        "lifecycle": "paused" if has_left else row.lifecycle,
        "left": has_left,
        "reputation": None,
    }
