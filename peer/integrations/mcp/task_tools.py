"""The tools of an agent that does a task: what `peer mcp` offers where PEER_TASK names an attempt.

Rules: they stand in place of those of an open session, and none of them reads mail. A task that
somebody else caused has three of them. They work on the home that keeps the task, and speak as
PEER_AGENT, where that lends its name. A call of an attempt that is over does nothing and says so.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING

from peer.api.peer import Peer
from peer.cli.invocation import Invocation
from peer.core.untrusted import UNTRUSTED_NOTICE
from peer.core.validation import validate_text
from peer.formatting.messages import format_quoted_text, format_search_hit
from peer.formatting.output import ID_CHARS
from peer.integrations.mcp import server
from peer.mail.send import build_insight, send_items
from peer.storage.task_options import TaskOptions
from peer.tasks import queue
from peer.tasks.context_files import collect_context_files
from peer.tasks.launcher import AGENT_VARIABLE
from peer.tasks.permissions import get_access_level
from peer.tasks.readers import list_readers
from peer.tasks.result_files import collect_result_files
from soma_protocol import canonical
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.tasks import THINK

if TYPE_CHECKING:
    from mcp.server.mcpserver.tools import Tool

    from peer.storage.tasks import Task

INSTRUCTIONS = f"Tools for your current task. Submit its result with `finish`. {UNTRUSTED_NOTICE}"
MAX_RESULT_CHARS = 4_000
MAX_HITS = 20


def build_task_tools(invocation: Invocation, attempt: str) -> list[Tool]:
    """The tools for an attempt, which is named as `peer.worker.attempt.format_attempt_id` does."""
    address, _, name = attempt.partition("/")
    keeper = server.ToolRunner(
        Invocation(home=invocation.home, network=invocation.network, name=address, json=False)
    )
    speaker = server.ToolRunner(invocation) if os.environ.get(AGENT_VARIABLE) else None
    one = _AttemptTools(name, keeper, speaker)
    keeper.precondition = one.check_running
    work: list[server.ToolHandler] = [one.finish, one.read_notes]
    if one.task.method == THINK or get_access_level(keeper.get_peer().context, one.task) != "own":
        return [*map(keeper.make_tool, work), keeper.make_tool(one.recall)]
    recall = one.recall if list_readers(keeper.get_peer().context, one.task) else server.recall
    work += [one.add_task, one.tell_task, recall, read_skill]
    if speaker is None:
        return [*map(keeper.make_tool, work)]
    speaker.precondition = one.check_running
    said: list[server.ToolHandler] = [
        server.send_message,
        server.ask,
        server.share_insight,
    ]
    return [*map(keeper.make_tool, work), *map(speaker.make_tool, said)]


class _AttemptTools:
    """The attempt whose agent calls; its methods are tools that need to know which that is."""

    def __init__(
        self,
        name: str,
        owner_runner: server.ToolRunner,
        agent_runner: server.ToolRunner | None,
    ) -> None:
        self._id, _, self._attempt = name.partition(":")
        self._owner_runner = owner_runner
        self._agent_runner = agent_runner

    @property
    def task(self) -> Task:
        """Its task, as it is now."""
        return self._owner_runner.get_peer().home.tasks.get(self._id)

    def check_running(self) -> None:
        """UsageError where the attempt is over."""
        task = self.task
        if task.state != "running" or str(task.attempt) != self._attempt:
            raise UsageError(f"this attempt is over, its task is {task.state}; stop here")

    def finish(self, peer: Peer, text: str, files: str = "", learned: str = "") -> Iterator[str]:
        """Hand in the result of your task, then end your turn.

        `files`: regular files in your working directory, one path per line. `learned`: advice for
        similar tasks, in a sentence or two.
        """
        task = self.task
        text = validate_text(text)
        made: dict[str, object] = {}
        if paths := [line.strip() for line in files.splitlines() if line.strip()]:
            made["files"] = collect_result_files(peer.context, task, paths)
        if learned.strip():
            made["learned"] = learned = validate_text(learned)
            if self._agent_runner is not None and get_access_level(peer.context, task) == "own":
                yield from _publish_lesson(self._agent_runner.get_peer(), task, learned)
        with peer.home.transaction():
            done = peer.home.tasks.submit_result(
                task.id, task.attempt, text, canonical.encode(made).decode()
            )
        if not done:
            self.check_running()
        yield "Handed in; end your turn"

    def read_notes(self, peer: Peer) -> Iterator[str]:
        """Show your task's notes, earlier results, check output and the tasks that you added."""
        from peer.worker.prompt import format_note

        tasks = peer.home.tasks
        task = self.task
        notes = tasks.list_notes(task)
        added = tasks.list_subtasks(task)
        with peer.home.transaction():
            tasks.mark_notes_delivered(notes)
        for note in notes:
            text = format_note(peer.context, task, note)
            yield text if note.sender else f"Your owner: {text}"
        context_files = collect_context_files(peer.context, task)
        if added or context_files:
            yield UNTRUSTED_NOTICE
        for name, text in context_files.items():
            yield f"{name}.txt"
            yield from format_quoted_text(text[:MAX_RESULT_CHARS])
        for other in added:
            yield f"{other.id[:ID_CHARS]}  {other.state}  {other.reason}".rstrip()
            yield from format_quoted_text((other.result or "")[:MAX_RESULT_CHARS])
        if not (notes or added or context_files):
            yield "No notes"

    def recall(self, peer: Peer, query: str) -> Iterator[str]:
        """Search what is known here, in plain words; the best comes first."""
        from peer.knowledge.recall import KnowledgeSearch, Query, ignore_progress
        from peer.knowledge.visibility import filter_visible

        visible = partial(filter_visible, peer.context, list_readers(peer.context, self.task))
        search = KnowledgeSearch(peer.home, peer.address, peer.context.clock.wall_ms(), visible)
        hits = search.run(Query(text=query, limit=MAX_HITS), ignore_progress, lambda answer: 0).hits
        yield UNTRUSTED_NOTICE if hits else "Nothing known about that"
        for hit in hits:
            yield from format_search_hit(hit)

    def add_task(
        self,
        peer: Peer,
        text: str,
        after: str = "",
        method: str = "",
        on: str = "",
        squad: str = "",
    ) -> Iterator[str]:
        """Have something done in the background by another agent, who knows only this text.

        `after`: ids of tasks that must be done first; their results are told, too. `method`: a
        skill, or empty. `on`: another peer does it; `squad`: whoever of that squad is free. The
        same once more adds nothing.
        """
        by = self.task
        same = hashlib.sha256("\0".join((text, after, method, on, squad)).encode()).hexdigest()
        task = queue.add_task(
            peer.context,
            text,
            method=method,
            after=after.split(),
            parent=by,
            key=f"{by.id}:{same}",
            options=TaskOptions(on=on, squad=squad),
        )
        yield f"{task.id[:ID_CHARS]}  {task.state}; `read_notes` tells its result"

    def tell_task(self, peer: Peer, id: str, text: str) -> Iterator[str]:
        """Tell something to the agent of a task that you added, or that added yours."""
        mine = self.task
        other = peer.home.tasks.get(id)
        if mine not in peer.home.tasks.list_ancestry(
            other
        ) and other not in peer.home.tasks.list_ancestry(mine):
            raise UsageError(f"{id} has nothing to do with your task")
        queue.add_note(peer.context, other.id, text)
        yield "It will be told"


def _publish_lesson(author: Peer, task: Task, learned: str) -> Iterator[str]:
    """Publish what was learned from a task, once: it stands in a thread that is called like it."""

    def once() -> None:
        if author.home.messages.list_thread(task.id):
            raise _AlreadyPublishedError

    try:
        body = build_insight(learned, (), 0.5)
        send_items(author.context, ["all"], [body], thread=task.id, in_transaction=once)
    except _AlreadyPublishedError:
        return
    except SomaError as error:
        yield f"What you learned was not published: {error}"


class _AlreadyPublishedError(Exception):
    """It was published before."""


def read_skill(peer: Peer, name: str = "") -> Iterator[str]:
    """How something is done here; without a name, which skills there are."""
    skills = queue.list_skills(peer.context)
    if name not in skills:
        if name:
            raise UsageError(f"no skill is called {name[:40]!r}; there are: {', '.join(skills)}")
        yield "\n".join(skills) or "No skills"
        return
    folder = os.path.join(peer.folder, queue.SKILLS, name)
    with open(os.path.join(folder, "SKILL.md"), encoding="utf-8", errors="replace") as file:
        yield f"(from {folder})\n{file.read()}"
