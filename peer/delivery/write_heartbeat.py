"""The heartbeat: what I say of myself, numbered before it is signed, replaced in place."""

from __future__ import annotations

from hashlib import sha256
from typing import Any

from peer.core import version
from peer.core.context import Context
from peer.delivery import key_state
from peer.governance.authorization import get_heartbeat_heads
from soma_protocol import canonical, limits, peer_documents
from soma_protocol.peer_documents import Capacity, FeedHead, Heartbeat
from soma_registry import peer_folder

MAX_WITNESSED_PAGE_BYTES = 2_048  # a page with one item takes 600, one with twenty 2,000


def publish_heartbeat(peer: Context, lifecycle: str, *, halted: bool = False) -> int:
    """Write my heartbeat; returns its seq. Its number is durable before its bytes are shared."""
    state = peer.home.state
    with peer.home.transaction():
        key_state.require_not_exported(peer)
        heartbeat = build_heartbeat(peer, lifecycle, state.get_int("beat_seq") + 1, halted)
        data = peer_documents.sign_peer_document(heartbeat, peer.signer)
        state.put_all({"beat_seq": heartbeat.seq, "beat": data})
    peer_folder.write_heartbeat(peer.share, peer.name, data)
    return heartbeat.seq


def _sample_witnessed_page(peer: Context) -> dict[str, Any] | None:
    """A page of somebody's feed; a hash draws whose, so that no rhythm of ticks leaves one out."""
    drawn = int.from_bytes(sha256(b"%d" % peer.home.state.get_int("tick")).digest()[:6])
    data = peer.home.received.sample_feed_header(drawn, MAX_WITNESSED_PAGE_BYTES)
    return None if data is None else canonical.decode(data)


def build_heartbeat(peer: Context, lifecycle: str, seq: int, halted: bool) -> Heartbeat:
    """The heartbeat numbered `seq`."""
    state = peer.home.state
    sent = peer.home.sent
    head = sent.get_feed_head()
    if head and head[0] in (state.get_text("former_epochs") or ""):
        head = None  # a reader would look for it under the key that signs this
    feed = head and FeedHead(epoch=head[0], seq=head[1], hash=head[2], floor=head[3])
    flagged = sorted(
        {peer.short_name(a) for a in [*sent.list_pull_recipients(), *state.list_suffixes("mail:")]}
    )
    return Heartbeat(
        network=peer.identity.network,
        author=peer.address,
        key=peer.signer.key,
        epoch=state.epoch,
        earlier_epochs=state.earlier_epochs[-limits.earlier_epochs_max :],
        seq=seq,
        tick=state.get_int("tick"),
        at=peer.clock.wall_ms(),
        next_beat_ms=peer.next_beat_ms,
        lifecycle=lifecycle,
        halted=halted,
        software=version.NAME,
        feed=feed,
        mail=tuple(flagged[: limits.mail_flags_max]),
        heads=get_heartbeat_heads(peer),
        seen=_sample_witnessed_page(peer),
        work=_load_capacity(peer),
    )


def _load_capacity(peer: Context) -> Capacity | None:
    """What was noted of tasks (`peer.tasks.assignee`)."""
    data = peer.home.state.get_bytes("work")
    if data is None:
        return None
    said = canonical.decode(data)
    return Capacity(free=said.pop("free"), **{name: tuple(some) for name, some in said.items()})
