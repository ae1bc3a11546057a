"""The MCP tool with which an agent's turn submits a task. The core's `requests` controls it."""

from __future__ import annotations

from collections.abc import Iterator

from peer.coding.tasks.wire.tasks import TaskKind
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.output import ID_CHARS
from peer.interfaces.mcp.toolbox import Toolbox
from peer.interfaces.mcp.turn_tools import open_turn


def add_tools(toolbox: Toolbox) -> None:
    """Add the tools of a turn. `add_task` mentions code only to an agent with `repos`."""
    toolbox.add(add_task if toolbox.agent_config.repositories else _WithoutRepository.add_task)


def add_task(
    peer: Peer,
    text: str,
    repository: str = "",
    goal: str = "",
    method: str = "",
    budget: float = 0,
    *,
    kind: TaskKind = "change",
    attach: tuple[str, ...] = (),
    after: tuple[str, ...] = (),
    risky: bool = False,
) -> Iterator[str]:
    """Give long work or a code change to a task. It sees only `text` and only returns a result.

    repository: its path. goal: the id of the goal it serves. method: a skill. budget: dollars.
    kind: report if it changes no file, as in a review. attach: files of your directory to read.
    after: ids of your tasks or questions whose results it needs.
    risky: true if it could do lasting harm, so that a person must approve it first.
    """
    from peer.coding.tasks.turns import tasks  # Most turns add no task.

    task_id = tasks.add_task(
        open_turn(peer).peer.local,
        text,
        kind=kind,
        attach=attach,
        after=after,
        repository=repository,
        method=method,
        goal=goal,
        budget=budget,
        risky=risky,
    ).id
    yield f"Added as {task_id[:ID_CHARS]}. Do not wait for it; its end will wake you."


class _WithoutRepository:
    """Holds the second form of the tool, whose name is that of its function."""

    @staticmethod
    def add_task(
        peer: Peer,
        text: str,
        goal: str = "",
        method: str = "",
        budget: float = 0,
        *,
        kind: TaskKind = "change",
        attach: tuple[str, ...] = (),
        after: tuple[str, ...] = (),
        risky: bool = False,
    ) -> Iterator[str]:
        """Give long work to a task. It sees only `text` and only returns a result.

        goal: the id of the goal it serves. method: a skill. budget: dollars.
        kind: report if it changes no file. attach: files of your directory to read.
        after: ids of your tasks or questions whose results it needs.
        risky: true if it could do lasting harm, so that a person must approve it first.
        """
        yield from add_task(
            peer, text, "", goal, method, budget, kind=kind, attach=attach, after=after, risky=risky
        )
