"""Worker pools in an in-memory `Network`."""

from __future__ import annotations

from peer.coding.pools.pool_worker import check_lease
from peer.coding.pools.state_keys import LEASE_REQUEST
from peer.home.local_peer import LocalPeer
from peer.membership.stewards.tickets import issue_ticket
from peer.membership.tickets import build_request
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import find_squad_coordinator
from peer.trust.governance.ticket_codes import TicketCode
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.governance.documents import PoolTerms
from soma_protocol.governance.verify_tickets import derive_worker_name
from soma_protocol.records import replace
from soma_protocol.signing import Signer
from tests.support import homes
from tests.support.network import Network, SeededEntropy


def create_test_pool(
    network: Network, squad: str = "team", size: int = 20, lease_ms: int = 8 * HOUR_MS
) -> TicketCode:
    """Create the pool `ci` for 30 days, in a squad that has a coordinator."""
    terms = PoolTerms(size=size, lease_ms=lease_ms)
    return issue_ticket(network.signing, "ci", 30 * DAY_MS, squad, pool=terms)


def create_own_pool(network: Network, name: str = "ci") -> TicketCode:
    """Create a pool of two workers for a day, for the steward's own tasks."""
    terms = PoolTerms(size=2, lease_ms=8 * HOUR_MS)
    return issue_ticket(network.signing, name, DAY_MS, mine=True, pool=terms)


def request_lease(network: Network, token: TicketCode) -> LocalPeer:
    """Add a worker to `network.peers`, and publish its request."""
    entropy = SeededEntropy(network.entropy.random_bytes(16))
    signer = Signer(entropy.random_bytes(32))
    name = derive_worker_name(token.name, token.signer.key, signer.key)
    now_ms = network.clock.wall_ms()
    worker = network.peers[name] = LocalPeer(
        identity=replace(network.signing.identity, name=name, key=signer.key),
        home=homes.make_home(entropy.random_bytes, network.root, network.marker, now_ms),
        raw_share=network.memory,
        signer=signer,
        clock=network.clock,
        entropy=entropy,
        next_tick_ms=60_000,
    )
    request = build_request(token, worker.identity, signer)
    homes.set_value(worker, LEASE_REQUEST, request)
    check_lease(worker)
    return worker


def add_worker(network: Network, token: TicketCode) -> LocalPeer:
    """Return a new worker that the coordinator has admitted. It has not ticked yet."""
    worker = request_lease(network, token)
    roster = get_authorization(worker).roster
    pool = roster.get_pool(token.name) if roster else None
    assert pool is not None
    network.tick(worker.short_name(find_squad_coordinator(worker, pool.squad)))
    assert check_lease(worker) == "admitted"
    return worker
