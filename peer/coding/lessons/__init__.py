"""Memory for agent programs: triggers, lessons, Markdown import and export, and embeddings."""

from peer.home.manifest import Manifest


class Extension(Manifest):
    """The manifest of this extension."""

    requires = ("engines",)
    tables = "schema.sql"
    settings = {"memory": "settings:MEMORY"}
    hooks = {
        "KnowledgeHooks": "knowledge_hooks:MemoryKnowledgeHooks",
        "ServiceHooks": "service_hooks:MemoryServiceHooks",
        "StorageHooks": "storage_hooks:MemoryStorageHooks",
        "TurnHooks": "turn_hooks:MemoryTurnHooks",
    }
    commands = {
        "knowledge index": "commands.index:index_knowledge",
    }
    jobs = {"written": "jobs:WRITTEN"}
