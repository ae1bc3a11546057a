"""Find the objections to an insight, and put its corrections before it (KNOW-7).

Every place that shows an insight takes its objections from `Disputes.list_objections`, and every
list takes its order from `Disputes.put_corrections_first`. Both follow only typed links: a rating,
or `supersedes`.

An objection is the latest rating of a credible peer. Its reason is that peer's text, so it passes
the same checks as an insight. If it fails one, the objection is shown without it.

The prompt hook imports this module, so it must not load pydantic, click or numpy.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import cached_property

from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.home.text import one_line
from peer.knowledge.insights import relevance
from peer.knowledge.insights.curation.caveats import Objection
from peer.knowledge.insights.trust import filter_trustworthy
from peer.knowledge.insights.visibility import filter_visible, is_external
from peer.knowledge.reputation.scores import ReputationScorer
from peer.knowledge.storage.graph import KnowledgeStore, OpinionRecord
from peer.trust.policy import Action
from soma_protocol.messages import Insight

MAX_OBJECTIONS = 3  # For each insight.
MAX_OBJECTION_CHARS = 300
MAX_CORRECTIONS = 3  # For each insight.
_ANONYMOUS = "a teammate"


class Disputes:
    """The objections and corrections that one reader gets, in one state of a home."""

    def __init__(
        self, peer: LocalPeer, readers: Collection[str] = (), *, for_person: bool = False
    ) -> None:
        """Open the view.

        Args:
            peer: The peer whose knowledge and trust are used.
            readers: The full addresses of the other peers that will see the result.
            for_person: Whether only the home's user sees it, and no model.
        """
        self._peer = peer
        self._readers = readers
        self._for_person = for_person
        self._knowledge = peer.home[KnowledgeStore]

    @cached_property
    def _scorer(self) -> ReputationScorer:
        return ReputationScorer(self._peer.home, self._peer.address)

    def list_objections(
        self, node: KnowledgeNode, copy_ids: Collection[str] = (), *, public_only: bool = False
    ) -> list[Objection]:
        """Return the objections to an insight, people's first and then the newest.

        Args:
            node: The insight.
            copy_ids: The ids of the insights with the same text for which it stands.
            public_only: Whether to leave out private reasons, as a message must.
        """
        ratings = self._list_ratings(node, copy_ids)
        items = self._knowledge.get_many([rating.opinion for rating in ratings]) if ratings else {}
        readable = self._select_readable([*items.values()])
        objections = {}
        for rating in ratings:
            item = items[rating.opinion]
            is_shown = item in readable and (item.is_public or not public_only)
            objections[rating.witness] = Objection(
                sender=self._name_author(item),
                verdict="outdated" if rating.is_outdated else "wrong",
                reason=one_line(item.text, MAX_OBJECTION_CHARS) if is_shown else "",
            )
        for item in self._list_hidden_corrections(node):
            objection = Objection(sender=self._name_author(item), verdict="wrong", reason="")
            objections.setdefault(item.author, objection)
        return [*objections.values()][:MAX_OBJECTIONS]

    def _list_ratings(self, node: KnowledgeNode, copy_ids: Collection[str]) -> list[OpinionRecord]:
        """Return the standing disputes of an insight, of its copies and of what it repeats."""
        source_ids = self._knowledge.get_sources([node.id]).get(node.id, [])
        opinions = self._knowledge.list_opinions_on({node.id, *copy_ids, *source_ids})
        if all(opinion.is_positive for opinion in opinions):
            return []
        # An author who disputes a source has not meant to repeat it (KNOW-113).
        disowned_ids = {
            opinion.target
            for opinion in opinions
            if opinion.witness == node.author and not opinion.is_positive
        }
        latest = {}
        for opinion in sorted(self._scorer.filter_credible(opinions), key=lambda entry: entry.at):
            # A price can return, so `outdated` spares its author's later statement.
            is_restated = opinion.target != node.id and opinion.author == node.author
            is_spared = is_restated and opinion.is_outdated and opinion.at <= node.at
            if opinion.target not in disowned_ids and not is_spared:
                latest[opinion.witness] = opinion
        ratings = [opinion for opinion in latest.values() if not opinion.is_positive]
        return sorted(ratings, key=lambda opinion: (opinion.is_feedback, -opinion.at))

    def _select_readable(self, ratings: list[KnowledgeNode]) -> list[KnowledgeNode]:
        """Return those of some credible peers' ratings whose reasons the reader may get."""
        if self._for_person or not ratings:
            return ratings
        peer, classifier = self._peer, self._scorer.classifier
        # A rating has no mark `has_linked_input`, so any agent's may have such text (TRUST-7).
        excludes_agents = not is_agent_home(peer.home) and peer.home.nodes.has_forwarded_items()
        return [
            rating
            for rating in filter_visible(peer, self._readers, ratings)
            if classifier.allows(Action.SHOW_INSIGHT, rating.author, item_id=rating.id)
            and classifier.accepts(rating.author, item_id=rating.id)
            and not (excludes_agents and classifier.is_agent(rating.author))
        ]

    def _list_hidden_corrections(self, node: KnowledgeNode) -> list[KnowledgeNode]:
        """Return other peers' trustworthy corrections that the reader may not see."""
        edges = self._knowledge.get_incoming_links([node.id], ("supersedes",)).get(node.id, ())
        ids = [edge.id for edge in edges if edge.author != node.author]
        if self._for_person or not ids:
            return []
        corrections = filter_trustworthy(self._peer, self._knowledge.get_many(ids).values())
        visible = filter_visible(self._peer, self._readers, corrections)
        return [correction for correction in corrections if correction not in visible]

    def _name_author(self, item: KnowledgeNode) -> str:
        """Name an item's author, but not to a linked cluster that may not get the item."""
        peer = self._peer
        is_for_link = any(is_external(peer, reader) for reader in self._readers)
        if is_for_link and not filter_visible(peer, self._readers, [item]):
            return _ANONYMOUS
        return peer.short_name(item.author)

    def list_corrections(
        self, node: KnowledgeNode, scope: relevance.Scope, copy_ids: Collection[str] = ()
    ) -> list[KnowledgeNode]:
        """Return the trustworthy, current insights that supersede one or its copies, best first."""
        ids = {node.id, *copy_ids}
        if node.kind != Insight.kind or not self._knowledge.get_incoming_links(
            ids, ("supersedes",)
        ):
            return []
        corrections = relevance.list_corrections(self._peer, node, ids, scope, self._readers)
        return [correction.node for correction in corrections[:MAX_CORRECTIONS]]

    def put_corrections_first(
        self,
        nodes: Sequence[KnowledgeNode],
        list_corrections: Callable[[KnowledgeNode], Sequence[KnowledgeNode]],
        are_rivals: Callable[[KnowledgeNode, KnowledgeNode], bool] = lambda disputed, other: True,
    ) -> list[KnowledgeNode]:
        """Return a ranking in which each insight follows its corrections, which may be added.

        An agent cannot supersede another peer's insight. It rates that one and shares its own, so
        the best undisputed insight of each objector also goes first, if it is in the ranking.

        Args:
            nodes: The ranking, best first.
            list_corrections: Returns the corrections of an insight that the reader may get.
            are_rivals: Whether an objector's insight matches well enough to pass a disputed one.
        """
        objectors = {
            node.id: {rating.witness for rating in self._list_ratings(node, ())} for node in nodes
        }
        corrections = {node.id: list_corrections(node) for node in nodes}
        undisputed = [
            node
            for node in nodes
            if node.kind == Insight.kind and not (objectors[node.id] or corrections[node.id])
        ]
        ordered: list[KnowledgeNode] = []
        seen_ids = set[str]()

        def add(node: KnowledgeNode, depth: int) -> None:
            if node.id in seen_ids:
                return
            seen_ids.add(node.id)
            first = [*(corrections[node.id] if node.id in corrections else list_corrections(node))]
            for objector in sorted(objectors.get(node.id, ())):
                own = [other for other in undisputed if other.author == objector]
                first += [other for other in own if are_rivals(node, other)][:1]
            for other in first if depth < relevance.MAX_CORRECTION_DEPTH else ():
                add(other, depth + 1)
            ordered.append(node)

        for node in nodes:
            add(node, 0)
        return ordered
