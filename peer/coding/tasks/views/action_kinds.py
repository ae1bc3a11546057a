"""Find the task that an action item is about."""

from __future__ import annotations

from peer.coding import TASK_KINDS
from peer.home.action_item import ActionItem


def get_task_id(item: ActionItem) -> str:
    """Return the short ID of the sender's task that an item is about, or ""."""
    return item.subject if item.kind in TASK_KINDS else ""
