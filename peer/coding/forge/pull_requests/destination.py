"""Find the remote and the forge of a pull request, and read and push its branch."""

from __future__ import annotations

from peer.coding.forge.clients.connection import require_write_access
from peer.coding.forge.clients.errors import RefusedError
from peer.coding.forge.clients.interface import Forge
from peer.coding.forge.clients.records import PullRequest
from peer.coding.forge.clients.tokens import find_token
from peer.coding.forge.pull_requests.remote_base import (
    choose_remote,
    fetch_base,
    fetch_branch,
    find_forge,
    open_remote,
)
from peer.coding.forge.storage.pull_requests import PullRequestRow
from peer.coding.tasks.git.command import GitError
from peer.coding.tasks.lifecycle.merge_records import get_target
from peer.coding.tasks.repository.locations import locate_repository
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from soma_protocol.errors import SomaError, UsageError

_MAX_REASON_CHARS = 300


class Destination:
    """The place to which one pull request goes. Opening it writes nothing there.

    Attributes:
        repository: The user's clone.
        forge: The repository that gets the request, or None on an unknown host.
        token: The forge's token, or "".
        base: The base branch, as just fetched.
    """

    def __init__(
        self,
        peer: LocalPeer,
        task: Task,
        row: PullRequestRow | None,
        into: str = "",
        forge: Forge | None = None,
    ) -> None:
        """Check the token and the right to push, and fetch the base branch.

        Args:
            peer: The local peer.
            task: One of the request's tasks.
            row: The request, if the task has one. Once it is open, it keeps its remote and base.
            into: The base branch that the user has asked for, or "".
            forge: The forge, if the caller has opened it.

        Raises:
            UsageError: The remotes or `into` are unusable.
            SomaError: The remote or the forge has failed or has refused the token.
        """
        self._peer = peer
        self._home = peer.folder or ""
        queue = peer.home[MergeQueueStore].get(task.code.queue)
        self.repository = locate_repository(peer, queue)
        local = get_target(peer, task)
        submitted_base = local if queue.state.pull_request else ""
        base = row.base if row else submitted_base
        is_fixed = queue.state.pull_request or (row and row.state != "pending")
        if is_fixed and into not in ("", base):
            raise UsageError(f"the pull request keeps its base branch {base}", "remove --into")
        is_pushed = row and row.state != "pending"
        remote = row.remote if row and is_pushed else choose_remote(self.repository, local)
        url = self.repository.open_as_user().run("remote", "get-url", "--", remote)
        self.forge = forge or find_forge(peer, url)
        if self.forge:
            require_write_access(self.forge)
        if row and row.number and (self.forge is None or self.forge.location.url != row.repository):
            raise UsageError(
                f"{remote} no longer leads to the repository of {row.url}",
                f"run `git remote set-url {remote} {row.repository}`",
            )
        self.token = find_token(self.forge.location, self._home) if self.forge else ""
        self.base = fetch_base(peer, self.repository.path, into or base, local=local, remote=remote)

    def create_row(self, branch: str) -> PullRequestRow:
        """Return the row of a branch that has no commits yet, without storing it."""
        remote, base, _ = self.base
        return PullRequestRow(branch, "", self.repository.path, remote, base, {})

    def find_pull_request(self, row: PullRequestRow) -> PullRequest | None:
        """Ask the forge for a branch's request, whose number a crash may have kept from the row.

        Raises:
            RefusedError: A stranger has opened one, and could rewrite, retarget or close it.
        """
        if self.forge is None:
            return None
        if row.number:
            return self.forge.get_pull_request(row.number)
        request = self.forge.find_pull_request(row.branch)
        if request is None or request.author == self.forge.get_account():
            return request
        if request.state == "merged" or (request.author and self.forge.can_write(request.author)):
            return request
        if request.state == "open":
            raise RefusedError(
                f"an account without write access has opened #{request.number} from {row.branch}",
                "close that pull request",
            )
        return None

    def fetch_head(self, row: PullRequestRow) -> str:
        """Fetch a request's branch and return its commit, or "" if the remote lacks it.

        Raises:
            SomaError: The remote cannot be read, or someone else has created the branch.
        """
        ref = f"refs/heads/{row.branch}"
        with open_remote(self._peer, self.repository, self.base.remote) as git:
            if ref not in git.run("ls-remote", "--", self.base.remote, ref).split():
                return ""
        head = fetch_branch(self._peer, self.repository, self.base.remote, row.branch)
        is_ours = row.head and git.query("merge-base", row.head, head) == row.head
        if row.state == "pending" and not is_ours:  # Other peers can predict the name.
            raise SomaError(
                f"{self.base.remote} already has a branch {row.branch} with other commits",
                "inspect and delete it",
            )
        return head

    def push(self, row: PullRequestRow, commit: str) -> None:
        """Create or fast-forward a request's branch, or raise SomaError."""
        options = ("--porcelain", "--no-follow-tags", "--recurse-submodules=no")
        refspec = f"{commit}:refs/heads/{row.branch}"
        with open_remote(self._peer, self.repository, self.base.remote) as git:
            try:
                report = git.run("push", *options, "--", self.base.remote, refspec, max_status=1)
                reason = _find_refusal(report, refspec)
            except GitError as error:
                reason = str(error)
        if not reason:
            return
        raise SomaError(
            f"cannot push {row.branch} to {self.base.remote}: {reason}",
            "check that you may push there, then run `peer task merge --pr`",
        )


def _find_refusal(report: str, refspec: str) -> str:
    """Return the reason why `git push --porcelain` has not updated a ref, or "" if it has."""
    results = [line.split("\t") for line in report.split("\n") if refspec in line]
    if not results:
        return "the remote did not confirm the push"
    refusals = [fields[-1] for fields in results if fields[0] not in (" ", "*", "=")]
    return one_line(" ".join(refusals), _MAX_REASON_CHARS)
