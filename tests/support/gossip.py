"""Publish insights in linked clusters, and check which of them have crossed."""

from __future__ import annotations

from typing import Any

import pytest

from peer.bus.mail.erase import erase_item
from peer.bus.mail.send import send_items
from soma_protocol import DAY_MS
from soma_protocol.messages import Endorsement, Insight, Retraction
from soma_protocol.page import ALL
from tests.support import homes
from tests.support.network import Network


def share(network: Network, text: str, author: str = "ada", **fields: Any) -> str:
    """Publish an insight and return its id."""
    return network.send(author, ALL, Insight(text=text, **fields)).ids[0]


def share_many(network: Network, count: int, topic: str = "noise") -> set[str]:
    """Publish unendorsed insights and return their ids."""
    insights = [Insight(text=f"remark {number}", topics=(topic,)) for number in range(count)]
    return set(send_items(network.peers["ada"], [ALL], insights).ids)


def list_insight_ids(network: Network) -> set[str]:
    """Return the ids of the insights that an ordinary member has."""
    return {node.id for node in homes.list_nodes(network.peers["core"], "insight")}


@pytest.fixture
def small_budget(monkeypatch: pytest.MonkeyPatch) -> int:
    """Lower each link's weekly budget, and make its queue span several batches."""
    monkeypatch.setattr("soma_protocol.limits.link_daily_max", 2)
    monkeypatch.setattr("peer.knowledge.gossip.selection.BATCH_ITEMS", 4)
    monkeypatch.setattr("peer.knowledge.gossip.forward.BATCH_ITEMS", 4)
    return 14


def share_invalid_insights(lab: Network) -> None:
    """Publish one endorsed insight on valves of each kind that must not leave its cluster."""
    topics = ("valves",)
    local_id = share(lab, "secret local", topics=("local", *topics))
    ids = [
        share(lab, "secret retracted", topics=topics),
        share(lab, "secret erased", topics=topics),
        share(lab, "secret derived", topics=topics, derived_from=(local_id,)),
        share(lab, "secret squad", topics=topics, squad="red"),
        share(lab, "secret expired", topics=topics, valid_until=lab.clock.wall_ms() + 2 * DAY_MS),
        local_id,
    ]
    for item_id in ids:
        lab.send("core", ALL, Endorsement(text="secret opinion"), re=item_id)
    lab.run_rounds(3)
    lab.send("ada", ALL, Retraction(reason="secret reason"), re=ids[0])
    erase_item(lab.peers["ada"], ids[1])
    lab.run_rounds(hours=48)


def assert_nothing_leaked(network: Network) -> None:
    """Check that a cluster has no text from `share_invalid_insights`."""
    for kind in ("insight", "answer", "endorsement", "retraction"):
        nodes = homes.list_nodes(network.peers["core"], kind)
        assert not [node.text for node in nodes if "secret" in node.text]
