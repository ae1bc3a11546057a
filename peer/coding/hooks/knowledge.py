"""Add lessons, the callers' repositories and the outcomes of tasks to shared knowledge."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from peer.home.agent_facts import is_agent_home
from peer.home.text import one_line
from peer.knowledge.hooks import CallerContext, KnowledgeHooks, PrivateRecord

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from contextlib import AbstractContextManager

    from peer.coding.tasks.storage.rows import Task
    from peer.home.caller import Caller
    from peer.home.local_peer import LocalPeer
    from peer.home.storage import Home
    from peer.knowledge.hooks import PathHistory, WorkResult
    from soma_protocol.messages import Insight


class CodingKnowledgeHooks(KnowledgeHooks):
    """The additions of lessons, sessions and tasks."""

    record_kinds = ("result", "failure")
    result_tables = ("task_result",)

    def describe_caller(self, home: Home, caller: Caller) -> CallerContext | None:
        """Describe a registered session. One that another peer has woken acts for that peer."""
        from peer.coding.sessions.storage.agent_sessions import AgentSessionStore

        session = home[AgentSessionStore].get(caller.session_id or 0)
        return CallerContext(session.root, not session.wake_depth) if session else None

    def open_history(
        self, caller: Caller, open_peer: Callable[[], LocalPeer]
    ) -> PathHistory | None:
        """Return the history of a calling task's base commit, or of the caller's working tree."""
        if caller.task is not None:  # Its working tree is untrusted.
            from peer.coding.delegation.file_history import open_task_history
            from peer.coding.tasks.storage.store import TaskStore

            peer = open_peer()
            return open_task_history(peer, peer.home[TaskStore].get(caller.task.id))
        from peer.coding.lessons.staleness import FileHistory
        from peer.home.repository import find_repository
        from peer.knowledge.insights.scope import find_caller_directory

        directory = find_caller_directory(open_peer()) if caller.is_agent else caller.directory
        repository = find_repository(directory) if directory else None
        return FileHistory(repository.root) if repository else None

    def search_records(self, peer: LocalPeer, words: Sequence[str]) -> Iterator[PrivateRecord]:
        """Yield the results, failures and lessons with any of the words, best and newest first."""
        from peer.coding.tasks.wire.tasks import BUILTIN_METHODS
        from peer.knowledge.insights.team_work import strip_ending

        records = []
        for task in _list_searchable_tasks(peer):
            kind, text = (
                ("failure", task.reason) if task.state == "failed" else ("result", task.result)
            )
            if learned := task.result_metadata.learned:  # Not every lesson is published.
                text = f"{text or ''}\nLearned: {learned}".lstrip()
            content = f"{task.text} {text} {task.options.labels}".casefold()
            matches = [word for word in words if strip_ending(word.casefold()) in content]
            if text and task.text and task.method not in BUILTIN_METHODS and (matches or not words):
                heading = f"Task: {one_line(task.text, 160)}\n"
                author, labels = task.result_metadata.by or "", task.options.labels
                records.append(
                    PrivateRecord(
                        task.id, kind, heading, text, author, labels, task.since_ms, matches
                    )
                )
        yield from sorted(records, key=lambda record: -len(record.words))

    def list_results(self, home: Home) -> Sequence[WorkResult]:
        """Return the accepted and rejected results of tasks."""
        from peer.coding.tasks.storage.results import TaskResultStore

        return home[TaskResultStore].list_all()

    def prepare_insight(self, peer: LocalPeer, body: Insight) -> AbstractContextManager[Insight]:
        """Complete an insight that answers a request for a lesson."""
        from peer.coding.lessons.learning.lessons import complete_lesson

        return complete_lesson(peer, body)


def _list_searchable_tasks(peer: LocalPeer) -> list[Task]:
    """Return the ended tasks that the caller may read. An agent's own are stored on its host."""
    from peer.agents.turns.store import TurnStore
    from peer.coding.tasks.policy.provenance import may_show_task
    from peer.coding.tasks.storage.store import TaskStore

    states: Final = ("done", "review", "failed")
    if is_agent_home(peer.home):
        if not peer.home[TurnStore].has_history("task"):
            return []
        from peer.agents.peers import open_host
        from peer.coding.tasks.turns.task_records import list_own_tasks
        from peer.coding.tasks.turns.tasks import may_read_task

        with open_host(peer) as host:
            own = [task for task in list_own_tasks(peer, host) if task.state in states]
            return [task for task in own if may_read_task(peer, host, task)]
    tasks = peer.home[TaskStore].list_by_state(states)
    return [task for task in tasks if not peer.caller.is_agent or may_show_task(peer, task)]
