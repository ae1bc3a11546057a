"""Tell delivery about the state of sessions and tasks, their usage, and what is private."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.bus.delivery.hooks import DeliveryHooks, Disclosure
from peer.coding.sessions.settings import SESSIONS
from peer.coding.sessions.state_keys import AGENT_LIFECYCLE
from peer.coding.tasks.heartbeat import cadence
from peer.coding.tasks.storage.statistics import has_any_task
from peer.engines.settings import WORK

if TYPE_CHECKING:
    from peer.home.local_peer import LocalPeer

_SESSION_TIMEOUT_MS = 15 * 60_000  # No hook reports that a window was closed.
_LATEST_STATE = (
    "(SELECT state FROM run WHERE task_row_id = task.row_id ORDER BY row_id DESC LIMIT 1)"
)
_SELECT_LIFECYCLES = (
    f"SELECT iif({_LATEST_STATE} = 'warm', 'warm', 'busy') FROM task"
    " WHERE state = 'running' AND assignee IS NULL UNION ALL"
    f" SELECT 'paused' FROM task WHERE state = 'waiting' AND {_LATEST_STATE} = 'paused'"
)


class CodingDeliveryHooks(DeliveryHooks):
    """The influence of sessions and tasks on heartbeats, receipts and pushes."""

    def get_lifecycle(self, peer: LocalPeer) -> str:
        states = {row[0] for row in peer.home.db.read_cached(_SELECT_LIFECYCLES)}
        states.add(_get_session_lifecycle(peer))
        return next((state for state in ("busy", "warm", "paused") if state in states), "idle")

    def get_short_tick_interval_ms(self, peer: LocalPeer) -> int | None:
        return cadence.BUSY_TICK_INTERVAL_MS if cadence.is_ticking_often(peer) else None

    def defers_removals(self, peer: LocalPeer) -> bool:
        return has_any_task(peer.home.db)

    def withholds(self, peer: LocalPeer, subject: Disclosure) -> bool:
        if subject == "progress":
            return peer.settings[SESSIONS].publish != "yes"
        return peer.settings[WORK].announce != "yes"


def _get_session_lifecycle(peer: LocalPeer) -> str:
    report = peer.home.state.get(AGENT_LIFECYCLE) or "idle 0"
    state, _, reported_ms = report.partition(" ")
    return state if 0 <= peer.clock.wall_ms() - int(reported_ms) < _SESSION_TIMEOUT_MS else "idle"
