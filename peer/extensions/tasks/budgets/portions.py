"""Reserve a part of the budgets for each attempt, so that no two spend the same money.

A worker reports its usage only when its attempt ends. Each attempt therefore gets a *portion*,
which is reserved until the report arrives. The budgets of tasks, plans and allowances stop waiting
for a silent worker. Those that recover with time count its portion as spent.
A local attempt gets a portion too if another peer or the daily budget pays for it.

All portions are rows of `task_reservation`, and every budget subtracts those of `list_portions`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from peer.extensions.tasks.storage.allowances import AllowanceStore, Amounts, Reservation
from peer.extensions.tasks.storage.rows import LOCAL_PEER, Task
from peer.extensions.tasks.storage.statistics import LEASE_EXPIRED
from peer.extensions.tasks.storage.store import TaskStore
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol import limits

_REPORT_TIMEOUT_MS = 10 * 60_000


class Portion(NamedTuple):
    """The unspent part of a reservation.

    Attributes:
        is_local: Whether it belongs to the local workers.
        is_running: Whether its attempt has not ended, as far as the local peer knows.
        is_awaited: Whether it is running, or its report is expected soon.
        allowance_row_id: The allowance that it draws on, if any.
    """

    task: Task
    amounts: Amounts
    is_local: bool
    is_running: bool
    is_awaited: bool
    reserved_at: int
    allowance_row_id: int | None

    def counts_since(self, since_ms: int) -> bool:
        """Return whether it counts against a budget whose window starts at this time."""
        return (self.is_running and self.task.is_coordinated_here) or self.reserved_at >= since_ms


def list_portions(peer: LocalPeer) -> Iterator[Portion]:
    """Yield the unreported portions of other peers, and the rest of those of local attempts."""
    for row in peer.home[AllowanceStore].list_reservations():
        task = peer.home[TaskStore].get_by_row_id(row.task_row_id)
        if row.worker != LOCAL_PEER:
            if row.term < task.term and not task.uses_daily_budget:
                continue
            is_running = (task.state, task.term, task.attempt) == ("running", row.term, row.attempt)
            is_awaited = is_running or _expects_report(peer, task, row)
            yield Portion(
                task,
                row.amounts,
                False,
                is_running,
                is_awaited,
                row.reserved_at,
                row.allowance_row_id,
            )
        elif task.is_foreign or task.state == "running":
            tokens, micro_usd = sum_portion_usage(peer, task)
            rest = (max(row.tokens - tokens, 0), max(row.micro_usd - micro_usd, 0))
            yield Portion(
                task, rest, True, True, True, row.reserved_at, _find_allowance_id(peer, task)
            )


def _expects_report(peer: LocalPeer, task: Task, reservation: Reservation) -> bool:
    """Return whether an attempt was stopped recently, while its worker still held the lease."""
    return any(
        (run.engine, run.attempt) == (reservation.worker, reservation.attempt)
        and run.state != LEASE_EXPIRED
        and peer.clock.wall_ms() < (run.ended_at or task.since_ms) + _REPORT_TIMEOUT_MS
        for run in peer.home[TaskStore].list_runs(task)
    )


def sum_portion_usage(peer: LocalPeer, task: Task) -> Amounts:
    """Return the usage that counts against a task's local portion."""
    if not task.uses_daily_budget:
        return peer.home[TaskStore].sum_local_usage(task)
    runs = peer.home[TaskStore].list_runs(task)  # Its subtasks get separate portions.
    return sum(run.tokens for run in runs), sum(run.micro_usd for run in runs)


def set_local_portion(peer: LocalPeer, task: Task, portion: Amounts) -> None:
    """Limit the next local attempt at a task, inside a transaction. Zero means no limit."""
    tokens, micro_usd = (
        min(amount + used, limits.int_abs_max) if amount else 0
        for amount, used in zip(portion, sum_portion_usage(peer, task), strict=True)
    )
    now_ms = peer.clock.wall_ms()
    reservation = Reservation(task.row_id, 0, 0, LOCAL_PEER, now_ms, tokens, micro_usd, None)
    peer.home[AllowanceStore].release(reservation)
    if any(portion):
        peer.home[AllowanceStore].reserve(reservation)


def has_local_portion(peer: LocalPeer, task: Task) -> bool:
    """Return whether the local attempts at a task were given a limit."""
    return any(peer.home[AllowanceStore].get_local_limit(task.row_id))


def reserve_portion(
    peer: LocalPeer, task: Task, worker: str, attempt: int, portion: Amounts
) -> None:
    """Set aside the tokens and money that another peer may spend, inside a transaction.

    Args:
        peer: The local peer.
        task: The task, in the term of the attempt.
        worker: The worker's full address.
        attempt: The attempt's number.
        portion: The tokens and money that the worker may spend.
    """
    if any(portion):
        now_ms = peer.clock.wall_ms()
        row_id = _find_allowance_id(peer, task)
        peer.home[AllowanceStore].reserve(
            Reservation(task.row_id, task.term, attempt, worker, now_ms, *portion, row_id)
        )


def list_reservations(peer: LocalPeer, task: Task) -> list[Reservation]:
    """Return the portions of a task's attempts whose usage has not been reported."""
    reservations = peer.home[AllowanceStore].list_reservations()
    return [
        each
        for each in reservations
        if each.task_row_id == task.row_id and each.worker != LOCAL_PEER
    ]


def get_reserved_portion(peer: LocalPeer, task: Task) -> Amounts:
    """Return the tokens and money that are set aside for a task's current attempt."""
    for reservation in list_reservations(peer, task):
        if (reservation.term, reservation.attempt) == (task.term, task.attempt):
            return reservation.amounts
    return 0, 0


def _find_allowance_id(peer: LocalPeer, task: Task) -> int | None:
    allowance = peer.home[AllowanceStore].find(
        task.submitter, peer.home[TaskStore].get_allowance_holder(task)
    )
    return allowance.row_id if allowance else None
