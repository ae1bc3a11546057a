"""Insights for agent programs: triggers, lessons, and Markdown import and export."""

from peer.home.manifest import Manifest


class Extension(Manifest):
    """The manifest of this extension."""

    tables = "schema.sql"
    hooks = {
        "KnowledgeHooks": "knowledge_hooks:MemoryKnowledgeHooks",
        "StorageHooks": "storage_hooks:MemoryStorageHooks",
    }
    jobs = {"written": "jobs:WRITTEN"}
