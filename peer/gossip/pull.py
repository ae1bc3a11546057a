"""Let questions pull the insights that a link's budget would leave waiting (LINK-25).

A published question goes ahead of other items towards the clusters whose summaries advertise one of
its topics. Every bridge that it reaches moves a few queued insights on those topics to the front,
so they travel back along the question's route. A word of the question counts as a topic too.

Pulling only changes the order. It never makes an item eligible.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable
from functools import cached_property

from peer.delivery.summaries import list_advertised_topics
from peer.gossip.link import Link
from peer.governance.muting import is_muted
from peer.knowledge.questions.history import find_closed_ids
from peer.storage import state_keys
from peer.storage.knowledge.graph import KnowledgeNode
from soma_protocol import canonical
from soma_protocol.knowledge import extract_keywords, extract_topics
from soma_protocol.messages import Insight, Question
from soma_protocol.relay import LOCAL_TOPIC, cluster_of

MAX_QUESTIONS = 100  # The askers take turns if there are more.
MAX_QUESTION_DAYS = 7
MAX_PULLED_PER_ORIGIN = 5  # For one question, so that a near cluster cannot crowd out a far one.
MAX_PULLED_PER_QUESTION = 20
_MAX_COMPARED_CHARS = 1_000


class Demand:
    """The recent questions in a link's destination, and the insights that match them."""

    def __init__(self, link: Link) -> None:
        self._link = link
        home = link.peer.home
        self._state_key = state_keys.LINK_PULL_COUNTS[link.source]
        self._stored = home.state.get(self._state_key) or b"{}"
        first_day = home.state.age_days - MAX_QUESTION_DAYS
        self._questions = [
            node
            for node in home.knowledge.list_by_author(None, (Question.kind,), MAX_QUESTIONS)
            if node.is_public and node.received_day >= first_day
        ]
        counts = canonical.decode(self._stored)
        self._new_ids = {node.id for node in self._questions} - counts.keys()
        self._refused_ids: set[str] = set()
        # The number of insights that each question has pulled from each cluster.
        self._counts = {node.id: Counter[str](counts.get(node.id)) for node in self._questions}
        # The (shared words, question id, origin) of each matching insight.
        self._matches: dict[str, list[tuple[int, str, str]]] = defaultdict(list)

    @cached_property
    def _terms_by_question(self) -> dict[str, frozenset[str]]:
        """The topics and words of each open question that did not come over this link."""
        peer = self._link.peer
        sources = peer.home.relays.get_source_clusters(self._counts)
        closed_ids = find_closed_ids(peer, self._questions)
        return {
            node.id: _extract_terms(node)
            for node in self._questions
            if node.id not in closed_ids
            and self._link.source not in sources.get(node.id, ())
            and not is_muted(peer.home, node.author)
        }

    @cached_property
    def _advertised_topics(self) -> set[str]:
        by_cluster = list_advertised_topics(self._link.peer, exclude_link=self._link.source)
        return {topic for topics in by_cluster.values() for topic in topics}

    def is_advertised_question(self, node: KnowledgeNode) -> bool:
        """Return whether an item asks about a topic that a cluster beyond the link advertises."""
        return node.kind == Question.kind and bool(self._advertised_topics & _extract_terms(node))

    def list_newly_wanted(self) -> list[str]:
        """Return the ids of the queued items on the topics of the questions that are new."""
        terms = {
            term
            for question_id in self._new_ids
            for term in self._terms_by_question.get(question_id, ())
        }
        ids = self._link.remote.home.relays.list_ids_by_topics(terms)
        return self._link.peer.home.relays.filter_pending(self._link.source, ids)

    def match_insight(self, node: KnowledgeNode, topics: Collection[str]) -> None:
        """Record which questions ask about the topics of an eligible item, if it is an insight."""
        if node.kind != Insight.kind or not topics:
            return
        words = None
        for question_id, terms in self._terms_by_question.items():
            if not terms.isdisjoint(topics):
                words = words or _extract_terms(node)
                match = len(terms & words), question_id, cluster_of(node.author)
                self._matches[node.id].append(match)

    def sort_matches(self, ids: Iterable[str]) -> list[str]:
        """Return the ids that match a question, the closest first and equals in the given order."""
        matching = [item_id for item_id in ids if item_id in self._matches]
        return sorted(matching, key=lambda item_id: -max(self._matches[item_id])[0])

    def try_charge_quota(self, item_id: str, charge_asker: Callable[[KnowledgeNode], bool]) -> bool:
        """Count an insight against a matching question; return False if all have pulled enough.

        Args:
            item_id: The insight's id.
            charge_asker: Receives a question, and returns False if its asker may pull no more.
        """
        for _, question_id, origin in sorted(self._matches[item_id], reverse=True):
            counts = self._counts[question_id]
            if (
                counts[origin] < MAX_PULLED_PER_ORIGIN
                and counts.total() < MAX_PULLED_PER_QUESTION
                and question_id not in self._refused_ids
            ):
                if not charge_asker(
                    next(node for node in self._questions if node.id == question_id)
                ):
                    self._refused_ids.add(question_id)
                    continue
                counts[origin] += 1
                return True
        return False

    def save_counts(self) -> None:
        """Store how many insights each question has pulled, if that has changed."""
        home = self._link.peer.home
        data = canonical.encode({key: dict(counts) for key, counts in self._counts.items()})
        if data != self._stored:
            with home.db.atomic():
                home.state.put(self._state_key, data)


def _extract_terms(node: KnowledgeNode) -> frozenset[str]:
    words = extract_keywords(node.text[:_MAX_COMPARED_CHARS])
    return frozenset((*extract_topics(node.item), *words)) - {LOCAL_TOPIC}
