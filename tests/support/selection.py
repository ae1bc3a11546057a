"""Select the insights of an in-memory network for a conversation."""

from __future__ import annotations

from typing import Any

from peer.coding.lessons.selection import selector
from peer.coding.lessons.selection.situation import Selection, Situation
from peer.knowledge.insights.relevance import Scope
from tests.support.insights import SHOP
from tests.support.network import Network


def select(network: Network, conversation: str = "first", **event: Any) -> Selection:
    situation = Situation(Scope(SHOP), conversation, **event)
    selection = selector.select_insights(network.peers["ann"], situation)
    selector.record_shown(network.peers["ann"], situation, selection)
    return selection
