"""The open sessions of agent programs: their hooks, their tools, and waking them for mail."""

from peer.home.manifest import Manifest


class Extension(Manifest):
    """The manifest of this extension."""

    requires = ("lessons",)
    tables = "schema.sql"
    settings = {"sessions": "settings:SESSIONS"}
    hooks = {
        "ChatHooks": "chat_hooks:SessionChatHooks",
        "StorageHooks": "storage_hooks:SessionStorageHooks",
        "MailHooks": "mail_hooks:SessionMailHooks",
        "SecretHooks": "secret_hooks:SessionSecretHooks",
        "DeliveryHooks": "delivery_hooks:SessionDeliveryHooks",
        "ServiceHooks": "service_hooks:SessionServiceHooks",
        "KnowledgeHooks": "knowledge_hooks:SessionKnowledgeHooks",
        "CommandHooks": "command_hooks:SessionCommandHooks",
        "ViewHooks": "view_hooks:SessionViewHooks",
    }
    commands = {
        "connect": "commands.connect:command",
        "hook": "commands.hook:command",
    }
    command_summaries = {"connect": "Connect Claude Code, Codex or another agent"}
    command_traits = {
        "naming": ("connect",),
        "urgent": ("hook",),
    }
    jobs = {"retention": "jobs:RETENTION", "written": "jobs:WRITTEN", "ended": "jobs:ENDED"}
    heartbeat_sections = {"sessions": "runtime.announcements:SessionsSection"}
    setup_steps = {"connections": "setup_step:SessionSetup"}
    options = {"setup": "setup_step:options"}
    fast_commands = {"hook": "hooks.fast_entry:try_fast_hook"}
    tools = {"session": "tools.server:add_tools"}
    action_traits = {"needs_user": ("stuck_session",)}
