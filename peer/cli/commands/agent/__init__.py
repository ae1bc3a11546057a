"""Show the agent programs, their open sessions and their skills."""

from peer.cli.groups import PackageGroup

group = PackageGroup(__name__, __doc__, examples=["peer agent list", "peer agent sessions"])
