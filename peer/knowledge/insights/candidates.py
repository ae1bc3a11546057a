"""Find the items that match a query's words best, without loading all matches.

A match is measured by BM25 (Robertson and Zaragoza 2009) in which each word counts once, and a
length below that of a sentence earns nothing. Repeating a word therefore gains nothing, and short
statements with the same words of the query are equal, so that their authors' scores decide.

Items are loaded in the order of their rank until enough have passed the reader's checks. Hidden
items thus use up no limit (RECALL-100).

Readers rate only the text that they see. The other words of a linked insight, such as its topics,
therefore count little (RECALL-103).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice, takewhile
from math import log
from typing import NamedTuple

from peer.home.storage.nodes import KnowledgeNode, extract_index_text
from peer.home.text import one_line
from peer.knowledge.hooks import MAX_SHOWN_CHARS
from peer.knowledge.insights.beliefs import Beliefs
from peer.knowledge.storage.index import RESERVED_PLACE_INTERVAL, KnowledgeIndex, NodeFilter
from peer.knowledge.storage.tokenizer import stem_words
from soma_protocol.messages import Insight
from soma_protocol.relay import cluster_of
from soma_protocol.reputation import RANK_OFFSET
from soma_protocol.words import expand_for_index

_UNSEEN_WORD_WEIGHT = 0.25
_BM25_K1 = 0.9
_BM25_B = 0.4
_SENTENCE_WORDS = 30
_PRIOR_ITEMS = 20  # Smooths the rarity of words as if a small home had further, unrelated items.
_MIN_OTHER_AUTHOR_SHARE = 0.25  # Of the best value, for a match beyond the limit.
_BATCH = 50
_MAX_BATCH = 400  # Ends the search for matches that are better than discounted ones.


class _Candidate(NamedTuple):
    value: float
    row_id: int
    author: str


class WordMatches:
    """The items that contain any word of one query.

    Attributes:
        is_complete: Whether no word was too common to list all of its items.
    """

    def __init__(
        self,
        beliefs: Beliefs,
        words: Sequence[str],
        node_filter: NodeFilter,
        authors: Collection[str] = (),
    ) -> None:
        """Look up the words.

        Args:
            beliefs: The reader's view of the home.
            words: The words of the query.
            node_filter: The items to consider.
            authors: If any, only their insights match, and only these make a word common.
        """
        self._beliefs = beliefs
        self._filter = node_filter
        self._index = beliefs.home[KnowledgeIndex]
        self._postings, self.is_complete = self._index.list_postings(words, node_filter, authors)
        total = max([self._index.count_insights(), *map(len, self._postings.values())])
        self._rarities = {
            word: compute_rarity(len(row_ids), total) for word, row_ids in self._postings.items()
        }
        self._weights = _weigh_matches(self._postings, self._rarities)
        self._text_scores: dict[int, float] = {}
        self._factors: dict[str, float] = {}
        self._checked_row_ids: set[int] = set()

    def list_words(self, row_id: int) -> list[str]:
        """Return the words that an item contains, in the order of the query."""
        return [word for word, row_ids in self._postings.items() if row_id in row_ids]

    def measure(self, nodes: Mapping[int, KnowledgeNode]) -> dict[int, float]:
        """Return the BM25 score of each item, by row id."""
        self._load([row_id for row_id in nodes if row_id not in self._text_scores])
        self._discount_unseen_words(nodes.values())
        return {row_id: self._text_scores.get(row_id, 0.0) for row_id in nodes}

    def select_best(self, limit: int) -> list[KnowledgeNode]:
        """Return the best visible items, and the best of a few authors that these lack."""
        candidates = self._iter_ranked()
        nodes = self._take_visible(candidates, limit)
        authors = {node.author for node in nodes}
        missing = limit // RESERVED_PLACE_INTERVAL + 1 - len(authors)
        if not nodes or missing <= 0:
            return nodes
        floor = _MIN_OTHER_AUTHOR_SHARE * RANK_OFFSET * self._text_scores[nodes[0].row_id]
        others: dict[str, _Candidate] = {}
        for candidate in takewhile(lambda entry: entry.value >= floor, candidates):
            if candidate.author not in authors:
                others.setdefault(candidate.author, candidate)
        return nodes + self._take_visible(iter(others.values()), missing)

    def _take_visible(self, candidates: Iterator[_Candidate], limit: int) -> list[KnowledgeNode]:
        nodes = list[KnowledgeNode]()
        size = limit
        while size <= _MAX_BATCH or len(nodes) < limit:
            if not (batch := [*islice(candidates, size)]):
                break
            stored = self._beliefs.home.nodes.get_by_row_ids([entry.row_id for entry in batch])
            visible = self._beliefs.select_visible(
                [stored[entry.row_id] for entry in batch if entry.row_id in stored]
            )
            self._discount_unseen_words(visible)
            nodes = sorted([*nodes, *visible], key=self._get_value, reverse=True)[:limit]
            if len(nodes) == limit and self._get_value(nodes[-1]) >= batch[-1].value:
                break
            size *= 2
        return nodes

    def _get_value(self, node: KnowledgeNode) -> float:
        return self._text_scores[node.row_id] * self._factors[node.author]

    def _discount_unseen_words(self, nodes: Iterable[KnowledgeNode]) -> None:
        """Lower the scores of the linked insights that match by words that a briefing omits."""
        cluster = cluster_of(self._beliefs.address)
        texts: dict[int, set[str]] = {}
        for node in nodes:
            if node.row_id in self._checked_row_ids or not self._text_scores.get(node.row_id):
                continue
            self._checked_row_ids.add(node.row_id)
            if node.kind == Insight.kind and cluster_of(node.author) != cluster:
                shown = {*expand_for_index(one_line(node.text, MAX_SHOWN_CHARS)).split()}
                if not shown.issuperset(extract_index_text(node.data).split()):
                    texts[node.row_id] = shown
        if not texts:
            return
        stems = stem_words(chain(self._postings, *texts.values()))
        for row_id, shown in texts.items():
            seen = {stems[word] for word in shown}
            words = [word for word in self.list_words(row_id) if stems[word] not in seen]
            share = sum(self._rarities[word] for word in words) / self._weights[row_id]
            self._text_scores[row_id] *= 1 - share * (1 - _UNSEEN_WORD_WEIGHT)

    def _iter_ranked(self) -> Iterator[_Candidate]:
        """Yield each match as soon as none of those that are not looked up yet can beat it."""
        row_ids = sorted(self._weights, key=self._weights.__getitem__, reverse=True)
        waiting = list[_Candidate]()
        for start in range(0, len(row_ids), _BATCH):
            end = start + _BATCH
            waiting += self._load(row_ids[start:end])
            bound = self._weights[row_ids[end]] * (RANK_OFFSET + 1) if end < len(row_ids) else 0
            if ready := [entry for entry in waiting if entry.value >= bound]:
                yield from _sort_candidates(ready)
                waiting = [entry for entry in waiting if entry.value < bound]

    def _load(self, row_ids: Sequence[int]) -> list[_Candidate]:
        candidates = []
        for row_id, author, length in self._index.describe_matches(row_ids, self._filter):
            saturation = compute_saturation(length)
            score = self._text_scores[row_id] = self._weights.get(row_id, 0.0) * saturation
            if author not in self._factors:
                self._factors[author] = self._beliefs.get_reputation(author).rank_factor
            candidates.append(_Candidate(score * self._factors[author], row_id, author))
        return candidates


def compute_saturation(word_count: int) -> float:
    """Return the factor, up to 1, by which an item's length lowers its BM25 score."""
    excess = max(word_count / _SENTENCE_WORDS - 1, 0)
    return (_BM25_K1 + 1) / (1 + _BM25_K1 * (1 + _BM25_B * excess))


def compute_rarity(match_count: int, item_count: int) -> float:
    """Return the inverse document frequency of a word that some of the items contain."""
    return log((item_count + _PRIOR_ITEMS + 1) / (match_count + 0.5))


def _weigh_matches(
    postings: Mapping[str, Collection[int]], rarities: Mapping[str, float]
) -> dict[int, float]:
    """Return the summed inverse document frequencies of each item's words, by row id."""
    weights: dict[int, float] = {}
    for word, row_ids in postings.items():
        rarity = rarities[word]
        sums = {row_id: weights[row_id] + rarity for row_id in weights.keys() & row_ids}
        weights |= dict.fromkeys(row_ids, rarity)
        weights |= sums
    return weights


def _sort_candidates(candidates: Iterable[_Candidate]) -> list[_Candidate]:
    """Sort by value. Among equals the authors take turns, each with its newest item first.

    The earliest author begins, so that no number of imitators displaces a statement.
    """
    turns: dict[tuple[float, str], int] = {}
    keys = {}
    for entry in sorted(candidates, reverse=True):
        value, row_id, author = entry
        turn = turns[value, author] = turns.get((value, author), 0) + 1
        keys[entry] = -value, turn, row_id
    return sorted(keys, key=keys.__getitem__)
