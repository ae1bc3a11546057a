"""Proposals are screened and displayed like other items."""

from __future__ import annotations

import pytest

from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.send import send_items
from peer.extensions.collective.wire.voting import Proposal
from soma_protocol import canonical
from soma_protocol.errors import SecretError
from soma_protocol.messages import item_id
from tests.support import homes
from tests.support.network import make_network


def test_proposal_with_a_secret_is_refused_without_repeating_it() -> None:
    """SECRET-1."""
    token = "ghp_" + "a1B2c3D4e5F6" * 3
    body = Proposal(key="token", value=token)
    with pytest.raises(SecretError) as caught:
        send_items(make_network().peers["core"], ["all"], [body])
    assert token not in str(caught.value)


def test_request_for_a_malformed_proposal_is_displayed() -> None:
    network = make_network()
    held = {"kind": "proposal", "body": {"value": "hello", "reason": [1]}}
    fields = {"kind": "request", "body": {"audience": "all", "until": 1, "item": held}}
    item = canonical.encode(canonical.decode(network.forge_item("core", "hello")) | fields)
    name, data, _ = network.forge_page("core", "scout", [item])
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    scout = network.peers["scout"]
    stored = homes.get_message(scout, item_id(item))
    assert "hello" in Mailbox(scout.home, scout.identity).to_message(stored).text
