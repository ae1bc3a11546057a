"""The result of merging or publishing tasks."""

from __future__ import annotations

from peer.coding.code.merging.errors import QueueFailure
from peer.engines.omissions import Omission
from peer.home.text import JsonModel
from soma_protocol.records import record


@record
class Publication(JsonModel):
    """A branch that holds tasks on a remote, and its pull request.

    Attributes:
        tasks: The IDs of its tasks.
        url: The pull request's web page, or None if the user has to open it.
        remote: The remote that has the branch.
        branch: The branch's name.
        base: The base branch, as `REMOTE/NAME`.
        is_new: Whether the pull request has just been opened.
        is_changed: Whether commits have just been pushed.
        omitted_commits: The number of the user's own commits that the base and a new branch lack.
    """

    tasks: tuple[str, ...]
    url: str | None
    remote: str
    branch: str
    base: str
    is_new: bool
    is_changed: bool
    omitted_commits: int


@record
class MergeOutcome(JsonModel):
    """The result of merging tasks.

    Attributes:
        merged: The IDs of the tasks that were merged, in that order, without any published ones.
        commit: The last new commit, or None if there is none.
        branches: The user's branches that were moved, each as `NAME in DIRECTORY`.
        pull_requests: The pull requests that got the tasks instead.
        skipped: The IDs of the done tasks that were left out, because they depend on a task that
            is being worked on again.
        checked_by: The other coordinators whose reports of passed checks were not verified here.
        working_trees: The directories whose files were changed without a commit.
        is_failing: Whether a check fails in one of them, as it did without the tasks.
        failures: The tasks that could not be merged, by branch.
        changed_tests: The existing tests and other files of the check that the tasks changed.
        omissions: The hooks, CI steps and parts that were not run, and the files in no commit.
        images: The image files that the tasks added, changed or deleted.
    """

    merged: tuple[str, ...]
    commit: str | None
    branches: tuple[str, ...]
    pull_requests: tuple[Publication, ...]
    skipped: tuple[str, ...]
    checked_by: tuple[str, ...]
    working_trees: tuple[str, ...] = ()
    is_failing: bool = False
    failures: tuple[QueueFailure, ...] = ()
    changed_tests: tuple[str, ...] = ()
    omissions: tuple[Omission, ...] = ()
    images: tuple[str, ...] = ()

    @property
    def delivered(self) -> tuple[str, ...]:
        """The IDs of the tasks that were merged or published."""
        return (*self.merged, *(id for request in self.pull_requests for id in request.tasks))

    def describe_targets(self) -> str:
        """Name the branches and the working trees that were changed."""
        trees = [f"your uncommitted changes in {path}" for path in self.working_trees]
        warning = "; the check fails there, as it did before" if self.is_failing else ""
        return " and ".join([*self.branches, *trees]) + warning
