"""Judge by their words whether two insights are similar, and whether they may conflict.

Two sentences on one subject may conflict if one denies what the other affirms, if they give
different numbers, or if they differ in a single word. The negations are English. This misses
paraphrases and has false alarms, so a conflict only adds a warning and never hides an insight.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import NamedTuple

from peer.kernel.storage.knowledge.graph import KnowledgeNode
from peer.knowledge.insights.matching import MAX_INSIGHT_CHARS, extract_heading
from peer.knowledge.insights.overlap import strip_ending
from soma_protocol.messages import Insight
from soma_protocol.words import STOP_WORDS, split_words

MIN_SIMILARITY = 0.45  # Similarities are Sørensen-Dice coefficients of stems.
_MAX_STATEMENTS = 30
_SENTENCE_END = re.compile(r"[.!?]\s|\n(?! {0,8}[a-z])")
_CLAUSE_END = re.compile(r"[,;:]\s|[()—]| - |\b(?:but|because|so)\b")
_NEGATION = re.compile(
    r"(?i)(?<![\w-])(?:no longer|no|not|never|cannot|avoid|instead of|rather than"
    r"|[a-z]{2,6}n['\u2019]t)(?![\w-])"
)
_FILLERS = "always use uses used using prefer must should now only instead"
_IGNORED_WORDS = frozenset((*STOP_WORDS, *_FILLERS.split()))
_WORD = re.compile(r"\d+(?:[.:]\d+)*|\w+")  # A number such as 3.12 stays whole.


class _Statement(NamedTuple):
    """The stems and numbers of a sentence.

    Attributes:
        stems: All of them.
        subject: The first two, unless the sentence opens with a choice such as "use pnpm".
        affirmed: Those that no negation governs.
        denials: Those that each negation governs.
    """

    stems: frozenset[str]
    subject: frozenset[str]
    affirmed: frozenset[str]
    denials: tuple[frozenset[str], ...]


def measure_similarity(first: str, second: str) -> float:
    """Return the share of words that two texts have in common, or 0 if that is a single word."""
    first_stems, second_stems = _collect_stems(first), _collect_stems(second)
    return _compute_dice(first_stems, second_stems) if len(first_stems & second_stems) > 1 else 0.0


def may_conflict(first: KnowledgeNode, second: KnowledgeNode) -> bool:
    """Return whether two independent insights can apply to the same work and seem to disagree."""
    body, other = first.item.body, second.item.body
    if not (isinstance(body, Insight) and isinstance(other, Insight)):
        return False
    if first.id in (second.id, *other.supersedes) or second.id in body.supersedes:
        return False
    if body.repository and other.repository and body.repository != other.repository:
        return False
    # The sections of one file are meant to be read together.
    files = [entry.source and (entry.source.path or entry.source.digest) for entry in (body, other)]
    if files[0] and files[0] == files[1]:
        return False
    globs = [set(entry.triggers.paths if entry.triggers else ()) for entry in (body, other)]
    if all(globs) and globs[0].isdisjoint(globs[1]):
        return False
    return texts_conflict(_strip_heading(body), _strip_heading(other))


def _strip_heading(body: Insight) -> str:
    """Return an insight's text without an imported heading, which states nothing."""
    return body.text.removeprefix(extract_heading(body.text)) if body.source else body.text


def texts_conflict(first: str, second: str) -> bool:
    """Return whether a sentence of one text seems to contradict a sentence of the other."""
    own, others = _parse(first[:MAX_INSIGHT_CHARS]), _parse(second[:MAX_INSIGHT_CHARS])
    # Long texts list parallel items, such as commands, which also differ in a single word.
    is_brief = min(len(own), len(others)) <= 2
    remaining = others - own
    return any(
        _denies(statement, other)
        or _denies(other, statement)
        or (is_brief and _differs_in_value(statement, other))
        for statement in own - others
        for other in remaining
        if not statement.stems.isdisjoint(other.stems)
    )


def _denies(statement: _Statement, other: _Statement) -> bool:
    is_denied = any(denial <= other.affirmed for denial in statement.denials)
    return is_denied and _compute_dice(statement.stems, other.stems) >= MIN_SIMILARITY


def _differs_in_value(first: _Statement, second: _Statement) -> bool:
    """Return whether two affirmations give different values for the same subject."""
    shared = first.affirmed & second.affirmed
    if len(shared) < 2 or shared in (first.affirmed, second.affirmed):
        return False
    rests = [first.affirmed - shared, second.affirmed - shared]
    if first.subject - shared and second.subject - shared:
        return False  # One is about the staging database, say, and the other about production.
    if all(any(word[0].isdigit() for word in rest) for rest in rests):
        return min(map(len, rests)) <= 2 and len(shared) > min(map(len, rests))
    return max(map(len, rests)) == 1


def _compute_dice(first: frozenset[str], second: frozenset[str]) -> float:
    return 2 * len(first & second) / (len(first) + len(second))


def _collect_stems(text: str) -> frozenset[str]:
    return frozenset(stem for entry in _parse(text[:MAX_INSIGHT_CHARS]) for stem in entry.stems)


@lru_cache(maxsize=512)
def _parse(text: str) -> frozenset[_Statement]:
    """Return the statements of a text, without its code blocks."""
    prose = "\n\n".join(text.split("```")[::2])
    sentences = list(filter(str.strip, _SENTENCE_END.split(prose)))[:_MAX_STATEMENTS]
    statements = set()
    for sentence in sentences:
        stemmed = _split_at_negations(sentence)
        ordered = tuple(word for _, part in stemmed for word in part)
        affirmed = frozenset(word for denied, part in stemmed if not denied for word in part)
        denials = tuple(frozenset(part) for denied, part in stemmed if denied and part)
        is_choice = re.match(r"(?i)\W*(?:(?:we|always) )?(?:use|prefer)\b", sentence)
        subject = frozenset(() if is_choice else ordered[:2])
        statements.add(_Statement(frozenset(ordered), subject, affirmed, denials))
    return frozenset(statements)


def _split_at_negations(sentence: str) -> list[tuple[bool, list[str]]]:
    """Return the stems of each part of a sentence, and whether they follow a negation."""
    return [
        (position > 0, _list_stems(part))
        for clause in _CLAUSE_END.split(sentence)
        for position, part in enumerate(_NEGATION.split(clause))
    ]


def _list_stems(text: str) -> list[str]:
    """Return the content words in order. The index's stemmer would triple a search's time."""
    words = _WORD.findall(text.lower())
    if not text.isascii():
        words = [word.text for word in split_words(text)]
    return [strip_ending(word) for word in words if word not in _IGNORED_WORDS]
