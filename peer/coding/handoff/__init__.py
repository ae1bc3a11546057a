"""Tasks that continue an interactive session, and the return of their work."""

from peer.home.manifest import Manifest


class Extension(Manifest):
    """The manifest of this extension."""

    requires = ("code", "sessions")
    commands = {"handoff": "commands:group"}
    command_summaries = {"handoff": "Continue a session elsewhere, and take it back"}
    hooks = {
        "SessionHooks": "session_hooks:HandoffSessionHooks",
        "MergeHooks": "merge_hooks:HandoffMergeHooks",
        "AttemptHooks": "attempt_hooks:HandoffAttemptHooks",
    }
    tree_queries = {"handoffs": "queries:OPEN_HANDOFFS"}
    tools = {"session": "tools:add_tools"}
