"""List, control, review and merge tasks.

`peer do` submits a task. ID may be a prefix of the task's ID.
"""

from peer.interfaces.cli.groups import PackageGroup

group = PackageGroup(
    __name__,
    __doc__,
    examples=[
        "peer task list",
        "peer task attach k3vab2c7",
        "peer task diff",
        "peer task merge",
    ],
)
