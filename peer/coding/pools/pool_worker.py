"""Join and leave a worker pool, as a worker.

A worker writes only its request until it has a lease, which its heartbeats then keep alive. It
never asks again once that lease has ended, because the other members forget its streams.
"""

from __future__ import annotations

from contextlib import closing
from typing import Literal

from peer.coding.pools.state_keys import LEASE_REQUEST
from peer.home.clock import Clock, Entropy
from peer.home.local_peer import LocalPeer
from peer.home.storage import open_home_in, state_keys
from peer.home.storage.join_files import REQUEST_FILE, remove_mark
from peer.home.storage.paths import Identity
from peer.membership.join import (
    leave_network,
    redeem_ticket,
    verify_network,
)
from peer.membership.pending_join import JoinRefusedError, load_request
from peer.membership.tickets import publish_request, withdraw_request
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.refresh import refresh_documents
from peer.trust.governance.ticket_codes import parse_code
from soma_protocol import canonical, limits, names
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.governance.verify_tickets import derive_worker_name
from soma_protocol.signing import Signer
from soma_registry import layout, peer_folder
from soma_registry.batch import get_batching

LeaseState = Literal["admitted", "waiting", "full"]
COORDINATOR_REMEDY = (
    "a standby neither admits nor renews workers, so check that the pool's coordinator is running,"
    " or name another with `peer squad coordinator SQUAD NAME`"
)


class TokenRefusedError(JoinRefusedError):
    """A worker token has expired or was cancelled."""

    _code_label = "worker token"
    _renew_command = "peer member invite NAME --workers N"


class LeaseEndedError(HumanNeededError):
    """A worker has lost its lease, and will not get another."""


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
        TokenRefusedError: The token has expired or was cancelled.
        ShareError: The shared folder is unavailable, or holds another network.
    """
    code = parse_code(text)
    if not code.share:
        raise UsageError(
            "this is not a worker token",
            "use the whole line that `peer member invite NAME --workers N` prints",
        )
    seed = entropy.random_bytes(limits.seed_bytes)
    name = derive_worker_name(code.name, code.signer.key, Signer(seed).key)
    network = verify_network(home, code.share, name, code.root, clock, entropy)
    try:
        identity, folder, _ = redeem_ticket(home, network, code, "pool", clock, entropy, seed=seed)
    except JoinRefusedError as error:
        raise TokenRefusedError(code.name, error.reason) from error
    # The request outlives the admission, and `check_lease` follows it instead of the tick.
    with closing(open_home_in(folder)) as database, database.transaction():
        database.state.put(LEASE_REQUEST, load_request(folder))
        remove_mark(folder, REQUEST_FILE)
    return folder, identity


def _load_request(peer: LocalPeer) -> bytes:
    request = peer.home.state.get(LEASE_REQUEST)
    if request is None:
        raise ValueError(f"{peer.name} is not a pool worker")
    return request


def check_lease(peer: LocalPeer) -> LeaseState:
    """Return a worker's state, and restore its request while it waits.

    The shared folder is not accessed while a worker that has ticked has a lease.

    Raises:
        TokenRefusedError: The token has expired or was cancelled.
        LeaseEndedError: The worker has lost its lease.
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
    name = names.get_worker_pool(peer.name)
    pool = auth.roster.get_pool(name) if auth.roster else None
    if pool is None or pool.key != canonical.decode(request)["signed"]["ticket"]:
        raise TokenRefusedError(name, "cancelled")
    if peer.clock.wall_ms() >= pool.until:
        raise TokenRefusedError(name, "expired")
    if auth.member is not None:
        with get_batching(peer.share).batch():
            peer_folder.ensure_peer_folders(peer.share, peer.name)
            withdraw_request(peer.share, request)
        return "admitted"
    if has_worked:
        raise LeaseEndedError(
            "this worker's lease in the pool has ended",
            f"{COORDINATOR_REMEDY}; then start a new worker",
        )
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
    except JoinRefusedError, LeaseEndedError:
        peer.share.remove_many(layout.PEERS, [peer.name])
    finally:
        withdraw_request(peer.share, _load_request(peer))
