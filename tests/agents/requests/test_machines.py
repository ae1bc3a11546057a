"""The board shows and controls the requests of the owner's other machines."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from peer import Turn
from peer.bus.mail.send import send_items
from soma_protocol.messages import Control
from tests.support.moves import Shop, open_shop, take_turns


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shop]:
    monkeypatch.setattr("peer.interfaces.orders.CONFIRMATION_TIMEOUT_MS", 250)
    with open_shop(tmp_path, monkeypatch) as opened:
        yield opened


def chase(turn: Turn) -> str:
    turn.add_routine("Chase the deposit.", at="2d")
    return "Asked."


def show(shop: Shop, request_id: str) -> Any:
    return shop.laptop("request", "show", request_id[:8], "--json").json


def test_cancellation_is_pending_until_the_agents_machine_confirms_it(shop: Shop) -> None:
    """REQUEST-4, REQUEST-8."""
    request_id = shop.ask("Get the deposit.")
    [queued] = shop.laptop("request", "list", "--json").json
    assert (queued["id"], queued["state"], queued["from"]) == (request_id, "queued", "kay")
    take_turns(shop.server, chase)
    assert [wait["kind"] for wait in show(shop, request_id)["waiting_for"]] == ["reminder"]
    assert max(map(len, shop.laptop("request", "list").stdout.splitlines())) <= 80
    shop.laptop("request", "cancel", request_id, code=4)
    assert show(shop, request_id)["is_cancelling"]
    shop.sync()
    assert show(shop, request_id)["state"] == "cancelled"
    assert shop.laptop("request", "list", "--json").json == []
    assert shop.server("request", "list", "--json").json == []


def test_other_member_cannot_cancel_the_owners_request(shop: Shop) -> None:
    """REQUEST-9."""
    request_id = shop.ask("Get the deposit.")
    take_turns(shop.server, chase)
    colleague = shop.laptop.invite("ben")
    with colleague.open("ben") as ben:
        send_items(ben, ["books"], [Control(action="cancel", request=request_id)])
    shop.sync()
    assert show(shop, request_id)["state"] == "waiting"
    assert colleague("request", "list", "--json").json == []


def test_command_takes_an_offer_once_its_requester_has_confirmed_the_claim(shop: Shop) -> None:
    """ASSIGN-4."""
    sent = shop.laptop("send", "all", "Who has the keys?", "--kind", "question", "--open", "--json")
    [request_id] = sent.json["ids"]
    shop.server("request", "take", request_id[:8], code=4)
    shop.laptop("tick")
    assert shop.server("request", "take", request_id[:8], "--json").json["state"] == "confirmed"
    shop.server("message", "reply", request_id, "I have them.")
    shop.laptop("tick")
    assert show(shop, request_id)["state"] == "done"
