"""Plots of a simulation run over its rounds; requires matplotlib (the `plot` extra)."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from peer.core.version import format_install_command
from peer.simulation.results import RoundStats, RunResult
from peer.simulation.spread import STEPS_PER_ROUND, Coverage
from soma_protocol.errors import UsageError

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

MAX_LABELS = 60
STATES = "alshd"  # alive, late, suspect, halted, dead; later states are drawn darker

# Maps each panel heading to its lines: a label and a function that gives a round's value.
PANELS: dict[str, dict[str, Callable[[RoundStats], float]]] = {
    "messages": {"sent": lambda stats: stats.promised, "in transit": lambda stats: stats.in_flight},
    "calls per tick": {"": lambda stats: stats.calls / (stats.ticks or 1)},
    "kB per tick": {
        "read": lambda stats: stats.read_bytes / 1000 / (stats.ticks or 1),
        "written": lambda stats: stats.written_bytes / 1000 / (stats.ticks or 1),
    },
    "files on the drive": {"": lambda stats: stats.files},
    "MB": {
        "drive": lambda stats: stats.share_bytes / 1e6,
        "homes": lambda stats: stats.home_bytes / 1e6,
    },
    "issues": {
        "quarantined": lambda stats: stats.quarantined,
        "problems": lambda stats: stats.problems,
        "paused": lambda stats: stats.paused,
    },
}


def validate_plot_path(path: str) -> None:
    """Check before a long run that a plot can be written to a path.

    Raises:
        UsageError: matplotlib is missing, the extension is unsupported or the path is invalid.
    """
    try:
        from matplotlib.backend_bases import FigureCanvasBase
    except ImportError as error:
        raise UsageError(
            f"plotting requires matplotlib; install it with {format_install_command('plot')}"
        ) from error
    formats = FigureCanvasBase.get_supported_filetypes()
    if os.path.splitext(path)[1].removeprefix(".") not in formats:
        raise UsageError(
            f"--plot {path}: unsupported file type; use one of .{', .'.join(sorted(formats))}"
        )
    if os.path.isdir(path) or not os.path.isdir(os.path.dirname(path) or "."):
        raise UsageError(f"--plot {path}: the path is a folder or its parent folder does not exist")


def plot_result(result: RunResult, path: str) -> None:
    """Save charts of a simulation run to an image file whose extension selects the format.

    Raises:
        UsageError: The file cannot be written.
    """
    from matplotlib.figure import Figure

    figure = Figure(figsize=(11, 3 + 1.6 * (len(PANELS) + 2)), layout="constrained")
    axes: Sequence[Axes] = figure.subplots(
        len(PANELS) + 2, sharex=True, height_ratios=[3, 2] + [1.6] * len(PANELS)
    )
    _plot_faults(axes[0], result)
    _plot_liveness(axes[1], result)
    rounds = [stats.number for stats in result.rounds]
    for panel, (heading, lines) in zip(axes[2:], PANELS.items(), strict=True):
        for label, value in lines.items():
            panel.plot(rounds, [value(stats) for stats in result.rounds], label=label or heading)
        panel.set_ylabel(heading)
        panel.set_ylim(bottom=0)
        if len(lines) > 1:
            panel.legend(loc="best", frameon=False)
    for panel in axes:
        panel.axvspan(result.ticks, result.ticks + result.quiet, color="0.94", zorder=0)
    for violation in result.violations:
        axes[0].axvline(violation.round, color="red")
    verdict = (
        "; ".join(violation.checker for violation in result.violations) or "all invariants held"
    )
    figure.suptitle(f"{result.scenario}, seed {result.seed}: {verdict}", parse_math=False)
    axes[-1].set_xlim(-0.5, result.ticks + result.quiet - 0.5)
    axes[-1].set_xlabel("round (grey: quiet phase without faults)")
    _save_figure(figure, path)


def plot_coverage(panels: Mapping[str, tuple[Sequence[Coverage], Coverage]], path: str) -> None:
    """Save charts of coverage over time to an image file.

    Args:
        panels: The measured curves and the predicted curve, by heading.
        path: The file, whose extension selects the format.

    Raises:
        UsageError: The file cannot be written.
    """
    from matplotlib.figure import Figure

    columns = min(len(panels), 2)
    rows = -(-len(panels) // columns)
    figure = Figure(figsize=(5.5 * columns, 3.5 * rows), layout="constrained")
    for position, (heading, (measured, predicted)) in enumerate(panels.items(), 1):
        panel = figure.add_subplot(rows, columns, position)
        end = max(curve.last_round for curve in (*measured, predicted)) + 1
        times = [step / STEPS_PER_ROUND for step in range(end * STEPS_PER_ROUND + 1)]
        for curve in (*measured, predicted):
            percentages = [100 * curve.get_fraction(time) for time in times]
            panel.plot(times, percentages, "C1--" if curve is predicted else "C0-", lw=1.4)
        label = "measured" if len(measured) == 1 else f"measured, {len(measured)} seeds"
        panel.legend(panel.lines[-2:], [label, "predicted"], loc="lower right", frameon=False)
        panel.set_title(heading, fontsize=10)
        panel.set(xlabel="rounds since publication", xlim=(0, end))
        panel.set(ylabel="coverage, %", ylim=(0, 102), yticks=range(0, 101, 25))
        panel.grid(color="0.92")
    _save_figure(figure, path)


def _save_figure(figure: Figure, path: str) -> None:
    try:
        figure.savefig(path)
    except OSError as error:
        raise UsageError(f"--plot {path}: {error.strerror}; choose another path") from error


def _plot_faults(panel: Axes, result: RunResult) -> None:
    """Draw one row per fault type, with a bar for the duration of each injection."""
    names = sorted({fault.fault for fault in result.injected_faults}, reverse=True)
    for fault in result.injected_faults:
        duration_rounds = ((fault.until_ms or fault.at_ms) - fault.at_ms) / result.every_ms
        row = names.index(fault.fault)
        panel.plot(
            [fault.round, fault.round + duration_rounds], [row, row], marker="|", color="C3", lw=2
        )
    panel.set_yticks(range(len(names)), names, fontsize=7)


def _plot_liveness(panel: Axes, result: RunResult) -> None:
    """Draw the worst liveness state that any observer reports for each peer and round."""

    def get_worst_state(stats: RoundStats, index: int) -> float:
        severity = max(STATES.find(states[index]) for states in stats.health.values())
        return severity if severity >= 0 else float("nan")  # NaN leaves the cell blank.

    indexes = range(len(result.names))
    table: Any = [[get_worst_state(stats, index) for stats in result.rounds] for index in indexes]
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
    if len(indexes) <= MAX_LABELS:
        panel.set_yticks(indexes, result.names, fontsize=7)
    panel.set_ylabel("peers (dead: red)")
