"""Select the insights that travel with an assignment to a pool worker, which reads no feed."""

from __future__ import annotations

from peer.coding.lessons.selection.selector import select_insights
from peer.coding.lessons.selection.situation import Situation
from peer.coding.tasks.lifecycle.context_files import (
    TEAM_CHARTER,
    TEAM_CONVENTIONS,
    TEAM_INSIGHTS,
    format_charter,
)
from peer.coding.tasks.lifecycle.methods import uses_agent
from peer.coding.tasks.policy.provenance import find_lesson_owner, list_readers
from peer.coding.tasks.repository.repositories import identify_task_repository
from peer.coding.tasks.storage.rows import Task
from peer.home.local_peer import LocalPeer
from peer.knowledge.insights.relevance import build_scope
from soma_protocol.records import replace

_MAX_BYTES = 14_000


def collect_pool_context(peer: LocalPeer, task: Task, *, may_embed: bool) -> dict[str, str]:
    """Return the insights, goals and values by context file name, if an agent runs the task."""
    if not uses_agent(peer, task.method):
        return {}
    texts = select_pool_insights(peer, task, may_embed=may_embed)
    if charter := format_charter(peer, task):
        texts[TEAM_CHARTER] = charter
    return texts


def select_pool_insights(peer: LocalPeer, task: Task, *, may_embed: bool) -> dict[str, str]:
    """Return the conventions and other insights for an attempt, by context file name (POOL-23).

    Args:
        peer: The task's coordinator, whose trust and settings apply.
        task: The assigned task, whose readers include its worker.
        may_embed: False in a tick, which must not load the embedding model.
    """
    if task.origin.is_public:
        return {}
    scope = build_scope(peer, identify_task_repository(peer, task))
    situation = Situation(
        replace(scope, submitter=find_lesson_owner(peer, task)),
        is_start=True,
        prompt=task.text,
        topics=task.options.labels,
        readers=list_readers(peer, task),
        is_task=may_embed,
        max_bytes=_MAX_BYTES,
    )
    sections: dict[str, list[str]] = {}
    for entry in select_insights(peer, situation).entries:
        lines = sections.setdefault(TEAM_CONVENTIONS if entry.is_convention else TEAM_INSIGHTS, [])
        # The worker quotes the whole text itself.
        lines += (line.removeprefix("| ") for line in entry.text.splitlines())
    return {name: "\n".join(lines) for name, lines in sections.items()}
