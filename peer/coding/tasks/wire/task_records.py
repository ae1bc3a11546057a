"""The parts of a task's record that describe its repository and its commits.

A coordinator sends them to the task's submitter and workers, and each peer stores them as JSON. A
hash in a record is only a claim until the commit has been received and verified.
"""

from __future__ import annotations

from typing import Annotated, Literal

from soma_protocol import limits
from soma_protocol.records import record
from soma_protocol.wire import AddressText, AtMost, Between, Count, ItemId, Line, Matches, Text

MAX_FAILED_WORK = 6
MAX_LANDED_COMMITS = 64  # Per task: its first commit and its follow-ups.
MAX_CONFIG_ENTRIES = 64
MAX_CHECK_MINUTES = 720

Commit = Annotated[str, Matches(r"[0-9a-f]{40}|[0-9a-f]{64}", 64)]
Baseline = Literal["pending", "passed", "failed", "skipped"]


@record(kw_only=True)
class RepositoryConfig:
    """The content of a repository's `.peer.toml`, or the commands that were detected instead.

    Attributes:
        setup: The shell command that prepares a checkout for attempts and checks.
        check: The shell command that must succeed on every commit of the integration branch.
        copy: The ignored files to copy into each checkout, relative to the top of the repository.
        hosts: The hosts that the commands ask to reach.
        ports: The local TCP ports that the commands ask to reach.
        timeout: The time limit for one run of setup and the checks together, in minutes.
        detected: The tools, such as `npm`, whose commands were detected. The file cannot set it.
    """

    setup: Text = ""
    check: Text = ""
    copy: Annotated[tuple[Line, ...], AtMost(MAX_CONFIG_ENTRIES)] = ()
    hosts: Annotated[tuple[Line, ...], AtMost(MAX_CONFIG_ENTRIES)] = ()
    ports: Annotated[
        tuple[Annotated[int, Between(1, 65_535)], ...], AtMost(MAX_CONFIG_ENTRIES)
    ] = ()
    timeout: Annotated[int, Between(1, MAX_CHECK_MINUTES)] = 60
    detected: Annotated[tuple[Line, ...], AtMost(MAX_CONFIG_ENTRIES)] = ()


@record(kw_only=True)
class MergeQueueState:
    """The integration branch of one submitter, repository and target branch on one coordinator.

    Attributes:
        id: Identifies that combination.
        repository: Identifies the repository among those of the submitter.
        target: The name of the user's branch.
        root: The user's commit at which the integration branch starts.
        tip: The latest commit of the integration branch.
        revision: Raised by the coordinator with every change. A replica keeps the highest.
        baseline: The result of setup and the repository's check on `root`.
        config: The `.peer.toml` of `root`.
        scope: The repository as `Insight.repository` names it, or None if it has no identifier.
        project: The name under which the cost of its tasks is reported.
        snapshot: The first `root`, if the queue belongs to one submission of uncommitted changes.
            Each `root` is then a child of the user's commit, and `config` is that of its parent.
        clone: A commit that holds the tags, base branches, submodules and Git LFS content of the
            user's commit, or None if checkouts get none.
        pull_request: The id of its first task, if the queue holds the work of one pull request.
            `target` and `root` are then a branch and a commit of the user's remote.
    """

    id: ItemId
    repository: ItemId
    target: Line
    root: Commit
    tip: Commit
    revision: Count = 0
    baseline: Baseline = "pending"
    config: RepositoryConfig = RepositoryConfig()
    scope: Line | None = None
    project: Line | None = None
    snapshot: Commit | None = None
    clone: Commit | None = None
    pull_request: ItemId | None = None

    @property
    def partition(self) -> str | None:
        """The value that separates it from the shared queue of `target`, or None for that queue."""
        return self.pull_request or self.snapshot

    @property
    def submitted_commits(self) -> tuple[str, ...]:
        """The commits that come from the submitter: `root`, and `clone` if there is one."""
        return (self.root, self.clone) if self.clone else (self.root,)

    @property
    def initial_baseline(self) -> Baseline:
        """The baseline of a new `root`. Unfinished work often fails its tests, so it has none."""
        return "skipped" if self.snapshot else "pending"


@record(kw_only=True)
class TaskCode:
    """The commits of a task. A task without a repository has only the defaults.

    Attributes:
        queue: The id of its merge queue.
        base: The commit on which the current attempt started.
        saved: Its latest work that has not landed, as a commit whose only parent is the base on
            which that work was done.
        landed: Its commits on the integration branch, oldest first.
        merged: Whether the user's branch has those commits.
        authors: The peers that wrote the unmerged commits in `base`, and its saved work.
        has_agent_commits: Whether an agent created the task of one of those commits.
        needs_baseline: Whether it must wait until its commands have been tried without an agent.
        is_withdrawn: Whether `saved` had landed, and has to land again on a rebuilt branch.
        formerly_landed: Its commits before that rebuild, which the user can merge meanwhile.
        parent: The tip of the branch before its first commit landed.
        first_revision: The queue's `revision` when its first commit landed, or 0 if the branch was
            started again without it. This orders the commits of different tasks.
        last_revision: The same for the last commit that was checked together with its own.
        conflicts: The number of conflicts since it last landed or was retried.
        failed_checks: The same for failed checks.
        failed_work: The fingerprints of the latest versions of its work that have failed a check.
    """

    queue: ItemId | None = None
    base: Commit | None = None
    saved: Commit | None = None
    landed: Annotated[tuple[Commit, ...], AtMost(MAX_LANDED_COMMITS)] = ()
    merged: bool = False
    authors: Annotated[tuple[AddressText, ...], AtMost(limits.held_tasks_max)] = ()
    has_agent_commits: bool = False
    needs_baseline: bool = False
    is_withdrawn: bool = False
    formerly_landed: Annotated[tuple[Commit, ...], AtMost(MAX_LANDED_COMMITS)] = ()
    parent: Commit | None = None
    first_revision: Count = 0
    last_revision: Count = 0
    conflicts: Count = 0
    failed_checks: Count = 0
    failed_work: Annotated[tuple[Line, ...], AtMost(MAX_FAILED_WORK)] = ()
