"""No call is made twice unasked while, or after, two machines have run an agent."""

from __future__ import annotations

import pytest

from tests.support.moves import take_turns
from tests.support.partitions import cut_off
from tests.support.refunds import ask_refund, list_calls, list_notes, refund_order, serve, take_over
from tests.support.standbys import refund

pytestmark = pytest.mark.integration


@pytest.fixture
def prepared(office):
    office.pretend_sandbox()
    office.prepare()
    return office


def test_rules_cover_no_call_until_the_old_host_has_reported_its_stop(prepared):
    """STANDBY-5, STANDBY-6."""
    office = prepared
    ask_refund(office, "A")
    take_over(office)
    assert refund_order(office, "B") == []
    before = list_calls(office)
    assert all("server may have made this call" in notes for _, notes in before.values())
    assert len(before) == 2
    ask_refund(office, "C")

    office.pass_ticks(2)
    assert list_calls(office) == before
    assert office.list_approvals(office.mini, "rival") == []
    assert list_notes(office) == []
    assert serve(office, office.mini) == []
    assert refund_order(office, "D") == ["D"]


def test_held_call_that_the_old_host_has_made_says_so_under_a_new_id(prepared):
    """STANDBY-6."""
    office, server, mini = prepared, prepared.server, prepared.mini
    ask_refund(office, "A")
    with cut_off(office, server):
        assert serve(office, server) == ["A"]
        take_over(office)
        assert refund_order(office, "B") == ["A"]
        before = list_calls(office)
    office.pass_ticks(2)

    after = list_calls(office)
    assert after["B"] == before["B"]
    assert "server HAS MADE an identical call at 20" in after["A"][1]
    assert mini.run(["approve", before["A"][0]]).exit_code != 0
    [note] = list_notes(office)
    assert "POST /refunds on shop" in note
    assert f"stay in {office.directory} on server." in note
    assert "may not have reached laptop:\n> Refunded." in note
    assert take_turns(mini, refund) == []
