"""Tests of gossip with members and bridges that flood a link or tamper with others' items."""

from __future__ import annotations

import pytest

from peer.knowledge.insights.beliefs import Beliefs
from soma_protocol.messages import (
    Answer,
    Body,
    Dispute,
    Endorsement,
    Insight,
    Question,
    Retraction,
)
from soma_protocol.page import ALL
from tests.support import homes
from tests.support.links import (
    make_linked_clusters,
    publish_forgery,
    publish_under_invented_key,
    run_all_rounds,
)

pytestmark = pytest.mark.integration

VALVE = Insight(text="the valve sticks", topics=("valves",))


@pytest.fixture
def budget(monkeypatch: pytest.MonkeyPatch) -> int:
    """Lower the weekly budget of a cluster's only link."""
    monkeypatch.setattr("soma_protocol.limits.link_daily_max", 4)
    return 28


def test_copy_under_an_invented_key_leaves_an_insight_verified() -> None:
    """LINK-20, LINK-27."""
    lab, region = networks = make_linked_clusters("lab", "eu")
    [insight] = lab.send("ada", ALL, VALVE).ids
    run_all_rounds(networks, 4)
    reader = region.peers["core"]
    [node] = homes.list_nodes(reader, "insight")
    for _ in range(20):
        publish_under_invented_key(region.peers["to-lab"], node.item)
    publish_forgery(region.peers["to-lab"], "ada@lab", Retraction(), re=insight)
    run_all_rounds(networks, 1)
    authors = Beliefs(reader.home, reader.address, reader.clock.wall_ms()).forwarded_authors
    assert not authors.is_unverified(insight, "ada@lab")
    assert not homes.list_incoming_links(reader, insight)


def test_forged_retraction_that_arrives_first_does_not_withdraw_an_insight() -> None:
    """LINK-27."""
    lab, region = networks = make_linked_clusters("lab", "eu")
    [insight] = lab.send("ada", ALL, VALVE).ids
    publish_forgery(region.peers["to-lab"], "ada@lab", Retraction(), re=insight)
    run_all_rounds(networks, 8)
    assert homes.get_node(region.peers["core"], insight)
    assert not homes.list_incoming_links(region.peers["core"], insight)


def test_only_one_retraction_of_an_item_crosses() -> None:
    lab, region = networks = make_linked_clusters("lab", "eu")
    [insight] = lab.send("ada", ALL, VALVE).ids
    run_all_rounds(networks, 3)
    for _ in range(2):
        crossed = homes.list_nodes(region.peers["core"], "retraction")
        for target_id in (insight, insight, *(node.id for node in crossed)):
            lab.send("ada", ALL, Retraction(), re=target_id)
        run_all_rounds(networks, 1)
    assert len(homes.list_nodes(region.peers["core"], "retraction")) == 1


@pytest.mark.parametrize("body", [Question(text="which valve sticks?"), Answer(text="so")])
def test_flood_of_urgent_items_displaces_neither_endorsed_insights_nor_disputes(
    budget: int, body: Body
) -> None:
    """LINK-28."""
    lab, region = networks = make_linked_clusters("lab", "eu")
    [disputed] = region.send("ada", ALL, VALVE).ids
    [asked] = region.send("ada", ALL, Question(text="who sells kilns?")).ids
    run_all_rounds(networks, 4)
    for _ in range(2 * budget):
        lab.send("ada", ALL, body, re=asked if isinstance(body, Answer) else None)
    [insight] = lab.send("core", ALL, Insight(text="the pump leaks")).ids
    lab.send("to-eu", ALL, Endorsement(), re=insight)
    run_all_rounds(networks, 6)
    [dispute] = lab.send("core", ALL, Dispute(reason="it does not"), re=disputed).ids
    run_all_rounds(networks, 1)
    assert homes.get_node(region.peers["core"], insight)
    assert homes.get_node(region.peers["core"], dispute)
