"""Arrange a directed graph without cycles in layers, so that few of its edges cross.

This is the method of Sugiyama, Tagawa and Toda (1981). A node goes below its lowest source, and a
long edge gets a placeholder in each layer that it passes. Sweeps down and up then sort each layer
by the mean position of its nodes' neighbours, and the order with the fewest crossings is kept.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from graphlib import TopologicalSorter
from itertools import accumulate, combinations, pairwise

_SWEEPS = 12

Cell = tuple[int, float]  # A layer, and a position within it, both counted from 0.
Pair = tuple[int, int]  # The indexes of an edge's source and target.


def arrange_nodes(count: int, pairs: Sequence[Pair]) -> tuple[list[Cell], dict[Pair, list[Cell]]]:
    """Return the cell of each of `count` nodes, and the cells through which each edge passes.

    Raises:
        graphlib.CycleError: The edges form a cycle. One from a node to itself is ignored.
    """
    pairs = [pair for pair in dict.fromkeys(pairs) if pair[0] != pair[1]]
    sources = _group_sources(pairs)
    depths = [0] * count
    for node in list(TopologicalSorter(sources).static_order()):
        depths[node] = max((depths[source] + 1 for source in sources[node]), default=0)
    placeholders: dict[Pair, range] = {}
    segments: list[Pair] = []
    for source, target in pairs:
        first = len(depths)
        depths += range(depths[source] + 1, depths[target])
        placeholders[source, target] = range(first, len(depths))
        segments += pairwise([source, *placeholders[source, target], target])
    cells = min(_sweep_layers(depths, segments), key=lambda each: _count_crossings(each, segments))
    _align_layers(cells, segments)
    bends = {pair: [cells[node] for node in nodes] for pair, nodes in placeholders.items()}
    return [cells[node] for node in range(count)], bends


def _group_sources(pairs: Sequence[Pair]) -> defaultdict[int, list[int]]:
    sources = defaultdict[int, list[int]](list)
    for source, target in pairs:
        sources[target].append(source)
    return sources


def _sweep_layers(depths: Sequence[int], segments: Sequence[Pair]) -> Iterator[dict[int, Cell]]:
    """Yield the nodes' cells after each sweep. Every layer is centred on the widest."""
    layers: list[list[int]] = [[] for _ in range(max(depths) + 1)]
    for node, depth in enumerate(depths):
        layers[depth].append(node)
    width = max(map(len, layers))
    positions = dict.fromkeys(range(len(depths)), 0.0)
    sources = _group_sources(segments)
    targets = _group_sources([(target, source) for source, target in segments])
    for sweep in range(_SWEEPS):
        neighbours, ordered = (targets, layers[::-1]) if sweep % 2 else (sources, layers)
        for layer in ordered:
            means = {}
            for node in layer:
                others = neighbours[node] or [node]
                means[node] = sum(positions[other] for other in others) / len(others)
            layer.sort(key=means.__getitem__)
            margin = (width - len(layer)) / 2
            positions |= {node: margin + index for index, node in enumerate(layer)}
        yield {node: (depths[node], position) for node, position in positions.items()}


def _align_layers(cells: dict[int, Cell], segments: Sequence[Pair]) -> None:
    """Move nodes towards their neighbours, keeping their order. Start at the widest layer."""
    layers = _group_sources(
        [(node, cells[node][0]) for node in sorted(cells, key=cells.__getitem__)]
    )
    widest = max(layers, key=lambda depth: len(layers[depth]))
    sources = _group_sources(segments)
    targets = _group_sources([(target, source) for source, target in segments])
    for depth in sorted(layers, key=lambda depth: abs(depth - widest)):
        layer = layers[depth]
        room = len(layers[widest]) - len(layer)
        shifts = []
        for index, node in enumerate(layer):
            others = (targets if depth < widest else sources)[node] or [node]
            mean = sum(cells[other][1] for other in others) / len(others)
            shifts.append(min(max(mean - index, 0), room))
        # Nodes cannot overlap if their shifts never decrease, as in both of these sequences.
        upper, lower = [*accumulate(shifts, max)], [*accumulate(shifts[::-1], min)][::-1]
        for index, node in enumerate(layer):
            cells[node] = depth, index + (upper[index] + lower[index]) / 2


def _count_crossings(cells: Mapping[int, Cell], segments: Sequence[Pair]) -> int:
    by_layer = defaultdict[int, list[tuple[float, float]]](list)
    for source, target in segments:
        by_layer[cells[source][0]].append((cells[source][1], cells[target][1]))
    return sum(
        (start - other_start) * (end - other_end) < 0
        for lines in by_layer.values()
        for (start, end), (other_start, other_end) in combinations(lines, 2)
    )
