"""What a heartbeat says, who sent it, and when the last and the next beat were and will be.

Mine is what my home signed last. That of another one is read from the shared folder and believed
under a key that the roster knows; where the shared folder cannot be read, what my last tick heard
is all there is.
"""

from __future__ import annotations

from peer.core.clock import read_clock
from peer.core.context import Context
from peer.core.shared_folder import call_with_timeout
from peer.core.text import Row, format_timestamp
from peer.delivery.read_heartbeats import measure_heartbeat_age_ms
from peer.governance.authorization import Authorization, get_authorization
from peer.health.liveness import build_liveness_table
from peer.storage.neighbours import Neighbour
from soma_protocol import limits
from soma_protocol.errors import NotFoundError, RuleError, ShareError
from soma_protocol.peer_documents import Heartbeat, verify_heartbeat
from soma_registry import layout


def get_last_tick_ms(peer: Context) -> int | None:
    """When my last tick ended, however it did, ms; None before the first."""
    state = peer.home.state
    return max(state.get_int("last_tick_at"), state.get_int("tick_ended")) or None


def get_next_tick_ms(peer: Context) -> int | None:
    """By when my next beat is due, ms: what my last one announced, which is what others go by.

    It may lie in the past: then nothing has run a tick when it was due. None before the first.
    """
    beat = _load_own_heartbeat(peer)
    return None if beat is None else beat.at + beat.next_beat_ms


def describe_heartbeat(peer: Context, name: str | None) -> Row:
    """The heartbeat of a member (None: mine); NotFoundError where no member is called so."""
    if name is None or name == peer.name:
        return _describe_own_heartbeat(peer)
    holds = get_authorization(peer)
    if holds.find_member(name) is None:
        raise NotFoundError(f"no member is called {name}; `peer peers` lists them")
    return _describe_remote_heartbeat(peer, holds, name)


def _describe_own_heartbeat(peer: Context) -> Row:
    now = peer.clock.wall_ms()
    beat = _load_own_heartbeat(peer)
    last = None if beat is None else beat.at
    return {
        "name": peer.name,
        "source": "home",
        "fault": None,
        **_heartbeat_fields(beat),
        **_format_tick_times(now, last, get_next_tick_ms(peer)),
    }


def _load_own_heartbeat(peer: Context) -> Heartbeat | None:
    data = peer.home.state.get_bytes("beat")
    return None if data is None else verify_heartbeat(data, peer.identity.network, peer.address)


def _describe_remote_heartbeat(peer: Context, auth: Authorization, name: str) -> Row:
    row = peer.home.neighbours.all().get(name)
    now = peer.clock.wall_ms()
    health = next(line for line in build_liveness_table(peer, auth) if line["name"] == name)
    beat, fault = _read_remote_heartbeat(peer, auth, name)
    # By my own clock: how long its silence is, not what it believes the time to be.
    since = None if row is None else now - measure_heartbeat_age_ms(row, read_clock(peer.clock))
    if beat is not None and (row is None or (beat.epoch, beat.seq) != (row.epoch, row.seq)):
        # Newer than my last tick: since then, and its own clock says when, for what that is worth.
        since = min(now, max(beat.at, get_last_tick_ms(peer) or 0))
    announced = beat.next_beat_ms if beat is not None else row.next_ms if row is not None else None
    coming = None if since is None or announced is None else since + announced
    return {
        "name": name,
        "source": "share" if beat is not None else "remembered",
        "fault": fault,
        **(
            _heartbeat_fields(beat)
            if beat is not None or row is None
            else _cached_heartbeat_fields(row)
        ),
        **_format_tick_times(now, since, coming),
        "state": health["state"],
        "phi": health["phi"],
    }


def _read_remote_heartbeat(
    peer: Context, auth: Authorization, name: str
) -> tuple[Heartbeat | None, str | None]:
    """The heartbeat in the shared folder, or why there is none to believe."""
    path = layout.heartbeat_path(name)
    member = auth.find_member(name)
    try:
        data = call_with_timeout(lambda: peer.share.read(path, limits.document_bytes_max))
        beat = verify_heartbeat(data, peer.identity.network, peer.full_address(name))
    except (ShareError, RuleError) as error:
        return None, str(error)
    if member is None or member.get_key_state(beat.key) != "active":
        return None, f"the heartbeat in the shared folder is signed by a key that is not {name}'s"
    return beat, None


def _format_tick_times(now_ms: int, last_ms: int | None, next_ms: int | None) -> Row:
    """`next_tick_s` below 0: it was due so long ago."""
    return {
        "last_tick": None if last_ms is None else format_timestamp(last_ms),
        "last_tick_s": None if last_ms is None else max(now_ms - last_ms, 0) // 1000,
        "next_tick": None if next_ms is None else format_timestamp(next_ms),
        "next_tick_s": None if next_ms is None else (next_ms - now_ms) // 1000,
    }


def _heartbeat_fields(heartbeat: Heartbeat | None) -> Row:
    """What a heartbeat says; `at` by its author's clock."""
    if heartbeat is None:
        return dict.fromkeys((*_CACHED_FIELDS, "halted", "software", "feed", "mail", "heads"))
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
        "mail": list(heartbeat.mail),
        "heads": [_summarize_head(head) for head in heartbeat.heads],
    }


def _summarize_head(signed: Row) -> Row:
    """What a steward's signed head names; a heartbeat may hold anything there."""
    body = signed.get("signed")
    return {key: body.get(key) if isinstance(body, dict) else None for key in _HEAD_FIELDS}


_HEAD_FIELDS = ("of", "scope", "number")
_CACHED_FIELDS = ("seq", "tick", "epoch", "at", "lifecycle")


def _cached_heartbeat_fields(row: Neighbour) -> Row:
    return {
        **_heartbeat_fields(None),
        "seq": row.seq,
        "tick": row.tick,
        "epoch": row.epoch,
        "at": format_timestamp(row.at),
        "lifecycle": row.lifecycle,
    }
