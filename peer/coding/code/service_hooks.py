"""Unmerged work and running checks, in the removal of a machine."""

from __future__ import annotations

from collections.abc import Iterator

from peer.home.local_peer import LocalPeer
from peer.home.text import format_count
from peer.service.hooks import ServiceHooks


class CodeServiceHooks(ServiceHooks):
    """The hooks of this extension."""

    def list_purge_warnings(self, peer: LocalPeer) -> Iterator[str]:
        from peer.coding.code.merging.unmerged import list_unmerged_tasks
        from peer.coding.tasks.lifecycle.merge_records import list_user_queues

        count = sum(
            task.state != "cancelled"
            for queue in list_user_queues(peer)
            for task in list_unmerged_tasks(peer, queue)
        )
        if count:
            yield f"unmerged work of {format_count(count, 'task')} is lost; see `peer task list`"

    def clean_up(self, folder: str, peer: LocalPeer | None) -> None:
        from peer.coding.code.workspace.check_slots import clean_up_checks

        if peer is not None:
            clean_up_checks(peer)
