"""Issues and pull requests on GitHub, Gitea and Forgejo."""

from peer.kernel.manifest import Manifest


class Extension(Manifest):
    """The manifest of this extension."""

    requires = ("code",)
    tables = "schema.sql"
    commands = {"forge": "commands:group"}
    hooks = {"ServiceHooks": "service_hooks:ForgeServiceHooks"}
