"""The trust that a session gives to a question that a teammate has forwarded."""

from __future__ import annotations

import pytest

from peer.coding.sessions.runtime.inbox import list_unread_messages
from peer.home.caller import UNREGISTERED, Caller
from peer.interfaces.views.briefing import build_briefing
from peer.trust.policy import Action, find_allowed_ids
from soma_protocol.messages import Question
from tests.support.insights import (
    PAYLOAD,
    network,
)
from tests.support.network import Network

__all__ = ["network"]


@pytest.mark.integration
@pytest.mark.parametrize("asker", ["cy", "eve"])
def test_forwarded_question_is_trusted_no_more_than_its_asker(network: Network, asker: str) -> None:
    """SESS-7."""
    ann = network.peers["ann"]
    referral = Question(text=PAYLOAD, asker=network.peers[asker].address)
    network.send("ben", "ann", referral, depth=1)
    network.run_rounds(1, hours=0)
    ann.caller = Caller(UNREGISTERED)
    messages = list_unread_messages(ann, UNREGISTERED)
    assert len(messages) == (asker == "cy")
    assert bool(find_allowed_ids(ann, Action.SHOW_TEXT, messages)) == (asker == "cy")
    assert (PAYLOAD in build_briefing(ann)) == (asker == "cy")
