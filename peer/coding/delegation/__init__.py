"""Sessions delegate work to tasks, and a task's agent gets a session's insights and tools.

This is the only extension that `tasks` needs in order to work with `sessions` and `memory`.
"""

from peer.home.manifest import Manifest


class Extension(Manifest):
    """The manifest of this extension."""

    requires = ("lessons", "sessions", "tasks")
    hooks = {
        "AttemptHooks": "attempt_hooks:DelegationAttemptHooks",
        "KnowledgeHooks": "knowledge_hooks:DelegationKnowledgeHooks",
        "SessionHooks": "session_hooks:DelegationSessionHooks",
        "ViewHooks": "view_hooks:DelegationViewHooks",
    }
    tools = {"session": "tools.team_tools:add_tools", "task": "tools.agent_tools:add_tools"}
