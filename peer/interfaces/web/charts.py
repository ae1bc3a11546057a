"""SVG charts for the dashboard. Each function takes plain data and returns one `<svg>`.

Colours come from the stylesheet, because the content security policy forbids inline styles. Charts
have text labels for screen readers. This module reads no clock or home.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from hashlib import blake2b
from itertools import groupby, starmap

from markupsafe import Markup, escape

_SLOT_WIDTH = 4  # The dashes of `.beats` in network.css have this period.
_HEARTBEATS = {
    "alive": "on time",
    "late": "late",
    "dead": "missing",
    "halted": "halted",
    "unknown": "not observed",
}


def _render_svg(width: float, height: float, label: str, parts: Iterable[str]) -> Markup:
    size = f'width="{width:g}" height="{height:g}" viewBox="0 0 {width:g} {height:g}"'
    accessibility = ' aria-hidden="true">'
    if label:
        escaped_label = escape(label)
        accessibility = f' role="img" aria-label="{escaped_label}"><title>{escaped_label}</title>'
    return Markup(f"<svg {size}{accessibility}{''.join(parts)}</svg>")


def _render_path(css_class: str, data: str) -> str:
    return f'<path class="{css_class}" d="{data}"/>'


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


def draw_heartbeats(states: Sequence[str]) -> Markup:
    """Draw a member's liveness as a row of marks, from its state in each half hour.

    The stylesheet gives each state its own shape, and divides a line into one mark for each slot.
    """
    counts = Counter(states)
    phrases = [f"{counts[state]} {text}" for state, text in _HEARTBEATS.items() if counts[state]]
    label = f"The last {len(states)} half hours: {', '.join(phrases)}"
    return _draw_marks(states, f'role="img" aria-label="{label}"')


def draw_heartbeat_legend() -> list[tuple[Markup, str]]:
    """Return a sample and the meaning of each mark of `draw_heartbeats`."""
    return [
        (_draw_marks([state] * 2, 'aria-hidden="true"'), text)
        for state, text in _HEARTBEATS.items()
    ]


def _draw_marks(states: Sequence[str], accessibility: str) -> Markup:
    lines = defaultdict[str, str](str)
    x = 0
    for state, run in groupby(states):
        width = _SLOT_WIDTH * len(list(run))
        lines[state] += f"M{x} 10h{width}"
        x += width
    paths = "".join(starmap(_render_path, lines.items()))
    size = f'viewBox="0 0 {x} 20" preserveAspectRatio="none"'
    return Markup(f'<svg class="beats" {size} {accessibility}>{paths}</svg>')
