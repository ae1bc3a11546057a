"""The Python API for reviewing the code of tasks and merging it into the user's branch."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from peer.extensions.tasks.api import Tasks
from peer.extensions.tasks.storage.store import TaskStore
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.extensions.code.merging.commit_message import MessageOptions
    from peer.extensions.code.merging.diff import TaskDiff
    from peer.extensions.code.merging.errors import QueueFailure
    from peer.extensions.code.merging.outcome import MergeOutcome
    from peer.extensions.code.merging.results import FetchResult
    from peer.extensions.tasks.views.models import TaskSummary
    from peer.interfaces.api.peer import Peer


class Code:
    """Reviews the code of a peer's tasks, and merges it into the user's branch."""

    def __init__(self, peer: Peer) -> None:
        self.peer = peer

    def fetch(self, task: str, into: str | None = None, branch: str | None = None) -> FetchResult:
        """Copy a task's result: its git branch to a repository, or its files to a directory.

        Args:
            task: The task's id or a prefix of it.
            into: The destination. By default, a branch stays in the repository where it was
                created, and files go to the current directory.
            branch: The name to give the fetched branch.

        Raises:
            NotFoundError: The task is unknown, or has produced neither files nor commits.
            UsageError: A target file or branch already exists.
        """
        from peer.extensions.code.merging.results import fetch_result

        return fetch_result(self.peer.local, task, into, branch)

    def task_diff(
        self, id: str = "", *, is_review: bool = True, path: str = "", into: str = ""
    ) -> TaskDiff:
        """Return the change of one task, or without `id` all that `merge_tasks` would merge.

        Paths and patches are untrusted text; escape them before you display them.

        Args:
            id: The id of a task, or a prefix.
            is_review: Make `merge_tasks` refuse these tasks if they change after this call.
            path: Return only this file of the task, commit by commit, even if it is large.
            into: Show what merging the task, or all tasks, into this branch would change.

        Raises:
            NotFoundError: The task is unknown, has no repository or has not started.
        """
        from peer.extensions.code.merging import diff, merge
        from peer.extensions.code.merging.commit_message import list_commit_messages

        if path and not id:
            raise UsageError("--path shows a file of one task; add the task's ID")
        if path:
            return diff.read_file_diff(self.peer.local, self.peer.home[TaskStore].get(id), path)
        if id and not into:
            change = diff.read_task_diff(
                self.peer.local, self.peer.home[TaskStore].get(id), is_review=is_review
            )
        else:
            Tasks(self.peer).refresh_results()
            tasks, _ = merge.select_tasks(self.peer.local, [id] if id else [], into)
            change = diff.read_unmerged_diff(self.peer.local, tasks, into=into, is_review=is_review)
        shown = map(self.peer.home[TaskStore].get, change.tasks)
        messages = (
            message for task in shown for message in list_commit_messages(self.peer.local, task)
        )
        return replace(change, messages=tuple(messages))

    def merge_tasks(
        self,
        ids: Sequence[str] = (),
        *,
        into: str = "",
        pull_request: bool = False,
        recheck: bool = True,
        reviewed: Mapping[str, Sequence[str]] | None = None,
        messages: MessageOptions | None = None,
        log: Callable[[str], None] = lambda line: None,
    ) -> MergeOutcome:
        """Replay done tasks onto the user's branch, as commits of the user, after checking them.

        A task that continues changes that are still uncommitted changes only the working tree.

        Args:
            ids: The ids of tasks, or prefixes. Their predecessors are merged too. By default, all
                done tasks are merged, or only those of the current repository if it has tasks.
            into: The branch to merge into, instead of the tasks' own. Without `ids`, only the tasks
                of the current directory's repository are merged.
            pull_request: Open or update a pull request instead. `into` is then a remote's branch.
            recheck: Repeat the checks that another coordinator reports as passed.
            reviewed: The commits that the user has reviewed, by task id, for every task to merge.
                By default, the latest `task_diff` of each task applies.
            messages: Whether to edit the commit messages, sign them off and run the hook.
            log: Receives progress messages.

        Raises:
            SomaError: A task conflicts, fails a check, would overwrite a file or has changed since
                its review. If another branch was merged or has failed too, the outcome's `failures`
                have the errors instead.
            UsageError: A task is not done, or its repository is unusable.
        """
        from peer.extensions.code.merging.commit_message import MessageOptions
        from peer.extensions.code.merging.merge import get_publisher, merge_tasks

        deliver = get_publisher() if pull_request else merge_tasks
        outcome = deliver(
            self.peer.local,
            ids,
            into=into,
            recheck=recheck,
            reviewed=reviewed,
            messages=messages or MessageOptions(),
            log=log,
        )
        Tasks(self.peer).start_worker_for(())
        return outcome

    def rebase_tasks(
        self,
        id: str = "",
        *,
        into: str = "",
        failures: list[QueueFailure] | None = None,
        log: Callable[[str], None] = lambda line: None,
    ) -> list[TaskSummary]:
        """Rebuild unmerged tasks on the user's latest commit; their agents resolve any conflict.

        Args:
            id: The id of a task, to rebuild only the tasks of its branch and coordinator. A task
                that started from uncommitted changes must be named, and gets the working tree.
            into: The branch on which they are rebuilt, and to which they belong from then on.
            failures: Receives the queues that cannot be rebuilt, instead of an error being raised.
            log: Receives notes about uncommitted changes.

        Returns:
            One task of each merge queue that is being rebuilt.

        Raises:
            UsageError: The branch is gone, or its repository is unusable.
        """
        from peer.extensions.code.merging.rebase import rebase_queues

        return Tasks(self.peer).start_worker_for(
            rebase_queues(self.peer.local, id, log, into=into, failures=failures)
        )
