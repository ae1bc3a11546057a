"""Every view shows the same action items, and agents see only what they may read."""

from __future__ import annotations

from typing import get_args

import pytest

from peer.interfaces.formatting.status import build_neighbour_rows
from peer.interfaces.views.action_items import list_action_items
from peer.interfaces.views.status import list_neighbours
from peer.membership.stewards.halts import sign_halt
from soma_protocol.messages import Question, Severity
from tests.support import homes
from tests.support.network import make_network
from tests.support.views import assert_views_agree, read_as_agent


def test_every_view_shows_a_problem_until_it_is_resolved() -> None:
    core = make_network().peers["core"]
    for severity in get_args(Severity):
        homes.open_problem(core, "disk", severity, "it broke", "repair it", kind="health_check")
        assert_views_agree(core, "health_check")
    homes.resolve_problem(core, "disk", kind="health_check")
    assert_views_agree(core)


@pytest.mark.integration
@pytest.mark.parametrize("name", ["kay", "scout"])
def test_every_view_shows_a_direct_question_but_agents_get_no_quotation(name: str) -> None:
    network = make_network()
    network.add_mailboxes("kay")
    network.run_rounds(2)
    network.send("core", name, Question(text="Which colour?"))
    network.run_rounds(2)
    assert_views_agree(network.peers[name], "question")
    assert "colour" not in read_as_agent(network.peers[name])


def test_revoked_member_has_no_open_question_and_no_activity() -> None:
    network = make_network()
    scout = network.peers["scout"]
    network.send("core", "scout", Question(text="Which colour?"))
    network.run_rounds(2)
    assert "question" in [item.kind for item in list_action_items(scout)]
    members = network.members()
    members["core"] = dict.fromkeys(members["core"], "compromised")
    network.sign_roster(members)
    network.tick("scout")
    assert "question" not in [item.kind for item in list_action_items(scout)]
    rows = build_neighbour_rows(list_neighbours(scout))
    assert [activity for name, *_, activity in rows if name == "core"] == [""]


def test_every_view_shows_a_halt() -> None:
    network = make_network()
    sign_halt(network.signing, "*", "test")
    network.run_rounds()
    assert_views_agree(network.peers["core"], "stopped")
