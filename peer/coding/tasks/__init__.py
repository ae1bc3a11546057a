"""Background tasks, from their submission through assignment to their results.

The submitter writes a task, its coordinator owns its state, and a worker runs one attempt. One peer
can have several of these roles. Each decision is made in one database transaction, and `worker`
runs the agents.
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
    """The manifest of this extension."""

    tables = "schema.sql"
    settings = {"methods": "settings:CUSTOM_METHODS"}
    item_kinds = {
        "task": "wire.task_messages:TaskRequest",
        "task-commits": "wire.task_messages:TaskCommits",
        "task-event": "wire.task_messages:TaskEvent",
        "task-state": "wire.task_messages:TaskState",
        "task-submit": "wire.task_messages:TaskSubmission",
    }
    commands = {
        "do": "commands.do:command",
        "task": "commands.task:group",
        "work": "commands.work:command",
        "squad skill": "commands.squad_skill:command",
    }
    command_summaries = {
        "do": "Submit a task for an agent to run in the background",
        "task": "List, control, review and merge tasks",
    }
    command_traits = {
        "common": ("do", "task"),
        "large": ("task",),
        "urgent": ("work",),
    }
    hooks = {
        "DefinitionHooks": "turns.definition:TaskDefinitionHooks",
        "DeliveryHooks": "delivery_hooks:TaskDeliveryHooks",
        "TurnHooks": "turn_hooks:TaskTurnHooks",
        "KnowledgeHooks": "knowledge_hooks:TaskKnowledgeHooks",
        "ServiceHooks": "service_hooks:TaskServiceHooks",
        "StorageHooks": "storage_hooks:TaskStorageHooks",
        "ChatHooks": "chat_hooks:TaskChatHooks",
        "GatewayHooks": "gateway_hooks:TaskGatewayHooks",
        "CommandHooks": "command_hooks:TaskCommandHooks",
        "ViewHooks": "view_hooks:TaskViewHooks",
    }
    jobs = {"sending": "jobs:SENDING", "ended": "jobs:ENDED", "retention": "jobs:RETENTION"}
    item_refusals = {
        "cancel task": "is a message about a task; stop the task with `peer task cancel ID`"
    }
    approval_kinds = {
        "generated": "approvals.results:PatternApprovals",
        "hosts": "approvals.access:HostApprovals",
        "lesson": "approvals.lessons:LessonApprovals",
        "permission": "approvals.results:PermissionApprovals",
        "plan": "approvals.results:PlanApprovals",
        "result": "approvals.results:ResultApprovals",
        "run": "dispatch.holds:HeldTasks",
    }
    item_traits = dict.fromkeys(("answered", "unscreened"), tuple(item_kinds))
    item_receivers = dict.fromkeys(item_kinds, "replication.receive:receive_task_message")
    heartbeat_sections = {
        "tasks": "heartbeat.sections:TasksSection",
        "work": "heartbeat.sections:WorkSection",
    }
    setup_steps = {"git": "setup_step:TaskSetup"}
    tools = {"turn": "tools.turn_tools:add_tools", "task": "tools.task_tools:add_tools"}
    options = {"agent add": "turns.command_options:options"}
    pages = {"tasks": "web.pages:PAGES"}
    action_traits = {
        "needs_user": ("stalled", "unaccepted"),
        "unquoted": TASK_KINDS,
        "identified": tuple(kind for kind in TASK_KINDS if kind != "unaccepted"),
    }
