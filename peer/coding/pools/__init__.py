"""Worker pools: short-lived workers that join with one reusable token and have no cluster key."""

from peer.home.manifest import Manifest


class Extension(Manifest):
    """The manifest of this extension."""

    requires = ("code",)
    hooks = {
        "TaskHooks": "task_hooks:PoolTaskHooks",
        "ServiceHooks": "service_hooks:PoolServiceHooks",
        "ViewHooks": "view_hooks:PoolViewHooks",
    }
    jobs = {"processed": "jobs:PROCESSED", "sending": "jobs:SENDING"}
    options = {"run": "run_options:options", "member invite": "invite_options:options"}
    worker_items = {
        "task-event": "worker_items:is_report",
        "task-commits": "worker_items:is_transfer",
    }
