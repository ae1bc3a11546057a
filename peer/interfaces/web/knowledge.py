"""The dashboard's list and graph of insights, and the page that shows one with its path."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain, pairwise

from peer.home.text import Row, format_insight_age
from peer.home.validation import validate_topics
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.messages import HIDDEN_LABELS, OPINION_LABELS
from peer.interfaces.views.insight_usage import describe_usage, list_shown_insights
from peer.interfaces.views.knowledge import (
    add_corrections,
    open_disputes,
    open_provenance,
    search_knowledge,
)
from peer.interfaces.web import filters
from peer.interfaces.web.graphs import Drawing, Edge, Node, draw_graph
from peer.interfaces.web.models import Page, PageRequest
from peer.knowledge.insights.beliefs import RATED_KINDS
from peer.knowledge.insights.curation.activity import describe_activity, list_learned
from peer.knowledge.insights.curation.caveats import describe_objection
from peer.knowledge.insights.models import KnowledgeItem
from peer.knowledge.insights.provenance import InsightExplanation
from peer.knowledge.insights.recall import Query
from peer.knowledge.insights.scope import describe_repository
from peer.knowledge.questions.history import find_closed_ids
from peer.knowledge.reputation.scores import ReputationScorer
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical, limits
from soma_protocol.errors import NotFoundError
from soma_protocol.page import ALL

MAX_HITS = 30
MAX_LISTED = 100
MAX_TOPICS = 30
MAX_DRAWN_INSIGHTS = 15
_INSIGHT_CHARS = 58
_NAME_CHARS = 26
_TONES = {"supports": "good", "outdates": "faint", "refutes": "bad", "supersedes": "bad"}
_RATING_LABELS = {
    "supports": "endorsed",
    "outdates": "outdated",
    "refutes": "disputed",
    "supersedes": "replaced",
}


def build_knowledge_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that searches knowledge, or lists the newest insights if there is no query."""
    query = request.query.get("q", "").strip()
    author = request.query.get("by") or None
    view = request.query.get("view", "")
    hits: Sequence[KnowledgeItem]
    if view == "learned" and not (query or author):
        hits = add_corrections(peer.local, list_learned(peer.local, MAX_LISTED))
    elif view == "shown" and not (query or author):
        hits = add_corrections(peer.local, list_shown_insights(peer.local, MAX_LISTED))
    else:
        view = ""
        # Use full-text search only, because the embedding model takes seconds to load.
        kinds = RATED_KINDS if query else ("insight",)  # Agents' answers would bury the insights.
        search = Query(text=query, author=author, kinds=kinds, limit=MAX_HITS, private=True)
        hits = search_knowledge(peer.local, search, hybrid=False).hits
        hits = [hit for hit in hits if hit.certainty is not None]  # Private replies are mail.
    values: Row = {"query": query, "author": author, "hits": hits, "topics": {}, "open": []}
    values |= {"view": view, "activities": describe_activity(peer.local, [hit.id for hit in hits])}
    values |= {"hidden_labels": HIDDEN_LABELS, "objections": _describe_objections(peer, hits)}
    values |= _summarize_usage(peer, hits)
    if not (query or author or view):
        unanswered = _list_open_questions(peer)
        values |= {"open": unanswered, "topics": _count_topics(peer)}
    title = "Knowledge"
    if query:
        title = f"Results for {query}"
    elif author:
        title = f"Insights by {author}"
    return Page("knowledge.html", "Knowledge", title, values)


def _describe_objections(peer: Peer, hits: Sequence[KnowledgeItem]) -> dict[str, list[str]]:
    """Return a line for each objection to the listed insights, by the insight's id."""
    disputes = open_disputes(peer.local)
    return {
        id: [*map(describe_objection, disputes.list_objections(node))]
        for id, node in peer.home.nodes.get_many([hit.id for hit in hits]).items()
    }


def _summarize_usage(peer: Peer, hits: Sequence[KnowledgeItem]) -> Row:
    """Return the usage of each listed insight, and the number of insights with each outcome."""
    usages = describe_usage(peer.local, [hit.id for hit in hits])
    verdicts = [{reader.verdict for reader in usage.readers} for usage in usages.values()]
    return {
        "usages": usages,
        "shown_count": sum(map(bool, verdicts)),
        "verdict_counts": Counter(chain.from_iterable(verdicts)),
        "has_counts": any(usage.counted or usage.readers for usage in usages.values()),
        "uncounted": sorted({name for usage in usages.values() for name in usage.uncounted}),
        "is_linked": _is_linked(peer),
    }


def _is_linked(peer: Peer) -> bool:
    roster = get_authorization(peer.local).roster
    return bool(roster and roster.linked)


def _count_topics(peer: Peer) -> dict[str, int]:
    return dict(list(open_provenance(peer.local).count_topics().items())[:MAX_TOPICS])


def _list_open_questions(peer: Peer) -> list[KnowledgeItem]:
    """Return the published questions that still wait for an answer."""
    since = f"{limits.question_open_days}d"
    search = Query(kinds=("question",), since=since, limit=MAX_LISTED)
    hits = search_knowledge(peer.local, search, hybrid=False).hits
    nodes = peer.home.nodes.get_many([hit.id for hit in hits])
    published = {node.id: node for node in nodes.values() if node.audience == ALL}
    open_ids = published.keys() - find_closed_ids(peer.local, published.values())
    return [hit for hit in hits if hit.id in open_ids]


def build_graph_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that draws the newest insights, on all topics or on the query's `topic`."""
    topic = request.query.get("topic", "")
    topics = validate_topics([topic] if topic else [])
    insights = open_provenance(peer.local).list_newest_insights(topics, MAX_DRAWN_INSIGHTS + 1)
    values = {
        "topic": topic,
        "topics": _count_topics(peer),
        "drawing": _draw_knowledge(peer, insights[:MAX_DRAWN_INSIGHTS]) if insights else None,
        "limit": MAX_DRAWN_INSIGHTS if insights[MAX_DRAWN_INSIGHTS:] else None,
    }
    return Page("knowledge_graph.html", "Knowledge", "Knowledge graph", values)


def _draw_knowledge(peer: Peer, insights: Sequence[KnowledgeItem]) -> Drawing:
    """Draw insights between their authors and their topics.

    Ratings are only counted, because a line for each would hide the authors.
    """
    scorer = ReputationScorer(peer.home, peer.address)
    provenance = open_provenance(peer.local)
    nodes = {insight.id: _describe_insight(insight) for insight in insights}
    edges = []
    for insight in insights:
        author = f"peer:{insight.sender}"
        nodes[author] = _describe_peer(peer, scorer, author, insight.sender)
        edges.append(Edge(author, insight.id))
        for topic in insight.topics:
            key = f"topic:{topic}"
            nodes[key] = Node(key, topic, "", f"/knowledge/graph?topic={topic}", "topic")
            edges.append(Edge(insight.id, key))
        edges += [
            Edge(insight.id, target, "faint", affects_layout=False)
            for target in provenance.list_references(insight.id)
            if target in nodes
        ]
    return draw_graph(list(nodes.values()), edges, in_columns=True)


def _describe_insight(insight: KnowledgeItem) -> Node:
    """Return the node of an insight, with its certainty and its ratings."""
    counts = {
        "endorsed": insight.support,
        "disputed": insight.disputes - insight.outdated,
        "called outdated": insight.outdated,
    }
    facts = [format_insight_age(insight.age_s), f"certainty {insight.certainty:.2f}"]
    facts += [f"{verb} by {count}" for verb, count in counts.items() if count]
    tone = "bad" if counts["disputed"] > counts["endorsed"] else ""
    if insight.state != "current":
        facts.append(insight.state)
        tone = "faint"
    path = f"/knowledge/{insight.id}"
    return Node(insight.id, insight.text, " · ".join(facts), path, tone, _INSIGHT_CHARS)


def _describe_peer(
    peer: Peer, scorer: ReputationScorer, node_id: str, label: str, role: str = ""
) -> Node:
    """Return the node of a peer with its reputation. `label` may end in "(unverified)"."""
    name, _, mark = label.partition(" ")
    address = peer.local.full_address(name)
    if address == peer.address:
        return Node(node_id, name, f"{role}you", tone="peer", max_chars=_NAME_CHARS)
    if mark:  # A bridge may have invented the author, and must not borrow a member's reputation.
        return Node(node_id, label, role.rstrip(", "), tone="peer bad", max_chars=len(label))
    detail = f"{role}reputation {scorer.get_reputation(address).expectation:.2f}"
    tone = "peer bad" if scorer.is_discredited(address) else "peer"
    return Node(node_id, name, detail, f"/knowledge?by={name}", tone, _NAME_CHARS)


def trace_insight(peer: Peer, insight: InsightExplanation) -> tuple[list[Node], list[Edge]]:
    """Return an insight's path: its sources' authors, its author, the bridges and the raters.

    Only the last bridge has signed the list of the earlier ones.
    """
    scorer = ReputationScorer(peer.home, peer.address)
    origin = peer.local.full_address(insight.sender.partition(" ")[0]).partition("@")[2]
    route = [_describe_peer(peer, scorer, "author", insight.sender, "author, ")]
    if insight.via:
        route.append(Node("origin", origin, "its cluster"))
        relays = peer.home.relays.list_first_relays(insight.id)
        for address in canonical.decode(relays[0])["body"].get("path", ()) if relays else ():
            route.append(Node(f"bridge {len(route)}", address, "bridge, as reported", tone="faint"))
        bridge = peer.local.full_address(insight.via[0])
        route.append(_describe_peer(peer, scorer, "bridge", bridge, "bridge, "))
    route.append(Node("here", peer.identity.cluster, "your cluster", tone="here"))
    nodes = list(route)
    edges = [Edge(source.id, target.id) for source, target in pairwise(route)]
    for name in dict.fromkeys(row["from"] for row in insight.sources):
        if name not in (None, insight.sender):
            nodes.append(_describe_peer(peer, scorer, f"source {name}", name, "source, "))
            edges.append(Edge(nodes[-1].id, "author"))
    for link, tone in _TONES.items():
        opinions = (row for row in insight.opinions if row["link"] == link)
        if raters := list(dict.fromkeys(row["from"] for row in opinions)):
            names = ", ".join(raters)
            detail = names if len(names) <= _NAME_CHARS else "listed below"
            label = f"{_RATING_LABELS[link]} by {len(raters)}"
            nodes.append(Node(link, label, detail, "#ratings", tone, _NAME_CHARS))
            edges.append(Edge("here", link, tone))
    return nodes, edges


def build_insight_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that shows an insight with its path, ratings and sources."""
    insight = peer.why(request.path["id"])
    links = dict(_link_items(peer, [*insight.sources, *insight.replaced_by, *insight.derived]))
    values = {
        "insight": insight,
        "drawing": draw_graph(*trace_insight(peer, insight), in_columns=False),
        "links": links,
        "opinion_labels": OPINION_LABELS,
        "activity": describe_activity(peer.local, [insight.id]).get(insight.id),
        "is_linked": _is_linked(peer),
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
