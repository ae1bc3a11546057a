"""Let an agent wait for its tasks, see them in its briefing, and pay for them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING

from peer.agents.definition.config import load_agent_config
from peer.agents.turns.hooks import BriefingSection, TurnHooks
from peer.agents.turns.store import Cause, TurnStore
from peer.home.local_peer import LocalPeer
from peer.home.text import TypedRow
from peer.home.untrusted import quote_untrusted

if TYPE_CHECKING:
    from peer.knowledge.insights.team_work import AnnouncedWork


class TaskRow(TypedRow):
    """A task in the section `tasks`.

    Attributes:
        id: Its id, or "" if it was refused.
        state: Its state, or `refused`.
        text: The start of its text.
        result: Its result, or the reason for its state.
    """

    id: str
    state: str
    text: str
    result: str


class CodingTurnHooks(TurnHooks):
    """The part of tasks in turns. Each of an agent's tasks has a cause of the kind `task`."""

    awaited_work = MappingProxyType({"task": "waiting for its task"})
    command_hints = (
        "peer do TEXT (a background task; its end wakes you)",
        "peer task show ID (or: log ID, tell|answer ID TEXT, cancel|retry ID)",
    )

    def list_sections(self) -> Iterator[BriefingSection]:
        """Yield the section with the agent's latest tasks."""
        yield BriefingSection(
            "tasks", "Your tasks", TaskRow, _list_tasks, _format_task, is_limited=True
        )

    def list_grants(self, peer: LocalPeer) -> Iterator[str]:
        """Name the repositories that the agent's tasks may change."""
        if repositories := load_agent_config(peer.home).repositories:
            yield f"Your tasks may change these repositories: {', '.join(repositories)}"

    def copy_repository(self, path: str, folder: str) -> str:
        """Copy the files of a repository's last commit."""
        from peer.coding.tasks.turns.reading import copy_repository

        return copy_repository(path, folder)

    def list_team_work(self, peer: LocalPeer) -> list[AnnouncedWork]:
        """Return the tasks in the teammates' heartbeats."""
        from peer.coding.tasks.dispatch.team_work import list_active_work

        return list_active_work(peer)

    def follow_turn(self, peer: LocalPeer, host: LocalPeer) -> None:
        """Start a worker, because one that the turn's runner started would end with it."""
        if peer.home[TurnStore].has_history("task"):
            from peer.coding.tasks.dispatch.launcher import start_worker

            start_worker(host)


def _list_tasks(peer: LocalPeer, given: Sequence[Cause]) -> list[TaskRow]:
    if not peer.home[TurnStore].has_history("task"):
        return []
    from peer.coding.tasks.turns.tasks import list_task_rows

    return list(map(TaskRow.from_row, list_task_rows(peer, given)))


def _format_task(row: TaskRow) -> str:
    result = f"\nResult: {row.result}" if row.result else ""
    name = f"Task {row.id[:8]}" if row.id else "This task"
    return f"{name} is {row.state}:\n{quote_untrusted(row.text + result)}"
