"""The mail that an agent may use if no extension assigns messages to sessions."""

from __future__ import annotations

import pytest

from peer.bus.mail.hooks import MailHooks
from peer.home import extension_points
from peer.home.caller import UNREGISTERED, Caller
from peer.interfaces.api.peer import Peer
from soma_protocol.errors import HumanNeededError, NotFoundError
from tests.support.network import Network, make_network


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> Network:
    """Return the squad of core and scout, to which kay is a guest."""
    monkeypatch.setitem(extension_points._hooks, MailHooks, [])
    network = make_network("core", "scout", "kay")
    network.roles = dict.fromkeys(("core", "scout"), ("squad/dev",))
    network.sign_roster(network.members())
    network.run_rounds(2)
    return network


def open_api(network: Network, name: str, program: str = "") -> Peer:
    local = network.peers[name]
    peer = Peer("", local.identity, local=local)
    peer.caller = Caller(UNREGISTERED, program=program) if program else Caller()
    return peer


def test_agent_gets_only_new_trusted_conversations_and_its_own(network: Network) -> None:
    """SESS-7, SESS-12."""
    [users_id] = open_api(network, "core").send("scout", "The user asks.").ids
    [agents_id] = open_api(network, "core", "claude").send("scout", "The agent asks.").ids
    open_api(network, "kay").send("core", "From a guest.")
    network.tick("scout")
    scout = open_api(network, "scout")
    scout.send("core", "For anyone.")
    scout.send("core/codex", "For another program.")
    scout.reply(users_id, "For the user.")
    scout.reply(agents_id, "For the agent.")
    network.tick("core")
    messages = open_api(network, "core").inbox(offline=True)
    agent = open_api(network, "core", "claude")
    visible = {"For anyone.", "For the agent."}
    assert {message.text for message in agent.inbox(offline=True)} == visible
    with pytest.raises(HumanNeededError):
        agent.message(users_id)
    agent.mark_read(messages)
    unread = open_api(network, "core").inbox(offline=True)
    assert len(messages) == 5
    assert {message.text for message in messages} - {message.text for message in unread} == visible


def test_local_peer_has_no_session_to_address(network: Network) -> None:
    with pytest.raises(NotFoundError):
        open_api(network, "core").send("core/shop", "Hello.")
