"""Issues and pull requests on GitHub, Gitea and Forgejo."""

from peer.kernel.manifest import Manifest


class Extension(Manifest):
    """The manifest of this extension."""

    requires = ("code",)
    tables = "schema.sql"
    commands = {"forge": "commands:group"}
    command_summaries = {"forge": "Turn issues on GitHub or Gitea into pull requests"}
    hooks = {"ServiceHooks": "service_hooks:ForgeServiceHooks"}
