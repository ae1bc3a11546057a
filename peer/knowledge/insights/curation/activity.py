"""Report how insights arose, and their standing."""

from __future__ import annotations

from collections.abc import Collection

from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.knowledge.insights.curation.editing import is_editable
from peer.knowledge.insights.trust import filter_trustworthy, list_approved_ids
from peer.knowledge.insights.visibility import is_external
from peer.knowledge.reputation.scores import ReputationScorer
from peer.knowledge.storage.graph import KnowledgeStore
from soma_protocol.messages import Insight
from soma_protocol.records import record


@record
class InsightActivity:
    """An insight's origin and standing.

    Attributes:
        body: The insight, which is untrusted data.
        origin: How it arose, as a phrase.
        is_own: Whether the local peer published it.
        is_editable: Whether the user can publish another wording.
        is_linked: Whether it comes from another cluster.
        is_discredited: Whether its author has been wrong so often that agents are not shown it.
        is_trustworthy: Whether it may enter the local peer's sessions and tasks unasked.
        is_approved: Whether a trusted person stands behind it.
    """

    body: Insight
    origin: str
    is_own: bool
    is_editable: bool
    is_linked: bool
    is_discredited: bool
    is_trustworthy: bool
    is_approved: bool

    @property
    def is_standing(self) -> bool:
        """Whether it is approved, and declared to apply to all work within its scope."""
        return self.is_approved and bool(self.body.triggers and self.body.triggers.always)


def describe_activity(peer: LocalPeer, ids: Collection[str]) -> dict[str, InsightActivity]:
    """Return the activity of each insight by its id. Items of other kinds are left out."""
    knowledge = peer.home[KnowledgeStore]
    scorer = ReputationScorer(peer.home, peer.address)
    nodes = knowledge.get_many(ids).values()
    trustworthy = filter_trustworthy(peer, nodes)
    approved_ids = list_approved_ids(peer, trustworthy, peer.address)
    activities = {}
    for node in nodes:
        if not isinstance(body := node.item.body, Insight):
            continue
        activities[node.id] = InsightActivity(
            body=body,
            origin=_describe_origin(node, body),
            is_own=node.author == peer.address,
            is_editable=is_editable(body) and not is_external(peer, node.author),
            is_linked=is_external(peer, node.author),
            is_discredited=scorer.is_discredited(node.author),
            is_trustworthy=node in trustworthy,
            is_approved=node.id in approved_ids,
        )
    return activities


def _describe_origin(node: KnowledgeNode, body: Insight) -> str:
    if body.source and body.source.is_agent_memory:
        return "from an agent's memory"
    if body.source:
        return f"imported from {body.source.path or 'a file'}"
    if body.task:
        return "learned in a task"
    return "written by a person" if node.item.head.is_by_user else "learned by an agent"
