"""Put this machine's tasks on the board. A home without tasks loads no code for them."""

from __future__ import annotations

from peer.agents.requests.kinds import Board, Selection, WorkKind, WorkResult
from peer.agents.turns.store import TurnStore
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer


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


def _may_have_tasks(viewer: LocalPeer) -> bool:
    if is_agent_home(viewer.home):
        return viewer.home[TurnStore].has_history("task")
    return bool(viewer.home.db.read_cached("SELECT 1 FROM task LIMIT 1"))
