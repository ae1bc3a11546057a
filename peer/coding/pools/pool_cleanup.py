"""Delete the files and rows of pool workers that are gone, even if they were killed (POOL-8).

Each member cleans its own home and folder, and the coordinator deletes the workers' folders. A
worker counts as gone once the lease list omits it. An expired lease is not enough, because its
renewal may merely be late.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from peer.coding.pools.state_keys import POOL_CLEANUP_STAMP, POOL_NAME
from peer.coding.pools.store import delete_departed_workers
from peer.home.effective_documents import load_lease_list
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from soma_protocol import HOUR_MS, limits
from soma_protocol.errors import MissingError, ShareDeniedError, SpecialFileError
from soma_protocol.names import get_worker_pool
from soma_registry import layout, ticket_files
from soma_registry.batch import get_batching
from soma_registry.interface import content_digest


def remove_departed_workers(peer: LocalPeer) -> None:
    """Clean up if the workers have changed, and hourly, since a worker may write after its end.

    Raises:
        ShareError: The shared folder is unavailable. The next tick starts again.
    """
    roster = get_authorization(peer).roster
    assert roster is not None
    state = peer.home.state
    now_ms = peer.clock.wall_ms()
    listed = roster.pools
    pools = {pool.key: pool for pool in listed if now_ms < pool.until}
    lists = filter(None, (load_lease_list(peer.home, pool) for pool in pools.values()))
    workers = {lease.name for lease_list in lists for lease in lease_list.leases}
    stamp = content_digest(repr((now_ms // HOUR_MS, listed, [*pools], sorted(workers))).encode())
    has_undeliverable = any(
        get_worker_pool(audience) and peer.short_name(audience) not in workers
        for audience in peer.home.sent.list_pending_audiences()
    )
    if stamp == state.get(POOL_CLEANUP_STAMP) and not has_undeliverable:
        return
    coordinated = [pool for pool in listed if roster.get_squad_coordinator(pool.squad) == peer.name]
    closed_keys = {*state.list_suffixes(POOL_NAME)} - {pool.key for pool in listed}
    closed_names = {state.get(POOL_NAME[key]) or "" for key in closed_keys}
    listed_names = {pool.name for pool in listed}
    with get_batching(peer.share).batch():
        own_names = (closed_names - listed_names).union(pool.name for pool in coordinated)
        if own_names:
            _remove_entries(peer, layout.PEERS, workers, own_names)
        _remove_entries(peer, layout.receipts_folder(peer.name, roster.cluster), workers)
        _remove_entries(peer, layout.mail_folder(peer.name, "").rstrip("/"), workers)
        if ended_keys := closed_keys.union(pool.key for pool in coordinated) - pools.keys():
            _remove_pool_files(peer, ended_keys)
    with peer.home.transaction(durable=False):
        delete_departed_workers(peer.home, workers, listed_names)
        for key in closed_keys:
            peer.home.documents.delete_admissions(key)
            state.delete(POOL_NAME[key])
        for pool in listed:
            state.put(POOL_NAME[pool.key], pool.name)
        state.put(POOL_CLEANUP_STAMP, stamp)


def _remove_entries(
    peer: LocalPeer, folder: str, workers: Collection[str], pools: Collection[str] | None = None
) -> None:
    """Remove a folder's entries for the former workers of some pools, by default of all."""

    def rank(entry: str) -> str | None:
        name = entry.removesuffix(".json")
        pool = get_worker_pool(name)
        return entry if pool and name not in workers and (pools is None or pool in pools) else None

    with suppress(MissingError, ShareDeniedError, SpecialFileError):
        if entries := peer.share.list_names(folder, limits.members_max, rank):
            peer.share.remove_many(folder, entries)


def _remove_pool_files(peer: LocalPeer, pool_keys: Collection[str]) -> None:
    paths = ticket_files.list_paths(peer.share, "request", pool_keys)
    paths += ticket_files.list_paths(peer.share, "admission", pool_keys)
    if paths:
        peer.share.remove_many(layout.CHARTER, [path.rpartition("/")[2] for path in paths])
