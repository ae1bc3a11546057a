"""Keep a machine that was away from making a call for an agent that has moved (HOSTED-15).

A synchronised folder shows its old content until it has caught up. A new heartbeat of another
machine is the sign that it has. A git remote or NATS needs no such sign, because reading asks it.

A move needs the owner, so a call waits for that sign only for some minutes. A standby takes over
unasked, so its agent's call is held until that machine gives the sign, and then goes by itself
(STANDBY-7). Files arrive in any order, so a heartbeat names the terms that its machine knows.
"""

from __future__ import annotations

from contextlib import suppress

from peer.agents.connections.states import awaits_news, may_send, save_call
from peer.agents.connections.store import CallStore, StoredCall
from peer.agents.peers import open_host
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.paths import get_share_directory
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.refresh import refresh_documents
from peer.trust.governance.terms import find_term
from soma_protocol import DAY_MS, HOUR_MS, limits
from soma_protocol.errors import RuleError, ShareError, SomaError
from soma_protocol.peer_documents import Heartbeat, verify_heartbeat
from soma_registry import layout

MAX_WAIT_MS = 5 * 60_000
_POLL_INTERVAL_MS = 2_000
_CLOCK_TOLERANCE_MS = 60_000


def read_orders(agent: LocalPeer) -> int:
    """Apply a halt, a move or a takeover that has arrived since the last tick.

    Returns:
        The end of an absence during which a standby may have taken over unnoticed, or 0.
    """
    if not _has_standby(agent):
        _await_other_machine(agent)
    if not _has_standby(agent):  # It may just have learned of one.
        return 0
    returned_at = _record_return(agent)
    return _check_return(agent, returned_at, has_read=_refresh(agent))


def review_absence(agent: LocalPeer) -> None:
    """Let the calls go that have waited for news, once it has come. A tick calls this."""
    if _has_standby(agent):
        returned_at = _record_return(agent)
        has_read = agent.home.state.get(state_keys.TICK_STARTED_AT) >= returned_at
        if _check_return(agent, returned_at, has_read=has_read):
            return
    if any(map(awaits_news, agent.home[CallStore].list_open())):
        with agent.home.transaction():
            for call in filter(awaits_news, agent.home[CallStore].list_open()):
                # After a day, it no longer counts towards the limits of its rule.
                if agent.clock.wall_ms() - call.changed_at < DAY_MS:
                    save_call(agent, call._replace(state="approved", is_approved=True, reason=""))


def is_news_expected(agent: LocalPeer, call: StoredCall) -> bool:
    """Return whether a held call will probably go by itself, so that the owner is not asked yet."""
    if call.is_announced or not awaits_news(call):
        return False
    member = get_authorization(agent).find_member(agent.name)
    spare = member.spare if member else None
    row = agent.home.neighbours.all().get(spare.host or "") if spare else None
    wait_ms = min(max(MAX_WAIT_MS, 2 * row.next_tick_ms if row else 0), HOUR_MS)
    return 0 <= agent.clock.wall_ms() - call.changed_at < wait_ms


def _has_standby(agent: LocalPeer) -> bool:
    member = get_authorization(agent).find_member(agent.name)
    return member is not None and member.spare is not None


def _record_return(agent: LocalPeer) -> int:
    with open_host(agent) as host, host.home.transaction(durable=False):
        return host.record_return()


def _refresh(agent: LocalPeer) -> bool:
    agent.last_polled_ms.clear()
    with suppress(SomaError):  # Work continues during an outage of the shared folder.
        refresh_documents(agent, fail_fast=True)
        return True
    return False


def _list_holders(agent: LocalPeer) -> list[str]:
    return (agent.home.state.get(state_keys.COPY_HOLDERS) or "").split()


def _await_other_machine(agent: LocalPeer) -> None:
    machines = _list_holders(agent)
    is_synchronised = machines and get_share_directory(agent.identity.share)
    returned_at = _record_return(agent) if is_synchronised else 0
    while True:
        is_current = not 0 <= agent.clock.wall_ms() - returned_at < MAX_WAIT_MS or any(
            heartbeat.at >= returned_at - _CLOCK_TOLERANCE_MS
            for name in machines
            if (heartbeat := fetch_heartbeat(agent, name))
        )
        _refresh(agent)
        if is_current or not may_send(agent) or _has_standby(agent):
            return
        sleep_ms(_POLL_INTERVAL_MS)


def _check_return(agent: LocalPeer, returned_at: int, *, has_read: bool) -> int:
    """Return `returned_at`, or 0 once it is known that there was no takeover before that time.

    `has_read` tells whether the agent has read the steward documents since then.
    """
    state = agent.home.state
    if returned_at in (0, state.get(state_keys.CHECKED_RETURN)):
        return 0
    own_term = find_term(agent.home, agent.signer.key)
    if not (own_term and returned_at <= own_term.at <= agent.clock.wall_ms()):
        is_folder = get_share_directory(agent.identity.share)
        if not (has_read and (not is_folder or _has_news(agent, returned_at))):
            return returned_at
    with agent.home.transaction(durable=False):
        state.put(state_keys.CHECKED_RETURN, returned_at)
    return 0


def _has_news(agent: LocalPeer, returned_at: int) -> bool:
    """Return whether the standby has a new heartbeat, and no machine of the owner a later term.

    A third machine proves nothing, because the standby may have been cut off before its term left.
    """
    member = get_authorization(agent).find_member(agent.name)
    if member is None or member.spare is None:
        return False
    machines = {member.spare.host or "", *_list_holders(agent)} - {member.host}
    heartbeats = [beat for name in sorted(machines) if (beat := fetch_heartbeat(agent, name))]
    if any((beat.terms or {}).get(agent.name, 0) > member.term for beat in heartbeats):
        return False
    standby = agent.full_address(member.spare.host or "")
    times_ms = (beat.at for beat in heartbeats if beat.author == standby)
    return any(at_ms >= returned_at - _CLOCK_TOLERANCE_MS for at_ms in times_ms)


def fetch_heartbeat(peer: LocalPeer, name: str) -> Heartbeat | None:
    """Return the public fields of a member's heartbeat, or None unless its active key signed it."""
    member = get_authorization(peer).find_member(name)
    path = layout.heartbeat_path(name)
    with suppress(RuleError, ShareError):
        data = peer.call_with_timeout(lambda: peer.raw_share.read(path, limits.document_bytes_max))
        heartbeat = verify_heartbeat(data, peer.identity.network, peer.full_address(name))
        if member is not None and member.get_key_state(heartbeat.key) == "active":
            return heartbeat
    return None
