"""The kinds of action items that are about one task, whose short ID is their subject."""

from __future__ import annotations

from peer.interfaces.views.models import ActionItem

TASK_KINDS = (
    "draft",
    "expired_lease",
    "failed_baseline",
    "failed_task",
    "review",
    "task_question",
    "unaccepted",
)


def get_task_id(item: ActionItem) -> str:
    """Return the short ID of the sender's task that an item is about, or ""."""
    return item.subject if item.kind in TASK_KINDS else ""
