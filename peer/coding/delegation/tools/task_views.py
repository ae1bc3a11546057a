"""The `read_tasks` tool: the report, the list of tasks, their diffs and their logs.

Every view first fetches the news from other machines, and says so if that failed. Agents and other
peers write parts of each view, so all of it is quoted.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from typing import Literal, get_args

from click import unstyle

from peer.coding.code.merging import merge as merging
from peer.coding.code.merging.diff import TaskDiff, read_task_diff, read_unmerged_diff
from peer.coding.code.results import refresh_results
from peer.coding.code.views.diff import format_diff, format_patches, summarize_diff
from peer.coding.delegation.tools.outcomes import format_sync_warning
from peer.coding.delegation.tools.task_access import TaskAccess
from peer.coding.sessions.runtime.registry import is_woken
from peer.coding.sessions.tools.mail_tools import MAX_PART_CHARS
from peer.coding.tasks.formatting.tasks import describe_task_state
from peer.coding.tasks.operations.task import get_task
from peer.coding.tasks.progress.freshness import find_record_lag
from peer.coding.tasks.progress.start import assess_start
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.syncing import sync_tasks
from peer.coding.tasks.transfer.attempt_logs import read_log_tail
from peer.coding.tasks.transfer.live_output import describe_delay, request_output
from peer.coding.tasks.views.action_kinds import get_task_id
from peer.coding.tasks.views.report import build_report
from peer.coding.tasks.views.results import list_open_results
from peer.coding.tasks.views.tasks import select_tasks, summarize_task
from peer.coding.tasks.wire.tasks import SETTLED_STATES, State
from peer.home.text import format_count, one_line
from peer.home.untrusted import UNTRUSTED_NOTICE
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.messages import format_quoted_text
from peer.interfaces.formatting.output import ID_CHARS, sanitize_text
from peer.interfaces.mcp.runner import MAX_ITEMS, check_range
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

MAX_PAGE_LINES = 600
LOG_PAGE_BYTES = 6_000
_MAX_START = 1 << 26
_MAX_HOURS = 24 * 366
_MAX_TITLE_CHARS = 100
_MAX_STATE_CHARS = 200


class TaskViewer:
    """The `read_tasks` tool of one session."""

    def __init__(self, access: TaskAccess) -> None:
        self._access = access

    def read_tasks(
        self,
        peer: Peer,
        view: Literal["report", "list", "diff", "log"] = "report",
        id: str = "",
        start: int = 0,
        hours: int = 24,
    ) -> Iterator[str]:
        """Show your user's background tasks on all machines.

        report: what happened, as overnight. diff: of task `id`, or all unmerged work. log: its
        tail.
        """
        check_range("start", start, 0, _MAX_START)
        check_range("hours", hours, 1, _MAX_HOURS)
        if id and view in ("report", "list"):
            raise UsageError(f"the {view} takes no `id`; use read_result, or the view diff or log")
        yield from format_sync_warning(sync_tasks(peer.local) or find_record_lag(peer.local))
        if is_woken(peer.local) and not id:
            yield "Only this session's tasks are shown, because your user did not start this turn."
        elif view in ("report", "list") and (status := assess_start(peer.local)).stage != "idle":
            yield status.summary
        yield UNTRUSTED_NOTICE
        if view == "log":
            yield from self._format_log(peer, id, start)
            return
        refresh_results(peer.local)
        if view == "report":
            yield from self._format_report(peer, hours, start)
        elif view == "list":
            yield from self._format_list(peer, start)
        elif id:
            yield from self._format_task_diff(peer, id, start)
        else:
            yield from self._format_unmerged_diff(peer, start)

    def _format_task_diff(self, peer: Peer, prefix: str, start: int) -> Iterator[str]:
        """Yield the diff of one task. Reading it is not the user's review."""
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
            alternative = ", with --pr for a pull request" if task.is_unmerged else ""
            yield (
                f"Your user reviews it with `peer task diff {short_id}`, then runs "
                f"`peer task {action} {short_id}`{alternative}."
            )

    def _format_unmerged_diff(self, peer: Peer, start: int) -> Iterator[str]:
        ready, blocked = merging.select_tasks(peer.local, ())
        tasks = [task for task in ready if self._access.may_read_code(peer.local, task)]
        if tasks:
            yield f"The combined change of {_join_ids(tasks)}"
            yield from _format_diff_page(read_unmerged_diff(peer.local, tasks), start)
            # Without IDs, the command would also merge the tasks that were not shown.
            merge = "peer task merge" + ("" if len(tasks) == len(ready) else f" {_join_ids(tasks)}")
            yield f"Your user reviews it with `peer task diff`, then runs `{merge}`."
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

    def _format_report(self, peer: Peer, hours: int, start: int) -> Iterator[str]:
        """Yield the user's report without the parts that any member can write."""
        report = build_report(peer.local, hours, with_changes=True)
        ids = {task.id[:ID_CHARS] for task in self._list_readable(peer)}
        ready, not_ready, done, unfinished = (
            tuple(row for row in rows if row["id"][:ID_CHARS] in ids)
            for rows in (report.ready, report.not_ready, report.done, report.open)
        )
        may_read_results = all(task.id[:ID_CHARS] in ids for task in list_open_results(peer.local))
        items = tuple(
            item
            if get_task_id(item) in ids
            or item.kind in ("more_tasks", "stalled", "unknown_progress")
            or (item.kind == "merge" and (may_read_results or not item.subject))
            or (item.kind == "unaccepted" and may_read_results)
            else replace(
                item, text=f"a notice for your user ({item.kind})", remedy="see `peer status`"
            )
            for item in report.action_items
        )
        report = replace(
            report,
            action_items=items,
            ready=ready,
            not_ready=not_ready,
            done=done,
            open=unfinished,
            events=(),
            incidents=tuple(
                row | {"tasks": readable}
                for row in report.incidents
                if (readable := [task_id for task_id in row["tasks"] if task_id[:ID_CHARS] in ids])
            ),
        )
        yield from format_page(report.lines(), start)
        yield "The commands are for your user. You have read_result and the other views."

    def _list_readable(self, peer: Peer) -> list[Task]:
        tasks = peer.home[TaskStore].list_by_state(get_args(State))
        return list(filter(partial(self._access.may_read, peer.local), tasks))

    def _format_list(self, peer: Peer, start: int) -> Iterator[str]:
        """Yield the unfinished, failed and unmerged tasks, then the others, each newest first."""
        current_ids = {task.id for task in select_tasks(peer.local, False, "", _MAX_START)}
        tasks = sorted(self._list_readable(peer), key=lambda task: task.id not in current_ids)
        end = start + MAX_ITEMS
        yield f"{format_count(len(tasks), 'task')} in all"
        for task in tasks[start:end]:
            summary = summarize_task(peer.local, task)
            state = one_line(describe_task_state(summary), _MAX_STATE_CHARS)
            place = f", in {task.options.repo}" if task.options.repo else ""
            yield from format_quoted_text(
                f"{task.id[:ID_CHARS]}  {state} ({summary.runner_with_engine}{place})\n"
                f"  {one_line(task.text or task.method, _MAX_TITLE_CHARS)}"
            )
        if len(tasks) > end:
            yield f"{len(tasks) - end} more: repeat the call with start {end}"

    def _format_log(self, peer: Peer, prefix: str, start: int) -> Iterator[str]:
        """Yield the part of a task's log that ends `start` bytes before its end."""
        stored = self._access.get_task(peer.local, prefix, with_code=True)
        task = get_task(peer.local, stored.id)
        yield f"{task.id[:ID_CHARS]}  {describe_task_state(replace(task, reason=None))}"
        if not request_output(peer.local, stored):
            yield f"This is not live yet: {describe_delay(peer.local, stored)}. Call again later."
        elif stored.options.is_remote and task.state in ("submitted", "waiting", "open"):
            yield "This is not live yet: no machine has reported that it is running the task."
        end = start + LOG_PAGE_BYTES
        folder = task.details["folder"]
        if read_log_tail(folder, 1, skip_bytes=end):
            yield f"Earlier output was cut: repeat the call with start {end}"
        if text := read_log_tail(folder, LOG_PAGE_BYTES, skip_bytes=start):
            yield from format_quoted_text(text.removesuffix("\n"))
        else:
            yield "No earlier output" if start else "This machine has no output of the task"


def format_page(lines: Iterable[str], start: int) -> Iterator[str]:
    """Quote one page of untrusted lines, and say how much follows.

    Args:
        lines: The whole text.
        start: The number of characters to skip.

    Raises:
        UsageError: The text is shorter than `start`.
    """
    text = "".join(f"{sanitize_text(unstyle(line))}\n" for line in lines)
    check_range("start", start, 0, len(text))
    page = text[start : start + MAX_PART_CHARS]
    if whole_lines := page.split("\n")[:-1]:
        page = "".join(f"{line}\n" for line in whole_lines[:MAX_PAGE_LINES])
    yield from format_quoted_text(page.removesuffix("\n"))
    if (end := start + len(page)) < len(text):
        yield f"Cut here; {len(text) - end} more characters: repeat the call with start {end}"


def _join_ids(tasks: Iterable[Task]) -> str:
    return " ".join(task.id[:ID_CHARS] for task in tasks)


def _format_diff_page(diff: TaskDiff, start: int) -> Iterator[str]:
    """Yield a page of a diff. The list of files comes first, so that no long patch hides one."""
    yield summarize_diff(diff)
    if diff.files:
        yield from format_page(
            [*format_diff(diff, with_patches=False), "", *format_patches(diff)], start
        )
