"""Let the views and commands of tasks inspect the commits of results."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from peer.coding.tasks.policy.hooks import ResultHooks
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from soma_protocol.errors import SomaError

if TYPE_CHECKING:
    from peer.coding.tasks.policy.acceptance import Finding
    from peer.coding.tasks.storage.rows import Task
    from peer.home.local_peer import LocalPeer
    from peer.home.text import Row


class CodeResultHooks(ResultHooks):
    """Compares the commits of results with the user's repository."""

    runs_repository_tasks = True

    def refresh(self, peer: LocalPeer, *, may_move: bool = True) -> None:
        """Make the merge state and the `peer/` branches follow git."""
        if not peer.home[MergeQueueStore].list_all():
            return
        from peer.coding.code.merging.stamps import has_stale_queue

        if has_stale_queue(peer):
            from peer.coding.code.merging.refresh import refresh_queues

            refresh_queues(peer, may_move=may_move)

    def check_deletion(self, peer: LocalPeer, task: Task) -> None:
        """Raise SomaError if the working directory has files that are in no commit."""
        from peer.coding.code.workspace.leftovers import check_working_directory

        check_working_directory(peer, task)

    def offer_results(self, peer: LocalPeer, tasks: Sequence[Task]) -> None:
        """Bring the tasks' commits into the `peer/` branches of the user's repositories."""
        for queue_id in {task.code.queue for task in tasks if task.code.landed}:
            from peer.coding.code.merging.peer_branch import update_user_branch

            with suppress(OSError):  # The branch is only a convenience.
                update_user_branch(peer, peer.home[MergeQueueStore].get(queue_id))

    def filter_gated_paths(self, paths: Sequence[str]) -> list[str]:
        """Return the files that run by themselves."""
        from peer.coding.code.merging.self_running import classify_name

        return list(filter(classify_name, paths))

    def list_findings(self, peer: LocalPeer, tasks: Sequence[Task]) -> list[Finding]:
        """Return the findings of the gate."""
        from peer.coding.code.merging.gate import list_findings

        return list_findings(peer, tasks)

    def measure_changes(self, peer: LocalPeer, tasks: Sequence[Task]) -> dict[str, Row]:
        """Count the changed files and lines, and record the gate's findings."""
        from peer.coding.code.merging.diff import read_task_diff

        rows: dict[str, Row] = {}
        for task in tasks:
            with suppress(SomaError):  # A report is needed even if a repository is unusable.
                self.list_findings(peer, [task])
                files = read_task_diff(peer, task, with_patches=False).files
                rows[task.id] = {
                    "files": len(files),
                    "added": sum(file.added for file in files),
                    "removed": sum(file.removed for file in files),
                }
        return rows

    def get_review_details(self, peer: LocalPeer, task: Task) -> Row:
        """Return the commit `messages`."""
        if peer.home[MergeQueueStore].find(task.code.queue) is None:
            return {}
        from peer.coding.code.merging.commit_message import list_commit_messages

        messages = []
        with suppress(SomaError):  # The commits may not have arrived.
            messages = [message.to_json() for message in list_commit_messages(peer, task)]
        return {"messages": messages}
