"""Turn issues on GitHub, Gitea or Forgejo into pull requests.

One machine that stays on holds the token and watches a repository. Each labelled issue becomes a
task, and its result a pull request. `peer do --issue NUMBER` submits a single issue.
"""

from peer.interfaces.cli.groups import PackageGroup

group = PackageGroup(
    __name__,
    __doc__,
    name="forge",
    examples=["peer forge watch --label peer --squad dev", "peer forge status"],
    default="status",
)
