"""What I wrote and what does not go out is not known here either."""

from __future__ import annotations

from typing import Any

import pytest

from peer.mail.cancel import cancel_message
from peer.simulation.faulty_share import Fault
from soma_protocol.governance.documents import Rule
from soma_protocol.messages import Question
from tests.support import homes
from tests.support.network import make_insight, make_network

AWAY = Fault(name="unavailable", times=-1)


@pytest.mark.parametrize(("verdict", "state"), [("approve", "asked"), ("forbidden", "dropped")])
def test_what_a_new_charter_holds_back(verdict: Any, state: str) -> None:
    """It was known while it could go out, and stood in no page yet."""
    network = make_network()
    network.add_mailboxes("kay")
    network.sign_charter(Rule(effect="publish", kind="insight", verdict="free"))
    network.run_rounds(2)
    id_ = network.send("core", "all", make_insight("copper conducts"), AWAY).ids[0]
    core = network.peers["core"]
    assert homes.get_node(core, id_) is not None
    network.sign_charter(Rule(effect="publish", kind="insight", verdict=verdict))
    network.run_rounds(2)
    assert homes.get_message(core, id_).state == state
    assert homes.get_node(core, id_) is None


def test_a_message_that_was_taken_back() -> None:
    network = make_network("core", "scout")
    core = network.peers["core"]
    id_ = network.send("core", "scout", Question(text="what conducts?"), AWAY).ids[0]
    assert homes.get_node(core, id_) is not None
    cancel_message(core.home, id_, network.clock.wall_ms())
    assert homes.get_node(core, id_) is None
