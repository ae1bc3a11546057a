"""Decide what a connected agent may do without a permission prompt.

Any peer can write to a connected agent, so a model may be talked into using every ability that is
pre-approved. Only the MCP tools that read or exchange text are pre-approved, each by name. No shell
command
is: a prefix rule such as `Bash(peer send:*)` also allows `--attach`, `--file` and `--home`. No
directory is made writable: the peer's settings name commands that run outside any sandbox.
"""

PRE_APPROVED_TOOLS = (
    "read_inbox",
    "read_message",
    "read_result",
    "read_tasks",
    "reply",
    "send_message",
    "share_insight",
    "rate_insight",
    "recall",
    "status",
)
# These start or redirect work.
PROMPTED_TOOLS = ("add_task", "submit_plan", "hand_off", "update_task")
