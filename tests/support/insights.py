"""Publish insights in an in-memory network, and select them for a conversation."""

from __future__ import annotations

from typing import Any

import pytest

from peer.extensions.memory.selection import selector
from peer.extensions.memory.selection.situation import Selection, Situation
from peer.kernel.base.caller import Caller
from peer.kernel.mail.send import send_items
from peer.knowledge.insights.relevance import Scope
from soma_protocol.messages import Body, Insight
from tests.support.harness.templates import reuse_network
from tests.support.network import Network, make_network

SHOP = "example.org/team/shop"


@pytest.fixture
@reuse_network
def network() -> Network:
    """Return a squad of three peers, which do not trust the fourth member, eve."""
    network = make_network("ann", "ben", "cy", "eve")
    network.roles = dict.fromkeys(("ann", "ben", "cy"), ("squad/dev",))
    network.sign_roster(network.members())
    network.run_rounds(2, hours=0)
    return network


def note(text: str, **fields: Any) -> Insight:
    return Insight(text=text, repository=SHOP, **fields)


def publish(network: Network, author: str, *bodies: Body, **options: Any) -> str:
    """Publish as `PEER` or `PEER/AGENT`, and return the first item's id."""
    name, _, program = author.partition("/")
    peer = network.peers[name]
    peer.caller = Caller(program=program)
    sent = send_items(peer, ["all"], bodies, thread=options.get("re"), **options)
    peer.caller = Caller()
    network.run_rounds(1, hours=0)
    return sent.ids[0]


def select(network: Network, conversation: str = "first", **event: Any) -> Selection:
    situation = Situation(Scope(SHOP), conversation, **event)
    selection = selector.select_insights(network.peers["ann"], situation)
    selector.record_shown(network.peers["ann"], situation, selection)
    return selection
