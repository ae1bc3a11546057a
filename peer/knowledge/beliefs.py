"""What a home makes of what it knows: beliefs, finding, who is an expert, how far one is trusted.

Reads the home and nothing else, and changes nothing but the index of words. The rules are pure and
stand in `protocol` (knowledge, opinion, reputation, expertise); here their evidence is gathered.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import cached_property

from peer.reputation.scores import ReputationScorer
from peer.storage import Home
from peer.storage.knowledge import KnowledgeNode
from peer.storage.knowledge_index import NodeFilter as Filter
from soma_protocol.expertise import (
    UNRATED_SCORE,
    ExpertCandidate,
    Rating,
    compute_expertise,
    merge_topic_scores,
)
from soma_protocol.knowledge import (
    OPINION_EDGES,
    Belief,
    IncomingEdge,
    compute_belief,
    extract_keywords,
    separate_cjk,
)
from soma_protocol.messages import Announcement, Answer, Insight, Question
from soma_protocol.records import record
from soma_protocol.reputation import Reputation

CLAIM_KINDS = (Insight.kind, Answer.kind)
MAX_CANDIDATES = 200  # what is found by words and then ranked by what may be believed of it
MAX_NODES_PER_TOPIC = 500  # contributions to one topic that are weighed, the newest ones
RECENT_DAYS = 7
DEFAULT_TRUST = 0.5  # how far somebody is believed of whom nothing is known
ANNOUNCEMENT_ACTIVE_DAYS = 30
MAX_COMPARED_CHARS = 4_000  # of a text that are compared with a question
_MAX_QUERY_WORDS = 32
RRF_K = 60

NodeFilter = Callable[[Iterable[KnowledgeNode]], list[KnowledgeNode]]


@record
class SearchHit:
    """Something known; `score` says how well it fits what was asked, and how certain it is."""

    node: KnowledgeNode
    belief: Belief
    topics: tuple[str, ...]
    score: float


class Beliefs:
    """The knowledge stored in one home, as its owner or another reader sees it."""

    def __init__(
        self, home: Home, address: str, now_ms: int, visible: NodeFilter | None = None
    ) -> None:
        """Open the knowledge of a home.

        Args:
            home: The home that stores the items.
            address: The full address of the home's peer.
            now_ms: The peer's wall clock.
            visible: Selects the items that may be returned; None returns all of them. Use
                `peer.knowledge.visibility.build_reader_beliefs` for any reader but the owner.
        """
        self.is_restricted = visible is not None
        self.select_visible: NodeFilter = visible or list
        self.home = home
        self.address = address
        self.now_ms = now_ms
        self.evidence = ReputationScorer(home, address)
        self._trust: dict[str, float] = {}

    @cached_property
    def day(self) -> int:
        """The day of this home's life."""
        return self.home.state.age_days

    # ------------------------------------------------------------------------------- beliefs

    def compute_beliefs(self, nodes: Iterable[KnowledgeNode]) -> dict[str, Belief]:
        """What may be believed of claims, by their ids."""
        claims = list(nodes)
        said = self.home.knowledge.get_incoming_links([node.id for node in claims], OPINION_EDGES)
        words = {one.id for several in said.values() for one in several}
        brought = self.home.knowledge.get_bridges(words.union(node.id for node in claims))
        strange = self.home.knowledge.filter_signed_with_new_key(brought)
        found = {}
        for node in claims:
            heard = said.get(node.id, [])
            trust: Callable[[str], float] = self.get_trust
            if brought:
                heard, trust = self._weigh_remote_opinions(node, heard, brought, strange)
            found[node.id] = compute_belief(node.item, heard, trust, self.now_ms)
        return found

    def _weigh_remote_opinions(
        self,
        claim: KnowledgeNode,
        edges: list[IncomingEdge],
        bridges_by_id: dict[str, list[str]],
        unknown_key_ids: set[str],
    ) -> tuple[list[IncomingEdge], Callable[[str], float]]:
        """What counts of words from other clusters, and how far each author is believed (LINK-6).

        All that one member carried on a claim counts once, as its weightiest word; so a cluster of
        a thousand has no more voices here than members who carry from it. Nobody's word counts more
        than that of who brought it, and under a new key an author is a stranger (LINK-5).
        """

        def worth(author: str, id_: str) -> float:
            carriers = bridges_by_id.get(id_)
            mine = (
                min(self.get_trust(author), DEFAULT_TRUST)
                if id_ in unknown_key_ids
                else self.get_trust(author)
            )
            return min(mine, max(map(self.get_trust, carriers))) if carriers else mine

        trusted = {claim.author: worth(claim.author, claim.id)}
        spoke = {(carrier, "supports") for carrier in bridges_by_id.get(claim.id, ())}
        heard = []
        for one in sorted(edges, key=lambda one: (-worth(one.author, one.id), one.id)):
            carriers = bridges_by_id.get(one.id)
            if carriers and one.author != claim.author:
                side = "supports" if one.link == "supports" else "refutes"
                if (carriers[0], side) in spoke:
                    continue
                spoke.add((carriers[0], side))
                trusted[one.author] = worth(one.author, one.id)
            heard.append(one)
        return heard, lambda author: trusted.get(author, self.get_trust(author))

    def search(
        self, text: str, search_filter: Filter, max_hits: int, max_candidates: int = MAX_CANDIDATES
    ) -> list[SearchHit]:
        """What fits a text, and may be believed: the best first. Without words the newest."""
        words = split_query_words(text)
        found = self.home.knowledge_index
        if not words:
            return self.fuse_rankings([found.list_newest(search_filter, max_candidates)])[:max_hits]
        ns = found.search(
            words, search_filter, max_candidates, reserved_for_supported=max_candidates // 5
        )
        return self.fuse_rankings([ns])[:max_hits]

    def fuse_rankings(self, rankings: Sequence[Sequence[int]]) -> list[SearchHit]:
        """Nodes that several rankings found, by reciprocal rank fusion (Cormack et al. 2009).

        What may be believed more stands higher among those that fit about as well, and an answer
        above its question, which says nothing that could be believed. What does not hold any more
        stands below everything that does.
        """
        fitting: dict[int, float] = defaultdict(float)
        for one in rankings:
            for place, n in enumerate(one, 1):
                fitting[n] += 1 / (RRF_K + place)
        candidates = self.home.knowledge.get_by_row_ids(list(fitting)).values()
        nodes = {node.row_id: node for node in self.select_visible(candidates)}
        beliefs = self.compute_beliefs(nodes.values())
        topics = self.home.knowledge.get_topics(sorted(nodes))
        asked = {node.id: fitting[n] for n, node in nodes.items() if node.kind == Question.kind}
        hits = []
        for n, node in nodes.items():
            belief = beliefs[node.id]
            certainty = 0.0 if node.kind == Question.kind else belief.opinion.certainty
            fits = fitting[n]
            if asked and node.kind == Answer.kind:
                fits = max(fits, asked.get(node.item.head.re or "", 0.0))
            hits.append(
                SearchHit(node, belief, tuple(topics.get(n, ())), fits * (0.75 + 0.5 * certainty))
            )
        return sorted(hits, key=_score_sort_key)

    def list_topic_insights(
        self, topics: Sequence[str], max_hits: int, *, author: str | None = None
    ) -> list[SearchHit]:
        """Insights on one of these topics: what holds first, then what has most standing.

        `by`: only of somebody, by its full address.
        """
        nodes = self.select_visible(
            self.home.knowledge.list_by_topics(topics, MAX_NODES_PER_TOPIC, author)
        )
        beliefs = self.compute_beliefs(nodes)
        named = self.home.knowledge.get_topics([node.row_id for node in nodes])
        hits = [
            SearchHit(
                node, beliefs[node.id], tuple(named[node.row_id]), beliefs[node.id].opinion.weight
            )
            for node in nodes
        ]
        return sorted(hits, key=_support_sort_key)[:max_hits]

    def find_matching_insights(
        self,
        text: str,
        topics: Sequence[str],
        max_hits: int,
        *,
        author: str = "",
        exclude_author: str = "",
    ) -> list[SearchHit]:
        """Find the visible insights that may answer a question, the best supported first.

        Of `by` alone, where somebody is named, and never of `but`. With topics what is on one of
        them, and of that, if there is any, what shares a word with the question; else what shares
        half of its words.
        """
        asked = extract_keywords(text)
        if topics:
            on_topic = [
                hit
                for hit in self.list_topic_insights(
                    topics, MAX_NODES_PER_TOPIC, author=author or None
                )
                if hit.node.author != exclude_author
            ]
            sharing = [hit for hit in on_topic if asked & _extract_keywords(hit.node)]
            return (sharing or on_topic)[:max_hits]
        if not asked:
            return []  # nothing is said that anything could fit
        which = Filter(kinds=(Insight.kind,), public=self.is_restricted, author=author or None)
        hits = [
            hit
            for hit in self.search(" ".join(sorted(asked)), which, MAX_CANDIDATES)
            if 2 * len(asked & _extract_keywords(hit.node)) >= len(asked)
            and hit.node.author != exclude_author
        ]
        return sorted(hits, key=_support_sort_key)[:max_hits]

    # ---------------------------------------------------------------------------- reputation

    def get_trust(self, author: str) -> float:
        """How far I believe somebody, 0 to 1: myself wholly."""
        if author == self.address:
            return 1.0
        if author not in self._trust:
            self._trust[author] = self.get_reputation(author).expectation
        return self._trust[author]

    def get_reputation(self, author: str) -> Reputation:
        """What I experienced with somebody, and what is proved of it."""
        return self.evidence.get_reputation(author)

    # ----------------------------------------------------------------------------- expertise

    def score_expertise(self, topics: Sequence[str]) -> dict[str, float]:
        """How much everybody who contributed to these topics knows about them, 0 to 1."""
        return merge_topic_scores([self._score_topic(topic) for topic in topics]) if topics else {}

    def _score_topic(self, topic: str) -> dict[str, float]:
        judged: dict[str, list[Rating]] = defaultdict(list)
        opinions = self.home.knowledge.list_opinions_on_topic(topic, MAX_NODES_PER_TOPIC)
        foreign = self.evidence.find_former_holder_items(opinions)
        for one in [one for one in opinions if one.target not in foreign]:
            judged[one.author].append(
                Rating(
                    one.witness,
                    one.target,
                    one.is_positive,
                    self.day - one.received_day,
                    self.get_trust(one.witness),
                )
            )
        return {
            author: compute_expertise(several).lower_bound for author, several in judged.items()
        }

    def find_experts(
        self, topics: Sequence[str], addresses: Collection[str]
    ) -> list[ExpertCandidate]:
        """Those of `among` (full addresses) who know something about these topics."""
        load = self.home.knowledge.count_recent_questions(self.address, self.day - RECENT_DAYS)
        if self.is_restricted:
            # Naming an expert on a topic would otherwise reveal that hidden items exist.
            addresses = self._find_visible_contributors(topics).intersection(addresses)
        return [
            ExpertCandidate(address, score, load.get(address, 0))
            for address, score in sorted(self.score_expertise(topics).items())
            if address in addresses and score > MIN_EXPERT_SCORE
        ]

    def _find_visible_contributors(self, topics: Sequence[str]) -> set[str]:
        """Return the authors of the visible, endorsed items on any of the topics."""
        knowledge = self.home.knowledge
        endorsed_ids = {
            opinion.target
            for topic in topics
            for opinion in knowledge.list_opinions_on_topic(topic, MAX_NODES_PER_TOPIC)
            if opinion.is_positive
        }
        return {
            node.author for node in self.select_visible(knowledge.get_many(endorsed_ids).values())
        }

    def list_active_announcements(self) -> list[KnowledgeNode]:
        """My own announcements of the last weeks that I did not take back, the newest first."""
        mine = self.home.knowledge.list_by_author(self.address, (Announcement.kind,), 50)
        said = self.home.knowledge.get_incoming_links([node.id for node in mine])
        return [
            node
            for node in self.select_visible(mine)
            if node.is_public
            and node.received_day >= self.day - ANNOUNCEMENT_ACTIVE_DAYS
            and not any(one.link == "retracts" for one in said.get(node.id, ()))
        ]


# What the lower bound says of somebody of whom nothing good is known.
MIN_EXPERT_SCORE = UNRATED_SCORE + 1e-9


def _support_sort_key(hit: SearchHit) -> tuple[int, float, int, str]:
    return (*hit.belief.rank, -hit.node.timestamp_ms, hit.node.id)


def _score_sort_key(hit: SearchHit) -> tuple[int, float, int, str]:
    return (hit.belief.rank[0], -hit.score, -hit.node.timestamp_ms, hit.node.id)


def _extract_keywords(node: KnowledgeNode) -> frozenset[str]:
    return extract_keywords(node.text[:MAX_COMPARED_CHARS])


def split_query_words(text: str) -> list[str]:
    """The words of a text, each once, as many as one question may have."""
    found = [
        word for word in re.findall(r"\w+", separate_cjk(text)) if any(c.isalnum() for c in word)
    ]
    return list(dict.fromkeys(word.lower() for word in found))[:_MAX_QUERY_WORDS]
