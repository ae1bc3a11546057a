"""The reminders of a host that was cut off continue on the machine that has taken over."""

from __future__ import annotations

import json

import pytest

from peer.agents.turns.requests import add_origin
from tests.support.moves import take_turns
from tests.support.partitions import cut_off
from tests.support.refunds import list_calls, list_made, list_notes, take_over

pytestmark = pytest.mark.integration


def set_reminder(office, order, delay):
    """Let the agent on the server set a reminder, and return the id of its request."""
    sent = office.server("send", "books", order, "--kind", "question", "--json").json
    text = json.dumps({"order": order})
    take_turns(office.server, lambda turn: turn.add_routine(text, at=delay).name)
    return sent["ids"][0]


def run_reminders(office):
    """Let the agent on mini call for each due reminder, and return their orders."""
    texts = []

    def refund(turn):
        for cause in turn.briefing.causes:
            texts.append(cause.text)
            turn.call("shop", "POST", "/refunds", data=cause.text)

    take_turns(office.mini, refund)
    return [json.loads(text)["order"] for text in texts]


def test_only_reminders_from_after_the_copy_are_passed_on_and_their_calls_are_held(office):
    """STANDBY-6."""
    office.pretend_sandbox()
    office.prepare()
    set_reminder(office, "copied", "4m")
    office.pass_ticks(1)
    with cut_off(office, office.server):
        set_reminder(office, "late", "9m")
        request_id = set_reminder(office, "outside", "9m")
        with office.server.open("books") as agent, agent.home.transaction():
            add_origin(agent, request_id, "mail:guest@example.com")
        take_over(office)
        assert run_reminders(office) == ["copied"]
    office.pass_ticks(2)
    assert run_reminders(office) == []

    office.pass_ticks(4)
    assert run_reminders(office) == ["late"]
    assert list_calls(office).keys() == {"copied", "late"}
    assert list_made(office) == []
    [note] = [text for text in list_notes(office) if "has stopped books" in text]
    assert 'This reminder is not set on mini:\n> {"order": "outside"}' in note
    assert "late" not in note


def test_routine_that_a_cut_off_host_has_set_is_quoted_to_the_owner(prepared):
    """STANDBY-6."""
    office = prepared
    with cut_off(office, office.server):
        office.server("send", "books", "Count daily.", "--kind", "question")
        take_turns(
            office.server, lambda turn: turn.add_routine("Count the stock.", every="1d").name
        )
        office.ask("Are you there?")
        take_over(office)
    office.pass_ticks(2)
    notes = "\n".join(list_notes(office))
    assert "This routine (1d) is not set on mini:\n> Count the stock." in notes
