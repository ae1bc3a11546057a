"""Share, search and evaluate insights.

Without a subcommand, list the topics.
"""

from peer.interfaces.cli.groups import PackageGroup

group = PackageGroup(
    __name__,
    __doc__,
    examples=['peer knowledge add "The tests need Postgres 16"', "peer knowledge search postgres"],
    default="list",
    main_module="insights",
)
