"""Keep agents from withdrawing proposals."""

from __future__ import annotations

from peer.knowledge.hooks import KnowledgeHooks


class CollectiveKnowledgeHooks(KnowledgeHooks):
    """The additions of this extension to shared knowledge."""

    protected_kinds = {"proposal": "on which others may have voted"}
