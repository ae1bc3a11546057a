"""Score and order the results of a knowledge search.

Relevance is the BM25 score relative to the best match, plus the cosine if semantic search ran.
Certainty changes it by up to a quarter, and outdated items come last. The order is then adjusted
so that one author cannot fill the first page (RECALL-6).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from peer.knowledge.insights.beliefs import Beliefs, SearchHit
from peer.knowledge.storage.graph import KnowledgeStore
from peer.knowledge.storage.index import RESERVED_PLACE_INTERVAL
from soma_protocol.messages import Answer, Insight, Question
from soma_protocol.records import replace

# FTS5 gives no weight to a word that half of the items contain, which is common in a small home.
# Each matching word therefore adds a constant, much like in BM25+ (Lv and Zhai 2011).
MATCHED_WORD_BONUS = 1.0
HYBRID_TEXT_WEIGHT = 0.5

MatchedWords = Mapping[int, Sequence[str]]  # The query words that each item contains, by row id.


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
    scores = {
        row_id: score + MATCHED_WORD_BONUS * len(words[row_id])
        for row_id, score in text_scores.items()
    }
    best_score = max(scores.values(), default=0.0) or 1.0
    relative = {row_id: score / best_score for row_id, score in scores.items()}
    if not cosines:
        return relative
    best_cosine = max(cosines.values())
    coverage = max((len(words[row_id]) / len(set(query_words)) for row_id in scores), default=0.0)
    return dict(cosines) | {
        row_id: cosines.get(row_id, best_cosine * score) + HYBRID_TEXT_WEIGHT * coverage * score
        for row_id, score in relative.items()
    }


def rank_hits(beliefs: Beliefs, relevance: Mapping[int, float]) -> list[SearchHit]:
    """Return the visible items, current ones first and then by relevance and certainty.

    An answer is at least as relevant as its question, and ranks above it.

    Args:
        beliefs: The home's knowledge.
        relevance: The relevance of each candidate, by row id.
    """
    knowledge = beliefs.home[KnowledgeStore]
    nodes = beliefs.select_visible(knowledge.get_by_row_ids(list(relevance)).values())
    beliefs_by_id = beliefs.compute_beliefs(nodes)
    topics = knowledge.get_topics([node.row_id for node in nodes])
    question_relevance = {
        node.id: relevance[node.row_id] for node in nodes if node.kind == Question.kind
    }
    hits = []
    for node in nodes:
        belief = beliefs_by_id[node.id]
        certainty = 0.0 if node.kind == Question.kind else belief.opinion.certainty
        score = relevance[node.row_id]
        if node.kind == Answer.kind:
            score = max(score, question_relevance.get(node.item.head.re or "", 0.0))
        score *= 0.75 + 0.5 * certainty
        hits.append(SearchHit(node, belief, tuple(topics.get(node.row_id, ())), score))
    return sorted(hits, key=lambda hit: (hit.belief.rank[0], -hit.score, -hit.node.at, hit.node.id))


def merge_equal_texts(hits: Sequence[SearchHit]) -> list[SearchHit]:
    """Merge the insights that have the same text, scope and state into the best ranked one."""
    merged: dict[object, SearchHit] = {}
    for hit in hits:
        body = hit.node.item.body
        key: object = hit.node.id
        if isinstance(body, Insight):
            scope = (body.repository, body.squad, hit.node.is_direct)
            key = (normalise_text(body.text), scope, hit.belief.state)
        first = merged.get(key)
        merged[key] = hit if first is None else replace(first, copies=(*first.copies, hit.node))
    return list(merged.values())


def normalise_text(text: str) -> str:
    """Return the form in which two insights are compared for equality.

    Case matters after the first letter, because `-v` and `-V` are different options.
    """
    line = " ".join(text.split()).rstrip(".")
    return line[:1].lower() + line[1:]


def reserve_places(hits: Sequence[SearchHit], words: MatchedWords) -> list[SearchHit]:
    """Give every fifth place to the best current hit of an author that is not shown yet.

    That hit must contain half as many of the query's words as the first one. Unlike a score, this
    number cannot be inflated by repeating words.
    """
    ordered = list(hits)
    min_words = max(len(words[hits[0].node.row_id]) / 2, 1) if hits else 0
    for place in range(RESERVED_PLACE_INTERVAL - 1, len(ordered), RESERVED_PLACE_INTERVAL):
        shown_authors = {hit.node.author for hit in ordered[:place]}
        for position, hit in enumerate(ordered[place:], place):
            if (
                hit.node.author not in shown_authors
                and hit.belief.state == "current"
                and len(words[hit.node.row_id]) >= min_words
            ):
                ordered.insert(place, ordered.pop(position))
                break
    return ordered
