"""Agents share their owner's peer, but keep their own names and get none of a human's authority."""

from __future__ import annotations

from pathlib import Path

import click
import pytest

from peer import Peer
from peer.bus.mail.publication import queue_publication
from peer.bus.mail.wake_report import predict_reason
from peer.engines.selection.ranking import record_connection
from peer.home.caller import UNREGISTERED, Caller
from peer.home.local_peer import LocalPeer
from peer.interfaces.cli import cli as root_command
from peer.interfaces.views.action_items import list_action_items
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.governance.documents import Rule
from soma_protocol.messages import Restriction, Sharing
from soma_protocol.records import replace
from tests.docs.reference import walk_commands
from tests.support import homes
from tests.support.agent_commands import list_agent_commands
from tests.support.agents.sessions import SessionOpener, open_session
from tests.support.network import Network, make_network

__all__ = ["open_session"]


@pytest.fixture
def network(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Network:
    """Return a network in which the steward kay has connected Claude Code and Codex."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("peer.coding.sessions.runtime.registry.find_root_commit", lambda root: "")
    network = make_network()
    network.add_mailboxes("kay", "codex")
    network.run_rounds(2)
    for program in ("claude", "codex"):
        record_connection(network.peers["kay"], program, is_connected=True)
    return network


def act_as(local: LocalPeer, program: str = "") -> Peer:
    """Return the API of a peer for an agent that has no session, or else for the user."""
    peer = Peer("", local.identity, local=replace(local))
    peer.caller = Caller(UNREGISTERED, program=program) if program else Caller()
    return peer


def list_texts(peer: Peer) -> list[str]:
    return [message.text for message in peer.inbox(unread=False, offline=True)]


def test_message_for_a_program_waits_for_it_and_skips_a_member_of_that_name(
    network: Network, open_session: SessionOpener
) -> None:
    """AGENT-40."""
    kay = network.peers["kay"]
    claude = open_session(kay, "codex")
    sent = act_as(kay).send("codex", "review this")
    assert (sent.addresses, len(sent.warnings)) == (("kay/codex",), 1)
    assert claude.list_texts() == list_texts(act_as(kay, "claude")) == []
    assert open_session(kay, program="codex").list_texts() == ["review this"]


@pytest.mark.costly
@pytest.mark.parametrize("program", ["", "claude"])
def test_name_of_an_unconnected_program_reaches_only_a_trusted_member(
    network: Network, program: str
) -> None:
    """AGENT-40."""
    record_connection(network.peers["kay"], "codex", is_connected=False)
    sender = act_as(network.peers["kay"], program)
    with pytest.raises(UsageError):
        sender.send("codex", "review this")
    assert sender.send(network.peers["codex"].address, "hello").addresses == ("codex",)
    network.form_squad()
    network.run_rounds(1)
    assert act_as(network.peers["kay"], program).send("codex", "hi").addresses == ("codex",)


def test_two_programs_of_one_machine_ask_and_answer(network: Network) -> None:
    claude, codex = (act_as(network.peers["kay"], name) for name in ("claude", "codex"))
    codex.reply(claude.send("codex", "Why?", kind="question").ids[0], "Because.")
    [answer] = claude.inbox(offline=True)
    assert (answer.sender_label, answer.text) == ("kay/codex", "Because.")
    assert codex.inbox(offline=True) == []


@pytest.mark.parametrize("text", ["Done.", "May I?"])
def test_message_to_the_owner_reaches_only_the_user(
    network: Network, open_session: SessionOpener, text: str
) -> None:
    """AGENT-40."""
    kay = network.peers["kay"]
    sender, other, script = open_session(kay), open_session(kay), act_as(kay, "codex")
    item_id = sender.send("kay", text)
    assert other.list_texts() == list_texts(script) == []
    with pytest.raises(HumanNeededError):
        script.mark_read([script.message(item_id)])
    script.mark_read(act_as(kay).inbox(offline=True))
    assert [item.needs_user for item in list_action_items(kay, offline=True)] == [True]
    act_as(kay).reply(item_id, "Fine.")
    assert sender.list_texts() == ["Fine."]
    assert list_action_items(kay, offline=True) == []
    assert script.thread(item_id) == []


def test_other_machines_tell_a_stewards_agent_from_the_steward(network: Network) -> None:
    """SESS-60, BOX-3."""
    for program in ("", "claude"):
        act_as(network.peers["kay"], program).send("core", "hello")
    act_as(network.peers["kay"], "claude").ask("Are prices rounded?")
    network.run_rounds(2)
    core = act_as(network.peers["core"])
    senders = {(message.sender_label, message.steward) for message in core.inbox(offline=True)}
    assert senders == {("kay", True), ("kay/claude", False)}
    assert [item.to_json()["agent"] for item in core.feed("kay")] == ["claude"]


def test_charter_binds_a_stewards_agent_but_not_the_steward(network: Network) -> None:
    """BOX-8."""
    network.sign_charter(Rule(effect="publish", kind="question", verdict="approve"))
    network.run_rounds(1)
    assert act_as(network.peers["kay"]).ask("One?").state == "delivered"
    assert act_as(network.peers["kay"], "claude").ask("Two?").state == "held"


@pytest.mark.costly
@pytest.mark.parametrize(("verdict", "reaches_squad"), [("allowed", True), ("approve", False)])
def test_charter_keeps_the_lesson_of_a_stewards_agent_from_a_squad(
    network: Network, verdict: str, reaches_squad: bool
) -> None:
    """BOX-8, READER-4."""
    network.form_squad()
    network.sign_charter(Rule(effect="publish", kind="insight", verdict=verdict))
    network.run_rounds(1)
    kay = network.peers["kay"]
    with kay.home.transaction():
        restriction = Restriction(owner=kay.address, squad="team")
        queue_publication(kay, Sharing(version=1), is_automatic=False, restriction=restriction)
    act_as(kay, "claude").share("Prices are rounded down.")
    network.run_rounds(3)
    received = homes.list_received(network.peers["core"])
    assert any(b"rounded down" in item.data for item in received) == reaches_squad


@pytest.mark.parametrize("verdict", ["allowed", "approve", "forbidden"])
@pytest.mark.parametrize("to", ["kay", "kay/claude"])
def test_mail_that_the_charter_restricts_reaches_a_steward_but_no_agent(
    network: Network, open_session: SessionOpener, to: str, verdict: str
) -> None:
    """BOX-8."""
    network.form_squad()
    network.sign_charter(Rule(effect="send", verdict=verdict))
    kay, core = network.peers["kay"], network.peers["core"]
    session = open_session(kay)
    network.run_rounds(1)
    act_as(core, "codex").send(to, "Deploy.")
    network.tick("kay")
    assert list_texts(act_as(kay)) == ["Deploy."]
    assert bool(session.wake()) == bool(session.list_texts()) == (verdict == "allowed")
    assert predict_reason(core, "kay", "") == (None if verdict == "allowed" else "charter")


def test_every_command_that_signs_or_decides_needs_the_user() -> None:
    """AGENT-1."""
    allowed = list_agent_commands()
    for context in walk_commands(root_command, click.Context(root_command, info_name="peer")):
        if any("--passphrase-file" in option.opts for option in context.command.params):
            assert context.command_path.partition(" ")[2] not in allowed
    decisions = [f"task {verb}" for verb in ("accept", "reject", "merge", "future")]
    assert allowed.isdisjoint([*decisions, "uninstall", "join", "config set"])
