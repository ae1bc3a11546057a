"""The coding tools: background tasks on repositories, and the sessions of agent programs.

The core reaches this package only through the manifest below, so deleting the directory leaves a
whole product. `hooks`, `jobs` and `tools` answer the core's calls. The other packages are the
parts, which call each other directly and cannot be removed one by one.
"""

from peer.home.manifest import Manifest

# The kinds of action items that are about one task, whose short ID is their subject.
TASK_KINDS = (
    "draft",
    "failed_baseline",
    "failed_task",
    "review",
    "task_question",
    "unaccepted",
)


class Extension(Manifest):
    """The manifest of the coding tools."""

    tables = "schema.sql"
    settings = {
        "sessions": "sessions.settings:SESSIONS",
        "methods": "tasks.settings:CUSTOM_METHODS",
    }
    hooks = {
        "ChatHooks": "hooks.chat:CodingChatHooks",
        "CommandHooks": "hooks.commands:CodingCommandHooks",
        "DeliveryHooks": "hooks.delivery:CodingDeliveryHooks",
        "GatewayHooks": "hooks.gateway:CodingGatewayHooks",
        "KnowledgeHooks": "hooks.knowledge:CodingKnowledgeHooks",
        "MailHooks": "hooks.mail:CodingMailHooks",
        "SecretHooks": "hooks.secrets:CodingSecretHooks",
        "ServiceHooks": "hooks.service:CodingServiceHooks",
        "StorageHooks": "hooks.storage:CodingStorageHooks",
        "TurnHooks": "hooks.turns:CodingTurnHooks",
        "ViewHooks": "hooks.views:CodingViewHooks",
        "WorkKind": "hooks.board:TaskKind",
    }
    jobs = {
        "processed": "jobs:PROCESSED",
        "sending": "jobs:SENDING",
        "retention": "jobs:RETENTION",
        "written": "jobs:WRITTEN",
        "ended": "jobs:ENDED",
    }
    setup_steps = {"connections": "sessions.setup_step:SessionSetup"}

    item_kinds = {
        "task": "tasks.wire.task_messages:TaskRequest",
        "task-commits": "tasks.wire.task_messages:TaskCommits",
        "task-event": "tasks.wire.task_messages:TaskEvent",
        "task-state": "tasks.wire.task_messages:TaskState",
        "task-submit": "tasks.wire.task_messages:TaskSubmission",
    }
    item_traits = dict.fromkeys(("answered", "unscreened"), tuple(item_kinds))
    item_receivers = dict.fromkeys(item_kinds, "tasks.replication.receive:receive_task_message")
    item_refusals = {
        "cancel task": "is a message about a task; stop the task with `peer task cancel ID`"
    }
    worker_items = {
        "task-event": "pools.worker_items:is_report",
        "task-commits": "pools.worker_items:is_transfer",
    }
    heartbeat_sections = {
        "sessions": "sessions.runtime.announcements:SessionsSection",
        "tasks": "tasks.heartbeat.sections:TasksSection",
        "work": "tasks.heartbeat.sections:WorkSection",
    }
    approval_kinds = {
        "generated": "tasks.approvals.results:PatternApprovals",
        "hosts": "tasks.approvals.access:HostApprovals",
        "lesson": "tasks.approvals.lessons:LessonApprovals",
        "permission": "tasks.approvals.results:PermissionApprovals",
        "plan": "tasks.approvals.results:PlanApprovals",
        "result": "tasks.approvals.results:ResultApprovals",
        "run": "tasks.dispatch.holds:HeldTasks",
    }

    operations = (
        "lessons.operations",
        "sessions.operations",
        "tasks.operations",
        "code.operations",
        "forge.operations",
    )
    commands = {
        "connect": "sessions.commands.connect:command",
        "do": "tasks.commands.do:command",
        "forge": "forge.commands:group",
        "handoff": "handoff.commands:group",
        "hook": "sessions.commands.hook:command",
        "squad skill": "tasks.commands.squad_skill:command",
        "task": "tasks.commands.task:group",
        "task fetch": "code.commands.merge:fetch",
        "task init": "code.commands.init:initialize",
        "task merge": "code.commands.merge:merge",
        "task rebase": "code.commands.merge:rebase",
        "work": "tasks.commands.work:command",
    }
    command_summaries = {
        "connect": "Connect Claude Code, Codex or another agent",
        "do": "Submit a task for an agent to run in the background",
        "task": "List, control, review and merge tasks",
        "forge": "Turn issues on GitHub or Gitea into pull requests",
        "handoff": "Continue a session elsewhere, and take it back",
    }
    command_traits = {
        "common": ("do", "task"),
        "large": ("task",),
        "naming": ("connect",),
        "urgent": ("hook", "work"),
    }
    fast_commands = {"hook": "sessions.hooks.fast_entry:try_fast_hook"}
    options = {
        "agent add": "tasks.turns.command_options:options",
        "member invite": "pools.invite_options:options",
        "run": "pools.run_options:options",
        "setup": "sessions.setup_step:options",
    }
    tools = {
        "session": "tools:add_session_tools",
        "task": "tools:add_task_tools",
        "turn": "tasks.tools.turn_tools:add_tools",
    }
    pages = {"tasks": "tasks.web.pages:PAGES", "code": "code.web.pages:PAGES"}
    action_traits = {
        "identified": tuple(kind for kind in TASK_KINDS if kind != "unaccepted"),
        "needs_user": ("merge", "stalled", "stranded_tasks", "stuck_session", "unaccepted"),
        # Open pull requests wait for days, and must not hide that their forge is failing.
        "prominent": ("forge", "publication"),
        "unquoted": TASK_KINDS,
    }
