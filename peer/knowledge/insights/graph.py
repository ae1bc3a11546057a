"""Export a home's knowledge as a graph of insights, authors and topics.

An opinion is an edge from the peer that holds it, so a drawing shows which peers support each
insight.
"""

from __future__ import annotations

from peer.kernel.base.text import Row, one_line
from peer.knowledge.insights.provenance import Provenance

MAX_LABEL_CHARS = 80


def build_graph(provenance: Provenance, topics: tuple[str, ...], max_insights: int) -> Row:
    """Build a graph of the newest insights with their authors, topics and opinions.

    Args:
        provenance: The source of the insights.
        topics: The topics to include, or all topics if empty.
        max_insights: The maximum number of insights.

    Returns:
        `{"nodes": [...], "edges": [...]}`. A node has `id`, `kind` (insight, question, peer or
        topic) and `label`. An insight also has `certainty`, `state`, `contested` and `private` (it
        arrived as a direct message). An edge has `from`, `to`, `link` (authored-by, about,
        supports, refutes, answers, supersedes or derived-from) and `item`, the id of the item that
        states it.
    """
    nodes: dict[str, Row] = {}
    edges: list[Row] = []
    for insight in provenance.list_newest_insights(topics, max_insights):
        insight_id = insight.id
        nodes[insight_id] = {
            "id": insight_id,
            "kind": "insight",
            "label": _format_label(insight.text),
            "certainty": insight.certainty,
            "state": insight.state,
            "contested": insight.contested,
            "private": insight.private,
        }
        edges.append(
            _make_edge(insight_id, _add_peer_node(nodes, insight.sender), "authored-by", insight_id)
        )
        edges += [
            _make_edge(insight_id, _add_topic_node(nodes, topic), "about", insight_id)
            for topic in insight.topics
        ]
        edges += [
            _make_edge(_add_peer_node(nodes, author), insight_id, link, opinion_id)
            for author, link, opinion_id in provenance.list_opinions(insight_id)
        ]
    for insight_id in [node["id"] for node in nodes.values() if node["kind"] == "insight"]:
        for link, target, question in provenance.list_references(insight_id):
            if question is not None:
                nodes.setdefault(
                    target, {"id": target, "kind": "question", "label": _format_label(question)}
                )
            if target in nodes:
                edges.append(_make_edge(insight_id, target, link, insight_id))
    return {"nodes": list(nodes.values()), "edges": edges}


def _make_edge(source: str, target: str, link: str, item: str) -> Row:
    return {"from": source, "to": target, "link": link, "item": item}


def _add_peer_node(nodes: dict[str, Row], name: str) -> str:
    nodes.setdefault(f"peer:{name}", {"id": f"peer:{name}", "kind": "peer", "label": name})
    return f"peer:{name}"


def _add_topic_node(nodes: dict[str, Row], topic: str) -> str:
    nodes.setdefault(f"topic:{topic}", {"id": f"topic:{topic}", "kind": "topic", "label": topic})
    return f"topic:{topic}"


def _format_label(text: str) -> str:
    return one_line(text, MAX_LABEL_CHARS)
