"""Tell delivery about the running tasks, their usage and their messages."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from peer.bus.delivery.hooks import DeliveryHooks, Disclosure
from peer.coding.tasks.heartbeat import cadence
from peer.coding.tasks.storage.spending import SpendingStore
from peer.coding.tasks.storage.statistics import has_any_task
from peer.engines.settings import WORK

if TYPE_CHECKING:
    from peer.home.local_peer import LocalPeer
    from peer.home.storage.usage import Usage

_LATEST_STATE = (
    "(SELECT state FROM agent_run WHERE task_row_id = task.row_id ORDER BY row_id DESC LIMIT 1)"
)
_SELECT_LIFECYCLES = (
    f"SELECT iif({_LATEST_STATE} = 'warm', 'warm', 'busy') FROM task"
    " WHERE state = 'running' AND assignee IS NULL UNION ALL"
    f" SELECT 'paused' FROM task WHERE state = 'waiting' AND {_LATEST_STATE} = 'paused'"
)


class TaskDeliveryHooks(DeliveryHooks):
    """The influence of tasks on heartbeats, receipts and pushes."""

    def get_lifecycle(self, peer: LocalPeer) -> str:
        states = {row[0] for row in peer.home.db.read_cached(_SELECT_LIFECYCLES)}
        return next((state for state in ("busy", "warm", "paused") if state in states), "idle")

    def get_short_tick_interval_ms(self, peer: LocalPeer) -> int | None:
        return cadence.BUSY_TICK_INTERVAL_MS if cadence.is_ticking_often(peer) else None

    def defers_removals(self, peer: LocalPeer) -> bool:
        return has_any_task(peer.home.db)

    def list_usage(self, peer: LocalPeer, since_ms: int) -> Sequence[Usage]:
        return peer.home[SpendingStore].list_run_usage(since_ms, peer.clock.wall_ms())

    def withholds(self, peer: LocalPeer, subject: Disclosure) -> bool:
        return subject == "usage names" and peer.settings[WORK].announce != "yes"
