"""`peer task recover`: get the tasks of a lost or restored machine back."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

import click

from peer.extensions.tasks.commands.task import group
from peer.extensions.tasks.replication import recovery
from peer.extensions.tasks.replication.lost_tasks import LostTask, list_lost_tasks
from peer.extensions.tasks.repository.locations import find_current_worktree
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.views.tasks import summarize_task
from peer.extensions.tasks.wire.tasks import AGENT
from peer.interfaces.api.peer import Peer
from peer.interfaces.cli.confirmation import YES_OPTION, confirm_changes
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.kernel.base.clock import sleep_ms
from peer.kernel.base.text import format_count
from soma_protocol.errors import NotFoundError

ANSWER_WAIT_MS = 45_000
_POLL_INTERVAL_MS = 2_000
_WARNING = "Continue only if you wrote all of these; otherwise name the IDs of yours"


@group.command("recover", examples=["peer task recover"])
@click.argument("ids", nargs=-1, metavar="[ID]...")
@YES_OPTION
def recover_tasks(invocation: Invocation, ids: tuple[str, ...], yes: bool) -> None:
    """Get your tasks back on a replaced or restored machine.

    Run this in a clone of their repository. It lists the tasks and asks first.
    """
    peer = invocation.open_peer()
    local = peer.local
    peer.tick()
    if recovery.request_lost_tasks(local):
        _wait_for_answer(peer, lambda: bool(list_lost_tasks(local)))
    lost = [task for task in list_lost_tasks(local) if task.record.id.startswith(ids or "")]
    if not lost:
        raise NotFoundError(
            "no coordinator has reported such a task", "`peer status` shows any later answer"
        )
    path = find_current_worktree(local)
    selected = recovery.select_recoverable(local, lost, path)
    others = [task.record.queue for task in lost if task not in selected]
    projects = ", ".join(sorted({queue.project or "?" for queue in others if queue}))
    hint = f"run `peer task recover` in a clone of {output.sanitize_line(projects)}"
    if not selected:
        raise NotFoundError("the lost tasks belong to another repository", hint)
    confirm_changes(_describe_tasks(peer, selected), [_WARNING], yes=yes, default=False)
    task_ids = [task.id for task in recovery.recover_tasks(local, selected, path)]
    store = peer.home[TaskStore]
    has_arrived = _wait_for_answer(
        peer, lambda: all(store.get(task_id).revision >= 0 for task_id in task_ids)
    )
    lines = [f"recovered {format_count(len(task_ids), 'task')}; see `peer task list`"]
    if not has_arrived:
        lines.append("the results follow when their coordinator answers")
    if others:
        lines.append(f"for {len(others)} more, {hint}")
    tasks = [summarize_task(local, store.get(task_id)) for task_id in task_ids]
    output.print_committed(invocation, {"tasks": tasks}, lambda: lines)


def _describe_tasks(peer: Peer, tasks: Sequence[LostTask]) -> Iterator[str]:
    """Yield the whole text and check of each task, because the user vouches for them."""
    for coordinator, record, _ in tasks:
        method = "" if record.method == AGENT else f" ({record.method})"
        name = peer.local.short_name(coordinator)
        yield f"recover {record.id[:8]} from {name}{method}: {record.text}"
        if record.options.check:
            yield f"run its check here when you merge it: {record.options.check!r}"


def _wait_for_answer(peer: Peer, is_answered: Callable[[], bool]) -> bool:
    if not is_answered():
        output.print_note(f"waiting up to {ANSWER_WAIT_MS // 1_000} s for the other machines")
    deadline_ms = peer.local.clock.monotonic_ms() + ANSWER_WAIT_MS
    while not is_answered() and peer.local.clock.monotonic_ms() < deadline_ms:
        sleep_ms(_POLL_INTERVAL_MS)
        peer.tick()
    return is_answered()
