"""Fields that an item's kind does not define are ignored when the item is displayed."""

from __future__ import annotations

from typing import Any

import pytest

from peer.bus.mail.mailbox import Mailbox
from soma_protocol import canonical
from soma_protocol.messages import item_id
from tests.support import homes
from tests.support.network import make_network

EXTRA = {"value": 1, "resolved": 1, "until": "x", "confidence": "x", "items": 1}
HELD_NOTE = {"kind": "note", "body": {"text": "hello", "key": "a", "value": "b"}}
HELD_DISPUTE = {"kind": "dispute", "body": {"reason": ["hello"]}}


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        ("note", {"text": "hello", "asker": 1, **EXTRA}),
        ("question", {"text": "hello", **EXTRA}),
        ("dispute", {"reason": "hello", "text": "other", **EXTRA}),
        ("escalation", {"key": "disk", "text": "hello", "resolved": False}),
        ("request", {"audience": "all", "until": 1, "item": HELD_NOTE}),
        ("request", {"audience": "all", "until": 1, "item": HELD_DISPUTE}),
    ],
)
def test_valid_message_is_displayed_whatever_else_it_has(kind: str, body: dict[str, Any]) -> None:
    network = make_network()
    item = canonical.decode(network.forge_item("core", "hello")) | {"kind": kind, "body": body}
    name, data, _ = network.forge_page("core", "scout", [canonical.encode(item)])
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    scout = network.peers["scout"]
    stored = homes.get_message(scout, item_id(canonical.encode(item)))
    assert "hello" in Mailbox(scout.home, scout.identity).to_message(stored).text
