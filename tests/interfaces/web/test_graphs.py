"""Tests of the drawings of clusters, knowledge and an insight's path."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from peer.interfaces.api.peer import Peer
from peer.interfaces.web.graphs import MAX_NODES, Edge, Node, draw_graph
from peer.interfaces.web.knowledge.graph import MAX_DRAWN_INSIGHTS, trace_insight
from soma_protocol.messages import Insight
from tests.support.links import make_linked_clusters, run_all_rounds
from tests.support.peer_cli import make_network
from tests.support.views import assert_is_legible
from tests.support.web_client import ParsedPage, WebClient


@pytest.mark.parametrize("in_columns", [False, True])
@pytest.mark.parametrize("count", [1, 10, 200])
def test_boxes_never_overlap_and_omissions_are_counted(count: int, in_columns: bool) -> None:
    nodes = [Node(str(index), "name " * (index % 7 + 1)) for index in range(count)]
    edges = [
        Edge(str(index // divisor), str(index))
        for index in range(2, count)
        for divisor in (2, 5)
        if index % 9
    ]
    drawing = draw_graph(nodes, edges, in_columns=in_columns)
    assert_is_legible(drawing)
    assert len(drawing.boxes) == min(count, MAX_NODES) == count - drawing.omitted_nodes
    assert len(drawing.arrows) + drawing.omitted_edges == len(edges)
    assert drawing == draw_graph(nodes, edges, in_columns=in_columns)


def test_branches_of_a_tree_do_not_cross() -> None:
    nodes = [Node(name, name) for name in "rabxyz"]
    edges = [Edge(pair[0], pair[1]) for pair in ("ra", "rb", "bx", "ay", "bz")]
    boxes = draw_graph(nodes, edges, in_columns=True).boxes
    assert [box.label for box in sorted(boxes, key=lambda box: (box.x, box.y))] == [*"rabyxz"]
    assert boxes[1].y == boxes[4].y  # A node is level with its only target.


@pytest.mark.integration
def test_path_of_an_insight_leads_from_its_author_over_each_bridge_to_its_raters() -> None:
    networks = far, _, lab = make_linked_clusters("far", "middle", "lab")
    author, rater, reader = (
        Peer("", local.identity, local=local)
        for local in (far.peers["ada"], lab.peers["ada"], lab.peers["core"])
    )
    [insight_id] = author.share("Valves stick in frost.", confidence=0.9).ids
    run_all_rounds(networks, 4)
    rater.rate(insight_id, "wrong", reason="Ours do not.")
    lab.run_rounds(2)
    nodes, edges = trace_insight(reader, reader.why(insight_id))
    labels = {node.id: node.label for node in nodes}
    assert [labels[edges[0].source], *(labels[edge.target] for edge in edges)] == [
        *("ada@far", "far", "to-far@middle", "to-middle@lab", "lab", nodes[-1].label)
    ]
    assert (nodes[-1].detail, nodes[-1].tone) == ("ada", "bad")


@pytest.mark.integration
def test_knowledge_graph_draws_recent_insights_as_text_and_filters_by_topic(tmp_path: Path) -> None:
    cli = make_network(tmp_path)
    with Peer.open(home=str(cli.home), name="scout") as scout:
        [oldest] = scout.share("<script>alert(1)</script>", topics=["old"]).ids
        for index in range(MAX_DRAWN_INSIGHTS):
            scout.send(
                "all", Insight(text=f"Fact {index}.", topics=("new",), derived_from=(oldest,))
            )
    cli("tick", "--all")
    web = WebClient(cli, "core").log_in()

    def list_drawn(query: str) -> list[str]:
        page = web.get(f"/knowledge/graph{query}")
        assert ParsedPage(page).active_content == []
        return re.findall(r'href="/knowledge/(\w{20,})"', page)

    assert len(list_drawn("")) == MAX_DRAWN_INSIGHTS
    assert list_drawn("?page=2") == [oldest]
    assert list_drawn("?topic=old") == [oldest]
    assert list_drawn("?topic=unused") == []
