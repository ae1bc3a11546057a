"""Each of the owner's machines shows every agent's turns and conversations, and missing copies."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

from peer.agents.snapshots import transfer
from soma_protocol.errors import SomaError
from tests.support.agent_machines import Machine, create_laptop
from tests.support.copies import Shop
from tests.support.web_client import WebClient

pytestmark = pytest.mark.costly
QUESTION = "We have sold the last of the old stock, and the list is gone. What does a kettle cost?"


def get_copies(machine: Machine) -> Any:
    return machine("status", "--json").json["agents"][0]["copies"]


def test_status_counts_only_an_acknowledged_copy(tmp_path: Path, monkeypatch) -> None:
    """FORMAT-25."""
    laptop = create_laptop(tmp_path, monkeypatch)
    laptop.add_agent("clerk")
    assert not get_copies(laptop)["is_possible"]
    assert "peer agent show clerk" in laptop("status").stdout
    server = laptop.invite("server", "--mine")
    assert get_copies(laptop)["machines"] == []
    for machine in (laptop, server, laptop):
        machine("tick")
    assert get_copies(laptop)["machines"] == get_copies(server)["machines"] == ["server"]
    assert "peer agent show clerk" not in laptop("status").stdout
    laptop("member", "revoke", "server")
    laptop("tick")
    assert get_copies(laptop)["machines"] == []


def test_both_machines_warn_when_the_files_cannot_be_copied(shop: Shop, monkeypatch) -> None:
    def fail(*_: object, **__: object) -> None:
        raise SomaError("git is missing")

    with monkeypatch.context() as patch:
        patch.setattr(transfer, "export_files", fail)
        shop.tick()
        for machine in (shop.laptop, shop.server):
            items = machine("status", "--json").json["action_items"]
            assert "stale_copy" in [item["kind"] for item in items]
    shop.tick()
    assert not (get_copies(shop.laptop)["problem"])
    assert not (get_copies(shop.server)["problem"])


def test_log_is_the_same_on_both_machines_without_a_tick(shop: Shop) -> None:
    shop.ask(QUESTION, lambda turn: "14 euros.")
    [turn] = shop.laptop("agent", "log", "clerk", "--json").json
    assert [turn] == shop.server("agent", "log", "clerk", "--json").json
    messages = shop.laptop("agent", "log", "clerk", "1", "--json").json["messages"]
    assert [message["text"] for message in messages] == [QUESTION, "14 euros."]
    assert shop.server("agent", "log", "clerk", "1", "--json").json["files"] == []
    for number in (2, 2**70):
        shop.laptop("agent", "log", "clerk", str(number), code=3)


def test_dashboard_shows_the_turns_and_mail_of_another_machine(shop: Shop) -> None:
    shop.ask(QUESTION, lambda turn: "14 euros.")
    shop.tick()
    web = WebClient(shop.laptop).log_in()
    assert "14 euros." in web.get("/")
    page = web.get("/agents/clerk")
    [(path, message_id)] = re.findall(r'href="(/messages/(\w+)\?agent=clerk)"', page)
    thread = web.get(f"{path}&trace={message_id}")
    assert QUESTION in thread
    assert "compromised" not in thread
    web.get("/messages?agent=../clerk", code=404)
