"""Who knows most about a topic, from what others say of its contributions; and whom to ask.

A judgement is an endorsement or a dispute of an insight on the topic, or of an answer to a question
on it (an answer is accepted by endorsing it). It fades like any experience (`soma_protocol.reputation`);
the score is the 5 % lower bound, so one lucky hit is little and a long record much.

Rules: a function of the set of judgements. Of one witness one judgement of a contribution counts,
and none where it says both. Its k-th of the same kind, the newest first, counts 1/k, and all of
them 2: a friend who endorses everything gives little. Nobody judges itself.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from itertools import count

from soma_protocol.records import record
from soma_protocol.reputation import Experience, Reputation, compute_reputation

MAX_WITNESS_WEIGHT = 2.0  # what all good, or all bad, judgements of one witness count
UNRATED_SCORE = Reputation().lower_bound  # more than has who was only disputed


@record
class Rating:
    """What a witness (full address) said of a contribution (its id), so many days ago.

    `trust`: how far the witness is believed, 0 to 1.
    """

    witness: str
    target: str
    good: bool
    age_days: float
    trust: float


@record
class ExpertCandidate:
    """Somebody who could be asked: its score, 0 to 1, and how much it was asked lately."""

    address: str
    score: float
    load: int


def compute_expertise(ratings: Iterable[Rating]) -> Reputation:
    """What the judgements of others say of one author on one topic."""
    by_target: dict[tuple[str, str], list[Rating]] = defaultdict(list)
    for one in ratings:
        by_target[one.witness, one.target].append(one)
    by_witness: dict[tuple[str, bool], list[Rating]] = defaultdict(list)
    for several in by_target.values():
        if len({one.good for one in several}) == 1:  # who says both says nothing
            newest = min(several, key=_recency_key)
            by_witness[newest.witness, newest.good].append(newest)
    return compute_reputation(
        Experience(one.good, one.age_days, one.trust * weight)
        for several in by_witness.values()
        for one, weight in zip(sorted(several, key=_recency_key), _harmonic_weights(), strict=False)
    )


def _recency_key(rating: Rating) -> tuple[float, float]:
    return rating.age_days, -rating.trust


def _harmonic_weights() -> Iterator[float]:
    """1, 1/2, 1/3 and so on, as long as they come to no more than what one witness may give."""
    left = MAX_WITNESS_WEIGHT
    for place in count(1):
        if left <= 0:
            return
        yield min(1 / place, left)
        left -= 1 / place


def select_experts(candidates: Iterable[ExpertCandidate], max_experts: int) -> list[str]:
    """The addresses of those who should be asked first, the best first.

    Load is spread: whoever was asked n times lately has its score divided by 1 + n.
    """
    ranked = sorted(candidates, key=lambda one: (-one.score / (1 + one.load), one.address))
    return [one.address for one in ranked[:max_experts]]


def merge_topic_scores(scores: Iterable[Mapping[str, float]]) -> dict[str, float]:
    """Scores on several topics as one for each address: the mean, `UNJUDGED` where it has none."""
    several = list(scores)
    names = {name for one in several for name in one}
    return {
        name: sum(one.get(name, UNRATED_SCORE) for one in several) / len(several) for name in names
    }
