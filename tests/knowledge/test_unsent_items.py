"""Tests that an item which is never sent is also removed from its author's knowledge."""

from __future__ import annotations

from typing import Any

import pytest

from peer.bus.mail.cancel import cancel_message
from soma_protocol.governance.documents import Rule
from soma_protocol.messages import Question
from tests.support import homes
from tests.support.faulty_share import Fault
from tests.support.network import make_insight, make_network

UNAVAILABLE = Fault(name="unavailable", times=-1)


@pytest.mark.parametrize(("verdict", "state"), [("approve", "held"), ("forbidden", "dropped")])
def test_queued_insight_blocked_by_new_charter_is_removed_from_knowledge(
    verdict: Any, state: str
) -> None:

    network = make_network()
    network.add_mailboxes("kay")
    network.sign_charter(Rule(effect="publish", kind="insight", verdict="allowed"))
    network.run_rounds(2)
    item_id = network.send("core", "all", make_insight("copper conducts"), UNAVAILABLE).ids[0]
    core = network.peers["core"]
    assert homes.get_node(core, item_id) is not None
    network.sign_charter(Rule(effect="publish", kind="insight", verdict=verdict))
    network.run_rounds(2)
    assert homes.get_message(core, item_id).state == state
    assert homes.get_node(core, item_id) is None


def test_cancelled_question_is_removed_from_knowledge() -> None:
    network = make_network("core", "scout")
    core = network.peers["core"]
    item_id = network.send("core", "scout", Question(text="what conducts?"), UNAVAILABLE).ids[0]
    assert homes.get_node(core, item_id) is not None
    cancel_message(core.home, item_id, network.clock.wall_ms())
    assert homes.get_node(core, item_id) is None
