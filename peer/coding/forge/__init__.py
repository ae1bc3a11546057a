"""Issues and pull requests on GitHub, Gitea and Forgejo."""

from peer.home.manifest import Manifest


class Extension(Manifest):
    """The manifest of this extension."""

    requires = ("code",)
    tables = "schema.sql"
    commands = {"forge": "commands:group"}
    command_summaries = {"forge": "Turn issues on GitHub or Gitea into pull requests"}
    hooks = {
        "MergeHooks": "merge_hooks:ForgeMergeHooks",
        "TaskHooks": "task_hooks:ForgeTaskHooks",
        "ServiceHooks": "service_hooks:ForgeServiceHooks",
        "ViewHooks": "view_hooks:ForgeViewHooks",
    }
    options = {
        "do": "options:do_options",
        "task merge": "options:merge_options",
        "task plan": "options:plan_options",
    }
    jobs = {"retention": "jobs:RETENTION"}
    # Open pull requests wait for days, and must not hide that their forge is failing.
    action_traits = {"prominent": ("forge", "publication")}
