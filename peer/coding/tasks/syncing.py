"""Bring the stored tasks up to date before they are shown or changed.

The functions import their dependencies lazily, because `peer status` loads this module.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.tasks import SETTLED_STATES
from peer.home.caller import Caller
from peer.home.clock import sleep_ms
from peer.home.storage import state_keys
from peer.trust.policy import list_own_machines
from soma_protocol.errors import NotFoundError, SomaError, TimedOutError, UsageError
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.agents.requests.kinds import RequestSummary
    from peer.coding.tasks.storage.rows import Task
    from peer.coding.tasks.views.models import TaskSummary
    from peer.home.local_peer import LocalPeer
    from peer.interfaces.operation import Result
    from soma_protocol.messages import ControlAction

POLL_INTERVAL_MS = 250
_RUNNING_TICK_WAIT_MS = 8_000
_SILENCE_CHECK_INTERVAL_MS = 30_000


def sync_tasks(peer: LocalPeer) -> str | None:
    """Tick if tasks are shared with other peers and their stored state may be out of date.

    Returns:
        A warning if that has failed, otherwise None.
    """
    if peer.folder is None or peer.caller.is_relayed or not peer.home[TaskStore].has_shared():
        return None
    from peer.bus.mail.mailbox import poll_for_changes

    try:
        poll = poll_for_changes(peer.home, peer.identity)
        has_input = poll.changes or peer.home.received.count_ready_items()
        if not poll.warning and (
            has_input or peer.home.problems.get_outage() or is_check_due(peer)
        ):
            complete_tick(peer)
    except SomaError as error:
        return f"cannot sync the tasks: {error}"
    return poll.warning


def is_check_due(peer: LocalPeer) -> bool:
    """Return whether to tick without new input, because a silent coordinator sends none."""
    elapsed_ms = peer.clock.wall_ms() - peer.home.state.get(state_keys.LAST_WALL_MS)
    return abs(elapsed_ms) > _SILENCE_CHECK_INTERVAL_MS and any(
        task.state not in SETTLED_STATES or task.pending_action not in (None, "merged")
        for task in peer.home[TaskStore].list_changing_replicas()
        if task.is_own
    )


def complete_tick(peer: LocalPeer) -> None:
    """Tick after any running tick, which is likely on a machine that has just woken.

    Raises:
        SomaError: The other tick takes too long, or this one could not process its input.
    """
    from peer.service.tick.hosts import tick_peer

    peer = replace(peer, caller=Caller())  # Items that a tick sends are no session's.
    deadline_ms = peer.clock.monotonic_ms() + _RUNNING_TICK_WAIT_MS
    while (state := tick_peer(peer).state) == "busy":
        if peer.clock.monotonic_ms() >= deadline_ms:
            raise TimedOutError("a tick is still running; try again in a moment")
        sleep_ms(POLL_INTERVAL_MS)
    if state == "paused":
        raise SomaError("this peer is paused; see `peer status`")


def await_saved_work(peer: LocalPeer, task: Task, timeout_ms: int) -> str | None:
    """Wait for the work of a cancelled task. Outside a tick, look for it at least once.

    Returns:
        A sentence that names the peer from which the work has not arrived in time, or None.
    """
    from peer.coding.tasks.dispatch.launcher import start_worker

    deadline_ms = peer.clock.monotonic_ms() + timeout_ms
    warning, is_over = None, peer.is_ticking
    if task.is_saving:
        start_worker(peer)
    while task.is_saving or task.pending_action == "cancel":
        if is_over:
            name = peer.short_name(task.assignee or task.coordinator or peer.address)
            cause = f" ({warning})" if warning else ""
            return f"{name} has not delivered the work of task {task.id[:8]} yet{cause}"
        sleep_ms(2 * POLL_INTERVAL_MS)
        warning = sync_tasks(peer)
        task = peer.home[TaskStore].get_by_row_id(task.row_id)
        is_over = peer.clock.monotonic_ms() >= deadline_ms
    return None


def find_other_work(peer: LocalPeer, id: str, action: str) -> RequestSummary | None:
    """Return the board's row for an ID, unless the caller acts on this machine's queue directly.

    That is a request, a task on another machine of the user, or any task of a calling agent.

    Raises:
        NotFoundError: The ID is unknown.
    """
    missing = None
    try:
        task = peer.home[TaskStore].get(id)
        is_enough = action in ("show", "log") or (task.is_coordinated_here and action != "reject")
        if task.is_own or is_enough or peer.caller.is_relayed:
            return None
    except NotFoundError as error:
        missing = error
    from peer.interfaces.orders import find_work

    row = find_work(peer, id)
    if missing is None:
        is_listed = row and row.version is not None and row.holder in list_own_machines(peer)
        return row if is_listed else None
    if row is None:
        raise missing
    return row


def read_other_work(
    peer: LocalPeer, id: str, part: ControlAction, **options: Any
) -> Result[Any] | None:
    """Return the output of `show`, `log` or `diff` if `find_other_work` has a row, or else None."""
    if (row := find_other_work(peer, id, part)) is None:
        return None
    from peer.interfaces.operation import find_operation
    from peer.interfaces.orders import read_work

    if (row.kind, part) == ("request", "show") and (show := find_operation("request show")):
        return show.run(peer, {"id": row.id})
    return read_work(peer, row, part, **options)


def refuse_other_machines(peer: LocalPeer, ids: Sequence[str], action: str = "reject") -> None:
    """Raise `UsageError` that names the holder of a task, if `find_other_work` would go there."""
    for row in filter(None, (find_other_work(peer, id.lower(), action) for id in ids)):
        if row.kind == "task" and row.holder != peer.name:
            raise UsageError(f"task {row.id[:8]} is held by {row.holder}", "run this there")


def start_worker_for(peer: LocalPeer, tasks: Sequence[Task]) -> list[TaskSummary]:
    """Start a worker if any task can run, and return the summaries of some changed tasks."""
    from peer.coding.tasks.dispatch.launcher import start_worker
    from peer.coding.tasks.views.tasks import summarize_task

    start_worker(peer)
    return [summarize_task(peer, task) for task in tasks]
