"""Task labels, including the routing dimensions `pillar:NAME` and `department:NAME`.

Labels are also topics, and a topic cannot contain a colon. A dimension is therefore stored and sent
as `pillar/NAME`; see `parse_label` and `format_label`.
"""

from __future__ import annotations

from collections.abc import Collection

from peer.home.validation import DIMENSIONS, select_dimension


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
