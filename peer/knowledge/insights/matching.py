"""Measure how well an insight's text matches a question, a prompt or a task.

Words are compared by stem. A word weighs its inverse document frequency (IDF), scaled so that a
word that no insight contains weighs 1. A home with few insights says little about frequency, so the
IDF is smoothed, and a fixed list discounts the everyday words of programming.

Keyword stuffing must not pay. Only an insight's text counts, not its topics or evidence. Every
further word lowers its similarity, and a word in a bare list of keywords counts only if its
neighbour is also its neighbour in the query. `peer.knowledge.insights.gate` holds the thresholds.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from math import log, sqrt
from typing import NamedTuple

from peer.knowledge.storage.tokenizer import stem_words
from soma_protocol.words import STOP_WORDS, Word, split_words

MAX_INSIGHT_CHARS = 4_000  # Only this prefix of an insight is compared.
_MAX_HEADING_CHARS = 200
PASSAGE_WORDS = 16  # A long query is compared in overlapping passages of this many content words.
MIN_LIST_WORDS = 12  # This many words in a row without a stop word are a list, not prose.
EVERYDAY_WEIGHT = 0.5
MIN_RARITY = 0.3  # A word keeps this weight even if most insights contain it.
_PRIOR_INSIGHTS = 20  # Smooths the IDF as if the home had this many further, unrelated insights.
# A shorter query or insight counts as this long, so that a chance overlap is not a close match.
_MIN_PASSAGE_WEIGHT = 2.5
_MIN_INSIGHT_WORDS = 6
_MAX_PASSAGE_WEIGHT = 5.0  # That of an average sentence. Further words do not weaken a match.
_BM25_K1 = 1.2
_BM25_B = 0.75
_TYPICAL_INSIGHT_WORDS = 30
_SENTENCE_END = re.compile(r"[.!?;:]\s|\n\s*\n")
_NEGATION = re.compile(r"(?i)\b(?:no|not|never|cannot)\b|n't\b")
_EVERYDAY_WORD_TEXT = """
    able add ahead allow already always back bad best better big break broke broken bug build call
    care case cause change check class clean code come command correct create current data day
    default delete different doc document done easy end error example exist explain fail failure
    feature few figure file find fine first fix function get give go going good got handle happen
    help idea implement improve instead investigate issue keep last later less like line list little
    long look lot made make many mean method module move name need never new next nothing number
    off often old open out over part people place possible prefer problem program project put read
    real reason refactor remove result return right run same say script see seem set show simple
    small start stop support sure take task tell test thing think time today try turn two
    understand update use user value version want way well write wrong yesterday
"""


Phrase = frozenset[str]  # The stems of two adjacent content words, in either order.


class Match(NamedTuple):
    """The overlap between a query and an insight.

    Attributes:
        score: The BM25 score with a bonus for phrases, for comparison with other insights.
        coverage: The share of the query's weight that the insight contains, from 0 to 1.
        similarity: The cosine-like overlap with the closest passage of the query, in which phrases
            count twice. It is 0 if they share only one ordinary word.
        stems: The content words of what the insight states about the query: those of one sentence
            if only that sentence has all shared words, and otherwise all of them.
        is_negated: Whether the insight contains a negation.
    """

    score: float
    coverage: float
    similarity: float
    stems: frozenset[str]
    is_negated: bool

    def agrees_with(self, other: Match) -> bool:
        """Return whether one of two insights only repeats the other, or adds to it."""
        is_contained = self.stems <= other.stems or other.stems <= self.stems
        return is_contained and self.is_negated == other.is_negated


class _Passage(NamedTuple):
    words: frozenset[Word]
    phrases: frozenset[Phrase]
    weight: float


class Matcher:
    """Compares one query with insights.

    Attributes:
        word_count: The number of distinct content words in the query.
    """

    def __init__(self, text: str, frequencies: Mapping[str, int], insight_count: int) -> None:
        """Weigh the words of a query.

        Args:
            text: The query.
            frequencies: The number of insights that contain each of its words.
            insight_count: The number of insights among which they were counted.
        """
        words = split_words(text)
        terms = _list_terms(words)
        everyday_words = _EVERYDAY_WORD_TEXT.split()
        stems = stem_words([*everyday_words, *terms])
        everyday_stems = {stems[word] for word in everyday_words}
        total = max([insight_count, *frequencies.values()]) + _PRIOR_INSIGHTS
        self._weights = {}
        for term in terms:
            rarity = max(log(total / (frequencies.get(term, 0) + 1)) / log(total), MIN_RARITY)
            discount = EVERYDAY_WEIGHT if stems[term] in everyday_stems else 1.0
            self._weights[stems[term]] = rarity * discount
        words = _apply_stems(words, stems)
        self._query = self._build_passage(words)
        step = PASSAGE_WORDS // 2
        self._passages = [
            self._build_passage(words[start : start + PASSAGE_WORDS])
            for start in range(0, max(len(words) - step, 1), step)
        ]
        self.word_count = len(self._query.words)
        # A long query has hundreds of words, and an insight shares only a few of them.
        self._words_by_term: dict[str, list[Word]] = defaultdict(list)
        for word in self._query.words:
            for term in (word.text, *word.parts):
                self._words_by_term[term].append(word)

    def match(self, texts: Sequence[str]) -> list[Match]:
        """Return the overlap of the query with each text."""
        # A prompt omits leading whitespace, which could otherwise push text beyond the limit.
        texts = [text.lstrip()[:MAX_INSIGHT_CHARS] for text in texts]
        splits = [_split_prose_and_lists(text) for text in texts]
        stems = stem_words(
            term for prose, lists in splits for run in (*prose, *lists) for term in _list_terms(run)
        )
        return [
            self._match(
                [_apply_stems(run, stems) for run in prose],
                [_apply_stems(run, stems) for run in lists],
                is_negated=_NEGATION.search(text) is not None,
            )
            for text, (prose, lists) in zip(texts, splits, strict=True)
        ]

    def _build_passage(self, words: Sequence[Word]) -> _Passage:
        distinct = frozenset(words)
        weight = sum(sorted(self._weights[word.text] for word in distinct))
        return _Passage(distinct, _list_phrases(words), weight)

    def _match(self, prose: list[list[Word]], lists: list[list[Word]], is_negated: bool) -> Match:
        runs = [*prose, *lists]
        stems = frozenset(stem for run in runs for stem in _expand_names(run))
        phrases = self._find_shared_phrases(prose)
        terms = [term for run in prose for term in _list_terms(run)]
        counts = {term: terms.count(term) for term in self._weights.keys() & terms}
        for phrase in self._find_shared_phrases(lists):
            counts = dict.fromkeys(phrase, 1) | counts
        shared = {
            word: _compute_share(word, counts) * self._weights[word.text]
            for word in sorted({word for term in counts for word in self._words_by_term[term]})
        }
        length = sum(map(len, runs))
        saturation = _BM25_K1 * (1 - _BM25_B + _BM25_B * length / _TYPICAL_INSIGHT_WORDS)
        score = self._weigh_phrases(phrases) / 2
        for word, weight in shared.items():
            count = counts.get(word.text, 1)
            score += weight * count * (_BM25_K1 + 1) / (count + saturation)
        overlap = max(self._measure_overlap(passage, shared, phrases) for passage in self._passages)
        similarity = overlap / sqrt(max(len(stems), _MIN_INSIGHT_WORDS))
        coverage = sum(shared.values()) / (self._query.weight or 1)
        statement = _find_statement(prose, stems.intersection(self._weights))
        return Match(score, coverage, similarity, statement or stems, is_negated)

    def _find_shared_phrases(self, runs: Iterable[Sequence[Word]]) -> frozenset[Phrase]:
        return self._query.phrases & {phrase for run in runs for phrase in _list_phrases(run)}

    def _measure_overlap(
        self, passage: _Passage, shared: Mapping[Word, float], phrases: frozenset[Phrase]
    ) -> float:
        """Return the weight that an insight shares with a passage, normalised by the passage's."""
        words = passage.words.intersection(shared)
        phrases &= passage.phrases
        if len(words) < 2 and not phrases:
            return 0.0
        overlap = sum(shared[word] for word in sorted(words)) + self._weigh_phrases(phrases)
        return overlap / sqrt(min(max(passage.weight, _MIN_PASSAGE_WEIGHT), _MAX_PASSAGE_WEIGHT))

    def _weigh_phrases(self, phrases: Iterable[Phrase]) -> float:
        # Sorting makes the rounding independent of the order of a set.
        return sum(sorted(self._weights[stem] for phrase in phrases for stem in phrase)) / 2


def _find_statement(
    sentences: Sequence[Sequence[Word]], shared_stems: frozenset[str]
) -> frozenset[str] | None:
    """Return the stems of the only sentence that has all shared stems and adds some, or None."""
    sentence_stems = (frozenset(_expand_names(sentence)) for sentence in sentences)
    statements = [stems for stems in sentence_stems if shared_stems < stems]
    return statements[0] if len(statements) == 1 else None


def _compute_share(word: Word, counts: Mapping[str, int]) -> float:
    """Return how much of a word an insight contains. Some parts of an identifier count little."""
    if word.text in counts:
        return 1.0
    return (sum(part in counts for part in word.parts) / (len(word.parts) or 1)) ** 2


def _split_prose_and_lists(text: str) -> tuple[list[list[Word]], list[list[Word]]]:
    """Return the content words of each sentence, and apart from them the lists of keywords."""
    prose = []
    lists = []
    position = 0
    for start, end in _find_lists(text):
        prose += _SENTENCE_END.split(text[position:start])
        lists += _SENTENCE_END.split(text[start:end])
        position = end
    prose += _SENTENCE_END.split(text[position:])
    return list(map(split_words, prose)), list(map(split_words, lists))


def _find_lists(text: str) -> list[tuple[int, int]]:
    """Return the start and end of each long run of words that no grammar connects.

    A stop word ends a run, unless it repeats the previous one like a separator. So does a word
    outside ASCII, because the stop words of its language may be unknown.
    """
    runs: list[list[re.Match[str]]] = [[]]
    previous_stop_word = ""
    for token in re.finditer(r"\w+", text):
        word = token[0].lower()
        if word in STOP_WORDS or not word.isascii():
            if word != previous_stop_word:
                runs.append([])
            previous_stop_word = word
        else:
            runs[-1].append(token)
    spans = [(run[0].start(), run[-1].end()) for run in runs if run]
    return [
        (start, end)
        for start, end in spans
        if end - start > 2 * MIN_LIST_WORDS  # This only saves time.
        and len(set(_expand_names(split_words(text[start:end])))) >= MIN_LIST_WORDS
    ]


def _list_phrases(words: Sequence[Word]) -> frozenset[Phrase]:
    """Return the pairs of adjacent words."""
    pairs = pairwise(_expand_names(words))
    return frozenset(frozenset(pair) for pair in pairs if pair[0] != pair[1])


def _expand_names(words: Iterable[Word]) -> list[str]:
    """Return the words, with each name from code replaced by its parts."""
    return [part for word in words for part in (word.parts if word.is_code else (word.text,))]


def _list_terms(words: Iterable[Word]) -> list[str]:
    return [term for word in words for term in (word.text, *word.parts)]


def _apply_stems(words: Iterable[Word], stems: Mapping[str, str]) -> list[Word]:
    return [
        Word(stems[word.text], tuple(stems[part] for part in word.parts), word.is_code)
        for word in words
    ]


def extract_heading(text: str) -> str:
    """Return the headings with which an imported insight starts, joined by ` > `, or ""."""
    heading, gap, _ = text.partition("\n\n")
    return heading if gap and "\n" not in heading and len(heading) <= _MAX_HEADING_CHARS else ""
