"""Find the stored insights that answer the questions which were routed over a link (QUERY-3).

A bridge searches its home in the cluster to which it brought a question, and again when insights
arrive there. The best matches cross back ahead of other items, in their authors' signed pages. The
bridge before it then finds them in the same way, so every cluster on the route keeps a copy.

A retraction cannot reach a copy once a link on its route is gone. A copy therefore stops answering
questions after `CACHE_DAYS`, unless a branch's current sketch still covers it (QUERY-6).

A match only changes the order of forwarding. It never makes an item eligible.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator

from peer.extensions.collective.routing.branches import Router
from peer.extensions.collective.state_keys import LINK_ANSWERS
from peer.extensions.collective.wire.sketch import is_in_sketch
from peer.kernel.storage.knowledge.graph import KnowledgeNode
from peer.knowledge.gossip.appraisal import filter_exportable
from peer.knowledge.gossip.link import Link
from peer.knowledge.questions.history import find_closed_ids
from peer.knowledge.questions.lookup import match_stored_insights
from peer.trust.policy import Action, allows
from soma_protocol import canonical, limits
from soma_protocol.relay import cluster_of

MAX_QUESTIONS = 500  # The askers take turns if there are more.
MAX_SEARCHES_PER_TICK = 100
MAX_ANSWERS_PER_SEARCH = 3
MAX_ANSWERS_PER_QUESTION = 12  # Better matches may arrive later from more distant clusters.
MAX_ANSWERS_PER_ORIGIN = 6
CACHE_DAYS = 7


class AnsweringRouter(Router):
    """A router that also finds answers to the questions that came from the link's destination."""

    def __init__(self, link: Link) -> None:
        super().__init__(link)
        self._state_key = LINK_ANSWERS[link.source]
        self._stored = link.peer.home.state.get(self._state_key) or b"{}"
        home = link.remote.home
        self._questions = home.knowledge.list_forwarded_questions(
            link.peer.identity.cluster,
            home.state.age_days - limits.question_open_days,
            MAX_QUESTIONS,
        )
        # For each question: the source's newest row id at the last search, and the matches so far.
        self._cursors = defaultdict[str, int](int)
        self._matches = defaultdict[str, list[str]](list)
        for question_id, (cursor, ids) in canonical.decode(self._stored).items():
            self._cursors[question_id], self._matches[question_id] = cursor, ids

    def find_new_matches(self) -> list[str]:
        """Search for the questions that are new or have new insights, and return the ids found."""
        if not self._questions:
            return []
        knowledge = self._link.remote.home.knowledge
        newest = knowledge.get_newest_row_id()
        outdated = {
            cursor
            for cursor in {self._cursors[node.id] for node in self._questions}
            if cursor > newest or knowledge.count_insights(cursor, newest)
        }
        due = [node for node in self._questions if self._cursors[node.id] in outdated]
        due.sort(key=lambda node: self._cursors[node.id])
        new_ids = []
        for question in due[:MAX_SEARCHES_PER_TICK]:
            if not self._link.peer.should_continue():
                break
            ids = self._search(question)
            self._cursors[question.id] = newest
            self._matches[question.id] += ids
            new_ids += ids
        return new_ids

    def _search(self, question: KnowledgeNode) -> list[str]:
        """Return the ids of those best matches that the destination lacks."""
        link = self._link
        knowledge = link.peer.home.knowledge
        earlier_ids = self._matches[question.id]
        room = MAX_ANSWERS_PER_QUESTION - len(earlier_ids)
        original = knowledge.get(question.id)
        if room <= 0 or original is None or find_closed_ids(link.peer, [original]):
            return []
        if not all(
            allows(end, Action.FORWARD, question.author) for end in (link.peer, link.remote)
        ):
            return []
        matches = match_stored_insights(link.remote, question, self._filter_eligible)
        best = self._select_best([node for node, _ in matches])
        known_ids = {*earlier_ids, *knowledge.get_many([node.id for node in best])}
        earlier = link.remote.home.knowledge.get_many(earlier_ids).values()
        counts = Counter(map(self._get_origin, earlier))
        ids = []
        for node in best:
            origin = self._get_origin(node)
            if node.id not in known_ids and counts[origin] < MAX_ANSWERS_PER_ORIGIN:
                counts[origin] += 1
                ids.append(node.id)
        return ids[:room]

    def _select_best(self, nodes: list[KnowledgeNode]) -> list[KnowledgeNode]:
        """Return the first matches, from two origins if possible: junk can outrank any answer."""
        best, rest = nodes[:MAX_ANSWERS_PER_SEARCH], nodes[MAX_ANSWERS_PER_SEARCH:]
        if rest and len(origins := set(map(self._get_origin, best))) == 1:
            others = (node for node in rest if self._get_origin(node) not in origins)
            best[-1] = next(others, best[-1])
        return best

    def _get_origin(self, node: KnowledgeNode) -> str | None:
        """Return the cluster of an insight's author, or None if a bridge may have invented it."""
        is_unverified = self._link.source_authors.is_unverified(node.id, node.author)
        return None if is_unverified else cluster_of(node.author)

    def _filter_eligible(self, nodes: Iterable[KnowledgeNode]) -> list[KnowledgeNode]:
        return [
            node for node in filter_exportable(self._link, nodes) if not self._is_expired_copy(node)
        ]

    def _is_expired_copy(self, node: KnowledgeNode) -> bool:
        age_days = self._link.remote.home.state.age_days - node.received_day
        if age_days <= CACHE_DAYS or cluster_of(node.author) == self._link.source:
            return False
        sketches = (branch.sketch for branch in self.branches.values())
        return not any(is_in_sketch(node.text, sketch) for sketch in sketches if sketch)

    def iter_matches(self) -> Iterator[tuple[KnowledgeNode, str]]:
        """Yield (question, insight id) pairs. The questions take turns, best match first."""
        for position in range(MAX_ANSWERS_PER_QUESTION):
            for question in reversed(self._questions):
                if position < len(ids := self._matches[question.id]):
                    yield question, ids[position]

    def save_matches(self) -> None:
        """Store the progress of the searches, if it has changed."""
        home = self._link.peer.home
        data = canonical.encode(
            {node.id: [self._cursors[node.id], self._matches[node.id]] for node in self._questions}
        )
        if data != self._stored:
            with home.db.atomic():
                home.state.put(self._state_key, data)
