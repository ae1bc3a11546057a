"""Fixed-size sketches of texts, which show the branch of a network that can answer a question.

A sketch is an array of Bloom filters. Each text is hashed to one of them and adds its terms there.
A large branch contains nearly every word, so one filter for all its texts would say little. With
many, a question scores well only if its rare terms occur *together*.

A filter is never more than half full. Building and merging leave out whatever does not fit, so the
sketch of a huge branch describes a part of its texts instead of matching everything. Readers treat
a fuller filter as empty, and count a match for less the fuller its filter is.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache, reduce
from math import expm1, log, sqrt
from operator import or_

from soma_protocol.words import split_query

FILTERS = 1_024
FILTER_BITS = 1_024
MAX_SET_BITS = FILTER_BITS // 2
BITS_PER_TERM = 3
SKETCH_BYTES = FILTERS * FILTER_BITS // 8
MAX_TEXT_CHARS = 4_000
MAX_PASSAGE_TERMS = 128  # A text with more terms continues in the next filter.
MAX_QUESTION_TERMS = 32
_FILTER_BYTES = FILTER_BITS // 8
_STEM_CHARS = 7
_SUFFIX = re.compile(r"(?<=...)(?:ie[sd]|ings?|ions?|ed|es|ly|(?<!s)s|e|y)$")
_DOUBLED_LAST_LETTER = re.compile(r"(.)\1$")
# The words of a text are not independent, so their combined evidence is overstated.
_TEMPERATURE = 3.0


def build_sketch(texts: Iterable[str]) -> bytes:
    """Return the sketch of some texts (SKETCH-1). If not all of them fit, the first ones win."""
    filters = [0] * FILTERS
    for text in texts:
        for index, passage in _iter_passages(text):
            filters[index] = _unite_filters((filters[index], passage))
    return _encode_filters(filters)


def merge_sketches(sketches: Iterable[bytes]) -> bytes:
    """Return the union of some sketches, as far as it fits (SKETCH-2).

    The emptiest filters go first, so a dense sketch cannot displace a sparse one.
    """
    decoded = [_decode_filters(sketch) for sketch in sketches] or [(0,) * FILTERS]
    if len(decoded) == 1:
        return _encode_filters(decoded[0])
    merged = []
    for filters in zip(*decoded, strict=True):
        union = reduce(or_, filters)
        if union.bit_count() > MAX_SET_BITS:
            union = _unite_filters(sorted(sorted(filters), key=int.bit_count))
        merged.append(union)
    return _encode_filters(merged)


def is_saturated(sketch: bytes) -> bool:
    """Return whether a sketch has an overfull filter, which a correct peer never produces."""
    return _encode_filters(_decode_filters(sketch)) != sketch


def find_matching_filters(question: str, sketch: bytes, min_coverage: float) -> dict[int, int]:
    """Return the filters that have at least a share of a question's terms, by index, best first."""
    terms = _encode_terms(question)[:MAX_QUESTION_TERMS]
    matches = sorted(
        (-count, bits.bit_count(), index, bits)
        for index, bits in enumerate(_decode_filters(sketch))
        if bits and (count := sum(bits & term == term for term in terms))
        if count / len(terms) >= min_coverage
    )
    return {index: bits for _, _, index, bits in matches}


def is_in_filters(text: str, filters: Mapping[int, int]) -> bool:
    """Return whether any of a sketch's filters, given by index, has a whole passage of a text."""
    return any(filters.get(index, 0) & bits == bits for index, bits in _iter_passages(text))


def is_in_sketch(text: str, sketch: bytes) -> bool:
    """Return whether a sketch covers a text."""
    return is_in_filters(text, dict(enumerate(_decode_filters(sketch))))


def score_sketches(question: str, sketches: Mapping[str, bytes]) -> dict[str, float]:
    """Estimate which branch has the answer to a question.

    A branch's evidence is that of its best filter: the negative logarithm of the probability that
    a filter of that density has the matching terms by chance.

    Args:
        question: The text of the question.
        sketches: The sketch of each competing branch. Together they show which terms are rare.

    Returns:
        The share of each branch. A branch with none of the terms gets 0, and the others sum to 1.
    """
    terms = _encode_terms(question)[:MAX_QUESTION_TERMS]
    branches = {name: list(filter(None, _decode_filters(data))) for name, data in sketches.items()}
    filters = [bits for branch in branches.values() for bits in branch]
    evidence = _weigh_filters(terms, filters) if filters else {}
    odds = {
        name: expm1(max((evidence[bits] for bits in branch), default=0.0) / _TEMPERATURE)
        for name, branch in branches.items()
    }
    total = sum(sorted(odds.values())) or 1.0
    return {name: value / total for name, value in odds.items()}


def _weigh_filters(terms: Sequence[int], filters: Sequence[int]) -> dict[int, float]:
    """Return each filter's evidence for some terms, in nats."""
    mean_bits = sum(map(int.bit_count, filters)) / len(filters)
    evidence = dict.fromkeys(filters, 0.0)
    for term in terms:
        matches = [bits for bits in filters if bits & term == term]
        frequency = len(matches) / (len(filters) + 1)
        for bits in set(matches):
            set_bits = bits.bit_count()
            by_chance = 1 - (1 - frequency) ** sqrt(set_bits / mean_bits)
            false_positive_rate = (set_bits / FILTER_BITS) ** term.bit_count()
            evidence[bits] -= log(max(by_chance, false_positive_rate))
    return evidence


def _iter_passages(text: str) -> Iterator[tuple[int, int]]:
    """Yield the filter index and the bits of each passage of a text."""
    first_index = int.from_bytes(_hash_text(text)[:2])
    terms = _encode_terms(text)
    for index, start in enumerate(range(0, len(terms), MAX_PASSAGE_TERMS), first_index):
        yield index % FILTERS, _unite_filters(terms[start : start + MAX_PASSAGE_TERMS])


def _unite_filters(filters: Iterable[int]) -> int:
    """Return the union of filters, skipping each one that would overfill it."""
    union = 0
    for bits in filters:
        if (union | bits).bit_count() <= MAX_SET_BITS:
            union |= bits
    return union


def _encode_terms(text: str) -> list[int]:
    """Return the bits of each distinct term of a text, in order."""
    return list(dict.fromkeys(map(_encode_word, split_query(text[:MAX_TEXT_CHARS]))))


@lru_cache(maxsize=8_192)
def _encode_word(word: str) -> int:
    # Names with digits, such as error codes, often differ only at their end.
    if word.isalpha():
        word = _DOUBLED_LAST_LETTER.sub(r"\1", _SUFFIX.sub("", word))[:_STEM_CHARS]
    digest = _hash_text(word)
    numbers = (int.from_bytes(digest[2 * index : 2 * index + 2]) for index in range(BITS_PER_TERM))
    return sum({1 << number % FILTER_BITS for number in numbers})


def _hash_text(text: str) -> bytes:
    return hashlib.sha256(text.encode()).digest()


def _encode_filters(filters: Iterable[int]) -> bytes:
    return b"".join(bits.to_bytes(_FILTER_BYTES) for bits in filters)


@lru_cache(maxsize=32)  # Every question of a tick is scored against the same sketches.
def _decode_filters(sketch: bytes) -> tuple[int, ...]:
    """Return a sketch's filters, with 0 in place of those that are overfull or missing."""
    filters = (
        int.from_bytes(sketch[start : start + _FILTER_BYTES])
        for start in range(0, SKETCH_BYTES, _FILTER_BYTES)
    )
    return tuple(bits if bits.bit_count() <= MAX_SET_BITS else 0 for bits in filters)
