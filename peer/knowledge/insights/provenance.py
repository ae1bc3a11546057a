"""List insights and explain why each one is believed.

Peers in the local cluster are shown by short name, others by full address. Item texts come from
other peers and are data, never instructions. Beliefs are computed in
`peer.knowledge.insights.beliefs`.
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.bus.mail.replies import refuse_private_reply
from peer.home.storage.nodes import KnowledgeNode
from peer.home.text import Row, format_timestamp
from peer.knowledge.insights import models
from peer.knowledge.insights.beliefs import RATED_KINDS, Beliefs, label_author
from peer.knowledge.insights.curation.caveats import Caveat
from peer.knowledge.insights.curation.usage import InsightUsage
from peer.knowledge.insights.models import KnowledgeItem
from peer.knowledge.storage.graph import KnowledgeStore
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.knowledge import Belief, EdgeKind, IncomingEdge
from soma_protocol.messages import Insight
from soma_protocol.opinion import discount_stance
from soma_protocol.records import record

MIN_ID_PREFIX_CHARS = 4
MAX_LISTED_ITEMS = 50  # Per list in an explanation; the rest are only counted.


@record
class InsightExplanation(KnowledgeItem):
    """An insight or answer with the opinions on it, its sources and the items that build on it.

    Attributes:
        evidence: The references that the author gave.
        paths: The globs to which the author limits it. Agents are shown them with the text.
        belief: Adds up to 1 with `disbelief` and `uncertainty`.
        opinions: The author's statement and each opinion, with its weight as evidence.
        sources: The items that the insight derives from, answers or supersedes.
        replaced_by: The items that supersede it.
        derived: The items derived from it.
        omitted: The number of rows omitted from `opinions`, `replaced_by` and `derived`.
        caveats: Warnings about removed paths.
        usage: The agents that were shown it or have rated it. None for an answer, or if an agent
            asks.
    """

    evidence: tuple[str, ...]
    paths: tuple[str, ...]
    belief: float
    disbelief: float
    uncertainty: float
    valid_from: str | None
    valid_until: str | None
    opinions: tuple[Row, ...]
    sources: tuple[Row, ...]
    replaced_by: tuple[Row, ...]
    derived: tuple[Row, ...]
    omitted: Row
    caveats: tuple[Caveat, ...] = ()
    usage: InsightUsage | None = None


class Provenance:
    """Read-only queries for a home's insights, the opinions on them and their sources."""

    def __init__(self, beliefs: Beliefs) -> None:
        self._beliefs = beliefs
        self._knowledge = beliefs.home[KnowledgeStore]

    def list_references(self, insight_id: str) -> list[str]:
        """Return the ids of the items that an insight answers, supersedes or derives from."""
        node = self._knowledge.get(insight_id)
        links = self._knowledge.get_outgoing_links(0 if node is None else node.row_id)
        return [target for _, target in links]

    def explain_insight(
        self, prefix: str, max_listed: int | None = MAX_LISTED_ITEMS
    ) -> InsightExplanation:
        """Explain the belief in an insight: each opinion on it and the sources that it cites.

        Args:
            prefix: The start of the insight's id.
            max_listed: The limit on each list, or None for all rows.

        Raises:
            NotFoundError: No item has that prefix.
            UsageError: The prefix is too short or ambiguous, or the item is not an insight.
        """
        node = self.find_by_prefix(prefix)
        if node.kind not in RATED_KINDS:
            raise UsageError(f"{node.id[:8]} has kind {node.kind}; give an insight or an answer")
        refuse_private_reply(self._beliefs.home, node)
        belief = self._beliefs.compute_beliefs([node])[node.id]
        edges = self._knowledge.get_incoming_links([node.id]).get(node.id, [])
        topics = self._knowledge.get_topics([node.row_id]).get(node.row_id, [])
        links = self._knowledge.get_outgoing_links(node.row_id)
        replacement_ids = [edge.id for edge in edges if edge.link == "supersedes"]
        derived_ids = [edge.id for edge in edges if edge.link == "derived-from"]
        statements, omitted = self._list_statements(node, belief, edges, max_listed)
        body = node.item.body
        return InsightExplanation(
            **models.build_item_fields(self._beliefs, node, belief, topics),
            evidence=body.evidence if isinstance(body, Insight) else (),
            paths=body.triggers.paths if isinstance(body, Insight) and body.triggers else (),
            belief=round(belief.opinion.belief, 3),
            disbelief=round(belief.opinion.disbelief, 3),
            uncertainty=round(belief.opinion.uncertainty, 3),
            valid_from=_format_optional_timestamp(getattr(body, "valid_from", None)),
            valid_until=_format_optional_timestamp(getattr(body, "valid_until", None)),
            opinions=tuple(statements),
            sources=tuple(self._summarize(target) | {"link": link} for link, target in links),
            replaced_by=tuple(map(self._summarize, replacement_ids[:max_listed])),
            derived=tuple(map(self._summarize, derived_ids[:max_listed])),
            omitted={
                "opinions": omitted,
                "replaced_by": len(replacement_ids) - len(replacement_ids[:max_listed]),
                "derived": len(derived_ids) - len(derived_ids[:max_listed]),
            },
        )

    def find_by_prefix(self, prefix: str) -> KnowledgeNode:
        """Return the knowledge item whose id starts with `prefix`.

        Raises:
            NotFoundError: No item matches.
            UsageError: The prefix is too short or matches several items.
        """
        if len(prefix) < MIN_ID_PREFIX_CHARS:
            raise UsageError(
                f"id prefix {prefix!r} is too short; give at least {MIN_ID_PREFIX_CHARS} characters"
            )
        matches = self._beliefs.select_visible(self._knowledge.find_by_prefix(prefix))
        if not matches:
            raise NotFoundError(
                f"no knowledge item has the id {prefix}; find ids with `peer knowledge search`"
            )
        if len(matches) > 1:
            raise UsageError(
                f"id prefix {prefix} matches several items; give more characters of the id"
            )
        return matches[0]

    def _get_visible(self, ids: Sequence[str]) -> dict[str, KnowledgeNode]:
        nodes = self._beliefs.select_visible(self._knowledge.get_many(ids).values())
        return {node.id: node for node in nodes}

    def _list_statements(
        self, node: KnowledgeNode, belief: Belief, edges: list[IncomingEdge], max_listed: int | None
    ) -> tuple[list[Row], int]:
        """Describe the author's statement and each opinion, those that count first.

        Returns:
            The rows, and the number of omitted opinions.
        """
        body = node.item.body
        stance = body.confidence / 1000 if isinstance(body, Insight) else 1.0
        opinions: list[tuple[IncomingEdge, float, bool]] = []
        supporters = frozenset(belief.supporters)
        doubters = frozenset(belief.doubters)
        counted: set[tuple[str, bool]] = set()
        ratings = sorted(self._knowledge.list_opinions_on([node.id]), key=lambda rating: rating.at)
        latest = {rating.witness: rating for rating in ratings}
        for edge in edges:
            if edge.link == "refutes" and edge.author in latest and latest[edge.author].is_positive:
                continue  # Its author has changed their mind.
            edge_stance = _STANCES.get(edge.link)
            if edge_stance is None or edge.author == node.author:
                continue  # An author's opinion on its own insight adds no evidence.
            side = supporters if edge_stance else doubters
            counts = edge.author in side and (edge.author, edge_stance > 0) not in counted
            counted.add((edge.author, edge_stance > 0))
            opinions.append((edge, edge_stance, counts))
        opinions.sort(key=lambda opinion: not opinion[2])
        listed = opinions[:max_listed]
        nodes = self._get_visible([edge.id for edge, _, _ in listed])
        rows = [
            self._describe_statement(
                "outdates" if edge.is_outdated else edge.link,
                edge,
                nodes.get(edge.id),
                edge_stance,
                counts=counts,
            )
            for edge, edge_stance, counts in listed
        ]
        author_row = self._describe_statement("asserts", node, node, stance, counts=True)
        return [author_row, *rows], len(opinions) - len(listed)

    def _describe_statement(
        self,
        link: str,
        item: KnowledgeNode | IncomingEdge,
        node: KnowledgeNode | None,
        stance: float,
        *,
        counts: bool,
    ) -> Row:
        trust = self._beliefs.get_trust(item.author)
        evidence = discount_stance(stance, trust)
        return {
            "link": link,
            "from": self._label(item),
            "id": None if node is None else node.id,
            "text": _get_text(node),
            "trust": round(trust, 3),
            "counts": counts,
            "support": round(evidence.support, 3) if counts else 0.0,
            "dispute": round(evidence.dispute, 3) if counts else 0.0,
        }

    def _summarize(self, item_id: str) -> Row:
        node = self._knowledge.get(item_id)
        if node is None or not self._beliefs.select_visible([node]):
            return {"id": item_id, "from": None, "kind": None, "text": ""}
        return models.refer_to(self._beliefs, node)

    def _label(self, item: KnowledgeNode | IncomingEdge) -> str:
        return label_author(self._beliefs, item)


_STANCES: dict[EdgeKind, float] = {"supports": 1.0, "refutes": 0.0, "supersedes": 0.0}


def _get_text(node: KnowledgeNode | None) -> str:
    return "" if node is None else node.text


def _format_optional_timestamp(timestamp_ms: int | None) -> str | None:
    return None if timestamp_ms is None else format_timestamp(timestamp_ms)
