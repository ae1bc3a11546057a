"""The dashboard's list of insights, and the page that shows one with its use."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress

from peer.api.peer import Peer
from peer.core.text import Row
from peer.formatting.messages import OPINION_LABELS
from peer.knowledge.beliefs import RATED_KINDS
from peer.knowledge.curation.activity import describe_activity, list_learned, list_recently_used
from peer.knowledge.curation.similar import find_similar
from peer.knowledge.models import KnowledgeItem
from peer.knowledge.scope import describe_repository
from peer.web import charts, filters
from peer.web.models import Page, PageRequest
from soma_protocol.errors import NotFoundError

MAX_HITS = 30
MAX_LISTED = 100
MAX_TOPICS = 30
MAX_OPINIONS_PER_SIDE = 8
_OPPOSING_LINKS = ("refutes", "supersedes")
_LISTS = {"learned": list_learned, "used": list_recently_used}


def build_knowledge_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that searches knowledge, or lists the newest insights if there is no query."""
    query = request.query.get("q", "").strip()
    author = request.query.get("by") or None
    view = request.query.get("view", "")
    hits: Sequence[KnowledgeItem]
    if view in _LISTS and not (query or author):
        hits = _LISTS[view](peer.local, MAX_LISTED)
    else:
        view = ""
        # Use full-text search only, because the embedding model takes seconds to load.
        result = peer.recall(query, author=author, kinds=RATED_KINDS, limit=MAX_HITS, hybrid=False)
        hits = result.hits
    values: Row = {"query": query, "author": author, "hits": hits, "topics": {}, "open": []}
    values |= {"view": view, "activities": describe_activity(peer.local, [hit.id for hit in hits])}
    if not (query or author or view):
        questions = {
            question.id: question
            for topic in peer.digest().topics
            for question in topic.open.entries
        }
        unanswered = [
            question
            for question_id, question in questions.items()
            if peer.message(question_id).to == "all"
        ]
        values |= {"open": unanswered, "topics": dict(list(peer.topics().items())[:MAX_TOPICS])}
    title = "Knowledge"
    if query:
        title = f"Results for {query}"
    elif author:
        title = f"Insights by {author}"
    return Page("knowledge.html", "Knowledge", title, values)


def build_insight_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that shows an insight with its uses, endorsements, disputes and sources."""
    insight = peer.why(request.path["id"])
    supporters: list[charts.OpinionLine] = []
    opponents: list[charts.OpinionLine] = []
    for opinion in insight.opinions:
        side = opponents if opinion["link"] in _OPPOSING_LINKS else supporters
        if len(side) < MAX_OPINIONS_PER_SIDE:
            weight = max(opinion["support"], opinion["dispute"])
            # The chart shortens names, which would cut off the mark.
            name = "unverified" if opinion["from"].endswith("(unverified)") else opinion["from"]
            side.append((name, OPINION_LABELS[opinion["link"]], weight))
    chart = charts.draw_insight_support(insight.belief, insight.disbelief, supporters, opponents)
    links = dict(_link_items(peer, [*insight.sources, *insight.replaced_by, *insight.derived]))
    values = {
        "insight": insight,
        "chart": chart,
        "links": links,
        "activity": describe_activity(peer.local, [insight.id]).get(insight.id),
        "similar": find_similar(peer.local, insight.id) if insight.state == "current" else [],
        "describe_repository": describe_repository,
    }
    return Page("insight.html", "Knowledge", filters.format_title(insight.text), values)


def _link_items(peer: Peer, items: Sequence[Row]) -> Iterator[tuple[str, str]]:
    """Yield the id and the path of each knowledge item that has a page on this peer."""
    for item in items:
        if item["kind"] in RATED_KINDS:
            yield item["id"], f"/knowledge/{item['id']}"
        else:
            with suppress(NotFoundError):
                yield item["id"], f"/messages/{peer.message(item['id']).id}"
