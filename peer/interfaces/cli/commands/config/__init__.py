"""Show and change the settings and the schedule of a peer.

The order of precedence is: command-line options, the environment, settings.toml, defaults.
"""

from peer.interfaces.cli.groups import PackageGroup

group = PackageGroup(
    __name__,
    __doc__,
    examples=[
        "peer config show",
        "peer config set run.poll_s 5",
        "peer config schedule 10m",
    ],
)
