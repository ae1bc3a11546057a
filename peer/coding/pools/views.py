"""Summarize each worker pool, since its workers are too short-lived to list."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.bus.health.liveness import evaluate_liveness
from peer.coding.tasks.progress.machines import find_admission_problem
from peer.home.clock import read_clock
from peer.home.local_peer import LocalPeer
from peer.home.text import Row, format_timestamp
from peer.interfaces.views.hooks import MemberListing
from peer.interfaces.views.models import Neighbour
from peer.trust.governance.authorization import get_authorization
from soma_protocol.names import get_worker_pool


def list_pools(peer: LocalPeer) -> list[Row]:
    """Return each pool's terms and coordinator, and the names of its running `workers`.

    `problem` is the reason why its workers are neither admitted nor renewed, or None.
    """
    auth = get_authorization(peer)
    roster = auth.roster
    if roster is None or not roster.pools:
        return []
    now = read_clock(peer.clock)
    neighbours = peer.home.neighbours.all()
    running = sorted(
        name
        for name, row in neighbours.items()
        if evaluate_liveness(peer, auth, row, now) in ("alive", "late", "halted")
    )
    busy = [get_worker_pool(name) for name in running if neighbours[name].lifecycle == "busy"]
    return [
        {
            "name": pool.name,
            "size": pool.size,
            "workers": [name for name in running if get_worker_pool(name) == pool.name],
            "busy": busy.count(pool.name),
            "coordinator": roster.get_squad_coordinator(pool.squad),
            "squad": pool.squad,
            "problem": find_admission_problem(peer, pool.squad),
            "until": format_timestamp(pool.until),
            "expired": now.wall_ms >= pool.until,
        }
        for pool in roster.pools
    ]


def format_pools(pools: Sequence[Row], label: str) -> Iterator[str]:
    """Yield the lines for rows of `list_pools`, with `label` before each pool's first line."""
    for pool in pools:
        summary, *details = describe_pool(pool)
        yield label + summary
        yield from (" " * len(label) + line for line in details)


def describe_pool(pool: Row) -> list[str]:
    """Return a line about a row of `list_pools` and any problem with its remedy."""
    date = pool["until"][:10]
    if pool["expired"]:
        return [f"{pool['name']}: its token expired on {date}"]
    summary = f"{pool['name']}: {len(pool['workers'])} of {pool['size']} workers running"
    if not pool["problem"]:
        return [f"{summary}; token valid until {date}"]
    return [
        summary,
        f"admits and renews no workers: {pool['problem']}",
        f"name a running one: `peer squad coordinator {pool['squad']} NAME`",
    ]


def add_pools(peer: LocalPeer, listing: MemberListing) -> None:
    """Add each pool as a row with the fields of a member, and its own as `pool`."""
    pools = list_pools(peer)
    for pool in pools:
        summary = Neighbour(
            name=pool["name"],
            state="alive" if pool["workers"] else "unknown",
            phi=0.0,
            last_seen_s=None,
            lifecycle="busy" if pool["busy"] else "idle",
            left=False,
            reputation=None,
        )
        fields: Row = {"kind": "pool", "engines": None, "work": [], "pool": pool}
        listing.rows.append(summary.to_json() | fields)
    listing.notes.extend(format_pools(pools, "pool "))
