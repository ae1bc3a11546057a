"""Continue an agent's session on another machine or with another agent.

`peer handoff [PEER] [TEXT] [--engine E]` is short for `peer handoff start`, whose help lists all
options. It sends your conversation and your uncommitted files to a background task.
"""

from peer.interfaces.cli.groups import PackageGroup

group = PackageGroup(
    __name__,
    __doc__,
    name="handoff",
    examples=["peer handoff", 'peer handoff scout "finish the tests" --engine codex'],
    default="start",
    default_takes_arguments=True,
)
