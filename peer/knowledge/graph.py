"""The graph of what a home knows: claims, their authors and topics as nodes, what is said as edges.

Opinions are edges from who holds them, so a drawing shows who supports what; `item` says by which
item. Pure functions of what `peer.knowledge.provenance` tells; `dot` says it in the language of
Graphviz (graphviz.org/doc/info/lang.html).
"""

from __future__ import annotations

from collections.abc import Iterator

from peer.core.text import Row, one_line
from peer.knowledge.provenance import Provenance

MAX_LABEL_CHARS = 80
_SHAPES = {"claim": "box", "question": "note", "peer": "ellipse", "topic": "hexagon"}
_COLOURS = {"supports": "darkgreen", "refutes": "firebrick", "supersedes": "darkorange"}


def build_graph(provenance: Provenance, topics: tuple[str, ...], max_claims: int) -> Row:
    """{"nodes": …, "edges": …} of the claims on these topics, of all where none is named.

    A node has `id`, `kind` (claim, question, peer, topic) and `label`; a claim also `certainty`,
    `state`, `contested` and `private` (it came as a message). An edge has `from`, `to`, `link`
    (authored-by, about, supports, refutes, answers, supersedes, derived-from) and `item`, the id of
    what says so.
    """
    nodes: dict[str, Row] = {}
    edges: list[Row] = []
    for claim in provenance.list_newest_claims(topics, max_claims):
        id_ = claim.id
        nodes[id_] = {
            "id": id_,
            "kind": "claim",
            "label": _format_label(claim.text),
            "certainty": claim.certainty,
            "state": claim.state,
            "contested": claim.contested,
            "private": claim.private,
        }
        edges.append(_make_edge(id_, _add_peer_node(nodes, claim.sender), "authored-by", id_))
        edges += [
            _make_edge(id_, _add_topic_node(nodes, topic), "about", id_) for topic in claim.topics
        ]
        edges += [
            _make_edge(_add_peer_node(nodes, who), id_, link, item)
            for who, link, item in provenance.list_opinions(id_)
        ]
    for id_ in [one["id"] for one in nodes.values() if one["kind"] == "claim"]:
        for link, target, question in provenance.list_references(id_):
            if question is not None:
                nodes.setdefault(
                    target, {"id": target, "kind": "question", "label": _format_label(question)}
                )
            if target in nodes:
                edges.append(_make_edge(id_, target, link, id_))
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
    """One digraph; text of others stands in quoted strings that it cannot leave."""
    return "\n".join(["digraph knowledge {", "  rankdir=LR;", *_render_statements(graph), "}"])


def _render_statements(graph: Row) -> Iterator[str]:
    for node in graph["nodes"]:
        label = node["label"]
        if node["kind"] == "claim":
            label += f" ({node['certainty']:.2f}{_format_state_suffix(node)})"
        shape = _SHAPES[node["kind"]]
        yield f"  {_quote_dot_string(node['id'])} [label={_quote_dot_string(label)}, shape={shape}];"
    for edge in graph["edges"]:
        colour = _COLOURS.get(edge["link"], "gray40")
        yield (
            f"  {_quote_dot_string(edge['from'])} -> {_quote_dot_string(edge['to'])}"
            f" [label={_quote_dot_string(edge['link'])}, color={colour}];"
        )


def _format_state_suffix(node: Row) -> str:
    state = "" if node["state"] == "current" else f", {node['state']}"
    return f"{state}, a message" if node["private"] else state


def _quote_dot_string(text: str) -> str:
    r"""A quoted string: only `"` ends it, and a backslash could begin an escape."""
    plain = "".join(char if char.isprintable() else " " for char in text)
    return '"' + plain.replace("\\", "\\\\").replace('"', '\\"') + '"'
