"""Join and leave a worker pool, as a worker.

A worker writes only its request until it has a lease, which its heartbeats then keep alive. It
never asks again once that lease has ended, because the other members forget its streams.
"""

from __future__ import annotations

from contextlib import closing
from typing import Literal

from peer.extensions.pools.signing import parse_token
from peer.extensions.pools.state_keys import LEASE_REQUEST
from peer.kernel.base.clock import Clock, Entropy
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage import state_keys
from peer.kernel.storage.paths import Identity
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.refresh import refresh_documents
from peer.trust.membership.join import (
    create_database,
    ensure_identity,
    leave_network,
    verify_network,
)
from peer.trust.membership.tickets import build_request, publish_request, withdraw_request
from soma_protocol import canonical, limits, names
from soma_protocol.errors import HumanNeededError
from soma_protocol.governance.documents import Pool, Roster
from soma_protocol.governance.verify_tickets import derive_worker_name
from soma_protocol.signing import Signer
from soma_registry import layout, peer_folder
from soma_registry.batch import get_batching

LeaseState = Literal["admitted", "waiting", "full"]
EndReason = Literal["expired", "cancelled", "ended"]
_NEW_TOKEN = "ask a steward for a new one from `peer member invite NAME --workers N`"
COORDINATOR_REMEDY = (
    "a standby neither admits nor renews workers, so check that the pool's coordinator is running,"
    " or name another with `peer squad coordinator SQUAD NAME`"
)
_MESSAGES: dict[EndReason, tuple[str, str]] = {
    "expired": ("the worker token has expired", _NEW_TOKEN),
    "cancelled": ("the worker token was cancelled, or is not valid yet", _NEW_TOKEN),
    "ended": (
        "this worker's admission to the pool has ended",
        f"{COORDINATOR_REMEDY}; then start a new worker",
    ),
}


class LeaseEndedError(HumanNeededError):
    """A worker has no lease and will not get one, for the cause in `reason`."""

    def __init__(self, reason: EndReason) -> None:
        super().__init__(*_MESSAGES[reason])
        self.reason = reason


def join_pool(home: str, text: str, clock: Clock, entropy: Entropy) -> tuple[str, Identity]:
    """Create a worker with new keys. Nothing is published yet, and the token is not stored.

    Args:
        home: The `PEER_HOME` directory.
        text: The worker token.
        clock: The source of time.
        entropy: The source of randomness for the keys.

    Returns:
        The worker's directory and identity. Call `check_lease` until it is admitted.

    Raises:
        UsageError: The token is malformed.
        LeaseEndedError: The token has expired or was cancelled.
        ShareError: The shared folder is unavailable, or holds another network.
    """
    token = parse_token(text)
    code = token.code
    if clock.wall_ms() >= code.expires_ms:
        raise LeaseEndedError("expired")
    seed = entropy.random_bytes(limits.seed_bytes)
    signer = Signer(seed)
    name = derive_worker_name(code.name, code.signer.key, signer.key)
    network = verify_network(home, token.share, name, code.root, clock, entropy)
    _require_pool(network.roster, code.signer.key, clock.wall_ms())
    identity, folder = ensure_identity(home, network, entropy, seed, for_link=False)
    request = build_request(code, identity, signer)
    with (
        closing(create_database(folder, network, clock, entropy)) as database,
        database.transaction(),
    ):
        database.state.put(LEASE_REQUEST, request)
    return folder, identity


def _require_pool(roster: Roster | None, key: str, now_ms: int) -> Pool:
    pools = roster.pools if roster else None
    pool = next((pool for pool in pools or () if pool.key == key), None)
    if pool is None:
        raise LeaseEndedError("cancelled")
    if now_ms >= pool.until:
        raise LeaseEndedError("expired")
    return pool


def _load_request(peer: LocalPeer) -> bytes:
    request = peer.home.state.get(LEASE_REQUEST)
    if request is None:
        raise ValueError(f"{peer.name} is not a pool worker")
    return request


def check_lease(peer: LocalPeer) -> LeaseState:
    """Return a worker's state, and restore its request while it waits.

    The shared folder is not accessed while a worker that has ticked has a lease.

    Raises:
        LeaseEndedError: The worker must stop.
        ShareError: The shared folder is unavailable.
    """
    has_worked = peer.home.state.has(state_keys.HEARTBEAT)
    if has_worked and get_authorization(peer).member is not None:
        return "admitted"
    request = _load_request(peer)
    peer.last_polled_ms.clear()
    with get_batching(peer.share).snapshot():
        refresh_documents(peer)
    auth = get_authorization(peer)
    pool_key = canonical.decode(request)["signed"]["ticket"]
    pool = _require_pool(auth.roster, pool_key, peer.clock.wall_ms())
    if auth.member is not None:
        with get_batching(peer.share).batch():
            peer_folder.ensure_peer_folders(peer.share, peer.name)
            withdraw_request(peer.share, request)
        return "admitted"
    if has_worked:
        raise LeaseEndedError("ended")
    publish_request(peer.share, request)
    count = sum(names.get_worker_pool(name) == pool.name for name in auth.active_members)
    return "full" if count >= pool.size else "waiting"


def leave_pool(peer: LocalPeer) -> None:
    """Give up a worker's lease or request. The coordinator reads its last pages and deletes them.

    Raises:
        ShareError: The shared folder is unavailable. The lease then ends by itself.
    """
    try:
        if check_lease(peer) == "admitted":
            leave_network(peer)
    except LeaseEndedError:
        peer.share.remove_many(layout.PEERS, [peer.name])
    finally:
        withdraw_request(peer.share, _load_request(peer))
