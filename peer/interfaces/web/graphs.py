"""Turn a directed graph into the boxes and arrows that `graph.html` renders as SVG.

`peer.interfaces.web.layers` arranges the nodes in layers. This module only converts
its grid to pixels. A drawing is never scaled down, so its text stays legible: a large one scrolls,
and beyond a limit it counts the nodes and edges that it leaves out.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate, pairwise
from typing import NamedTuple

from peer.home.text import one_line
from peer.interfaces.web.layers import Cell, arrange_nodes

MAX_NODES = 60
MAX_EDGES = 150
# Sizes in pixels. Two boxes of the default width fit side by side on a phone.
BOX_HEIGHT = 46
_CHAR_WIDTH = 7.5
_PADDING = 28
_BOX_GAP = 12
_ROW_GAP = 34
_COLUMN_GAP = 72
_MARGIN = 2

Point = tuple[float, float]


class Node(NamedTuple):
    """A box with two lines of text. `tone` is its CSS class, and `href` the page that it opens."""

    id: str
    label: str
    detail: str = ""
    href: str = ""
    tone: str = ""
    max_chars: int = 18


class Edge(NamedTuple):
    """An arrow between two node ids, with `tone` as its CSS class.

    The edges with `affects_layout` must form no cycle. The others need a drawing in columns.
    """

    source: str
    target: str
    tone: str = ""
    affects_layout: bool = True


class Box(NamedTuple):
    """A node with its shortened texts, its top left corner and its width in pixels."""

    node: Node
    label: str
    detail: str
    x: float
    y: float
    width: float


class Drawing(NamedTuple):
    """A graph in pixels. Each arrow is a CSS class and the data of an SVG path."""

    width: float
    height: float
    boxes: Sequence[Box]
    arrows: Sequence[tuple[str, str]]
    omitted_nodes: int
    omitted_edges: int


def draw_graph(nodes: Sequence[Node], edges: Sequence[Edge], *, in_columns: bool) -> Drawing:
    """Lay out the first `MAX_NODES` nodes and up to `MAX_EDGES` of the edges between them.

    Args:
        nodes: At least one node, the most important first.
        edges: The edges, the most important first.
        in_columns: Whether the arrows point to the right instead of down.
    """
    shown = nodes[:MAX_NODES]
    indexes = {node.id: index for index, node in enumerate(shown)}
    drawn = [edge for edge in edges if edge.source in indexes and edge.target in indexes]
    drawn = drawn[:MAX_EDGES]
    pairs = [(indexes[edge.source], indexes[edge.target]) for edge in drawn]
    cells, bends = arrange_nodes(
        len(shown), [pair for pair, edge in zip(pairs, drawn, strict=True) if edge.affects_layout]
    )
    texts = [
        (one_line(node.label, node.max_chars), one_line(node.detail, node.max_chars + 5))
        for node in shown
    ]
    widths = [0.0] * (max(layer for layer, _ in cells) + 1)
    for (layer, _), (label, detail) in zip(cells, texts, strict=True):
        char_count = max(len(label), len(detail) * 0.9)  # The second line is smaller.
        widths[layer] = max(widths[layer], round(char_count * _CHAR_WIDTH + _PADDING))
    grid = _Grid(widths, in_columns=in_columns)
    boxes = [
        Box(node, *text, *grid.find_corner(cell), grid.widths[cell[0]])
        for node, text, cell in zip(shown, texts, cells, strict=True)
    ]
    arrows = [
        (edge.tone, grid.trace_arrow([cells[pair[0]], *bends.get(pair, ()), cells[pair[1]]]))
        for pair, edge in zip(pairs, drawn, strict=True)
    ]
    corners = [grid.find_corner(cell) for route in (cells, *bends.values()) for cell in route]
    has_arcs = not all(edge.affects_layout for edge in drawn)
    right = max(x for x, _ in corners) + grid.widths[-1] + _COLUMN_GAP * has_arcs
    bottom = max(y for _, y in corners) + BOX_HEIGHT
    omitted_counts = len(nodes) - len(shown), len(edges) - len(drawn)
    return Drawing(right + _MARGIN, bottom + _MARGIN, boxes, arrows, *omitted_counts)


class _Grid:
    """Converts cells to pixels. In rows all boxes are equally wide, and otherwise each column's."""

    def __init__(self, widths: Sequence[float], *, in_columns: bool) -> None:
        self.widths = widths if in_columns else [max(widths)] * len(widths)
        self._in_columns = in_columns
        steps = [width + _COLUMN_GAP if in_columns else BOX_HEIGHT + _ROW_GAP for width in widths]
        self._offsets = list(accumulate(steps, initial=float(_MARGIN)))

    def find_corner(self, cell: Cell) -> Point:
        layer, position = cell
        if self._in_columns:
            return self._offsets[layer], _MARGIN + round(position * (BOX_HEIGHT + _BOX_GAP))
        return _MARGIN + round(position * (self.widths[layer] + _BOX_GAP)), self._offsets[layer]

    def trace_arrow(self, route: Sequence[Cell]) -> str:
        """Return the SVG path through some cells, from the first one's box to the last one's."""
        path = "M{:g} {:g}".format(*self._find_port(route[0], is_exit=True))
        for source, target in pairwise(route):
            x, y = self._find_port(source, is_exit=True)
            end_x, end_y = self._find_port(target, is_exit=target[0] <= source[0])
            if self._in_columns:
                # Within a column, a longer arc bulges further, which keeps the arcs apart.
                bulge = min(16 + abs(end_y - y) / 6, _COLUMN_GAP * 1.2)
                middle = x + bulge if target[0] <= source[0] else (x + end_x) / 2
                controls = f"{middle:g} {y:g} {middle:g} {end_y:g}"
            else:
                controls = f"{x:g} {(y + end_y) / 2:g} {end_x:g} {(y + end_y) / 2:g}"
            path += f"L{x:g} {y:g}C{controls} {end_x:g} {end_y:g}"
        return path

    def _find_port(self, cell: Cell, *, is_exit: bool) -> Point:
        x, y = self.find_corner(cell)
        if self._in_columns:
            return x + self.widths[cell[0]] * is_exit, y + BOX_HEIGHT / 2
        return x + self.widths[cell[0]] / 2, y + BOX_HEIGHT * is_exit
