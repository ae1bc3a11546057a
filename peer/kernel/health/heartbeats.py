"""Describe a peer's latest heartbeat and the times of its last and next ticks.

The local heartbeat comes from the home. A remote one is read from the shared folder and accepted
only if an active key in the roster signed it. If that fails, the values cached by the last tick are
used.
"""

from __future__ import annotations

from peer.kernel.base.clock import read_clock
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.shared_folder import call_with_timeout
from peer.kernel.base.text import Row, format_timestamp
from peer.kernel.delivery.heartbeat_age import estimate_silence_ms
from peer.kernel.health.liveness import build_liveness_table
from peer.kernel.storage import state_keys
from peer.kernel.storage.neighbours import Neighbour
from peer.trust.governance.authorization import Authorization, get_authorization
from soma_protocol import canonical, limits
from soma_protocol.errors import NotFoundError, RuleError, ShareError
from soma_protocol.peer_documents import Heartbeat, verify_heartbeat
from soma_registry import layout

_HEAD_FIELDS = ("document_type", "scope", "number")
_CACHED_FIELDS = ("seq", "tick", "epoch", "at", "lifecycle")


def get_last_tick_ms(peer: LocalPeer) -> int | None:
    """Return the Unix time at which the last tick ended or failed, or None if none has run."""
    state = peer.home.state
    return max(state.get(state_keys.LAST_TICK_AT), state.get(state_keys.TICK_ENDED_AT)) or None


def get_next_tick_ms(peer: LocalPeer) -> int | None:
    """Return the Unix time by which the last heartbeat promised the next one.

    The time is in the past if a tick is overdue. Returns None before the first heartbeat.
    """
    data = peer.home.state.get(state_keys.HEARTBEAT)
    if data is None:
        return None
    heartbeat = canonical.decode(data)["signed"]  # This peer wrote it, so it needs no validation.
    return int(heartbeat["at"] + heartbeat["next_tick_ms"])


def describe_heartbeat(peer: LocalPeer, name: str | None) -> Row:
    """Return a member's latest heartbeat as JSON fields, or the local one if `name` is None.

    Raises:
        NotFoundError: No member has this name.
    """
    if name is None or name == peer.name:
        return _describe_own_heartbeat(peer)
    auth = get_authorization(peer)
    if auth.find_member(name) is None:
        raise NotFoundError(f"no member is named {name}; list the members with `peer member list`")
    return _describe_remote_heartbeat(peer, auth, name)


def _describe_own_heartbeat(peer: LocalPeer) -> Row:
    now_ms = peer.clock.wall_ms()
    heartbeat = _load_own_heartbeat(peer)
    last_ms = None if heartbeat is None else heartbeat.at
    return {
        "name": peer.name,
        "source": "home",
        "error": None,
        **_heartbeat_fields(heartbeat),
        **_format_tick_times(now_ms, last_ms, get_next_tick_ms(peer)),
    }


def _load_own_heartbeat(peer: LocalPeer) -> Heartbeat | None:
    data = peer.home.state.get(state_keys.HEARTBEAT)
    return None if data is None else verify_heartbeat(data, peer.identity.network, peer.address)


def _describe_remote_heartbeat(peer: LocalPeer, auth: Authorization, name: str) -> Row:
    cached = peer.home.neighbours.all().get(name)
    now_ms = peer.clock.wall_ms()
    health = next(entry for entry in build_liveness_table(peer, auth) if entry["name"] == name)
    heartbeat, error = _read_remote_heartbeat(peer, auth, name)
    # Use the local clock, because the remote one may be wrong.
    last_ms = (
        None if cached is None else now_ms - estimate_silence_ms(cached, read_clock(peer.clock))
    )
    if heartbeat is not None and (
        cached is None or (heartbeat.epoch, heartbeat.seq) != (cached.epoch, cached.seq)
    ):
        # The heartbeat arrived after the last tick. Its own timestamp is the best estimate within
        # that range.
        last_ms = min(now_ms, max(heartbeat.at, get_last_tick_ms(peer) or 0))
    interval_ms = None if heartbeat is None else heartbeat.next_tick_ms
    fields = _heartbeat_fields(heartbeat)
    if heartbeat is None and cached is not None:
        interval_ms = cached.next_tick_ms
        fields = _cached_heartbeat_fields(cached)
    next_ms = None if last_ms is None or interval_ms is None else last_ms + interval_ms
    return {
        "name": name,
        "source": "share" if heartbeat is not None else "remembered",
        "error": error,
        **fields,
        **_format_tick_times(now_ms, last_ms, next_ms),
        "state": health["state"],
        "phi": health["phi"],
    }


def _read_remote_heartbeat(
    peer: LocalPeer, auth: Authorization, name: str
) -> tuple[Heartbeat | None, str | None]:
    """Return a member's verified heartbeat and None, or None and an error message."""
    path = layout.heartbeat_path(name)
    member = auth.find_member(name)
    try:
        data = call_with_timeout(
            lambda: peer.share.read(path, limits.document_bytes_max), share=peer.share
        )
        heartbeat = verify_heartbeat(data, peer.identity.network, peer.full_address(name))
    except (ShareError, RuleError) as error:
        return None, str(error)
    if member is None or member.get_key_state(heartbeat.key) != "active":
        return None, f"the heartbeat in the shared folder is not signed by an active key of {name}"
    return heartbeat, None


def _format_tick_times(now_ms: int, last_ms: int | None, next_ms: int | None) -> Row:
    """Return the tick time fields. A negative `next_tick_s` means that the tick is overdue."""
    return {
        "last_tick": None if last_ms is None else format_timestamp(last_ms),
        "last_tick_s": None if last_ms is None else max(now_ms - last_ms, 0) // 1000,
        "next_tick": None if next_ms is None else format_timestamp(next_ms),
        "next_tick_s": None if next_ms is None else (next_ms - now_ms) // 1000,
    }


def _heartbeat_fields(heartbeat: Heartbeat | None) -> Row:
    """Return a heartbeat's JSON fields. The time `at` comes from its author's clock."""
    if heartbeat is None:
        return dict.fromkeys(
            (*_CACHED_FIELDS, "halted", "software", "feed", "pending_recipients", "heads")
        )
    feed = heartbeat.feed
    return {
        "seq": heartbeat.seq,
        "tick": heartbeat.tick,
        "epoch": heartbeat.epoch,
        "at": format_timestamp(heartbeat.at),
        "lifecycle": heartbeat.lifecycle,
        "halted": heartbeat.halted,
        "software": heartbeat.software,
        "feed": feed and {"epoch": feed.epoch, "seq": feed.seq, "floor": feed.floor},
        "pending_recipients": list(heartbeat.pending_recipients),
        "heads": [_summarize_head(head) for head in heartbeat.heads],
    }


def _summarize_head(signed: Row) -> Row:
    """Extract the identifying fields of a signed document head, which may be malformed."""
    body = signed.get("signed")
    return {key: body.get(key) if isinstance(body, dict) else None for key in _HEAD_FIELDS}


def _cached_heartbeat_fields(row: Neighbour) -> Row:
    return {
        **_heartbeat_fields(None),
        "seq": row.seq,
        "tick": row.tick,
        "epoch": row.epoch,
        "at": format_timestamp(row.at),
        "lifecycle": row.lifecycle,
    }
