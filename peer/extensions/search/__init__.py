"""Search by meaning: the embedding model, and the local or shared index of its vectors."""

from peer.home.manifest import Manifest


class Extension(Manifest):
    """The manifest of this extension."""

    tables = "schema.sql"
    hooks = {
        "KnowledgeHooks": "knowledge_hooks:SearchKnowledgeHooks",
        "ServiceHooks": "service_hooks:SearchServiceHooks",
        "StorageHooks": "storage_hooks:SearchStorageHooks",
    }
    commands = {"knowledge index": "command:index_knowledge"}
    jobs = {"written": "jobs:WRITTEN"}
