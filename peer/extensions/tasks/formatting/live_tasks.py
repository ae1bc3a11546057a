"""Lay out the live table of `peer task list --watch` for a terminal of a given size."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from datetime import datetime
from typing import TYPE_CHECKING, NamedTuple

from peer.extensions.tasks.wire.tasks import FINISHED_STATES
from peer.interfaces.formatting.output import ID_CHARS, dim, sanitize_line
from peer.interfaces.formatting.terminal import display_width, pad_to_width
from peer.kernel.base.text import format_usd

if TYPE_CHECKING:
    from peer.extensions.tasks.views.models import TaskSummary

_HEADER = ("ID", "STATE", "ENGINE", "PEER", "TIME", "COST")
_OPTIONAL_COLUMNS = (2, 3, 5, 4)  # A narrow terminal loses them in this order.
_MAX_CELL_COLUMNS = 12
_MIN_TEXT_COLUMNS = 14
_MAX_TEXT_CHARS = 500
_GAP = "  "


class LiveTask(NamedTuple):
    """A task with what it is doing now.

    Attributes:
        peer: The peer or squad that runs it, will run it or last ran it.
        activity: The last line of its log or the reason for its state. The text is untrusted.
    """

    task: TaskSummary
    peer: str
    activity: str

    @property
    def state(self) -> str:
        """The task's state as users see it."""
        return self.task.state_label

    @property
    def cost(self) -> str:
        """The task's cost, or a dash if none was reported."""
        return format_usd(self.task.cost) if self.task.cost else "-"


def format_live_table(
    tasks: Sequence[LiveTask], size: tuple[int, int], now_ms: int, warning: str = ""
) -> list[str]:
    """Return the lines of the table, which fit the terminal.

    Running tasks come first and ended ones last. If there is room, each activity has its own line.

    Args:
        tasks: The tasks, newest first.
        size: The terminal's numbers of columns and rows.
        now_ms: The current Unix time.
        warning: The reason why the table may be out of date, if there is one.
    """
    # Some terminals erase a character in the last column together with the rest of the line.
    columns = size[0] - 1
    notes = [_clip_text(sanitize_line(warning), columns)] if warning else []
    free_rows = max(size[1] - 2 - len(notes), 1)
    shown = sorted(tasks, key=_rank_task)[:free_rows]
    has_activity_rows = len(shown) + sum(bool(live.activity) for live in shown) <= free_rows
    header, *prefixes = _align_cells(
        [_HEADER, *(_list_cells(live, now_ms) for live in shown)], columns
    )
    lines = [dim(_clip_text(f"{header}TASK", columns))]
    for live, prefix in zip(shown, prefixes, strict=True):
        activity = sanitize_line(live.activity[:_MAX_TEXT_CHARS])
        text_columns = columns - display_width(prefix)
        if has_activity_rows or not activity:
            lines.append(_clip_text(prefix + _format_title(live.task, text_columns), columns))
            if activity:
                lines.append(dim(_clip_text(" " * ID_CHARS + _GAP + activity, columns)))
        else:
            title = _format_title(live.task, text_columns * 2 // 5)
            lines.append(_clip_text(f"{prefix}{title} · {activity}", columns))
    return [
        *lines,
        *notes,
        dim(_clip_text(_format_footer(tasks, len(tasks) - len(shown)), columns)),
    ]


def _rank_task(live: LiveTask) -> tuple[bool, bool]:
    return live.task.state != "running", live.task.state in FINISHED_STATES


def _list_cells(live: LiveTask, now_ms: int) -> list[str]:
    task = live.task
    elapsed_s = max(now_ms // 1000 - int(datetime.fromisoformat(task.since).timestamp()), 0)
    elapsed = "-" if task.state in FINISHED_STATES else _format_elapsed(elapsed_s)
    cells = (task.id[:ID_CHARS], live.state, task.engine or "-", live.peer, elapsed, live.cost)
    return [_clip_text(sanitize_line(cell), _MAX_CELL_COLUMNS) for cell in cells]


def _format_elapsed(seconds: int) -> str:
    minutes, seconds = divmod(seconds, 60)
    hours, minutes = divmod(minutes, 60)
    if hours >= 48:
        return f"{hours // 24}d"
    return f"{hours}h{minutes:02}m" if hours else f"{minutes}m{seconds:02}s"


def _align_cells(rows: Sequence[Sequence[str]], columns: int) -> list[str]:
    """Join the cells of each row, omitting columns until there is room for the task's text."""
    widths = dict(enumerate(max(map(display_width, cells)) for cells in zip(*rows, strict=True)))
    for index in _OPTIONAL_COLUMNS:
        if sum(widths.values()) + len(_GAP) * len(widths) + _MIN_TEXT_COLUMNS > columns:
            del widths[index]
    return [
        "".join(pad_to_width(row[index], width) + _GAP for index, width in widths.items())
        for row in rows
    ]


def _format_title(task: TaskSummary, columns: int) -> str:
    return _clip_text(sanitize_line(task.text[:_MAX_TEXT_CHARS] or task.method), columns)


def _format_footer(tasks: Sequence[LiveTask], hidden_count: int) -> str:
    counts = Counter(live.state for live in sorted(tasks, key=_rank_task))
    summary = ", ".join(f"{count} {state}" for state, count in counts.items()) or "no tasks"
    hidden = f"{hidden_count} not shown · " if hidden_count else ""
    return f"{hidden}{summary} · Ctrl-C stops watching"


def _clip_text(text: str, columns: int) -> str:
    """Shorten a sanitized text with "…" until it occupies at most `columns` terminal columns."""
    if display_width(text) <= columns:
        return text
    while text and display_width(text) >= columns:
        text = text[: min(len(text) - 1, 2 * columns)]
    return f"{text}…"
