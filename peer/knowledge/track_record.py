"""Rank peers for a task or a question by their record on its topics (ROUTE-1).

A peer's *record* adds up three kinds of evidence, all of which decay like reputation:

- its accepted and rejected results in similar tasks that the local peer submitted or coordinated;
- trusted peers' opinions on its insights and answers on the topics;
- its published lessons on the topics, which show that other coordinators accepted its work.

The score is the share of good evidence, starting from an optimistic prior. An untried peer thus
ranks above one that often fails and below one that reliably succeeds, so a specialist is found in
a few tasks. Once a leader is established, one choice in ten goes to the least tried peer instead.
That choice is a hash of the caller's seed, so it is the same whenever it is computed.
"""

from __future__ import annotations

import hashlib
import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence

from peer.core.context import Context
from peer.knowledge.beliefs import MAX_NODES_PER_TOPIC
from peer.reputation.evidence import Evidence, cap_evidence, sum_evidence
from peer.reputation.scores import ReputationScorer
from peer.storage.task_results import TaskResult, extract_task_keywords
from soma_protocol.messages import Insight
from soma_protocol.records import record, replace
from soma_protocol.reputation import MAX_REPORT_WEIGHT

UNTRIED_SCORE = 0.7  # The prior, which weighs as much as one result.
EXPLORATION_RATE = 0.1
MIN_LEADER_EVIDENCE = 5.0  # Before the leader has this much, the prior explores enough.
MAX_OPINION_WEIGHT = 2.0
MAX_LESSON_WEIGHT = 1.0
# If a task has no labels, even unrelated results say a little about a worker.
MIN_KEYWORD_SIMILARITY = 0.02


@record
class TrackRecord:
    """One peer's record on the topics of a task or question.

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
    peer: Context, addresses: Sequence[str], topics: Collection[str], text: str, *, seed: str
) -> list[TrackRecord]:
    """Rank peers for a task or question, the best first.

    Args:
        peer: The peer that chooses.
        addresses: The candidates' full addresses, which may include the peer's own. Candidates
            with equal scores keep this order.
        topics: The labels or topics. They may be empty.
        text: The task or question. Its keywords are used if no earlier task has one of the topics.
        seed: Identifies the choice, such as a task's id and attempt.
    """
    scorer = ReputationScorer(peer.home, peer.address)
    keywords = extract_task_keywords(text)
    sources = (
        _weigh_results(peer, frozenset(topics), keywords),
        *_weigh_knowledge(peer, scorer, topics or peer.home.knowledge.filter_topics(keywords)),
    )
    records = []
    for address in addresses:
        totals = sum_evidence(entry for source in sources for entry in source.get(address, ()))
        records.append(TrackRecord(address, totals.good, totals.bad))
    records.sort(key=lambda entry: -entry.score)
    if len(records) > 1 and records[0].good >= MIN_LEADER_EVIDENCE and _should_explore(seed):
        least_tried = min(records[1:], key=lambda entry: round(entry.good + entry.bad, 1))
        records.remove(least_tried)
        records.insert(0, replace(least_tried, is_exploration=True))
    return records


def _should_explore(seed: str) -> bool:
    digest = hashlib.sha256(seed.encode()).digest()
    return int.from_bytes(digest[:4]) < EXPLORATION_RATE * 2**32


def _weigh_results(
    peer: Context, topics: frozenset[str], keywords: frozenset[str]
) -> dict[str, list[Evidence]]:
    """Return each worker's results, weighted by how similar their tasks were."""
    results = peer.home.task_results.list_all()
    if topics:
        # A result without labels is on a topic if its text names the topic.
        similarities = _measure_similarity(topics, map(_get_topics, results))
    else:
        term_sets = (result.labels | result.keywords for result in results)
        similarities = [
            max(similarity, MIN_KEYWORD_SIMILARITY)
            for similarity in _measure_similarity(keywords, term_sets)
        ]
    today = peer.home.state.age_days
    by_worker: dict[str, list[Evidence]] = defaultdict(list)
    for result, similarity in zip(results, similarities, strict=True):
        by_worker[result.worker or peer.address].append(
            Evidence(
                result.outcome,
                result.is_accepted,
                peer.address,
                None,
                result.task_id,
                today - result.day,
                weight=similarity,
            )
        )
    return by_worker


def _get_topics(result: TaskResult) -> frozenset[str]:
    return result.labels or result.keywords


def _measure_similarity(terms: frozenset[str], term_sets: Iterable[frozenset[str]]) -> list[float]:
    """Return how well each set covers the terms, from 0 to 1.

    Terms are weighted by inverse document frequency, so a label or word that most tasks have says
    little. The coverage is squared, so that many weak matches do not outweigh a close one.
    """
    matches = [terms & term_set for term_set in term_sets]
    counts = Counter(term for match in matches for term in match)
    weights = {term: math.log((len(matches) + 1) / count) for term, count in counts.items()}
    coverages = [math.fsum(weights[term] for term in match) for match in matches]
    best = max(coverages, default=0.0)
    return [(coverage / best) ** 2 if best else 0.0 for coverage in coverages]


def _weigh_knowledge(
    peer: Context, scorer: ReputationScorer, topics: Collection[str]
) -> tuple[dict[str, list[Evidence]], dict[str, list[Evidence]]]:
    """Return the opinions on each peer's claims on the topics, and each peer's lessons on them."""
    knowledge = peer.home.knowledge
    opinions = {
        (opinion.witness, opinion.target): opinion
        for topic in sorted(topics)
        for opinion in knowledge.list_opinions_on_topic(topic, MAX_NODES_PER_TOPIC)
    }
    by_pair: dict[tuple[str, str], list[Evidence]] = defaultdict(list)
    for opinion in scorer.filter_credible(list(opinions.values())):
        by_pair[opinion.author, opinion.witness].append(scorer.convert_opinion(opinion))
    ratings: dict[str, list[Evidence]] = defaultdict(list)
    for (author, _), entries in by_pair.items():
        ratings[author] += cap_evidence(entries, MAX_REPORT_WEIGHT)
    lessons: dict[str, list[Evidence]] = defaultdict(list)
    for node in knowledge.list_by_topics(sorted(topics), MAX_NODES_PER_TOPIC) if topics else ():
        body = node.item.body
        is_lesson = isinstance(body, Insight) and body.task is not None
        if is_lesson and scorer.is_credible(node.author):
            age_days = peer.home.state.age_days - node.received_day
            lessons[node.author].append(
                Evidence("lesson", True, node.author, node.id, node.id, age_days)
            )
    return _cap_each(ratings, MAX_OPINION_WEIGHT), _cap_each(lessons, MAX_LESSON_WEIGHT)


def _cap_each(by_author: dict[str, list[Evidence]], max_weight: float) -> dict[str, list[Evidence]]:
    return {author: cap_evidence(entries, max_weight) for author, entries in by_author.items()}
