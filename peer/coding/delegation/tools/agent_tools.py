"""The MCP tools with which a task's agent searches and shares knowledge, and sends messages.

A task submitted by another peer gets only `recall`. The tools that send act as PEER_AGENT, if it is
set. The docstring of a tool is the description that the model reads, so it is kept short.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial

from peer.coding.delegation.file_history import open_task_history
from peer.coding.sessions.tools import server
from peer.coding.sessions.tools.insight_tools import rate_insight
from peer.coding.sessions.tools.mail_tools import format_sent, send_message
from peer.coding.tasks.learning import feedback
from peer.coding.tasks.policy import confinement
from peer.coding.tasks.policy.permissions import get_access_level
from peer.coding.tasks.policy.provenance import list_readers
from peer.coding.tasks.repository.repositories import identify_task_repository
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.home.untrusted import UNTRUSTED_NOTICE
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.messages import format_search_hit
from peer.interfaces.mcp.runner import check_range
from peer.interfaces.mcp.toolbox import Toolbox
from peer.knowledge.hooks import open_semantic_search
from peer.knowledge.insights.disputes import Disputes
from peer.knowledge.insights.recall import KnowledgeSearch, Query, RecallHit, ignore_progress
from peer.knowledge.insights.scope import describe_scope
from peer.knowledge.insights.trust import filter_for_agent
from peer.knowledge.insights.visibility import filter_visible
from peer.knowledge.settings import MEMORY

MAX_HITS = 20


def add_tools(toolbox: Toolbox) -> None:
    """Add the tools that the rights of the calling task allow."""
    owner = toolbox.runner.get_peer().local
    assert toolbox.runner.calling_task is not None
    task = owner.home[TaskStore].get(toolbox.runner.calling_task.id)
    if task.origin.withholds_knowledge:  # FORGE-54, TEAM-80.
        return
    toolbox.add(TaskSearch(task.id).recall)
    if get_access_level(owner, task) != "own":
        return
    if confinement.is_trusted(owner, task):
        # Only the user's own words may lead an agent to withdraw an insight (TRUST-4).
        toolbox.add(send_message, server.share_insight, rate_insight)
    else:
        toolbox.add(send_message, share_insight)


class TaskSearch:
    """The `recall` tool of one task."""

    def __init__(self, task_id: str) -> None:
        self._task_id = task_id

    def recall(self, peer: Peer, query: str, limit: int = 10) -> Iterator[str]:
        """Search this peer's knowledge; the best match comes first."""
        task = peer.home[TaskStore].get(self._task_id)
        memory = peer.local.settings[MEMORY]
        search = KnowledgeSearch(
            peer.home,
            peer.address,
            peer.local.clock.wall_ms(),
            partial(_filter_for_task, peer.local, task),
            semantic=open_semantic_search(peer.local) if memory.inject == "yes" else None,
            history=open_task_history(peer.local, task),
        )
        request = Query(text=query, limit=check_range("limit", limit, 1, MAX_HITS))
        disputes = Disputes(peer.local, list_readers(peer.local, task))
        hits = search.run_for(peer.local, request, disputes, ignore_progress).hits
        feedback.record_shown_insights(peer.local, task, _list_quoted_ids(hits))
        yield UNTRUSTED_NOTICE if hits else "No matching knowledge found"
        for hit in hits:
            yield from format_search_hit(hit)


def _filter_for_task(
    peer: LocalPeer, task: Task, nodes: Iterable[KnowledgeNode]
) -> list[KnowledgeNode]:
    """Return the items that a task's search may find."""
    visible = filter_visible(peer, list_readers(peer, task), nodes)
    if task.origin.forge:  # The repository's collaborators read the result (FORGE-54).
        scopes = (None, identify_task_repository(peer, task))
        visible = [
            node
            for node in visible
            if not (restriction := node.item.head.restriction) or restriction.repository in scopes
        ]
    return filter_for_agent(peer, visible)


def _list_quoted_ids(hits: Iterable[RecallHit]) -> list[str]:
    """Return the ids of search hits, and of the replacements shown with them."""
    return [
        item_id for hit in hits for item_id in (hit.id, *(row["id"] for row in hit.replaced_by))
    ]


def share_insight(
    peer: Peer,
    text: str,
    topics: str = "",
    confidence: float = 0.5,
    *,
    squad: str = "",
    everywhere: bool = False,
) -> Iterator[str]:
    """Save one fact you learned, for agents in this repository. `confidence` is 0 to 1."""
    # This agent cannot supersede similar insights, and its readers may not be allowed to see them.
    sent = peer.share(
        text, topics=topics.split(), confidence=confidence, squad=squad, everywhere=everywhere
    )
    yield from format_sent(sent)
    yield describe_scope(sent.repository, sent.squad)
