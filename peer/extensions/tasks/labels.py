"""Task labels, including the routing dimensions `pillar:NAME` and `department:NAME`.

Labels are also topics, and a topic cannot contain a colon. A dimension is therefore stored and sent
as `pillar/NAME`. `parse_label` converts user input to that form, and `format_label` converts it
back for display.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from peer.kernel.base.validation import DIMENSIONS


def format_label(label: str) -> str:
    """Convert a stored label to the form that users write."""
    dimension, _, value = label.partition("/")
    return f"{dimension}:{value}" if dimension in DIMENSIONS and value else label


def select_dimension(labels: Iterable[str], dimension: str) -> list[str]:
    """Return the stored labels that belong to a dimension."""
    return [label for label in labels if label.startswith(f"{dimension}/")]


def accepts_labels(accepted: Collection[str], labels: Collection[str]) -> bool:
    """Return whether a worker takes a task.

    If both have labels, they must share one, and also one in each dimension that both use.

    Args:
        accepted: The worker's `work.labels`, in stored form.
        labels: The task's labels, in stored form.
    """
    pairs = [(accepted, labels)]
    pairs += [
        (select_dimension(accepted, name), select_dimension(labels, name)) for name in DIMENSIONS
    ]
    return not any(first and second and set(first).isdisjoint(second) for first, second in pairs)
