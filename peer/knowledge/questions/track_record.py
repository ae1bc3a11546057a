"""Rank peers for a piece of work by their record on its topics.

A peer's *record* adds up its accepted and rejected results in similar work that the local peer
judged. They lose weight with age.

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

from peer.home.local_peer import LocalPeer
from peer.knowledge.hooks import MAX_DESCRIPTION_CHARS, WorkResult
from peer.knowledge.reputation.evidence import Evidence, sum_evidence
from peer.knowledge.reputation.scores import ReputationScorer
from soma_protocol.knowledge import extract_keywords
from soma_protocol.records import record, replace

UNTRIED_SCORE = 0.7  # The prior, which weighs as much as one result.
EXPLORATION_RATE = 0.1
MIN_LEADER_EVIDENCE = 8.0  # Before the leader has this much, the prior explores enough.
# If the work has no labels, even unrelated results say a little about a worker.
MIN_KEYWORD_SIMILARITY = 0.02


@record
class TrackRecord:
    """One peer's record on the topics of some work.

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
    """Rank peers for some work, the best first.

    Args:
        peer: The peer that chooses.
        addresses: The candidates' full addresses, which may include the peer's own. Candidates
            with equal scores keep this order.
        topics: The labels or topics. They may be empty.
        text: The work. Its keywords are used if there are no topics.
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


def compute_records(
    peer: LocalPeer, topics: Collection[str], text: str = ""
) -> dict[str, TrackRecord]:
    """Return the records that have any evidence, by full address; see `rank_by_record`."""
    scorer = ReputationScorer(peer.home, peer.address)
    keywords = extract_keywords(text[:MAX_DESCRIPTION_CHARS])
    results = _weigh_results(peer, scorer.list_results(), frozenset(topics), keywords)
    records = {}
    for address, evidence in sorted(results.items()):
        total = sum_evidence(evidence)
        if total.good or total.bad:
            records[address] = TrackRecord(address, total.good, total.bad)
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
