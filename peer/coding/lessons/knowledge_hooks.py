"""Add lessons, and warnings about removed paths, to shared knowledge."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.knowledge.hooks import KnowledgeHooks

if TYPE_CHECKING:
    from collections.abc import Callable
    from contextlib import AbstractContextManager

    from peer.home.caller import Caller
    from peer.home.local_peer import LocalPeer
    from peer.knowledge.hooks import PathHistory
    from soma_protocol.messages import Insight


class MemoryKnowledgeHooks(KnowledgeHooks):
    """The additions of memory."""

    def open_history(
        self, caller: Caller, open_peer: Callable[[], LocalPeer]
    ) -> PathHistory | None:
        """Return the history of the caller's working tree, unless that is untrusted."""
        from peer.coding.lessons.staleness import FileHistory
        from peer.home.repository import find_repository
        from peer.knowledge.insights.scope import find_caller_directory

        if caller.task is not None:
            return None
        directory = find_caller_directory(open_peer()) if caller.is_agent else caller.directory
        repository = find_repository(directory) if directory else None
        return FileHistory(repository.root) if repository else None

    def prepare_insight(self, peer: LocalPeer, body: Insight) -> AbstractContextManager[Insight]:
        """Complete an insight that answers a request for a lesson."""
        from peer.coding.lessons.learning.lessons import complete_lesson

        return complete_lesson(peer, body)
