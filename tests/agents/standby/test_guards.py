"""A stolen machine cannot take an agent from the other, and the owner's orders outlast a host."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.agents.standby.approval import TakeoverApprovals
from peer.bus.mail.approvals import build_decision, decide_shown_approval
from soma_protocol import HOUR_MS
from soma_protocol.errors import UsageError
from soma_registry import layout
from tests.support.moves import list_served
from tests.support.refunds import list_notes, refund_order, take_over
from tests.support.standbys import change_definition, has_agent, read_standby

pytestmark = pytest.mark.integration


def list_rules(machine):
    rows = machine("approve", "--all", "--json").json
    return [row["id"] for row in rows if "POST" in row["text"]]


@pytest.mark.parametrize(("thief", "adds_again"), [("server", True), ("mini", False)])
def test_removal_on_a_stolen_machine_leaves_the_agent_with_the_other(prepared, thief, adds_again):
    """STANDBY-8."""
    laptop, stolen = prepared.laptop, getattr(prepared, thief)
    other = prepared.mini if thief == "server" else prepared.server
    if thief == "mini":
        prepared.move(stolen, living=other)
        prepared.pass_ticks(2)
    assert "keeps its spare key" in stolen("agent", "remove", "books").stdout
    prepared.pass_ticks(2)
    if not adds_again:
        stolen("member", "leave")
    else:
        stolen("agent", "add", "books", str(stolen.base / "new"), "--run", "cat", "--yes")
        prepared.pass_ticks(1)
        [admission] = prepared.list_approvals(stolen, "admission")
        refusal = stolen.run(["approve", admission["id"]])
        prepared.pass_ticks(3)
        assert "still has its standby mini" in " ".join(refusal.stderr.split())

    assert "passes to its standby" in laptop("member", "revoke", thief).stdout
    prepared.pass_ticks(2, laptop, other)
    [question] = prepared.list_approvals(other, "takeover")
    assert "was removed" in question["notes"][0]
    other("approve", question["id"])
    prepared.pass_ticks(2, other, laptop)
    prepared.ask("One.")
    assert list_served(other) == ["One."]
    assert (other.base / "books" / "NOTES.md").read_text() == "Birch costs 14."


def test_host_cannot_approve_its_own_wider_grants_for_the_standby(prepared):
    """STANDBY-4."""
    change_definition(prepared, lambda text: text.replace('"cat"', '"cat -n"'))
    prepared.ask("One.")
    prepared.pass_ticks(5, prepared.laptop, prepared.mini)
    [question] = prepared.list_approvals(prepared.mini, "takeover")
    assert "cat -n" in question["text"]
    heartbeats = {
        path: path.read_bytes() for path in prepared.laptop.share.glob("peers/*/heartbeat*")
    }
    prepared.server("tick")
    prepared.server("approve", question["id"])
    for path, content in heartbeats.items():  # The sync tool has not delivered the new ones.
        path.write_bytes(content)
    prepared.pass_ticks(3, prepared.laptop, prepared.mini)
    assert prepared.find_host(prepared.mini) == "server"

    prepared.laptop("approve", question["id"])
    prepared.pass_ticks(2, prepared.laptop, prepared.mini)
    assert prepared.find_host(prepared.mini) == "mini"


def test_withdrawn_card_that_is_put_back_does_not_displace_the_spare(office):
    """STANDBY-1."""
    laptop, mini = office.laptop, office.mini
    mini("agent", "move", "books", str(mini.base / "books"), "--standby", "--yes")
    card = laptop.share / layout.spare_card_path("mini", "books")
    withdrawn = card.read_bytes()
    mini("agent", "remove", "books")
    office.prepare(laptop)
    card.write_bytes(withdrawn)
    assert "its standby is kay" in laptop("member", "admit", "books").stdout
    for resignation in laptop.share.glob("charter/term.*"):
        resignation.unlink()
    assert "would replace kay" in laptop("member", "admit", "books", code=6).stderr
    office.pass_ticks(2)
    assert read_standby(laptop)["is_ready"]


@pytest.mark.parametrize("name", ["laptop", "mini", "server"])
def test_revocation_of_a_rule_outlasts_the_host(prepared, name):
    """STANDBY-11."""
    machine = getattr(prepared, name)
    prepared.ask("One.")
    prepared.pass_ticks(2)
    [rule] = list_rules(machine)
    machine("approve", rule, "--deny")
    take_over(prepared)
    prepared.pass_ticks(3, prepared.laptop, prepared.mini)
    assert list_rules(prepared.mini) == list_rules(prepared.laptop) == []


def test_wider_grants_of_a_revoked_host_can_be_undone_before_they_are_used(prepared):
    """STANDBY-8."""
    laptop, mini = prepared.laptop, prepared.mini
    original = (prepared.directory / "agent.toml").read_text()
    change_definition(prepared, lambda text: text.replace("POST /refunds", "POST /*"))
    laptop("member", "revoke", "server", "--stolen", "2020-01-01")
    prepared.ask("Confidential.")
    prepared.pass_ticks(2, laptop, mini)
    [question] = prepared.list_approvals(mini, "takeover")
    assert "POST /*" in question["text"]
    laptop("approve", question["id"])
    prepared.pass_ticks(2, laptop, mini)
    assert list_served(mini) == []

    (mini.base / "books" / "agent.toml").write_text(original)
    mini("agent", "add", "books", "--yes")
    mini("agent", "resume", "books")
    assert list_served(mini) == ["Confidential."]
    prepared.server.run(["tick", "--all"])
    stolen_files = filter(Path.is_file, prepared.server.home.rglob("*"))
    assert not any(b"Confidential." in path.read_bytes() for path in stolen_files)


def test_question_names_a_host_whose_clock_was_ahead(prepared):
    """STANDBY-4."""
    prepared.ask("One.")
    prepared.offset_ms += 5 * HOUR_MS
    prepared.server("tick")
    prepared.offset_ms -= 5 * HOUR_MS
    prepared.pass_ticks(6, prepared.laptop, prepared.mini)
    [question] = prepared.list_approvals(prepared.mini, "takeover")
    assert "the clock of server" in question["notes"][0]


def test_only_the_user_reads_why_a_standby_is_not_ready(prepared):
    """STANDBY-2."""
    change_definition(prepared, lambda text: text + 'headers = { Key = "${SHOP_KEY}" }\n')
    for machine in (prepared.mini, prepared.laptop):
        for command in (["status", "--json"], ["agent", "list", "--json"], ["doctor"]):
            assert "SHOP_KEY" in machine.run(command).stdout
            assert "SHOP_KEY" not in machine.run(command, env={"OPENCODE": "1"}).stdout


def test_chat_cannot_let_a_revoked_hosts_files_run_without_a_sandbox(office):
    """STANDBY-8."""
    laptop, mini = office.laptop, office.mini
    office.prepare()
    laptop("member", "revoke", "server", "--stolen", "2020-01-01")
    office.pass_ticks(2, laptop, mini)
    [question] = office.list_approvals(mini, "takeover")
    with mini.open("mini") as host:
        [shown] = TakeoverApprovals(host).list_approvals()
        with pytest.raises(UsageError, match="a chat cannot approve"):
            decide_shown_approval(host, "mini", build_decision(shown, approve=True), lambda: None)
    assert "would run with your rights" in " ".join(question["notes"])
    assert not has_agent(mini)

    laptop("tick")
    laptop("approve", question["id"])
    office.pass_ticks(2, laptop, mini)
    assert has_agent(mini)


@pytest.mark.parametrize(("name", "ticks"), [("laptop", 0), ("laptop", 1), ("mini", 0)])
def test_rule_revoked_during_the_hosts_death_covers_no_call_after_its_revocation(
    prepared, monkeypatch, name, ticks
):
    """STANDBY-11."""
    laptop, mini, machine = prepared.laptop, prepared.mini, getattr(prepared, name)
    prepared.pass_ticks(1)
    [rule] = list_rules(machine)
    machine("approve", rule, "--deny")
    prepared.pass_ticks(ticks, laptop, mini)
    laptop("member", "revoke", "server")
    # This step comes later in the tick, and the agent's first turn does not wait for it.
    monkeypatch.setattr("peer.agents.standby.revocations.repeat_revocations", lambda _: False)
    prepared.pass_ticks(1, mini)
    assert has_agent(mini)
    assert "POST" not in (mini.base / "books" / "agent.toml").read_text()
    assert refund_order(prepared, "A") == []


def test_revocation_on_a_living_host_is_confirmed_once(prepared):
    """STANDBY-11."""
    prepared.pass_ticks(1)
    [rule] = list_rules(prepared.laptop)
    prepared.laptop("approve", rule, "--deny")
    prepared.pass_ticks(3)
    [note] = list_notes(prepared)
    assert note.startswith("Revoked the rule")
