"""An agent is never told that a denied call was not made if another machine may have made it."""

from __future__ import annotations

import pytest

from tests.support.moves import take_turns
from tests.support.partitions import cut_off
from tests.support.refunds import ask_refund, list_calls, refund_order, serve, take_over

pytestmark = pytest.mark.integration


def deny(office, machine):
    """Deny the refund of A, and return the result that the agent gets."""
    machine("approve", list_calls(office, machine)["A"][0], "--deny")
    [briefing] = take_turns(machine, lambda _: "Sorry.")
    return next(message.text for message in briefing.messages if message.call)


@pytest.mark.parametrize(
    ("ticks", "fact"), [(0, "server may have made this call"), (2, "server HAS MADE an identical")]
)
def test_denial_on_the_standby_names_the_old_host(prepared, ticks, fact):
    """STANDBY-5, STANDBY-6."""
    office = prepared
    ask_refund(office, "A")
    with cut_off(office, office.server):
        serve(office, office.server)
        take_over(office)
        serve(office)
    office.pass_ticks(ticks)
    result = deny(office, office.mini)
    assert fact in result
    assert "was not made" not in result


def test_denial_after_an_absence_names_the_standby(prepared):
    """STANDBY-7."""
    office, server = prepared, prepared.server
    ask_refund(office, "A")
    office.offset_ms += 3_600_000
    serve(office, server)
    office.pass_ticks(7, server)
    assert "a standby may have made it" in deny(office, server)


def test_denial_without_another_machine_says_that_the_call_was_not_made(prepared):
    """STANDBY-5."""
    office, server = prepared, prepared.server
    path = office.directory / "agent.toml"
    path.write_text(path.read_text().replace('"POST /refunds"', ""))
    server("agent", "add", "books", str(office.directory), "--yes")
    refund_order(office, "A", server)
    assert deny(office, server) == "It was denied by the owner, so it was not made."
