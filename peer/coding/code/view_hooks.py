"""Show the results that wait to be accepted or merged."""

from __future__ import annotations

from collections.abc import Iterable

from peer.coding.tasks.view_hooks import has_tasks
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.interfaces.views.hooks import (
    ViewHooks,
)


class CodeViewHooks(ViewHooks):
    """The merge state of results."""

    def refresh(self, peer: LocalPeer) -> None:
        """Make the merge state and the `peer/` branches follow git. Cheap if no ref has moved."""
        if not peer.home.db.read_cached("SELECT 1 FROM merge_queue LIMIT 1"):
            return
        from peer.coding.code.merging.stamps import has_stale_queue

        if has_stale_queue(peer):
            from peer.coding.code.merging.refresh import refresh_queues

            refresh_queues(peer)

    def list_action_items(self, peer: LocalPeer, *, summarize: bool) -> Iterable[ActionItem]:
        """Return the items for unaccepted and unmerged results."""
        if not has_tasks(peer):
            return ()
        from peer.coding.code.views.result_items import list_result_items

        return list_result_items(peer, summarize=summarize)
