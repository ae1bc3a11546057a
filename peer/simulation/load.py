"""Measure the work and the storage of simulated peers, and average them for each level.

A peer is measured when it acts, at a constant cost, so that a sample opens no home.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from statistics import fmean

from peer.home.clock import read_cpu_time_s
from peer.home.storage.statistics import get_last_item_row_id
from peer.simulation.network import Node
from peer.simulation.results import SimulatedLevel, SimulatedLoad


@dataclass
class _Usage:
    ticks: int = 0
    items: int = 0
    stored_bytes: int = 0
    cpu_s: float = 0


class LoadMeter:
    """The load of one run so far. `levels` has the level of each cluster, by name."""

    def __init__(self, levels: Mapping[str, int]) -> None:
        self._levels = levels
        self._usages: dict[Node, _Usage] = defaultdict(_Usage)
        self._first_nodes: dict[str, Node] = {}  # An agent has another node after a takeover.
        self._histories: dict[int, dict[str, list[SimulatedLoad]]] = defaultdict(dict)

    @contextmanager
    def measure_tick(self, *nodes: Node | None) -> Iterator[None]:
        """Count the block as one tick of each of these peers, whose homes must be open."""
        started_s = read_cpu_time_s()
        yield
        cpu_s = read_cpu_time_s() - started_s
        for node in filter(None, nodes):
            usage = self._usages[self._first_nodes.setdefault(node.peer.address, node)]
            db = node.peer.home.db
            usage.ticks += 1
            usage.cpu_s += cpu_s
            usage.items = max(usage.items, get_last_item_row_id(db))
            usage.stored_bytes = db.read_int("PRAGMA page_count") * db.read_int("PRAGMA page_size")

    def sample(self, time_s: int) -> None:
        """Record the mean load of each level, at a time in seconds from the start."""
        groups: dict[tuple[int, str], list[_Usage]] = defaultdict(list)
        for node, usage in self._usages.items():
            for kind in ("all", node.kind):
                groups[self._levels[node.peer.identity.cluster], kind].append(usage)
        for (level, kind), usages in groups.items():
            load = SimulatedLoad(
                time_s=time_s,
                members=len(usages),
                ticks=round(fmean(usage.ticks for usage in usages), 1),
                items=round(fmean(usage.items for usage in usages), 1),
                stored_bytes=round(fmean(usage.stored_bytes for usage in usages)),
                cpu_s=fmean(usage.cpu_s for usage in usages),
            )
            self._histories[level].setdefault(kind, []).append(load)

    def list_levels(self) -> list[SimulatedLevel]:
        """Return the sampled levels, from the root down."""
        clusters = defaultdict(list)
        for name, level in self._levels.items():
            clusters[level].append(name)
        return [
            SimulatedLevel(level, clusters[level], history["all"][-1], history)
            for level, history in sorted(self._histories.items())
        ]
