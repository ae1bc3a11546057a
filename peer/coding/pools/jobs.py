"""The tick's jobs for pools: the workers' leases, and the files of former workers."""

from __future__ import annotations

from peer.coding.pools.state_keys import POOL_CLEANUP_STAMP
from peer.service.tick.jobs import Job, Tick
from peer.trust.governance.admissions import list_coordinated_pools
from peer.trust.governance.authorization import get_authorization


def _update_leases(tick: Tick) -> None:
    from peer.coding.pools.pool_leases import update_leases

    update_leases(tick.peer)
    tick.authorization = get_authorization(tick.peer)


def _has_known_pools(tick: Tick) -> bool:
    roster = tick.authorization.roster
    has_pools = (roster and roster.pools) or tick.peer.home.state.get(POOL_CLEANUP_STAMP)
    return bool(has_pools) and not tick.authorization.withheld_orders


def _remove_departed_workers(tick: Tick) -> None:
    from peer.coding.pools.pool_cleanup import remove_departed_workers

    remove_departed_workers(tick.peer)


PROCESSED = (
    Job("pools", _update_leases, lambda tick: list_coordinated_pools(tick.peer), acts=False),
)
SENDING = (
    Job("former workers", _remove_departed_workers, _has_known_pools, acts=False, in_pools=False),
)
