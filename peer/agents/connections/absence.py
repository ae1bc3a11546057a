"""Keep a machine that was away from making a call for an agent that has moved (HOSTED-15).

A synchronised folder shows its old content until it has caught up. A new heartbeat of another
machine is the sign that it has. A git remote or NATS needs no such sign, because reading asks it.
"""

from __future__ import annotations

from contextlib import suppress

from peer.agents.connections.states import may_send
from peer.agents.peers import open_host
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.paths import get_share_directory
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.refresh import refresh_documents
from soma_protocol import limits
from soma_protocol.errors import RuleError, ShareError, SomaError
from soma_protocol.peer_documents import Heartbeat, verify_heartbeat
from soma_registry import layout

MAX_WAIT_MS = 5 * 60_000
_POLL_INTERVAL_MS = 2_000
_CLOCK_TOLERANCE_MS = 60_000


def read_orders(agent: LocalPeer) -> None:
    """Apply a halt or a move that has arrived since the last tick. After an absence, wait first."""
    machines = (agent.home.state.get(state_keys.COPY_HOLDERS) or "").split()
    returned_at = 0
    if machines and get_share_directory(agent.identity.share):
        with open_host(agent) as host, host.home.transaction(durable=False):
            returned_at = host.record_return()
    while True:
        is_current = not 0 <= agent.clock.wall_ms() - returned_at < MAX_WAIT_MS or any(
            heartbeat.at >= returned_at - _CLOCK_TOLERANCE_MS
            for name in machines
            if (heartbeat := fetch_heartbeat(agent, name))
        )
        agent.last_polled_ms.clear()
        with suppress(SomaError):  # Work continues during an outage of the shared folder.
            refresh_documents(agent, fail_fast=True)
        if is_current or not may_send(agent):
            return
        sleep_ms(_POLL_INTERVAL_MS)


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
