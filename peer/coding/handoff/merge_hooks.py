"""Remind the user of handoffs, whose work is taken back instead of merged."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.coding.code.merging.hooks import MergeHooks
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.views.questions import is_awaiting_user
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.interfaces.views.models import make_action_item


class HandoffMergeHooks(MergeHooks):
    """The action items of handoffs."""

    def list_action_items(self, peer: LocalPeer, accepted: Sequence[Task]) -> Iterator[ActionItem]:
        """Yield an item for each handoff that is done, or was stopped but not taken back."""
        for task in peer.home[TaskStore].list_handoffs():
            if (
                task.is_open_handoff
                and task.state in ("done", "cancelled")
                and is_awaiting_user(task)
            ):
                short_id = task.id[:8]
                state = "is done" if task.state == "done" else "has stopped"
                text = f"handoff {short_id} {state} ({one_line(task.text, 50)})"
                remedy = f"take its work back with `peer handoff back {short_id}`"
                yield make_action_item(peer, "merge", short_id, text, remedy, task.since_ms, "info")
