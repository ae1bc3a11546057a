"""A run as plots over its rounds, by matplotlib (the extra `plot`)."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from peer.core.version import format_install_command
from peer.simulation.results import RoundStats, RunResult
from soma_protocol.errors import UsageError

if TYPE_CHECKING:
    from matplotlib.axes import Axes

MAX_LABELS = 60
STATES = "alshd"  # alive, late, suspect, halted, dead: the worse, the darker

# Heading → lines: what a line is called, and its value in a round.
PANELS: dict[str, dict[str, Callable[[RoundStats], float]]] = {
    "messages": {"promised": lambda r: r.promised, "on their way": lambda r: r.under_way},
    "calls a tick": {"": lambda r: r.calls / (r.ticks or 1)},
    "kB a tick": {
        "read": lambda r: r.read_bytes / 1000 / (r.ticks or 1),
        "written": lambda r: r.written_bytes / 1000 / (r.ticks or 1),
    },
    "files on the drive": {"": lambda r: r.files},
    "MB": {"drive": lambda r: r.share_bytes / 1e6, "homes": lambda r: r.home_bytes / 1e6},
    "trouble": {
        "quarantined": lambda r: r.quarantined,
        "problems": lambda r: r.problems,
        "paused": lambda r: r.paused,
    },
}


def validate_plot_path(path: str) -> None:
    """UsageError where `draw` could not write there: said before a run that may take minutes."""
    try:
        from matplotlib.backend_bases import FigureCanvasBase
    except ImportError as error:
        raise UsageError(f"plots need matplotlib: {format_install_command('plot')}") from error
    kinds = FigureCanvasBase.get_supported_filetypes()
    if os.path.splitext(path)[1].removeprefix(".") not in kinds:
        raise UsageError(f"--plot {path}: end it in .{', .'.join(sorted(kinds))}")
    if os.path.isdir(path) or not os.path.isdir(os.path.dirname(path) or "."):
        raise UsageError(f"--plot {path}: that is a folder, or its folder does not exist")


def plot_result(result: RunResult, path: str) -> None:
    """Write a picture of a run; the end of `path` says of which kind."""
    from matplotlib.figure import Figure

    figure = Figure(figsize=(11, 3 + 1.6 * (len(PANELS) + 2)), layout="constrained")
    axes: Sequence[Axes] = figure.subplots(
        len(PANELS) + 2, sharex=True, height_ratios=[3, 2] + [1.6] * len(PANELS)
    )
    _plot_faults(axes[0], result)
    _plot_liveness(axes[1], result)
    rounds = [one.number for one in result.rounds]
    for panel, (heading, lines) in zip(axes[2:], PANELS.items(), strict=True):
        for label, value in lines.items():
            panel.plot(rounds, [value(one) for one in result.rounds], label=label or heading)
        panel.set_ylabel(heading)
        panel.set_ylim(bottom=0)
        if len(lines) > 1:
            panel.legend(loc="best", frameon=False)
    for panel in axes:
        panel.axvspan(result.ticks, result.ticks + result.quiet, color="0.94", zorder=0)
    for violation in result.violations:
        axes[0].axvline(violation.round, color="red")
    verdict = "; ".join(one.checker for one in result.violations) or "every promise was kept"
    figure.suptitle(f"{result.scenario}, seed {result.seed}: {verdict}", parse_math=False)
    axes[-1].set_xlim(-0.5, result.ticks + result.quiet - 0.5)
    axes[-1].set_xlabel("round; no faults in the grey ones")
    try:
        figure.savefig(path)
    except OSError as error:
        raise UsageError(f"--plot {path}: {error.strerror}; choose another") from error


def _plot_faults(panel: Axes, result: RunResult) -> None:
    """A row for each fault, a mark for each strike, as long as it lasted."""
    names = sorted({one.fault for one in result.strikes}, reverse=True)
    for one in result.strikes:
        lasted = ((one.until_ms or one.at_ms) - one.at_ms) / result.every_ms
        row = names.index(one.fault)
        panel.plot([one.round, one.round + lasted], [row, row], marker="|", color="C3", lw=2)
    panel.set_yticks(range(len(names)), names, fontsize=7)


def _plot_liveness(panel: Axes, result: RunResult) -> None:
    """For each peer and round the worst that anybody believes of it."""

    def worst(one: RoundStats, place: int) -> float:
        seen = max(STATES.find(states[place]) for states in one.health.values())
        return seen if seen >= 0 else float("nan")  # nobody knows

    places = range(len(result.names))
    table: Any = [[worst(one, place) for one in result.rounds] for place in places]
    if result.rounds:
        panel.imshow(
            table,
            aspect="auto",
            interpolation="nearest",
            cmap="YlOrRd",
            vmin=0,
            vmax=4,
            zorder=1,
            extent=(-0.5, len(result.rounds) - 0.5, len(table) - 0.5, -0.5),
        )
    if len(places) <= MAX_LABELS:
        panel.set_yticks(places, result.names, fontsize=7)
    panel.set_ylabel("peers (dead: red)")
