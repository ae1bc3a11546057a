"""Pictures of the pages: each takes plain data and returns one `<svg>`, coloured by the stylesheet.

Nothing here reads a clock or a home. No picture has a style of its own, so a strict content policy
holds. What one says stands in its label, too, for those who do not see it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from hashlib import blake2b
from math import ceil, pi

from markupsafe import Markup, escape

from peer.core.text import truncate

OpinionLine = tuple[str, str, float]  # who, what they do, and how much that weighs here, 0 to 1
AttemptBar = tuple[str, float, float, str]  # label, from, to (minutes), and done, failed or running
# A letter of `Peer.beats` → the class of its stroke, where that begins, how long it is.
_STROKES = {"|": ("s", 1, 13), ":": ("s", 8, 6), "x": ("s-bad", 11, 3), "-": ("s-soft", 6, 3)}
STATE_SYMBOLS = {"alive": "|", "late": ":", "dead": "x", "suspect": "x", "revoked": "x"}  # else "-"
_DOTS = {"|": "f", ":": "f-soft", "x": "f-bad", "-": "f-line"}


def _render_svg(
    width: float, height: float, label: str, parts: Iterable[str], css_class: str = ""
) -> Markup:
    size = f'width="{width:g}" height="{height:g}" viewBox="0 0 {width:g} {height:g}"'
    told = ' aria-hidden="true">'
    if label:
        said = escape(label)
        told = f' role="img" aria-label="{said}"><title>{said}</title>'
    return Markup(f'<svg class="{css_class}" {size}{told}{"".join(parts)}</svg>')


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
    """A figure of a peer's key: with another key it looks different, which proves nothing."""
    bits = int.from_bytes(blake2b(key.encode(), digest_size=2).digest()) & 0x7FFF
    if bits.bit_count() < 7:  # of 15: what has few dark parts is hard to tell from another one
        bits ^= 0x7FFF
    cells = [(n % 3, n // 3) for n in range(15) if bits >> n & 1]
    data = "".join(f"M{x * 4} {y * 4}h4v4h-4z" for left, y in cells for x in {left, 4 - left})
    return _render_svg(20, 20, "", [_render_path("f", data)], "mark")


def draw_liveness_history(history: str, label: str) -> Markup:
    """A stroke a letter: whole if alive, half if late, a red foot if silent, a dash if halted."""
    paths = []
    for sign, (kind, top, height) in _STROKES.items():
        data = [f"M{n * 4 + 1} {top}v{height}" for n, one in enumerate(history) if one == sign]
        if data:
            paths.append(_render_path(kind, "".join(data), ' stroke-width="2"'))
    return _render_svg(len(history) * 4, 14, label, paths, "beats")


def draw_progress_bar(fraction: float, width: int, label: str) -> Markup:
    """A bar that is full to a fraction."""
    whole = _render_rect("f-line", 0, 0, width, 6)
    return _render_svg(
        width, 6, label, [whole, _render_rect("f", 0, 0, min(fraction, 1) * width, 6)]
    )


def draw_claim_support(
    belief: float,
    disbelief: float,
    supporters: Sequence[OpinionLine],
    opponents: Sequence[OpinionLine],
) -> Markup:
    """Who stands behind a claim (left), who disputes it (right); heavy words have thick lines.

    `good` and `bad` are how much speaks for it and against it, of 1.
    """
    high = max(len(supporters), len(opponents), 3) * 48 + 12
    middle = high / 2
    parts = list[str]()
    for people, kind, side in ((supporters, "s", -1), (opponents, "s-bad", 1)):
        for n, (name, what, weight) in enumerate(people):
            y = middle + (n - (len(people) - 1) / 2) * 48
            x = 220 + side * 116
            hub = 220 + side * 56
            curve = f"M{x} {y}C{x - side * 32} {y} {hub + side * 32} {middle} {hub} {middle}"
            dash = ' stroke-dasharray="6 3"' if side > 0 else ""
            parts.append(_render_path(kind, curve, f' stroke-width="{1 + 5 * weight:.1f}"{dash}'))
            end = " t-end" if side < 0 else ""
            parts.append(_render_text(x + side * 8, y, truncate(name, 12), f"t-name{end}"))
            parts.append(_render_text(x + side * 8, y + 16, what, f"t-soft{end}"))
    ring = 2 * pi * 48
    for kind, part, turn in (
        ("s-line", 1.0, 0.0),
        ("s", belief, 90.0),
        ("s-bad", disbelief, 90 - disbelief * 360),
    ):
        arc = f'stroke-dasharray="{part * ring:.1f} {ring:.1f}"'
        turned = f'transform="rotate({turn:.1f} 220 {middle:g})"'
        circle = f'cx="220" cy="{middle:g}" r="48" stroke-width="6"'
        parts.append(f'<circle class="{kind}" {circle} {arc} {turned}/>')
    parts.append(
        _render_text(220, middle + 8, f"{(1 + belief - disbelief) / 2:.2f}", "t-big t-mid")
    )
    return _render_svg(
        440, high, f"{len(supporters)} stand behind it, {len(opponents)} dispute it", parts
    )


def draw_attempt_timeline(attempts: Sequence[AttemptBar], total_minutes: float) -> Markup:
    """Each try as a bar on one axis of minutes."""
    width = 696
    parts = list[str]()
    scale = (width - 2) / max(total_minutes, 1)
    low = len(attempts) * 34
    for n, (label, start, end, state) in enumerate(attempts):
        x = start * scale + 1
        y = n * 34 + 20
        long = max((end - start) * scale, 3)
        late = x > width * 0.7
        parts.append(_render_text(x + long if late else x, y - 5, label, "t-end" if late else ""))
        parts.append(_render_rect("f-bad" if state == "failed" else "f", x, y, long, 6))
        if state == "running":
            parts.append(_render_path("f-paper", f"M{x + long - 6:.1f} {y - 1}l7 0v8h-7l4 -4z"))
    return _render_svg(width, low + 22, f"{len(attempts)} attempts", parts)


def draw_daily_costs(days: Sequence[tuple[str, float]], width: int = 1080) -> Markup:
    """A column a day: its name, and the dollars that it cost."""
    top = max([0.01, *(spent for _, spent in days)])
    step = width / max(len(days), 1)
    parts = [_render_path("s-edge", f"M0 120.5H{width}")]
    for n, (name, spent) in enumerate(days):
        high = spent / top * 110
        x = n * step
        is_today = n == len(days) - 1
        kind = "f" if is_today else "f-soft"
        parts.append(_render_rect(kind, x, 120 - high, step - 4, high, f"{name}: ${spent:.2f}"))
        if n % 7 == (len(days) - 1) % 7:
            parts.append(_render_text(x + step - 4, 138, name, "t-soft t-end"))
    return _render_svg(width, 142, f"spent on each of {len(days)} days", parts)


def draw_peer_grid(states: str, columns: int, label: str) -> Markup:
    """A dot a peer, where a list would be too long; letters as in `beats`."""
    dots = [
        f'<circle class="{_DOTS[state]}" cx="{n % columns * 12 + 5}" cy="{n // columns * 12 + 5}"'
        f' r="{5 if state == "x" else 4}"/>'
        for n, state in enumerate(states)
    ]
    return _render_svg(
        min(columns, len(states)) * 12, ceil(len(states) / columns) * 12, label, dots
    )


def draw_cluster_map(peer_name: str, clusters: Sequence[tuple[str, str, str, bool]]) -> Markup:
    """Clusters below who links them: name, letters of the peers, the link in words, if it works."""
    sides = [ceil(len(states) ** 0.5 * 1.2) for _, states, _, _ in clusters]
    wide = [max(side * 12, 150) + 30 for side in sides]
    middle = sum(wide) / 2
    x = 0.0
    low = 0
    parts = list[str]()
    for (name, states, told, works), side, room in zip(clusters, sides, wide, strict=True):
        at = x + room / 2
        dash = "" if works else ' stroke-dasharray="5 3"'
        parts.append(
            _render_path("s-edge" if works else "s-bad", f"M{middle:g} 44H{at:g}V92", dash)
        )
        parts.append(_render_rect("f-paper", at - 70, 54, 140, 22))
        parts.append(_render_text(at, 70, told, "t-soft t-mid"))
        parts.append(_render_text(at, 110, truncate(name, 20), "t-name t-mid"))
        dots = str(draw_peer_grid(states, side, ""))
        parts.append(dots.replace("<svg ", f'<svg x="{at - side * 6:.0f}" y="122" ', 1))
        x = x + room
        low = max(low, ceil(len(states) / side) * 12)
    parts += [
        _render_path("s-edge", f"M{middle:g} 28V44"),
        _render_text(middle, 20, peer_name, "t-name t-mid"),
    ]
    return _render_svg(x, 126 + low, f"{len(clusters)} clusters with a peer of {peer_name}", parts)
