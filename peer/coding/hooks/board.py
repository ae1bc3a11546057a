"""Put this machine's tasks on the board. A home without tasks loads no code for them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from peer.agents.requests.kinds import (
    Board,
    Order,
    Reading,
    RequestSummary,
    Selection,
    WorkKind,
    WorkResult,
)
from peer.agents.turns.store import TurnStore
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from soma_protocol.messages import Control, ControlResult


class TaskKind(WorkKind):
    """The tasks in this machine's queue."""

    kind = "task"

    def list(self, viewer: LocalPeer, selection: Selection) -> Board:
        if not _may_have_tasks(viewer):
            return Board([], [])
        from peer.coding.tasks.views.board import list_board_rows

        return Board(list_board_rows(viewer, selection), [])

    def read_result(self, machine: LocalPeer, id: str) -> WorkResult | None:
        from peer.coding.tasks.views.harvest import read_result

        return read_result(machine, id)

    def read(self, viewer: LocalPeer, id: str, part: str, options: Mapping[str, Any]) -> Reading:
        from peer.coding.tasks.reading import read_task

        return read_task(viewer, id, part, options)

    def order(
        self,
        viewer: LocalPeer,
        row: RequestSummary,
        order: Control,
        in_transaction: Callable[[], None] = lambda: None,
    ) -> Order:
        from peer.coding.tasks.orders import apply_order
        from peer.coding.tasks.syncing import start_worker_for

        if order.action == "cancel" and (row.state == "cancelled" or row.is_cancelling):
            with viewer.home.transaction():  # The caller asks again for the confirmation.
                in_transaction()
        else:
            apply_order(viewer, row.id, order, in_transaction)
            if not (viewer.is_ticking or is_agent_home(viewer.home)):
                start_worker_for(viewer, ())
        return Order(row, order.action, None)

    def confirm(self, viewer: LocalPeer, id: str, action: str) -> ControlResult | None:
        from peer.coding.tasks.orders import confirm_order

        return confirm_order(viewer, id, action)


def _may_have_tasks(viewer: LocalPeer) -> bool:
    if is_agent_home(viewer.home):
        return viewer.home[TurnStore].has_history("task")
    return bool(viewer.home.db.read_cached("SELECT 1 FROM task LIMIT 1"))
