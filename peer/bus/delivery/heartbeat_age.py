"""Estimate when a heartbeat was written, for everything that is shown to the user (HEALTH-7).

The failure detector and the leases count from the moment at which a heartbeat was first read. After
this machine has slept, that can be hours too late. A heartbeat was written between two reads, which
bounds the offset of its author's clock. After a gap, that offset dates the heartbeat's signed time.
"""

from __future__ import annotations

from peer.home.clock import ClockReading
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.neighbours import Neighbour
from soma_protocol.peer_documents import Heartbeat

_MAX_REGULAR_INTERVALS = 2
_MIN_TOLERANCE_MS = 60_000


def date_heartbeat(
    peer: LocalPeer, heartbeat: Heartbeat, previous: Neighbour | None, now: ClockReading
) -> tuple[int | None, int]:
    """Return the values of `Neighbour.delay_ms` and `clock_offset_ms` for a new heartbeat."""
    tolerance_ms = max(heartbeat.next_tick_ms, _MIN_TOLERANCE_MS)
    min_offset_ms = heartbeat.at - now.wall_ms
    offset_ms = previous.clock_offset_ms if previous else 0
    delay_ms = offset_ms - min_offset_ms
    window_ms = _bound_delay_ms(peer, heartbeat, previous, now) if previous else now.wall_ms
    is_possible = 0 <= delay_ms <= window_ms
    if not is_possible:
        offset_ms = min_offset_ms
    if window_ms <= tolerance_ms:
        return 0, offset_ms
    if -tolerance_ms <= delay_ms <= window_ms + tolerance_ms:
        # A small contradiction of the offset must not make an old heartbeat look new.
        delay_ms = min(max(delay_ms, 0), window_ms)
        return delay_ms, min_offset_ms + delay_ms
    # Two heartbeats with the same apparent offset show that the assumed offset was wrong.
    if previous and abs(previous.at - previous.seen_wall_ms - min_offset_ms) <= _MIN_TOLERANCE_MS:
        return 0, offset_ms
    return None, offset_ms


def _bound_delay_ms(
    peer: LocalPeer, heartbeat: Heartbeat, previous: Neighbour, now: ClockReading
) -> int:
    """Return the longest time for which a new heartbeat can have existed."""
    elapsed_ms = _measure_ms_since_seen(previous, now)
    regular_ms = _MAX_REGULAR_INTERVALS * previous.next_tick_ms
    # A synchronised folder that is catching up delivers files that predate the last read.
    if heartbeat.at - previous.at > elapsed_ms + regular_ms:
        return estimate_silence_ms(previous, now)
    return elapsed_ms if elapsed_ms > regular_ms else measure_ms_since_check(peer, previous, now)


def _measure_ms_since_seen(neighbour: Neighbour, now: ClockReading) -> int:
    # The monotonic clock stops during sleep, and the wall clock can be set back.
    is_same_boot = now.boot_id == neighbour.seen_boot_id
    awake_ms = now.monotonic_ms - neighbour.seen_monotonic_ms if is_same_boot else 0
    return max(awake_ms, now.wall_ms - neighbour.seen_wall_ms, 0)


def estimate_silence_ms(neighbour: Neighbour, now: ClockReading) -> int:
    """Return the time since a neighbour wrote its last known heartbeat, including local sleep."""
    return _measure_ms_since_seen(neighbour, now) + (neighbour.delay_ms or 0)


def measure_ms_since_check(peer: LocalPeer, neighbour: Neighbour, now: ClockReading) -> int:
    """Return the time since this machine last looked for a neighbour's next heartbeat."""
    since_tick_ms = abs(now.wall_ms - peer.home.state.get(state_keys.LAST_WALL_MS))
    return min(since_tick_ms, _measure_ms_since_seen(neighbour, now))


def measure_heartbeat_age_ms(neighbour: Neighbour, now: ClockReading) -> int:
    """Return the local time since a neighbour's latest heartbeat was first seen, at least 0."""
    same_boot = now.boot_id == neighbour.seen_boot_id
    age_ms = (
        now.monotonic_ms - neighbour.seen_monotonic_ms
        if same_boot
        else now.wall_ms - neighbour.seen_wall_ms
    )
    # Avoiding `max` saves a call for each of 1,000 peers.
    return age_ms if age_ms > 0 else 0  # noqa: FURB136
