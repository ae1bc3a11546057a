"""The MCP tools with which a session submits tasks and takes them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from peer.api.peer import Peer
from peer.core.untrusted import UNTRUSTED_NOTICE
from peer.formatting import output
from peer.formatting.tasks import format_task_details
from peer.storage.task_options import TaskOptions

if TYPE_CHECKING:
    pass


def add_task(peer: Peer, text: str, on: str = "", squad: str = "") -> Iterator[str]:
    """Submit a background task for another agent, which sees only this text.

    Set `on` to run it on a named peer, or `squad` to run it on a free member of a squad.
    """
    task = peer.do(text, options=TaskOptions(on=on, squad=squad, by_agent=True))
    short_id = task.id[: output.ID_CHARS]
    yield f"{short_id}  {task.state}; get its result with the command `peer task show {short_id}`"


def take_task(peer: Peer, id: str = "") -> Iterator[str]:
    """Claim an unassigned task to do yourself; without `id`, the most urgent one.

    Another peer's task is only requested. Call this again later to see whether it was assigned to
    you.
    """
    task = peer.take_task(id)
    yield UNTRUSTED_NOTICE
    yield from format_task_details(peer.task(task.id))


def finish_task(peer: Peer, id: str, text: str, failed: bool = False) -> Iterator[str]:
    """Submit the result of a task that you took. If it `failed`, give the reason instead."""
    task = peer.fail_task(id, text) if failed else peer.finish_task(id, text)
    yield f"{task.id[: output.ID_CHARS]}  {'reported as failed' if failed else task.state}"
