"""Track the epochs of other peers that their own later documents declare ended.

An ended epoch never returns, so a replayed heartbeat or receipt from it is ignored. A peer that
keeps running in an ended epoch was restored from a backup and cannot see that itself, so the user
is notified.
"""

from __future__ import annotations

from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from soma_protocol.peer_documents import Heartbeat

MIN_STALE_HEARTBEATS = 3
MAX_HEARTBEAT_AGE_INTERVALS = 3


def get_ended_epochs(peer: LocalPeer, address: str) -> tuple[str, ...]:
    """Return the ids of the database instances (epochs) that a peer has declared ended."""
    return tuple((peer.home.state.get(state_keys.ENDED_EPOCHS[address]) or "").split())


def record_ended_epochs(peer: LocalPeer, address: str, epochs: tuple[str, ...]) -> None:
    """Record that a peer has declared some earlier instances (epochs) of its database ended.

    Must be called inside a transaction.

    Args:
        peer: The local peer.
        address: The full address of the document's author.
        epochs: The ended epochs.
    """
    known = get_ended_epochs(peer, address)
    newly_ended = tuple(epoch for epoch in epochs if epoch not in known)
    if newly_ended:
        peer.home.state.put(state_keys.ENDED_EPOCHS[address], " ".join(known + newly_ended))
        peer.home.received.end_epochs(address, newly_ended, peer.home.state.age_days)
        peer.home.receipts.end_epochs(address, newly_ended)


def record_ended_epoch_heartbeat(peer: LocalPeer, heartbeat: Heartbeat) -> None:
    """Count a heartbeat from a peer's replaced database, and warn the user if more keep coming.

    The peer declared that database instance (epoch) ended, so it should be silent (EPOCH-9). A
    replayed file yields a single old heartbeat. Only a running peer produces several recent ones.
    Must be called inside a transaction.
    """
    now_ms = peer.clock.wall_ms()
    state = peer.home.state
    if abs(now_ms - heartbeat.at) > MAX_HEARTBEAT_AGE_INTERVALS * heartbeat.next_tick_ms:
        return
    key = state_keys.ENDED_EPOCH_HEARTBEATS[heartbeat.author]
    epoch, seq, previous_count = (state.get(key) or "- 0 0").split()
    if epoch == heartbeat.epoch and heartbeat.seq <= int(seq):
        return
    count = int(previous_count) + 1 if epoch == heartbeat.epoch else 1
    state.put(key, f"{heartbeat.epoch} {heartbeat.seq} {count}")
    if count == MIN_STALE_HEARTBEATS:
        peer.home.problems.open(
            "ended_epoch",
            "critical",
            f"{heartbeat.author} is running from a backup of its home (an epoch that it "
            "declared ended), so everything it signs is ignored",
            "on that peer's machine, run `peer member repair --as "
            f"{peer.short_name(heartbeat.author)}`",
            now_ms,
            heartbeat.author,
        )


def clear_ended_epoch_problem(peer: LocalPeer, address: str) -> None:
    """Resolve the warning that a peer still runs on a database instance (epoch) that has ended.

    Call this once the peer has started a valid epoch. Must be called inside a transaction.
    """
    key = state_keys.ENDED_EPOCH_HEARTBEATS[address]
    if peer.home.state.get(key) is not None:
        peer.home.state.delete(key)
        peer.home.problems.resolve("ended_epoch", peer.clock.wall_ms(), address)
