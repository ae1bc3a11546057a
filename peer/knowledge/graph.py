"""Export a home's knowledge as a graph of claims, authors and topics.

An opinion is an edge from the peer that holds it, so a drawing shows which peers support each
claim. `render_dot` writes the Graphviz DOT language (graphviz.org/doc/info/lang.html).
"""

from __future__ import annotations

from collections.abc import Iterator

from peer.core.text import Row, one_line
from peer.knowledge.provenance import Provenance

MAX_LABEL_CHARS = 80
_SHAPES = {"claim": "box", "question": "note", "peer": "ellipse", "topic": "hexagon"}
_COLOURS = {"supports": "darkgreen", "refutes": "firebrick", "supersedes": "darkorange"}


def build_graph(provenance: Provenance, topics: tuple[str, ...], max_claims: int) -> Row:
    """Build a graph of the newest claims with their authors, topics and opinions.

    Args:
        provenance: The source of the claims.
        topics: The topics to include, or all topics if empty.
        max_claims: The maximum number of claims.

    Returns:
        `{"nodes": [...], "edges": [...]}`. A node has `id`, `kind` (claim, question, peer or topic)
        and `label`. A claim also has `certainty`, `state`, `contested` and `private` (it arrived as
        a direct message). An edge has `from`, `to`, `link` (authored-by, about, supports, refutes,
        answers, supersedes or derived-from) and `item`, the id of the item that states it.
    """
    nodes: dict[str, Row] = {}
    edges: list[Row] = []
    for claim in provenance.list_newest_claims(topics, max_claims):
        claim_id = claim.id
        nodes[claim_id] = {
            "id": claim_id,
            "kind": "claim",
            "label": _format_label(claim.text),
            "certainty": claim.certainty,
            "state": claim.state,
            "contested": claim.contested,
            "private": claim.private,
        }
        edges.append(
            _make_edge(claim_id, _add_peer_node(nodes, claim.sender), "authored-by", claim_id)
        )
        edges += [
            _make_edge(claim_id, _add_topic_node(nodes, topic), "about", claim_id)
            for topic in claim.topics
        ]
        edges += [
            _make_edge(_add_peer_node(nodes, author), claim_id, link, opinion_id)
            for author, link, opinion_id in provenance.list_opinions(claim_id)
        ]
    for claim_id in [node["id"] for node in nodes.values() if node["kind"] == "claim"]:
        for link, target, question in provenance.list_references(claim_id):
            if question is not None:
                nodes.setdefault(
                    target, {"id": target, "kind": "question", "label": _format_label(question)}
                )
            if target in nodes:
                edges.append(_make_edge(claim_id, target, link, claim_id))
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


def render_dot(graph: Row) -> str:
    """Render a graph from `build_graph` in Graphviz DOT format, escaping untrusted text."""
    return "\n".join(["digraph knowledge {", "  rankdir=LR;", *_render_statements(graph), "}"])


def _render_statements(graph: Row) -> Iterator[str]:
    for node in graph["nodes"]:
        label = node["label"]
        if node["kind"] == "claim":
            label += f" ({node['certainty']:.2f}{_format_state_suffix(node)})"
        shape = _SHAPES[node["kind"]]
        node_id = _quote_dot_string(node["id"])
        yield f"  {node_id} [label={_quote_dot_string(label)}, shape={shape}];"
    for edge in graph["edges"]:
        colour = _COLOURS.get(edge["link"], "gray40")
        yield (
            f"  {_quote_dot_string(edge['from'])} -> {_quote_dot_string(edge['to'])}"
            f" [label={_quote_dot_string(edge['link'])}, color={colour}];"
        )


def _format_state_suffix(node: Row) -> str:
    state = "" if node["state"] == "current" else f", {node['state']}"
    return f"{state}, direct message" if node["private"] else state


def _quote_dot_string(text: str) -> str:
    """Quote a string for DOT, escaping double quotes and backslashes."""
    printable = "".join(char if char.isprintable() else " " for char in text)
    return '"' + printable.replace("\\", "\\\\").replace('"', '\\"') + '"'
