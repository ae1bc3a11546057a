"""Score peers' expertise on a topic from others' ratings, and choose which peers to ask.

A rating is an endorsement or dispute of an insight on the topic, or of an answer to a question on
it. Ratings decay like all experiences (see `soma_protocol.reputation`). The score is the 5 % lower
bound, so a long record counts for more than one lucky answer.

The result depends only on the set of ratings. Each witness has one rating per contribution, or none
if it both endorsed and disputed it. A witness's k-th newest rating of the same kind has weight 1/k,
up to a total of 2, so a friend who endorses everything adds little. Peers cannot rate themselves.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from itertools import count

from soma_protocol.records import record
from soma_protocol.reputation import Experience, Reputation, compute_reputation

MAX_WITNESS_WEIGHT = 2.0  # The most that one witness's good, or bad, ratings weigh in total.
# This is higher than the score of a peer that was only disputed.
UNRATED_SCORE = Reputation().lower_bound


@record
class Rating:
    """One peer's endorsement or dispute of another peer's contribution.

    Attributes:
        witness: The full address of the peer that gave the rating.
        target: The id of the rated item.
        good: True for an endorsement, False for a dispute.
        age_days: The age of the rating.
        trust: The trust in the witness, from 0 to 1.
    """

    witness: str
    target: str
    good: bool
    age_days: float
    trust: float


@record
class ExpertCandidate:
    """A peer that could be asked a question.

    Attributes:
        address: Its full address.
        score: Its expertise, from 0 to 1.
        load: The number of times that it was asked recently.
    """

    address: str
    score: float
    load: int


def compute_expertise(ratings: Iterable[Rating]) -> Reputation:
    """Compute one author's reputation on one topic from other peers' ratings."""
    by_target: dict[tuple[str, str], list[Rating]] = defaultdict(list)
    for rating in ratings:
        by_target[rating.witness, rating.target].append(rating)
    by_witness: dict[tuple[str, bool], list[Rating]] = defaultdict(list)
    for group in by_target.values():
        # Contradictory ratings by one witness cancel out.
        if len({rating.good for rating in group}) == 1:
            newest = min(group, key=_recency_key)
            by_witness[newest.witness, newest.good].append(newest)
    return compute_reputation(
        Experience(rating.good, rating.age_days, rating.trust * weight)
        for group in by_witness.values()
        for rating, weight in zip(
            sorted(group, key=_recency_key), _harmonic_weights(), strict=False
        )
    )


def _recency_key(rating: Rating) -> tuple[float, float]:
    return rating.age_days, -rating.trust


def _harmonic_weights() -> Iterator[float]:
    """Yield 1, 1/2, 1/3 and so on, until the total reaches `MAX_WITNESS_WEIGHT`."""
    remaining = MAX_WITNESS_WEIGHT
    for rank in count(1):
        if remaining <= 0:
            return
        yield min(1 / rank, remaining)
        remaining -= 1 / rank


def select_experts(candidates: Iterable[ExpertCandidate], max_experts: int) -> list[str]:
    """Return the addresses of the best peers to ask, best first.

    To spread the load, the score of a peer that was recently asked n times is divided by 1 + n.
    """
    ranked = sorted(
        candidates,
        key=lambda candidate: (-candidate.score / (1 + candidate.load), candidate.address),
    )
    return [candidate.address for candidate in ranked[:max_experts]]


def merge_topic_scores(scores: Iterable[Mapping[str, float]]) -> dict[str, float]:
    """Average each peer's scores over several topics, using `UNRATED_SCORE` for missing ones."""
    by_topic = list(scores)
    names = {name for topic_scores in by_topic for name in topic_scores}
    return {
        name: sum(topic_scores.get(name, UNRATED_SCORE) for topic_scores in by_topic)
        / len(by_topic)
        for name in names
    }
