"""Epochs of others that are over: what their own later documents say has ended.

Rules: an epoch that is over never comes back, so a replayed heartbeat or receipt of it is nothing.
Somebody who goes on in one has lost its later life, and the shared folder shows it no proof of it:
a person must hear that.
"""

from __future__ import annotations

from peer.core.context import Context
from soma_protocol.governance.documents import Member
from soma_protocol.peer_documents import Heartbeat

MIN_STALE_HEARTBEATS = 3
MAX_HEARTBEAT_AGE_INTERVALS = 3


def get_ended_epochs(peer: Context, address: str) -> tuple[str, ...]:
    """The epochs of an address that are over."""
    return tuple((peer.home.state.get_text(f"over:{address}") or "").split())


def record_ended_epochs(peer: Context, address: str, epochs: tuple[str, ...]) -> None:
    """Believe a signed document that these epochs of its author are over; in a transaction."""
    known = get_ended_epochs(peer, address)
    fresh = tuple(epoch for epoch in epochs if epoch not in known)
    if fresh:
        peer.home.state.put(f"over:{address}", " ".join(known + fresh))
        peer.home.received.end_epochs(address, fresh, peer.home.state.age_days)
        peer.home.receipts.end_epochs(address, fresh)


def is_invitation_leftover(peer: Context, member: Member, key: str, epoch: str) -> bool:
    """Return whether a file is an expected leftover of a member's closed invitation.

    An invited peer signs with the invitation key until it learns that a steward has admitted its
    own key, and then sends everything again. Such a file is never accepted, because anyone who saw
    the code could have signed it, but it is no sign of an attack either. A file from an epoch that
    the member is not known to have had is such a sign, and belongs in quarantine.

    Args:
        peer: The local peer.
        member: The roster entry of the file's author.
        key: The key that signed the file.
        epoch: The author's epoch, as the file states it.
    """
    if member.get_key_state(key) != "compromised" or not member.is_invitation_key(key):
        return False
    neighbour = peer.home.neighbours.all().get(member.name)
    if neighbour is None:
        return True
    return epoch == neighbour.epoch or epoch in get_ended_epochs(
        peer, peer.full_address(member.name)
    )


def record_ended_epoch_heartbeat(peer: Context, heartbeat: Heartbeat) -> None:
    """EPOCH-9: somebody beats in an epoch that is over; in a transaction.

    An old file that was put back shows one beat, of then; only who goes on shows new ones, of now.
    """
    now = peer.clock.wall_ms()
    state = peer.home.state
    if abs(now - heartbeat.at) > MAX_HEARTBEAT_AGE_INTERVALS * heartbeat.next_beat_ms:
        return
    name = f"returned:{heartbeat.author}"
    epoch, seq, looks = (state.get_text(name) or "- 0 0").split()
    if epoch == heartbeat.epoch and heartbeat.seq <= int(seq):
        return
    count = int(looks) + 1 if epoch == heartbeat.epoch else 1
    state.put(name, f"{heartbeat.epoch} {heartbeat.seq} {count}")
    if count == MIN_STALE_HEARTBEATS:
        peer.home.notices.open(
            name,
            "human",
            f"{heartbeat.author} goes on in a life that it had declared over: an old copy of its home"
            " runs, and nothing that it signs is believed",
            f"on its machine: run `peer repair --as {peer.short_name(heartbeat.author)}`",
            now,
        )


def clear_ended_epoch_notice(peer: Context, address: str) -> None:
    """Somebody beats in an epoch that is not over: all is well; in a transaction."""
    name = f"returned:{address}"
    if peer.home.state.get_text(name) is not None:
        peer.home.state.delete(name)
        peer.home.notices.resolve(name, peer.clock.wall_ms())
