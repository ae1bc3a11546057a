"""A host that was away makes no call unasked until it knows that there was no takeover."""

from __future__ import annotations

import shutil

import pytest

from tests.support.partitions import cut_off
from tests.support.refunds import (
    ask_refund,
    list_calls,
    refund_order,
    send_approved,
    serve,
    take_over,
)

pytestmark = pytest.mark.integration


def test_reboot_with_a_living_standby_costs_nothing(prepared):
    """STANDBY-7."""
    office = prepared
    office.pass_ticks(10, office.laptop, office.mini)
    assert refund_order(office, "A", office.server) == ["A"]


@pytest.mark.parametrize(("silent_ticks", "is_asked"), [(1, False), (7, True)])
def test_call_is_held_without_news_and_then_goes_by_itself(prepared, silent_ticks, is_asked):
    """STANDBY-7."""
    office, server = prepared, prepared.server
    ask_refund(office, "A")
    office.offset_ms += 3_600_000
    assert serve(office, server) == []
    office.pass_ticks(silent_ticks, server)
    assert send_approved(office, server) == []
    assert ("no news since it was off" in str(list_calls(office, server))) == is_asked

    office.pass_ticks(1, office.mini, server)
    assert send_approved(office, server) == ["A"]
    assert serve(office, server) == ["A"]
    assert list_calls(office, server) == {}


def test_third_machine_releases_no_call_while_the_standby_is_silent(prepared):
    """STANDBY-7. The standby may have been cut off before its term reached that machine."""
    office = prepared
    office.pass_ticks(4, office.laptop)
    assert refund_order(office, "A", office.server) == []


def test_calls_that_wait_for_news_count_towards_their_limit(prepared):
    """STANDBY-7."""
    office, server = prepared, prepared.server
    path = office.directory / "agent.toml"
    rule = '{call = "POST /refunds", per_day = 1, fields = {order = {match = ["A", "B"]}}}'
    path.write_text(path.read_text().replace('"POST /refunds"', rule))
    server("agent", "add", "books", str(office.directory), "--yes")
    ask_refund(office, "A")
    ask_refund(office, "B")
    office.offset_ms += 3_600_000
    assert serve(office, server) == []
    office.pass_ticks(1, office.mini, server)
    assert send_approved(office, server) == ["A"]
    assert list(list_calls(office, server)) == ["B"]


def test_new_heartbeats_that_overtake_the_term_release_no_call(prepared):
    """STANDBY-7, FORMAT-366."""
    office, server = prepared, prepared.server
    ask_refund(office, "A")
    with cut_off(office, server) as island:
        take_over(office)
        office.pass_ticks(1, office.laptop, office.mini)
        for name in ("kay", "mini"):
            [path] = office.laptop.share.glob(f"peers/{name}/heartbeat*")
            shutil.copy(path, island / "peers" / name)
        assert serve(office, server) == []
        office.pass_ticks(7, server)
        assert send_approved(office, server) == []
        assert list(list_calls(office, server)) == ["A"]


def test_approval_from_before_the_absence_waits_for_news_too(prepared):
    """STANDBY-7."""
    office, server = prepared, prepared.server
    path = office.directory / "agent.toml"
    path.write_text(path.read_text().replace('"POST /refunds"', ""))
    server("agent", "add", "books", str(office.directory), "--yes")
    refund_order(office, "A", server)
    server("approve", list_calls(office, server)["A"][0])
    office.offset_ms += 3_600_000
    assert send_approved(office, server) == []
    office.pass_ticks(1, office.mini, server)
    assert send_approved(office, server) == ["A"]


def test_decision_that_arrives_after_the_absence_must_have_shown_it(prepared):
    """STANDBY-7. The owner may since have approved the same call on the standby."""
    office, server, laptop = prepared, prepared.server, prepared.laptop
    path = office.directory / "agent.toml"
    path.write_text(path.read_text().replace('"POST /refunds"', ""))
    server("agent", "add", "books", str(office.directory), "--yes")
    refund_order(office, "A", server)
    office.pass_ticks(2)
    approval_id = list_calls(office, server)["A"][0]
    office.offset_ms += 3_600_000
    laptop("approve", approval_id)
    office.pass_ticks(1, laptop, server)
    assert send_approved(office, server) == []
    office.pass_ticks(7, laptop, server)
    server("approve", list_calls(office, server)["A"][0])
    assert send_approved(office, server) == ["A"]
