"""SVG charts for the dashboard. Each function takes plain data and returns one `<svg>`.

Colours come from the stylesheet, because the content security policy forbids inline styles. Charts
have text labels for screen readers. This module reads no clock or home.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from hashlib import blake2b
from math import ceil, pi

from markupsafe import Markup, escape

from peer.core.text import truncate

OpinionLine = tuple[str, str, float]  # (peer name, stance, weight from 0 to 1)
# The CSS class, top and height of the stroke for each `Peer.liveness_history` symbol.
_STROKES = {"|": ("s", 1, 13), ":": ("s", 8, 6), "x": ("s-bad", 11, 3), "-": ("s-edge", 6, 3)}
# Other states use "-".
STATE_SYMBOLS = {"alive": "|", "late": ":", "dead": "x", "suspect": "x", "revoked": "x"}
_DOTS = {"|": "f", ":": "f-soft", "x": "f-bad", "-": "f-line"}


def _render_svg(width: float, height: float, label: str, parts: Iterable[str]) -> Markup:
    size = f'width="{width:g}" height="{height:g}" viewBox="0 0 {width:g} {height:g}"'
    accessibility = ' aria-hidden="true">'
    if label:
        escaped_label = escape(label)
        accessibility = f' role="img" aria-label="{escaped_label}"><title>{escaped_label}</title>'
    return Markup(f"<svg {size}{accessibility}{''.join(parts)}</svg>")


def _render_text(x: float, y: float, text: object, css_class: str = "") -> str:
    return f'<text x="{x:g}" y="{y:g}" class="{css_class}">{escape(text)}</text>'


def _render_path(css_class: str, data: str, attributes: str = "") -> str:
    return f'<path class="{css_class}" d="{data}"{attributes}/>'


def _render_rect(
    css_class: str, x: float, y: float, width: float, height: float, title: str = ""
) -> str:
    inside = f"<title>{escape(title)}</title>" if title else ""
    size = f'x="{x:.1f}" y="{y:.1f}" width="{max(width, 0):.1f}" height="{height:.1f}"'
    return f'<rect class="{css_class}" {size}>{inside}</rect>'


def draw_identicon(key: str) -> Markup:
    """Draw an identicon for a peer's key. It helps recognition but proves nothing."""
    bits = int.from_bytes(blake2b(key.encode(), digest_size=2).digest()) & 0x7FFF
    if bits.bit_count() < 7:  # Invert a sparse pattern, which would be hard to tell from others.
        bits ^= 0x7FFF
    cells = [(bit % 3, bit // 3) for bit in range(15) if bits >> bit & 1]
    data = "".join(f"M{x * 4} {y * 4}h4v4h-4z" for column, y in cells for x in {column, 4 - column})
    return _render_svg(20, 20, "", [_render_path("f", data)])


def draw_liveness_history(history: str, label: str) -> Markup:
    """Draw a peer's liveness history, with one stroke per symbol of `Peer.liveness_history`.

    A stroke is full height if alive, half height if late, short and red if silent, and a dash if
    halted.
    """
    paths = []
    for symbol, (css_class, top, height) in _STROKES.items():
        data = [
            f"M{index * 4 + 1} {top}v{height}"
            for index, character in enumerate(history)
            if character == symbol
        ]
        if data:
            paths.append(_render_path(css_class, "".join(data), ' stroke-width="2"'))
    return _render_svg(len(history) * 4, 14, label, paths)


def draw_progress_bar(fraction: float, width: int, label: str) -> Markup:
    """Draw a horizontal bar that is filled to a fraction.

    Args:
        fraction: The filled part, from 0 to 1.
        width: The bar's width in pixels.
        label: The text for screen readers.
    """
    track = _render_rect("f-line", 0, 0, width, 6)
    return _render_svg(
        width, 6, label, [track, _render_rect("f", 0, 0, min(fraction, 1) * width, 6)]
    )


def draw_insight_support(
    belief: float,
    disbelief: float,
    supporters: Sequence[OpinionLine],
    opponents: Sequence[OpinionLine],
) -> Markup:
    """Draw an insight's certainty as a ring, between supporters (left) and opponents (right).

    Args:
        belief: The evidence for the insight, from 0 to 1.
        disbelief: The evidence against it, from 0 to 1.
        supporters: The supporting opinions. A higher weight gives a thicker line.
        opponents: The opposing opinions.
    """
    height = max(len(supporters), len(opponents), 3) * 48 + 12
    middle = height / 2
    parts = list[str]()
    for opinions, css_class, side in ((supporters, "s", -1), (opponents, "s-bad", 1)):
        for index, (name, stance, weight) in enumerate(opinions):
            y = middle + (index - (len(opinions) - 1) / 2) * 48
            x = 220 + side * 116
            hub = 220 + side * 56
            curve = f"M{x} {y}C{x - side * 32} {y} {hub + side * 32} {middle} {hub} {middle}"
            dash = ' stroke-dasharray="6 3"' if side > 0 else ""
            parts.append(
                _render_path(css_class, curve, f' stroke-width="{1 + 5 * weight:.1f}"{dash}')
            )
            anchor_class = " t-end" if side < 0 else ""
            parts.append(_render_text(x + side * 8, y, truncate(name, 12), f"t-name{anchor_class}"))
            parts.append(_render_text(x + side * 8, y + 16, stance, f"t-soft{anchor_class}"))
    circumference = 2 * pi * 48
    for css_class, fraction, angle in (
        ("s-line", 1.0, 0.0),
        ("s", belief, 90.0),
        ("s-bad", disbelief, 90 - disbelief * 360),
    ):
        arc = f'stroke-dasharray="{fraction * circumference:.1f} {circumference:.1f}"'
        transform = f'transform="rotate({angle:.1f} 220 {middle:g})"'
        circle = f'cx="220" cy="{middle:g}" r="48" stroke-width="6"'
        parts.append(f'<circle class="{css_class}" {circle} {arc} {transform}/>')
    parts.append(
        _render_text(220, middle + 8, f"{(1 + belief - disbelief) / 2:.2f}", "t-big t-mid")
    )
    return _render_svg(
        440, height, f"{len(supporters)} in support, {len(opponents)} opposed", parts
    )


def draw_daily_costs(days: Sequence[tuple[str, float]], width: int = 1080) -> Markup:
    """Draw a column chart of daily costs from (day label, US dollars) pairs."""
    max_cost = max([0.01, *(cost for _, cost in days)])
    step = width / max(len(days), 1)
    parts = [_render_path("s-edge", f"M0 120.5H{width}")]
    for index, (name, cost) in enumerate(days):
        height = cost / max_cost * 110
        x = index * step
        is_today = index == len(days) - 1
        css_class = "f" if is_today else "f-soft"
        parts.append(
            _render_rect(css_class, x, 120 - height, step - 4, height, f"{name}: ${cost:.2f}")
        )
        # A label ends at its column, so the first two columns have no room for one.
        if index > 1 and index % 7 == (len(days) - 1) % 7:
            parts.append(_render_text(x + step - 4, 138, name, "t-soft t-end"))
    return _render_svg(width, 142, f"daily cost over {len(days)} days", parts)


def draw_peer_grid(states: str, columns: int, label: str) -> Markup:
    """Draw one dot per peer, for clusters that are too large to list.

    Args:
        states: One symbol from `STATE_SYMBOLS` per peer.
        columns: The number of dots per row.
        label: The text for screen readers.
    """
    dots = [
        f'<circle class="{_DOTS[state]}" cx="{index % columns * 12 + 5}"'
        f' cy="{index // columns * 12 + 5}"'
        f' r="{5 if state == "x" else 4}"/>'
        for index, state in enumerate(states)
    ]
    return _render_svg(
        min(columns, len(states)) * 12, ceil(len(states) / columns) * 12, label, dots
    )


def draw_cluster_map(peer_name: str, clusters: Sequence[tuple[str, str, str, bool]]) -> Markup:
    """Draw the clusters that a peer links, each as a grid of its members.

    Args:
        peer_name: The name shown above the clusters.
        clusters: For each cluster, its name, its members' state symbols, a description of the link,
            and whether the link works.
    """
    grid_columns = [ceil(len(states) ** 0.5 * 1.2) for _, states, _, _ in clusters]
    widths = [max(columns * 12, 150) + 30 for columns in grid_columns]
    middle = sum(widths) / 2
    x = 0.0
    grid_height = 0
    parts = list[str]()
    for (name, states, link_text, is_linked), columns, width in zip(
        clusters, grid_columns, widths, strict=True
    ):
        centre = x + width / 2
        dash = "" if is_linked else ' stroke-dasharray="5 3"'
        parts.append(
            _render_path("s-edge" if is_linked else "s-bad", f"M{middle:g} 44H{centre:g}V92", dash)
        )
        parts.append(_render_rect("f-paper", centre - 70, 54, 140, 22))
        parts.append(_render_text(centre, 70, link_text, "t-soft t-mid"))
        parts.append(_render_text(centre, 110, truncate(name, 20), "t-name t-mid"))
        dots = str(draw_peer_grid(states, columns, ""))
        parts.append(dots.replace("<svg ", f'<svg x="{centre - columns * 6:.0f}" y="122" ', 1))
        x = x + width
        grid_height = max(grid_height, ceil(len(states) / columns) * 12)
    parts += [
        _render_path("s-edge", f"M{middle:g} 28V44"),
        _render_text(middle, 20, peer_name, "t-name t-mid"),
    ]
    return _render_svg(
        x, 126 + grid_height, f"{len(clusters)} clusters with a peer of {peer_name}", parts
    )
