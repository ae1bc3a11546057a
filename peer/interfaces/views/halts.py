"""List the halts that a home stores, with the members whose heartbeats do not yet confirm them."""

from __future__ import annotations

from peer.home.effective_documents import parse_readable_body
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization
from soma_protocol.governance.documents import ORDER, Order, is_in_scope
from soma_protocol.records import record


@record
class OrderProgress:
    """An order with its `digest`, and the short names of the members that are `unconfirmed`."""

    digest: str
    order: Order
    unconfirmed: tuple[str, ...]


def list_order_progress(peer: LocalPeer) -> list[OrderProgress]:
    """Return the active halts and pauses, then the resumes for which a halted member still waits.

    The local peer obeys every order that it stores, so it is never among the unconfirmed.
    """
    authorization = get_authorization(peer)
    stored_orders = peer.home.documents.list_by_type(ORDER)
    if not stored_orders:
        return []
    neighbours = peer.home.neighbours.all()
    announced = {
        name: set((peer.home.state.get(state_keys.CONFIRMED_ORDERS[name]) or "").split())
        for name in sorted(authorization.active_members - {peer.name})
        if name not in neighbours or neighbours[name].lifecycle != "left"
    }

    def list_missing(digest: str, order: Order) -> tuple[str, ...]:
        names = (name for name, digests in announced.items() if digest not in digests)
        return tuple(name for name in names if is_in_scope(peer.full_address(name), order.scope))

    halts = sorted(authorization.all_halts.items(), key=lambda pair: -pair[1].at)
    progress = [OrderProgress(digest, halt, list_missing(digest, halt)) for digest, halt in halts]
    stopped = {
        name
        for name in announced.keys() & neighbours.keys()
        if neighbours[name].lifecycle == "paused"
        and not authorization.get_halts_for(peer.full_address(name))
    }
    for stored in stored_orders if stopped else ():
        order = parse_readable_body(Order, stored)
        waiting = tuple(
            name
            for name in (list_missing(stored.hash, order) if order.lifts else ())
            if name in stopped and not announced[name].isdisjoint(order.lifts)
        )
        if waiting:
            progress.append(OrderProgress(stored.hash, order, waiting))
    return progress
