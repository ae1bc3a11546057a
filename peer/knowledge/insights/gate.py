"""Decide whether an insight matches a query well enough to be shown automatically.

An *answer* must cover most of the question and clearly beat the runner-up, because a wrong answer
is worse than none. With the embedding model, closeness in meaning takes the place of coverage.
*Background* for a prompt or a task only has to be about the same subject, so several insights can
pass.

The thresholds were chosen on the Python FAQ, the Perl FAQ and half of a set of team insights, with
the benchmark `retrieval` of version 0.4.0.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import log, sqrt
from typing import NamedTuple

from peer.knowledge.insights.matching import Match

MIN_COVERAGE = 0.6
MIN_SCORE_RATIO = 1.5  # To the runner-up.
# With the model, closeness is the cosine plus this multiple of the coverage.
COVERAGE_WEIGHT = 0.15
MIN_CLOSENESS = 0.6
MIN_CLOSENESS_LEAD = 0.12  # Over the runner-up.
MIN_LITERAL_COVERAGE = 0.9  # For an answer that the model does not confirm.
# A rival insight does not block an answer that covers the question and has far more support.
MIN_SUPPORT_LEAD = 2
MIN_SIMILARITY = 0.24
MIN_ANSWER_SIMILARITY = 0.17  # For background that also passes as the answer.
# A larger home has more chance matches, so both similarities rise with the logarithm of its size.
SMALL_HOME_INSIGHTS = 200
STRICTNESS_GROWTH = 0.06
MIN_PROMPT_WORDS = 3  # A shorter prompt, such as "try again", is not a question to be answered.
MIN_LOOSE_SCORE = 0.5  # One rare word scores about 0.8, and an everyday word half of that.
MIN_LOOSE_SHARE = 0.5  # Of the best score.
TOPIC_BOOST = 1.2  # It is below `MIN_SCORE_RATIO`, so a topic cannot decide between equal matches.


class Candidate(NamedTuple):
    """An insight's overlap with the query.

    Attributes:
        match: The overlap in words.
        cosine: The similarity in meaning, or None if the model was not used.
        on_topic: Whether the insight has one of the query's topics.
        support: The number of peers behind it, minus those against it.
    """

    match: Match
    cosine: float | None = None
    on_topic: bool = False
    support: int = 1

    @property
    def score(self) -> float:
        """The full-text score, boosted by a shared topic."""
        return self.match.score * (TOPIC_BOOST if self.on_topic else 1.0)

    @property
    def closeness(self) -> float:
        """The similarity in meaning and words together."""
        return (self.cosine or 0.0) + COVERAGE_WEIGHT * self.match.coverage


def select_answer(candidates: Sequence[Candidate]) -> int | None:
    """Return the position of the candidate that answers the query, if one clearly does."""
    contenders = [
        candidate
        for candidate in candidates
        if not any(_is_better_supported(other, candidate) for other in candidates)
    ]
    position = _select_clear_winner(contenders)
    return None if position is None else candidates.index(contenders[position])


def select_background(
    candidates: Sequence[Candidate], query_words: int, insight_count: int
) -> list[int]:
    """Return the positions of the candidates that are about the query's subject, best first.

    Args:
        candidates: The insights.
        query_words: The number of distinct content words in the query.
        insight_count: The number of credible peers' insights in the home.
    """
    strictness = 1 + STRICTNESS_GROWTH * log(max(insight_count / SMALL_HOME_INSIGHTS, 1))
    positions = {
        position
        for position, candidate in enumerate(candidates)
        if candidate.match.similarity >= strictness * MIN_SIMILARITY
    }
    answer = select_answer(candidates) if query_words >= MIN_PROMPT_WORDS else None
    if answer is not None:
        best = candidates[answer]
        if best.cosine is not None or best.match.similarity >= strictness * MIN_ANSWER_SIMILARITY:
            positions.add(answer)

    def get_sort_key(position: int) -> tuple[bool, float, int]:
        candidate = candidates[position]
        boost = (TOPIC_BOOST if candidate.on_topic else 1.0) * sqrt(max(candidate.support, 1))
        return position != answer, -candidate.match.similarity * boost, position

    return sorted(positions, key=get_sort_key)


def rank_loosely(candidates: Sequence[Candidate], weights: Sequence[float]) -> list[int]:
    """Return the positions of the candidates that share more than an everyday word, best first."""
    scores = [entry.score * weight for entry, weight in zip(candidates, weights, strict=True)]
    threshold = max(MIN_LOOSE_SCORE, MIN_LOOSE_SHARE * max(scores, default=0))
    positions = [position for position, score in enumerate(scores) if score >= threshold]
    return sorted(positions, key=lambda position: -scores[position])


def _is_better_supported(first: Candidate, second: Candidate) -> bool:
    """Return whether the first matches the query at least as fully, and has far more support."""
    return first.match.coverage >= max(
        second.match.coverage, MIN_COVERAGE
    ) and first.support >= max(second.support + MIN_SUPPORT_LEAD, 2 * second.support)


def _select_clear_winner(candidates: Sequence[Candidate]) -> int | None:
    if all(candidate.cosine is None for candidate in candidates):
        return _select_by_words(candidates)
    best = max(candidates, key=lambda candidate: candidate.closeness)
    runner_up = max((rival.closeness for rival in _list_rivals(best, candidates)), default=0.0)
    if best.closeness >= max(MIN_CLOSENESS, runner_up + MIN_CLOSENESS_LEAD):
        return candidates.index(best)
    # The model does not know a team's own terms, so a close literal match still counts.
    position = _select_by_words(candidates)
    if position is None:
        return None
    match = candidates[position].match
    is_literal = match.coverage >= MIN_LITERAL_COVERAGE and match.similarity >= MIN_SIMILARITY
    return position if is_literal else None


def _select_by_words(candidates: Sequence[Candidate]) -> int | None:
    best = max(candidates, key=lambda candidate: candidate.score, default=None)
    if best is None or best.match.coverage < MIN_COVERAGE:
        return None
    runner_up = max((rival.score for rival in _list_rivals(best, candidates)), default=0.0)
    return candidates.index(best) if best.score >= MIN_SCORE_RATIO * runner_up else None


def _list_rivals(best: Candidate, candidates: Sequence[Candidate]) -> list[Candidate]:
    """Return the candidates whose statement differs from the best one's."""
    return [candidate for candidate in candidates if not candidate.match.agrees_with(best.match)]
