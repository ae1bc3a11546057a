"""No call is made twice unasked while, or after, two machines have run an agent."""

from __future__ import annotations

import re
from unittest.mock import Mock

import pytest

from peer.agents.briefing.prompt import format_briefing
from peer.agents.connections.doubt import begin_doubt
from peer.agents.connections.rivals import receive_report
from peer.agents.connections.states import describe_outcome
from peer.agents.identities import clear_identity
from peer.agents.moving.restore import restore_agent
from peer.agents.standby_record import find_standby, save_standby
from peer.bus.mail.updates import send_update
from soma_protocol import DAY_MS
from soma_protocol.messages import Stopped
from soma_protocol.records import replace
from tests.support import homes
from tests.support.moves import take_turns
from tests.support.partitions import cut_off
from tests.support.refunds import (
    ask_refund,
    list_calls,
    list_notes,
    refund,
    refund_order,
    send_approved,
    serve,
    take_over,
)
from tests.support.standbys import change_definition

pytestmark = pytest.mark.integration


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
    after = list_calls(office)
    assert [id for id, _ in after.values()] == [id for id, _ in before.values()]
    assert all("has NOT made this call" in notes for _, notes in after.values())
    office.laptop("tick")
    shown = [row for row in office.laptop("approve", "--json").json if row.get("fields")]
    assert ["has NOT made this call" in row["notes"][0] for row in shown] == [True, True]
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
    assert after["B"][0] == before["B"][0]
    assert "its report lists no identical call" in after["B"][1]
    assert "no identical call" not in after["A"][1]
    assert "server HAS MADE an identical call at 20" in after["A"][1]
    assert mini.run(["approve", before["A"][0]]).exit_code != 0
    [note] = list_notes(office)
    assert "POST /refunds on shop" in note
    assert f"stay in {office.directory} on server." in note
    assert "may not have reached kay:\n> Refunded." in note
    assert take_turns(mini, refund) == []


def test_approved_call_is_not_sent_once_the_old_host_has_reported_it(prepared):
    """STANDBY-6."""
    office = prepared
    ask_refund(office, "A")
    with cut_off(office, office.server):
        serve(office, office.server)
        take_over(office)
        serve(office)
        office.mini("approve", list_calls(office)["A"][0])
    office.pass_ticks(1)
    assert send_approved(office) == ["A"]
    assert "HAS MADE" in list_calls(office)["A"][1]


def test_held_call_and_reminder_continue_on_the_standby(prepared):
    """STANDBY-5."""
    office = prepared
    path = office.directory / "agent.toml"
    path.write_text(path.read_text().replace('"POST /refunds"', ""))
    office.server("agent", "add", "books", str(office.directory), "--yes")
    office.ask("Remember it.")
    take_turns(office.server, lambda turn: turn.add_routine('{"order": "B"}', at="30m").name)
    refund_order(office, "A", office.server)
    office.pass_ticks(1)
    take_over(office)
    office.pass_ticks(1, office.laptop, office.mini, office.laptop)

    [row] = [row for row in office.laptop("approve", "--json").json if row.get("fields")]
    assert "server may have made this call" in row["notes"][0]
    office.laptop("approve", row["id"])
    office.pass_ticks(1, office.laptop, office.mini)
    assert send_approved(office) == serve(office) == ["A"]
    office.offset_ms += 30 * 60_000
    office.laptop("tick")
    assert serve(office) == ["A"]
    assert list(list_calls(office)) == ["B"]
    assert "Refunded." in office.list_answers()


@pytest.mark.parametrize("has_worked", [False, True])
def test_routine_is_doubted_again_only_if_the_old_host_has_worked(office, request, has_worked):
    """STANDBY-6."""
    path = office.directory / "agent.toml"
    routine = """text = '{"order": "R"}'\nevery = "1h\""""
    path.write_text(path.read_text().replace('text = "Report the sales."', routine))
    office.server("agent", "add", "books", str(office.directory), "--yes")
    request.getfixturevalue("prepared")
    office.ask("Hello.")
    with cut_off(office, office.server):
        if has_worked:
            serve(office, office.server)
        take_over(office)
        office.offset_ms += 3_600_000
        office.laptop("tick")
        serve(office)
    office.mini("approve", list_calls(office)["R"][0], "--deny")
    take_turns(office.mini)
    office.pass_ticks(2)
    made_before = len(serve(office))

    office.offset_ms += 3_600_000
    office.laptop("tick")
    assert len(serve(office)) - made_before == (not has_worked)
    assert ("R" in list_calls(office)) == has_worked


def test_message_to_a_teammate_passes_the_doubt_on(prepared):
    """STANDBY-5."""
    office = prepared
    office.ask("Hello.")
    take_over(office)
    take_turns(office.mini)
    office.offset_ms += 1_000
    office.ask("Pass it on.")
    [briefing] = take_turns(office.mini, lambda turn: turn.send("mini", "Refund A."))
    assert briefing.causes[0].may_be_begun
    office.mini("tick")
    [note] = [row for row in office.mini("inbox", "--json").json if row["text"] == "Refund A."]
    with office.mini.open("mini") as mini:
        assert b'"is_in_doubt":true' in homes.get_message(mini, note["id"]).data


@pytest.mark.parametrize(("sender", "term"), [("laptop", 1), ("server", 0)])
def test_report_of_another_machine_or_term_changes_nothing(prepared, sender, term):
    """STANDBY-6, FORMAT-365."""
    office, machine = prepared, getattr(prepared, sender)
    office.ask("Hello.")
    take_over(office)
    with machine.open({"laptop": "kay"}.get(sender, sender)) as peer, peer.home.transaction():
        send_update(peer, "books@lab", Stopped(term=term, has_worked=False))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("peer.agents.standby.review.step_down", lambda *_: False)
        receive = Mock(wraps=receive_report)
        patch.setattr("peer.agents.connections.rivals.receive_report", receive)
        office.pass_ticks(2)
    assert receive.call_count == 1
    assert refund_order(office, "A") == []


@pytest.mark.parametrize(
    "step",
    ["stop_report._notify_owner", "step_down.keep_own_copy", "step_down.identities.clear_identity"],
)
def test_kill_while_stepping_down_neither_loses_nor_repeats_the_report(prepared, step):
    """STANDBY-6."""
    office, server = prepared, prepared.server
    ask_refund(office, "A")
    with cut_off(office, server):
        serve(office, server)
        take_over(office)
    (office.directory / "NOTES.md").write_text("Birch costs 15.")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(f"peer.agents.standby.{step}", kill := Mock(side_effect=KeyboardInterrupt))
        server.run(["tick"])
    assert kill.called
    office.pass_ticks(3)
    [note] = list_notes(office)
    assert "with changes that mini lacks" in note
    assert serve(office) == ["A"]
    assert "HAS MADE" in list_calls(office)["A"][1]


def test_owner_confirms_from_another_machine_that_the_old_host_is_off(prepared):
    """STANDBY-5, STANDBY-6."""
    office, laptop, mini = prepared, prepared.laptop, prepared.mini
    ask_refund(office, "A")
    with cut_off(office, office.server):
        serve(office, office.server)
        take_over(office)
        assert office.list_approvals(mini, "rival") == []
        serve(office)
        [question] = office.list_approvals(mini, "rival")
        assert "approve ONLY if server is off" in question["notes"][0]
        ask_refund(office, "B")
        laptop("tick")
        laptop("approve", question["id"])
        office.pass_ticks(1, laptop, mini)
        assert refund_order(office, "C") == ["A", "C"]
        assert list(list_calls(office)) == ["A", "B"]
        assert office.list_approvals(mini, "rival") == []
    office.pass_ticks(2)
    assert "HAS MADE" in list_calls(office)["A"][1]


@pytest.fixture
def limited(office, request):
    """Return a prepared office whose rule allows two refunds a day, of which one is made."""
    rule = '{call = "POST /refunds", per_day = 2, fields = {order = {match = ["A", "B", "C"]}}}'
    change_definition(office, lambda text: text.replace('"POST /refunds"', rule))
    request.getfixturevalue("prepared")
    assert refund_order(office, "A", office.server) == ["A"]
    office.pass_ticks(2)
    office.ask("Hello.")
    return office


def test_daily_limit_continues_once_the_old_host_reports_no_work(limited):
    """STANDBY-5."""
    take_over(limited)
    limited.pass_ticks(2)
    assert refund_order(limited, "B") == ["A", "B"]
    assert refund_order(limited, "C") == ["A", "B"]
    assert "the limit of 2 calls a day is used up" in list_calls(limited)["C"][1]


def test_call_under_a_daily_limit_asks_at_once_whether_the_old_host_is_off(limited):
    """STANDBY-5."""
    office, laptop, mini = limited, limited.laptop, limited.mini
    take_over(office)
    refund_order(office, "no rule")
    assert office.list_approvals(mini, "rival") == []
    refund_order(office, "B")
    [question] = office.list_approvals(mini, "rival")
    assert "daily limit stay used up for 24 hours after you approve" in " ".join(question["notes"])
    office.offset_ms += DAY_MS // 2
    mini("approve", question["id"])
    office.offset_ms += DAY_MS - 300_000
    office.pass_ticks(1, laptop, mini)
    assert refund_order(office, "C") == ["A"]
    office.pass_ticks(5, laptop, mini)
    assert refund_order(office, "A") == ["A", "A"]


def test_daily_limit_continues_if_a_host_that_was_confirmed_off_reports_no_work(limited):
    """STANDBY-5."""
    office, mini = limited, limited.mini
    take_over(office)
    refund_order(office, "B")
    [question] = office.list_approvals(mini, "rival")
    office.offset_ms += 1_000
    mini("approve", question["id"])
    office.pass_ticks(2)
    assert refund_order(office, "C") == ["A", "C"]


@pytest.mark.parametrize("cause", ["work", "loss before", "loss there", "loss here"])
def test_daily_limit_stays_used_up_for_a_day_if_calls_may_be_unknown(limited, cause):
    """STANDBY-5."""
    office = limited

    def lose_records(machine):
        office.offset_ms += 1_000
        with machine.open("books") as agent, agent.home.transaction():
            begin_doubt(agent.home, agent.clock.wall_ms())

    if cause == "loss before":
        lose_records(office.server)
        serve(office, office.server)
        office.pass_ticks(2)
        office.ask("Hello.")
    with cut_off(office, office.server):
        if cause == "work":
            serve(office, office.server)
        take_over(office)
        if cause in ("loss there", "loss here"):
            lose_records(office.server if cause == "loss there" else office.mini)
    office.pass_ticks(2)
    assert refund_order(office, "B") == ["A"]
    notes = list_calls(office)["B"][1]
    assert "may have made this call" not in notes
    assert "used up for a day after a takeover" in notes
    office.offset_ms += DAY_MS
    office.pass_ticks(2)
    assert refund_order(office, "C") == ["A", "C"]


def test_briefing_names_an_inherited_call_as_its_approval_does_with_both_reasons(limited):
    """STANDBY-5."""
    office = limited
    refund_order(office, "B", office.server)
    refund_order(office, "C", office.server)
    office.pass_ticks(2)
    office.ask("Hello.")
    take_over(office)
    [briefing] = take_turns(office.mini)
    approval_id = list_calls(office)["C"][0]
    with office.mini.open("books") as agent:
        text = format_briefing(agent, briefing, "")
        [outcome] = map(describe_outcome, homes.list_open_calls(agent))
    assert f"Call {approval_id} for request" in text
    assert briefing.held_calls[0].id[:8] not in text
    assert re.search("waits for approval: it is beyond its rule.*server may have made", outcome)
    assert "Each changing call needs approval for now, also under this rule" in text


def test_denial_keeps_calls_held_until_the_old_host_is_revoked(prepared):
    """STANDBY-5."""
    office, laptop, mini = prepared, prepared.laptop, prepared.mini
    ask_refund(office, "A")
    take_over(office)
    serve(office)
    [question] = office.list_approvals(mini, "rival")
    mini("approve", question["id"], "--deny")
    assert refund_order(office, "B") == []
    assert office.list_approvals(mini, "rival") == []
    laptop("member", "revoke", "server")
    office.pass_ticks(2, laptop, mini)
    assert refund_order(office, "C") == ["C"]


def test_each_of_repeated_takeovers_awaits_its_own_report(prepared):
    """STANDBY-5, STANDBY-6."""
    office = prepared
    made: list[str] = []
    for number, host in enumerate([office.mini, office.server, office.mini]):
        office.ask("Hello.")
        take_over(office, host)
        office.laptop("tick")  # Only a tick sends its messages to the new key.
        assert refund_order(office, f"held {number}", host) == made
        assert f"held {number}" in list_calls(office, host)
        assert "has NOT made" not in list_calls(office, host)["held 0"][1]
        office.pass_ticks(8)
        made.append(f"made {number}")
        assert refund_order(office, made[-1], host) == made
        office.pass_ticks(1)


def test_takeover_that_never_ran_is_reported_too(prepared):
    """STANDBY-6."""
    office, laptop, server = prepared, prepared.laptop, prepared.server
    office.ask("Hello.")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("peer.agents.standby.review.restore_agent", sign_only)
        office.pass_ticks(3, laptop, office.mini)
    office.pass_ticks(20, laptop, server)
    for approval in office.list_approvals(server, "takeover"):
        server("approve", approval["id"])
    office.pass_ticks(3, laptop, server)
    assert office.find_host(server) == "server"
    assert refund_order(office, "A", server) == []
    assert "mini may have made" in list_calls(office, server)["A"][1]
    office.pass_ticks(2)
    assert refund_order(office, "B", server) == ["B"]


def sign_only(host, plan, request_id):
    """Take over, but leave the home as a kill just after the term's publication would."""
    standby = find_standby(host, "books")
    assert standby is not None
    restore_agent(host, plan, request_id)
    clear_identity(host, "books")
    with host.home.transaction():
        save_standby(host, replace(standby, signed_term=1))


def test_move_back_before_the_report_has_come_keeps_the_doubt(prepared):
    """STANDBY-5."""
    office, server = prepared, prepared.server
    ask_refund(office, "A")
    with cut_off(office, server):
        serve(office, server)
        take_over(office)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("peer.agents.connections.rivals.receive_report", lambda *_: None)
        office.pass_ticks(2)
        office.move(server, living=office.mini)
    office.pass_ticks(1)
    assert refund_order(office, "B", server) == ["A", "B"]
    assert list(list_calls(office, server)) == ["A"]


def test_rival_outlasts_a_move_to_a_third_machine_and_reports_there(prepared):
    """STANDBY-5, STANDBY-6."""
    office, laptop, mini = prepared, prepared.laptop, prepared.mini
    ask_refund(office, "A")
    with cut_off(office, office.server):
        serve(office, office.server)
        take_over(office)
        office.move(laptop, living=mini)
        office.pass_ticks(1, laptop, mini)
        assert refund_order(office, "B", laptop) == ["A"]
    office.pass_ticks(2)
    assert "HAS MADE" in list_calls(office, laptop)["A"][1]
    assert refund_order(office, "C", laptop) == ["A", "C"]


def test_old_host_reports_although_another_machine_has_become_the_standby(prepared):
    """STANDBY-6."""
    office, laptop, mini = prepared, prepared.laptop, prepared.mini
    ask_refund(office, "A")
    with cut_off(office, office.server):
        serve(office, office.server)
        take_over(office)
        serve(office)
        laptop("tick")
        laptop("agent", "move", "books", str(laptop.base / "books"), "--standby", "--yes")
        office.pass_ticks(2, laptop, mini)
    office.pass_ticks(3)
    assert "HAS MADE" in list_calls(office)["A"][1]
    assert len([note for note in list_notes(office) if "server has stopped" in note]) == 1
    assert refund_order(office, "B") == ["A", "B"]
