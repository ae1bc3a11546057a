"""Share, search and evaluate insights.

Without a subcommand, list the newest knowledge.
"""

from peer.interfaces.cli.groups import PackageGroup

group = PackageGroup(
    __name__,
    __doc__,
    examples=['peer knowledge add "The tests need Postgres 16"', "peer knowledge search postgres"],
    default="search",
)
