"""An order that the owner gives on a replaced host can stop the agent, and can do nothing else."""

from __future__ import annotations

import pytest

from peer.agents.connections.rivals import RivalApprovals
from peer.agents.definition.config import load_agent_config
from peer.bus.mail.approvals import build_decision
from peer.bus.mail.send import send_items
from peer.bus.mail.updates import send_update
from soma_protocol.messages import Stopped, StoppedReminder
from tests.support import homes
from tests.support.moves import take_turns
from tests.support.partitions import cut_off
from tests.support.refunds import (
    ask_refund,
    list_calls,
    list_notes,
    refund_order,
    send_approved,
    serve,
    take_over,
)
from tests.support.standbys import change_definition

pytestmark = pytest.mark.integration


def list_rules(machine):
    rows = machine("approve", "--all", "--json").json
    return [row["id"] for row in rows if "without asking" in row["summary"]]


@pytest.mark.parametrize("order", ["pause", "revoke", "deny", "cancel", "none"])
def test_owners_stop_on_a_host_that_is_cut_off_reaches_the_new_host(prepared, order):
    """STANDBY-12."""
    office, server, mini = prepared, prepared.server, prepared.mini
    if order == "deny":
        change_definition(office, lambda text: text.replace('"POST /refunds"', ""))
    request = office.ask('{"order": "A"}')
    with cut_off(office, server):
        server("tick")
        if order == "pause":
            server("agent", "pause", "books")
        elif order == "revoke":
            server("approve", *list_rules(server), "--deny")
        elif order == "deny":
            serve(office, server)
            server("approve", list_calls(office, server)["A"][0], "--deny")
        elif order == "cancel":
            server("request", "cancel", request)
        take_over(office)
        serve(office)
        assert list(list_calls(office)) == ["A"]
    office.pass_ticks(3)

    assert ("A" in list_calls(office)) == (order not in ("deny", "cancel"))
    assert bool(list_rules(office.laptop)) == (order not in ("deny", "revoke"))
    if order == "deny":
        [briefing] = take_turns(mini)
        assert "it was denied on server" in str(briefing)
    assert refund_order(office, "B") == ["B"] * (order in ("cancel", "none"))
    if order == "pause":
        assert "peer agent resume books" in " ".join(list_notes(office))
        mini("agent", "resume", "books")
        assert serve(office) == ["B"]


def test_report_keeps_a_rule_that_the_owner_has_given_on_the_new_host(prepared):
    """STANDBY-12."""
    office, mini = prepared, prepared.mini
    office.ask("Hello.")
    take_over(office)
    path = mini.base / "books" / "agent.toml"
    path.write_text(path.read_text().replace('"POST /refunds"', '"POST /refunds", "POST /notes"'))
    mini("agent", "add", "books", "--yes")
    office.pass_ticks(3)
    assert len(list_rules(mini)) == 2


@pytest.mark.parametrize("options", [(), ("--squad", "team")], ids=["guest", "colleague"])
def test_another_user_neither_confirms_a_host_off_nor_reports_its_stop(prepared, options):
    """STANDBY-5, STANDBY-12."""
    office, laptop, mini = prepared, prepared.laptop, prepared.mini
    other = laptop.invite("other", *options)
    office.pass_ticks(1)
    ask_refund(office, "A")
    take_over(office)
    serve(office)
    with mini.open("mini") as host:
        [question] = RivalApprovals(host).list_approvals()
    other("tick")
    assert other("approve", "--json").json == []
    with other.open("other") as peer:
        send_items(peer, ["mini"], [build_decision(question, approve=True)])
        with peer.home.transaction():
            report = Stopped(term=1, has_worked=False, is_paused=True, rules=())
            send_update(peer, "books@lab", report)
    office.pass_ticks(2, other, laptop, mini)
    with mini.open("books") as agent:
        assert len(homes.list_received(agent, "stopped")) == 1
    assert len(office.list_approvals(mini, "rival")) == len(list_rules(mini)) == 1
    assert refund_order(office, "B") == []
    assert list(list_calls(office)) == ["A", "B"]


@pytest.mark.parametrize("number", [0, 2**53 - 1])
def test_report_brings_no_right_and_no_command(prepared, number):
    """STANDBY-6, STANDBY-12."""
    office, mini = prepared, prepared.mini
    office.ask("Hello.")
    take_over(office)
    serve(office)
    marker = mini.base / "marker"
    text = f'{{"order": "R"}}\nwhen = "touch {marker}"\n$(touch {marker})'
    reminder = StoppedReminder(digest="a" * 26, text=text, due_at=0, delay_ms=number, depth=0)
    late = StoppedReminder(digest="b" * 26, text="Later.", due_at=number, delay_ms=0, depth=number)
    unknown = ("c" * 26,)
    report = Stopped(
        term=1, has_worked=False, reminders=(reminder, late), cancelled=unknown, denied=unknown
    )
    with mini.open("books") as agent:
        before = load_agent_config(agent.home)
    with office.server.open("server") as peer, peer.home.transaction():
        send_update(peer, "books@lab", report)
    office.pass_ticks(3)
    assert serve(office) == []
    assert list(list_calls(office)) == ["R"]
    assert not marker.exists()
    with mini.open("books") as agent:
        assert load_agent_config(agent.home) == before
        assert not any(each.when or each.watch for each in homes.list_routines(agent))
    for command in (["status"], ["agent", "show", "books"], ["request", "list"]):
        assert "Traceback" not in mini.run(command).stderr


def test_refund_that_both_sides_get_is_made_once(prepared):
    """STANDBY-5, STANDBY-6."""
    office = prepared
    ask_refund(office, "A")
    with cut_off(office, office.server):
        take_over(office)
        assert serve(office) == []
        made = serve(office, office.server)
    office.pass_ticks(3)
    assert made in ([], ["A"])
    assert send_approved(office) == serve(office) == made
    assert ("HAS MADE" in list_calls(office)["A"][1]) == bool(made)
