"""Tasks that change a repository: checkouts, checks, the merge queue, the gate and the merge."""

from peer.home.manifest import Manifest


class Extension(Manifest):
    """The manifest of this extension."""

    requires = ("delegation", "tasks")
    commands = {
        "task fetch": "commands.merge:fetch",
        "task init": "commands.init:initialize",
        "task merge": "commands.merge:merge",
        "task rebase": "commands.merge:rebase",
    }
    hooks = {
        "AttemptHooks": "attempt_hooks:CodeAttemptHooks",
        "ResultHooks": "result_hooks:CodeResultHooks",
        "ServiceHooks": "service_hooks:CodeServiceHooks",
        "ViewHooks": "view_hooks:CodeViewHooks",
    }
    tools = {"session": "tools:add_tools"}
    pages = {"code": "web.pages:PAGES"}
    action_traits = {"needs_user": ("merge", "stranded_tasks")}
