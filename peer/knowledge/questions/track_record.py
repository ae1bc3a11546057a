"""Rank peers for a piece of work or a question by their record on its topics (ROUTE-1).

A peer's *record* adds up three kinds of evidence, which lose weight with age:

- its accepted and rejected results in similar work that the local peer judged;
- trusted peers' opinions on its insights and answers on the topics;
- its published lessons on the topics, which show that other peers accepted its work.

The last two count less with every result of the first kind, because they are hearsay and often
concern the same work.

The score is the share of good evidence, starting from an optimistic prior. An untried peer thus
ranks above one that often fails and below one that reliably succeeds, so a specialist is found in
a few choices. Once a leader is established, one choice in ten goes to the least tried peer instead.
That choice is a hash of the caller's seed, so it is the same whenever it is computed.
"""

from __future__ import annotations

import hashlib
import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence

from peer.kernel.base.local_peer import LocalPeer
from peer.knowledge.hooks import MAX_DESCRIPTION_CHARS, WorkResult
from peer.knowledge.insights.beliefs import Beliefs
from peer.knowledge.reputation.evidence import Evidence, cap_evidence, sum_evidence
from peer.knowledge.reputation.scores import ReputationScorer
from soma_protocol.knowledge import extract_keywords, extract_topics
from soma_protocol.messages import Insight
from soma_protocol.records import record, replace

UNTRIED_SCORE = 0.7  # The prior, which weighs as much as one result.
EXPLORATION_RATE = 0.1
MIN_LEADER_EVIDENCE = 8.0  # Before the leader has this much, the prior explores enough.
# First-hand results must be able to outweigh what others say within a few choices.
MAX_WITNESS_WEIGHT = 1.0
MAX_OPINION_WEIGHT = 2.0
MAX_LESSON_WEIGHT = 1.0
INDIRECT_DECLINE = 2.0  # With n results, other evidence weighs 1 / (1 + 2 n) as much.
MAX_NODES_PER_TOPIC = 500  # Only the newest items on a topic are considered.
RECENT_DAYS = 7  # The questions of this period count as a peer's load.
MAX_LESSONS = 100  # The insights that are examined, from all authors in turn.
# If the work has no labels, even unrelated results say a little about a worker.
MIN_KEYWORD_SIMILARITY = 0.02


@record
class TrackRecord:
    """One peer's record on the topics of some work or a question.

    Attributes:
        address: The peer's full address.
        good: The weight of the evidence in its favour; one fresh, matching result weighs 1.
        bad: The weight of the evidence against it.
        is_exploration: Whether it was ranked first only to give it a chance.
    """

    address: str
    good: float = 0.0
    bad: float = 0.0
    is_exploration: bool = False

    @property
    def score(self) -> float:
        """The estimated chance of a good result, rounded so that traces of evidence tie."""
        return round((self.good + UNTRIED_SCORE) / (self.good + self.bad + 1), 2)


def rank_by_record(
    peer: LocalPeer, addresses: Sequence[str], topics: Collection[str], text: str, *, seed: str
) -> list[TrackRecord]:
    """Rank peers for some work or a question, the best first.

    Args:
        peer: The peer that chooses.
        addresses: The candidates' full addresses, which may include the peer's own. Candidates
            with equal scores keep this order.
        topics: The labels or topics. They may be empty.
        text: The work or question. Its keywords are used if there are no topics.
        seed: Identifies the choice, so that it is the same whenever it is computed.
    """
    known = compute_records(peer, topics, text)
    records = [known.get(address, TrackRecord(address)) for address in addresses]
    records.sort(key=lambda entry: -entry.score)
    if len(records) > 1 and records[0].good >= MIN_LEADER_EVIDENCE and _should_explore(seed):
        least_tried = min(records[1:], key=lambda entry: round(entry.good + entry.bad, 1))
        records.remove(least_tried)
        records.insert(0, replace(least_tried, is_exploration=True))
    return records


def find_experts(
    peer: LocalPeer, beliefs: Beliefs, topics: Collection[str], addresses: Collection[str]
) -> list[str]:
    """Return those of the addresses with a mostly good record on the topics, best first.

    To spread the load, the score of a peer that was recently asked n times is divided by 1 + n.

    Args:
        peer: The peer that chooses.
        beliefs: Its knowledge, as the peer that will learn of the choice may see it.
        topics: The topics.
        addresses: The candidates' full addresses.
    """
    knowledge = peer.home.knowledge
    if beliefs.is_restricted:
        # Naming an expert on a topic would otherwise reveal that hidden items exist.
        endorsed_ids = {
            opinion.target
            for topic in topics
            for opinion in knowledge.list_opinions_on_topic(topic, MAX_NODES_PER_TOPIC)
            if opinion.is_positive
        }
        visible = beliefs.select_visible(knowledge.get_many(endorsed_ids).values())
        addresses = {node.author for node in visible}.intersection(addresses)
    load = knowledge.count_recent_questions(peer.address, beliefs.day - RECENT_DAYS)
    scores = {
        address: entry.score / (1 + load.get(address, 0))
        for address, entry in (compute_records(peer, topics) if topics else {}).items()
        if address in addresses and entry.good > entry.bad
    }
    return sorted(scores, key=lambda address: -scores[address])


def compute_records(
    peer: LocalPeer, topics: Collection[str], text: str = ""
) -> dict[str, TrackRecord]:
    """Return the records that have any evidence, by full address; see `rank_by_record`."""
    scorer = ReputationScorer(peer.home, peer.address)
    keywords = extract_keywords(text[:MAX_DESCRIPTION_CHARS])
    knowledge_topics = frozenset(topics or peer.home.knowledge.filter_topics(keywords))
    results = _weigh_results(peer, scorer.list_results(), frozenset(topics), keywords)
    opinions = _weigh_opinions(peer, scorer, knowledge_topics)
    lessons = _weigh_lessons(peer, scorer, knowledge_topics)
    records = {}
    for address in sorted({*results, *opinions, *lessons}):
        direct = sum_evidence(results.get(address, ()))
        indirect = sum_evidence(
            entry for source in (opinions, lessons) for entry in source.get(address, ())
        )
        share = 1 / (1 + INDIRECT_DECLINE * (direct.good + direct.bad))
        good = direct.good + share * indirect.good
        bad = direct.bad + share * indirect.bad
        if good or bad:
            records[address] = TrackRecord(address, good, bad)
    return records


def _should_explore(seed: str) -> bool:
    digest = hashlib.sha256(seed.encode()).digest()
    return int.from_bytes(digest[:4]) < EXPLORATION_RATE * 2**32


def _weigh_results(
    peer: LocalPeer, results: list[WorkResult], topics: frozenset[str], keywords: frozenset[str]
) -> dict[str, list[Evidence]]:
    """Return each worker's results, weighted by how similar their work was."""
    if topics:
        # A result without labels is on a topic if its text names the topic.
        similarities = _measure_similarity(topics, map(_get_topics, results))
    else:
        term_sets = [result.labels | result.keywords for result in results]
        coverages = _measure_similarity(keywords, term_sets)
        # Most words of a text are incidental, so coverage counts relative to the closest result.
        closest = max(coverages, default=0.0) or 1.0
        similarities = [max(coverage / closest, MIN_KEYWORD_SIMILARITY) for coverage in coverages]
    today = peer.home.state.age_days
    by_worker: dict[str, list[Evidence]] = defaultdict(list)
    for result, similarity in zip(results, similarities, strict=True):
        by_worker[result.worker or peer.address].append(
            Evidence(
                "result",
                result.is_accepted,
                peer.address,
                None,
                result.id,
                today - result.day,
                weight=similarity,
            )
        )
    return by_worker


def _get_topics(result: WorkResult) -> frozenset[str]:
    return result.labels or result.keywords


def _measure_similarity(terms: frozenset[str], term_sets: Iterable[frozenset[str]]) -> list[float]:
    """Return how well each set covers the terms, from 0 to 1.

    Terms are weighted by inverse document frequency, so a label or word that most sets have, such
    as the goal, says little. The coverage is squared, so that many weak matches do not outweigh a
    close one.
    """
    matches = [terms & term_set for term_set in term_sets]
    counts = Counter(term for match in matches for term in match)
    weights = {term: math.log((len(matches) + 1) / (counts[term] or 0.5)) for term in terms}
    total = math.fsum(weights.values())
    return [
        (math.fsum(weights[term] for term in match) / total) ** 2 if match else 0.0
        for match in matches
    ]


def _weigh_opinions(
    peer: LocalPeer, scorer: ReputationScorer, topics: frozenset[str]
) -> dict[str, list[Evidence]]:
    """Return credible peers' opinions on each peer's insights on the topics."""
    opinions = {}
    topics_by_insight: dict[str, frozenset[str]] = defaultdict(frozenset)
    for topic in sorted(topics):
        for opinion in peer.home.knowledge.list_opinions_on_topic(topic, MAX_NODES_PER_TOPIC):
            opinions[opinion.witness, opinion.target] = opinion
            topics_by_insight[opinion.target] |= {topic}
    credible = scorer.filter_credible(list(opinions.values()))
    former_holder_ids = scorer.find_former_holder_items(credible)
    credible = [opinion for opinion in credible if opinion.target not in former_holder_ids]
    term_sets = (topics_by_insight[opinion.target] for opinion in credible)
    by_pair: dict[tuple[str, str], list[Evidence]] = defaultdict(list)
    for opinion, similarity in zip(credible, _measure_similarity(topics, term_sets), strict=True):
        entry = replace(scorer.convert_opinion(opinion), weight=similarity)
        by_pair[opinion.author, opinion.witness].append(entry)
    by_author: dict[str, list[Evidence]] = defaultdict(list)
    for (author, _), entries in by_pair.items():
        by_author[author] += cap_evidence(entries, MAX_WITNESS_WEIGHT)
    return _cap_each(by_author, MAX_OPINION_WEIGHT)


def _weigh_lessons(
    peer: LocalPeer, scorer: ReputationScorer, topics: frozenset[str]
) -> dict[str, list[Evidence]]:
    """Return the lessons on the topics that each credible peer has published."""
    knowledge = peer.home.knowledge
    lessons = [
        node
        for node in (knowledge.list_by_topics(sorted(topics), MAX_LESSONS) if topics else ())
        if isinstance(node.item.body, Insight)
        and node.item.body.task is not None
        and scorer.is_credible(node.author)
    ]
    term_sets = (frozenset(extract_topics(node.item)) for node in lessons)
    today = peer.home.state.age_days
    by_author: dict[str, list[Evidence]] = defaultdict(list)
    for node, similarity in zip(lessons, _measure_similarity(topics, term_sets), strict=True):
        age_days = today - node.received_day
        by_author[node.author].append(
            Evidence("lesson", True, node.author, node.id, node.id, age_days, weight=similarity)
        )
    return _cap_each(by_author, MAX_LESSON_WEIGHT)


def _cap_each(by_author: dict[str, list[Evidence]], max_weight: float) -> dict[str, list[Evidence]]:
    return {author: cap_evidence(entries, max_weight) for author, entries in by_author.items()}
