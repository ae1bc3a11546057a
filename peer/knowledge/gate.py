"""Decide whether an insight's text matches a query well enough to be shown unasked."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from peer.storage.knowledge_index import KnowledgeIndex
from peer.storage.tokenizer import stem_words
from soma_protocol.words import split_query, split_words


class Query(NamedTuple):
    """The words of a question, prompt or task description."""

    search_words: list[str]


class Candidate(NamedTuple):
    """The text of an insight, and whether it has one of the query's topics."""

    text: str
    on_topic: bool = False


def build_query(index: KnowledgeIndex, text: str) -> Query:
    """Prepare a text for comparison with insights."""
    return Query(split_query(text)[:200] if split_words(text) else [])


def select_relevant(query: Query, candidates: Sequence[Candidate], *, as_answer: bool) -> list[int]:
    """Return the positions of the relevant candidates, best first."""
    wanted = set(stem_words(query.search_words).values())
    scored = []
    for position, candidate in enumerate(candidates):
        stems = set(stem_words(split_query(candidate.text)).values())
        shared = len(wanted & stems)
        similarity = shared / (len(wanted) * len(stems) or 1) ** 0.5
        if shared >= 0.6 * len(wanted) or (not as_answer and shared > 1 and similarity >= 0.25):
            scored.append((-similarity, not candidate.on_topic, position))
    return [position for _, _, position in sorted(scored)]
