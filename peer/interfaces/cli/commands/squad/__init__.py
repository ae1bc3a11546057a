"""Manage squads, whose members run each other's tasks.

Work within a squad does not need a steward's approval. If the squad has a coordinator, its work
continues while the submitter's machine is off.

A squad also has its own insights
(`peer knowledge add --squad dev TEXT`). `peer network show` lists the squads.
"""

from peer.interfaces.cli.groups import PackageGroup

group = PackageGroup(
    __name__,
    __doc__,
    examples=[
        "peer squad add dev core scout",
        "peer squad coordinator dev scout",
    ],
)
