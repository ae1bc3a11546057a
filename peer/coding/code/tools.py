"""The view `diff` of a session's tool `read_tasks`. Reading it is not the user's review."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from peer.coding.code.merging.diff import TaskDiff, read_task_diff, read_unmerged_diff
from peer.coding.code.merging.merge import select_tasks
from peer.coding.code.views.diff import format_diff, format_patches, summarize_diff
from peer.coding.delegation.tools.task_access import TaskAccess
from peer.coding.delegation.tools.task_views import TaskViewer, format_page
from peer.coding.tasks.formatting.tasks import describe_task_state
from peer.coding.tasks.hooks import can_open_pull_requests
from peer.coding.tasks.operations.task import get_task
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.tasks import SETTLED_STATES
from peer.home.text import format_count
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.output import ID_CHARS
from peer.interfaces.mcp.toolbox import Toolbox
from soma_protocol.records import replace


def add_tools(toolbox: Toolbox) -> None:
    """Replace `read_tasks` by a version that shows diffs."""
    toolbox.add(DiffViewer(toolbox[TaskAccess]).read_tasks)


class DiffViewer(TaskViewer):
    """The `read_tasks` tool of one session, with its diffs."""

    def format_changes(self, peer: Peer, prefix: str, start: int) -> Iterable[str]:
        """Return the diff of one task, or without a prefix that of all unmerged work."""
        if prefix:
            return self._format_task_diff(peer, prefix, start)
        return self._format_unmerged_diff(peer, start)

    def _format_task_diff(self, peer: Peer, prefix: str, start: int) -> Iterator[str]:
        task = get_task(peer.local, self._access.get_task(peer.local, prefix, with_code=True).id)
        short_id = task.id[:ID_CHARS]
        yield f"{short_id}  {describe_task_state(replace(task, reason=None))}"
        if task.state not in SETTLED_STATES:
            yield "The diff has only the work that was saved and has reached this machine."
        yield from _format_diff_page(
            read_task_diff(peer.local, peer.home[TaskStore].get(task.id)), start
        )
        if task.handoff == "open":
            yield f"Your user takes it back with `{task.merge_command}`."
        elif (task.is_unmerged and not task.pull_request) or task.state == "review":
            action = "merge" if task.is_unmerged else "accept"
            has_choice = task.is_unmerged and can_open_pull_requests()
            alternative = ", with --pr for a pull request" if has_choice else ""
            yield (
                f"Your user reviews it with `peer task diff {short_id}`, then runs "
                f"`peer task {action} {short_id}`{alternative}."
            )

    def _format_unmerged_diff(self, peer: Peer, start: int) -> Iterator[str]:
        ready, blocked = select_tasks(peer.local, ())
        tasks = [task for task in ready if self._access.may_read_code(peer.local, task)]
        if tasks:
            yield f"The combined change of {_join_ids(tasks)}"
            yield from _format_diff_page(read_unmerged_diff(peer.local, tasks), start)
            # Without IDs, the command would also merge the tasks that were not shown.
            merge = "peer task merge" + ("" if len(tasks) == len(ready) else f" {_join_ids(tasks)}")
            yield f"Your user reviews it with `peer task diff`, then runs `{merge}`."
            if can_open_pull_requests():
                yield "With --pr, that opens a pull request instead."
        else:
            yield "No task within this session's reach is ready to merge."
        if count := len(ready) - len(tasks):
            yield (
                f"Left out: {format_count(count, 'task')} of other directories or sessions, which "
                "`peer task diff` shows to your user."
            )
        stopped = peer.home[TaskStore].list_by_state(("review", "reviewing", "merging"))
        if pending := [
            task
            for task in (*blocked, *stopped)
            if task.code.queue and self._access.may_read_code(peer.local, task)
        ]:
            yield f"Left out as not ready to merge: {_join_ids(pending)}; pass an `id`."


def _join_ids(tasks: Iterable[Task]) -> str:
    return " ".join(task.id[:ID_CHARS] for task in tasks)


def _format_diff_page(diff: TaskDiff, start: int) -> Iterator[str]:
    """Yield a page of a diff. The list of files comes first, so that no long patch hides one."""
    yield summarize_diff(diff)
    if diff.files:
        yield from format_page(
            [*format_diff(diff, with_patches=False), "", *format_patches(diff)], start
        )
