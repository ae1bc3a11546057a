"""Draw a page of insights between their authors and topics, and the path of a single one."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

from peer.home.text import format_insight_age
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.graphs import Drawing, Edge, Node, draw_graph
from peer.interfaces.web.knowledge.selection import list_insights, open_beliefs
from peer.interfaces.web.models import Page, PageRequest
from peer.knowledge.insights.models import KnowledgeItem
from peer.knowledge.insights.provenance import InsightExplanation, Provenance
from peer.knowledge.reputation.scores import ReputationScorer
from soma_protocol import canonical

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


def build_graph_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that draws the insights that the list shows for the same query."""
    listing = list_insights(peer.local, request, MAX_DRAWN_INSIGHTS)
    drawing = _draw_knowledge(peer, listing.items) if listing.items else None
    values = {"listing": listing, "drawing": drawing}
    return Page("knowledge_graph.html", "Knowledge", "Knowledge graph", values)


def _draw_knowledge(peer: Peer, insights: Sequence[KnowledgeItem]) -> Drawing:
    """Draw insights between their authors and their topics.

    Ratings are only counted, because a line for each would hide the authors.
    """
    scorer = ReputationScorer(peer.home, peer.address)
    provenance = Provenance(open_beliefs(peer.local))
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
    topics_last = sorted(nodes.values(), key=lambda node: node.tone == "topic")
    return draw_graph(topics_last, edges, in_columns=True)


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
