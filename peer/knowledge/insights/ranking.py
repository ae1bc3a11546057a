"""The one ranking of briefings and searches, for the team's and linked clusters' items.

An item's rank is its relevance times (2 + its author's score), and outdated items come last
(RECALL-100). Relevance is the BM25 score relative to the best match, plus the cosine if semantic
search ran.

Current insights that contain the same words of the query are rivals. Of these, one author's newest
comes first, and one whose author is clearly behind another's is *outranked* (RECALL-101).

Any stranger can write a perfect match. The best match of the team, and that of the team and the
proven authors, is therefore *reserved*: no other author can displace it (RECALL-102).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from copy import deepcopy

from peer.home.storage.nodes import KnowledgeNode
from peer.knowledge.hooks import MIN_SIMILARITY
from peer.knowledge.insights.beliefs import Beliefs, SearchHit
from peer.knowledge.insights.candidates import WordMatches
from peer.knowledge.storage.index import RESERVED_PLACE_INTERVAL, KnowledgeIndex, NodeFilter
from soma_protocol.messages import Answer, Insight, Question
from soma_protocol.records import replace
from soma_protocol.relay import cluster_of
from soma_protocol.words import split_query, split_words

HYBRID_TEXT_WEIGHT = 0.5
QUESTION_WEIGHT = 0.6  # A question repeats a query's words, but states nothing.
MIN_SHARE_OF_BEST = 0.6  # A match with less of another's rank does not compete with it.
_MIN_HYBRID_SHARE = 0.9  # The same with semantic search, where rivals must be as close in meaning.
_MIN_VERSION_OVERLAP = 0.5  # The share of the shorter text's words that two versions both have.
MAX_SCORE_GAP = 0.1  # An author that is further behind a rival is outranked.
PROTECTED_PLACES = 3  # The reserved matches are among this many first hits of a search.
# The surplus of good evidence that proves an author. Among many liars one soon gets a good rating
# by mistake, so it must not displace the authors with more than that.
_PROVEN_LEADS = (0, 1)
_SHORT_MATCH_WORDS = 3  # Next to a match with more words, one word is a chance overlap.
_BATCH = 50

MatchedWords = Mapping[int, Sequence[str]]  # The query words that each item contains, by row id.


class Ranking:
    """The best matches of one query.

    Attributes:
        text_scores: The BM25 score of each candidate, by row id.
    """

    def __init__(
        self, beliefs: Beliefs, words: Sequence[str], node_filter: NodeFilter, limit: int
    ) -> None:
        """Find the candidates.

        Args:
            beliefs: The reader's view of the home.
            words: The words of the query.
            node_filter: The items to consider.
            limit: The number of best matches. Reserved ones and other authors' are added.
        """
        self._beliefs = beliefs
        self._words = words
        self._filter = node_filter
        self._matches = WordMatches(beliefs, words, node_filter)
        best = self._matches.select_best(limit)
        self._reserved: list[tuple[KnowledgeNode, Collection[str]]] = []
        if beliefs.evidence.classifier.roster and (best or not self._matches.is_complete):
            self._reserve_matches(best)
        self._nodes = {node.row_id: node for node in best}
        self._nodes |= {node.row_id: node for node, _ in self._reserved}
        self.text_scores = self._matches.measure(self._nodes)

    def _list_circles(self) -> list[frozenset[str]]:
        """Return ever smaller circles of authors, of which the last is the team."""
        evidence = self._beliefs.evidence
        team = {self._beliefs.address, *evidence.list_credible_others()}
        circles = [team.union(evidence.list_proven(lead)) for lead in _PROVEN_LEADS]
        return [*dict.fromkeys(map(frozenset, (*circles, team)))]

    def _reserve_matches(self, best: Sequence[KnowledgeNode]) -> None:
        """Find the best match of each circle of authors."""
        for authors in self._list_circles():
            if self._reserved and self._reserved[-1][0].author in authors:
                self._reserved[-1] = self._reserved[-1][0], authors
            elif nodes := self._find_best_of(authors, best):
                self._reserved.append((nodes[0], authors))

    def _find_best_of(
        self, authors: Collection[str], best: Sequence[KnowledgeNode]
    ) -> Sequence[KnowledgeNode]:
        """Return some authors' best match, if any, as if no other author had published."""
        home = self._beliefs.home
        current = deepcopy(self._filter)
        current.exclude_withdrawn()
        if self._matches.is_complete or not home.nodes.has_forwarded_items():
            # This only saves time, if the best match is theirs anyway.
            own = [
                node for node in best[:1] if node.author in authors and node.kind == Insight.kind
            ]
            if own and home[KnowledgeIndex].filter_row_ids([own[0].row_id], current):
                return own
        matches = WordMatches(self._beliefs, self._words, current, authors)
        is_short = not best or len(self._matches.list_words(best[0].row_id)) <= _SHORT_MATCH_WORDS
        nodes = matches.select_best(1)
        return [node for node in nodes if is_short or len(matches.list_words(node.row_id)) > 1]

    def select_similar(self, cosines: Mapping[int, float], limit: int) -> dict[int, float]:
        """Return the cosines of the matches by words and of the best by meaning, for `list_hits`.

        Like a match by words, one by meaning uses up the limit only if the reader may see it, and
        is reserved if it is the best of a circle of authors.

        Args:
            cosines: The similarities by row id. A further item needs `MIN_SIMILARITY` (RECALL-107).
            limit: The number of best matches by meaning. Reserved ones are added.
        """
        beliefs = self._beliefs
        similar = [row_id for row_id, cosine in cosines.items() if cosine >= MIN_SIMILARITY]
        rows = beliefs.home[KnowledgeIndex].describe_matches(similar, self._filter)
        authors = {row_id: author for row_id, author, _ in rows}
        factors = {name: beliefs.get_reputation(name).rank_factor for name in {*authors.values()}}
        ranked = sorted(authors, key=lambda id: (-cosines[id] * factors[authors[id]], id))
        nodes = self._take_visible(ranked, limit)
        for circle in self._list_circles() if nodes and beliefs.evidence.classifier.roster else ():
            best = self._take_visible([id for id in ranked if authors[id] in circle], 1)
            nodes += best
            if all(circle != reserved_circle for _, reserved_circle in self._reserved):
                self._reserved += [(node, circle) for node in best]
        kept = cosines.keys() & {*self._nodes, *(node.row_id for node in nodes)}
        return {row_id: max(cosines[row_id], 0.0) for row_id in sorted(kept)}

    def _take_visible(self, row_ids: Sequence[int], limit: int) -> list[KnowledgeNode]:
        nodes: list[KnowledgeNode] = []
        for start in range(0, len(row_ids), _BATCH):
            batch = row_ids[start : start + _BATCH]
            stored = self._beliefs.home.nodes.get_by_row_ids(batch)
            nodes += self._beliefs.select_visible([stored[id] for id in batch if id in stored])
            if len(nodes) >= limit:
                break
        return nodes[:limit]

    def list_hits(self, cosines: Mapping[int, float] | None = None) -> list[SearchHit]:
        """Return the candidates best first, with those of a semantic search by row id, if any."""
        beliefs = self._beliefs
        nodes = [*self._nodes.values()]
        if further := [row_id for row_id in cosines or () if row_id not in self._nodes]:
            nodes += beliefs.select_visible(beliefs.home.nodes.get_by_row_ids(further).values())
        words = {node.row_id: self._matches.list_words(node.row_id) for node in nodes}
        relevance = compute_relevance(self.text_scores, words, cosines, self._words)
        hits = _merge_copies(rank_hits(beliefs, nodes, relevance, words))
        hits = merge_equal_texts(hits, beliefs.address)
        min_share = _MIN_HYBRID_SHARE if cosines else MIN_SHARE_OF_BEST
        hits = _order_rivals(hits, beliefs.address, min_share)
        for reserved, authors in self._reserved:
            for place, hit in enumerate(hits):
                # These authors can have a newer rival, or an insight that is closer in meaning.
                is_rival = self._matches.is_complete and [*hit.words] == words[reserved.row_id]
                is_theirs = _is_statement(hit) and hit.node.author in authors
                if reserved in hit.nodes or (is_theirs and (is_rival or cosines)):
                    is_reserved = _is_statement(hit) and not hit.outranked_by
                    hits[place] = replace(hit, is_reserved=is_reserved)
                    break
        return hits


def compute_relevance(
    text_scores: Mapping[int, float],
    words: MatchedWords,
    cosines: Mapping[int, float] | None,
    query_words: Sequence[str],
) -> dict[int, float]:
    """Combine the scores of full-text and semantic search into one, by row id.

    Full-text scores are relative, so the best one is 1 even for a chance overlap of one word. Their
    weight is therefore scaled by the largest share of the query that any match contains.

    Args:
        text_scores: The BM25 scores.
        words: The query words in each item.
        cosines: The similarities in meaning, or None if no semantic search ran. An item that has
            no vector yet is assumed to be as close in meaning as it is in words.
        query_words: All words of the query.
    """
    best_score = max(text_scores.values(), default=0.0) or 1.0
    relative = {row_id: score / best_score for row_id, score in text_scores.items()}
    if not cosines:
        return relative
    best_cosine = max(cosines.values())
    coverage = max((len(words[row_id]) / len(set(query_words)) for row_id in relative), default=0.0)
    return dict(cosines) | {
        row_id: cosines.get(row_id, best_cosine * score) + HYBRID_TEXT_WEIGHT * coverage * score
        for row_id, score in relative.items()
    }


def rank_hits(
    beliefs: Beliefs,
    nodes: Sequence[KnowledgeNode],
    relevance: Mapping[int, float],
    words: MatchedWords,
) -> list[SearchHit]:
    """Return items as hits, current ones first and then by relevance and their authors' scores.

    An answer is at least as relevant as its question, and ranks above it.

    Args:
        beliefs: The home's knowledge.
        nodes: The items, which the reader may see.
        relevance: The relevance of each, by row id.
        words: The query's words in each, if there is a query.
    """
    beliefs_by_id = beliefs.compute_beliefs(nodes)
    topics = beliefs.home.nodes.get_topics([node.row_id for node in nodes])
    question_relevance = {
        node.id: relevance[node.row_id] for node in nodes if node.kind == Question.kind
    }
    hits = []
    for node in nodes:
        value = relevance[node.row_id] * (QUESTION_WEIGHT if node.kind == Question.kind else 1)
        if node.kind == Answer.kind:
            value = max(value, question_relevance.get(node.item.head.re or "", 0.0))
        hits.append(
            SearchHit(
                node,
                beliefs_by_id[node.id],
                tuple(topics.get(node.row_id, ())),
                value,
                beliefs.get_reputation(node.author),
                tuple(words.get(node.row_id, ())),
            )
        )
    return _sort_hits(hits, cluster_of(beliefs.address))


def _sort_hits(hits: Iterable[SearchHit], cluster: str) -> list[SearchHit]:
    """Sort by state and rank. Among equals the authors take turns, and the team's newest leads.

    Of one day's linked items the first to arrive leads, since imitations can only follow it.
    """
    newest_first = sorted(hits, key=_get_age_key)
    turns = Counter[object]()
    keys = {}
    for hit in newest_first:
        node = hit.node
        rank = hit.belief.rank[0], -hit.score
        turns[rank, node.author] += 1
        is_linked = cluster_of(node.author) != cluster
        arrival = (-node.received_day, node.row_id) if is_linked else (0, 0)
        keys[node.id] = rank, turns[rank, node.author], is_linked, arrival
    return sorted(newest_first, key=lambda hit: keys[hit.node.id])


def _get_age_key(hit: SearchHit) -> tuple[int, int]:
    return -hit.node.at, -hit.node.row_id


def _is_statement(hit: SearchHit) -> bool:
    return hit.node.kind == Insight.kind and hit.belief.state == "current"


def _group_rivals(
    hits: Sequence[SearchHit], get_key: Callable[[SearchHit], object], min_share: float
) -> list[list[int]]:
    """Return the positions of the current insights that have equal keys and comparable ranks."""
    groups: dict[object, list[int]] = defaultdict(list)
    for place, hit in enumerate(hits):
        if (hit.words or hit.relevance >= MIN_SIMILARITY) and _is_statement(hit):
            places = groups[get_key(hit)]
            if not places or hit.relevance >= min_share * hits[places[0]].relevance:
                places.append(place)
    return [places for places in groups.values() if len(places) > 1]


def _list_versions(hits: Sequence[SearchHit], places: Sequence[int]) -> list[int]:
    """Return those of the positions whose texts are mostly the same as that of the first."""
    words = {place: set(split_query(hits[place].node.text)) for place in places}
    first = words[places[0]]
    return [
        place
        for place, other in words.items()
        if len(first & other) >= _MIN_VERSION_OVERLAP * min(len(first), len(other))
    ]


def _order_rivals(hits: Sequence[SearchHit], reader: str, min_share: float) -> list[SearchHit]:
    """Let rivals exchange places, so that outranked ones and an author's older ones follow."""
    ordered = list(hits)
    by_author = _group_rivals(ordered, lambda hit: (hit.words, hit.node.author), min_share)
    for places in (_list_versions(hits, group) for group in by_author):
        rivals = sorted((ordered[place] for place in places), key=_get_age_key)
        for place, hit in zip(places, rivals, strict=True):
            ordered[place] = hit
    for places in _group_rivals(ordered, lambda hit: hit.words, min_share):
        rivals = [ordered[place] for place in places]
        leader = max(rivals, key=lambda hit: hit.reputation.expectation)
        rivals = [
            replace(hit, outranked_by=leader.node.id) if _outranks(leader, hit, reader) else hit
            for hit in rivals
        ]
        rivals.sort(key=lambda hit: bool(hit.outranked_by))
        for place, hit in zip(places, rivals, strict=True):
            ordered[place] = hit
    return ordered


def _outranks(leader: SearchHit, hit: SearchHit, reader: str) -> bool:
    """Return whether an insight's author is so far ahead of a rival's that the rival is hidden.

    Rivals only share words, and may state different facts. A mere lack of ratings therefore hides
    no insight of the reader's cluster.
    """
    if leader.reputation.expectation - hit.reputation.expectation <= MAX_SCORE_GAP + 1e-9:
        return False
    is_linked = cluster_of(hit.node.author) != cluster_of(reader)
    return is_linked or hit.reputation.bad > hit.reputation.good


def protect_reserved(hits: Sequence[SearchHit]) -> list[SearchHit]:
    """Move the reserved hits up into the first `PROTECTED_PLACES`, or as far as the best allows."""
    first_ids = {hit.node.id for place, hit in enumerate(hits) if hit.is_reserved or not place}
    for hit in hits:
        if len(first_ids) < PROTECTED_PLACES:
            first_ids.add(hit.node.id)
    return sorted(hits, key=lambda hit: hit.node.id not in first_ids)


def _merge_copies(hits: Sequence[SearchHit]) -> list[SearchHit]:
    """Let a source stand for each copy that adds no word to it (KNOW-113)."""
    merged = {hit.node.id: hit for hit in hits}
    for hit in hits:
        body = hit.node.item.body
        for source_id in body.derived_from if isinstance(body, Insight) else ():
            source = merged.get(source_id)
            if (
                source
                and source.belief.state == hit.belief.state
                and {*hit.words} <= {*source.words}
                and _collect_words(hit) <= _collect_words(source)
            ):
                copy = merged.pop(hit.node.id)
                merged[source_id] = replace(source, copies=(*source.copies, *copy.nodes))
                break
    return list(merged.values())


def _collect_words(hit: SearchHit) -> set[str]:
    return {word.text for word in split_words(hit.node.text, keep_stop_words=True)}


def merge_equal_texts(hits: Sequence[SearchHit], reader: str) -> list[SearchHit]:
    """Merge the insights that have the same text, scope and state into the best ranked one.

    Among authors outside the cluster of the address `reader`, the first to arrive stands for the
    text unless it is clearly behind, so that a copier does not collect its ratings (RECALL-104).
    """
    merged: dict[object, SearchHit] = {}
    for hit in hits:
        body = hit.node.item.body
        key: object = hit.node.id
        if isinstance(body, Insight):
            scope = (body.repository, body.squad, hit.node.is_direct)
            key = (normalise_text(body.text), scope, hit.belief.state)
        first = merged.get(key)
        if first is None:
            merged[key] = hit
        elif _is_original(hit, first, reader):
            merged[key] = replace(
                hit, relevance=first.relevance, copies=(*hit.copies, *first.nodes)
            )
        else:
            merged[key] = replace(first, copies=(*first.copies, *hit.nodes))
    return list(merged.values())


def _is_original(hit: SearchHit, copy: SearchHit, reader: str) -> bool:
    authors = {hit.node.author, copy.node.author}
    return (
        len(authors) > 1
        and cluster_of(reader) not in map(cluster_of, authors)
        and all(hit.node.row_id < node.row_id for node in copy.nodes)
        and not _outranks(copy, hit, reader)
    )


def normalise_text(text: str) -> str:
    """Return the form in which two insights are compared for equality.

    Case matters after the first letter, because `-v` and `-V` are different options.
    """
    line = " ".join(text.split()).rstrip(".")
    return line[:1].lower() + line[1:]


def reserve_places(hits: Sequence[SearchHit]) -> list[SearchHit]:
    """Give every fifth place to the best current hit of an author that is not shown yet.

    That hit must contain half as many of the query's words as the first one.
    """
    ordered = list(hits)
    min_words = max(len(hits[0].words) / 2, 1) if hits else 0
    for place in range(RESERVED_PLACE_INTERVAL - 1, len(ordered), RESERVED_PLACE_INTERVAL):
        shown_authors = {hit.node.author for hit in ordered[:place]}
        for position, hit in enumerate(ordered[place:], place):
            if (
                hit.node.author not in shown_authors
                and hit.belief.state == "current"
                and len(hit.words) >= min_words
            ):
                ordered.insert(place, ordered.pop(position))
                break
    return ordered
