"""The user hears once of a dead machine whose agents have work (HEALTH-8, NOTIFY-12)."""

from __future__ import annotations

from contextlib import closing

import pytest

from peer import Peer
from peer.agents.status import list_agents
from peer.channels.notifier_exchange import share_targets
from peer.home.config.settings import load_settings
from peer.home.config.settings_editor import update_settings
from soma_protocol import HOUR_MS
from tests.support.bots.memory import MemoryPhone
from tests.support.notified_shop import NotifiedShop, shop
from tests.support.web_client import WebClient

__all__ = ["shop"]

pytestmark = pytest.mark.integration

MOVE = "peer agent move clerk ~/agents/clerk"


def ask(shop: NotifiedShop) -> None:
    Peer.from_local(shop.kay).send("clerk", "What does Birch charge?", kind="question")


def test_each_death_is_reported_once_mail_waits(shop: NotifiedShop) -> None:
    shop.run(shop.kay, minutes=10)
    assert shop.sent == []
    ask(shop)
    shop.run(shop.kay, minutes=4)
    assert [text.splitlines()[-1] for _, text in shop.sent] == [MOVE]
    items = shop.laptop("status", "--json").json["action_items"]
    assert [item["kind"] for item in items if MOVE in item["remedy"]] == ["silent_machine"]
    shop.run(minutes=2)
    shop.run(shop.kay, minutes=20)
    assert [text.splitlines()[-1] for _, text in shop.sent] == [MOVE, "clerk works again.", MOVE]


@pytest.mark.parametrize("dies_first", [False, True])
def test_dead_machine_stays_dead_during_a_halt(shop: NotifiedShop, dies_first: bool) -> None:
    """HEALTH-7."""

    def read_states() -> tuple[str, str]:
        members = {row["name"]: row for row in shop.laptop("member", "list", "--json").json}
        return members["server"]["state"], shop.laptop("agent", "list", "--json").json[0]["state"]

    ask(shop)
    shop.run(shop.kay, minutes=20 if dies_first else 0)
    shop.laptop("halt")
    shop.run(shop.kay, minutes=20)
    assert read_states() == ("dead", "offline")
    assert "server has stopped responding" in shop.laptop("status").stdout
    page = WebClient(shop.laptop).log_in().get("/network")
    assert "No heartbeat since" in page
    assert "Sign and halt" not in page
    shop.run(minutes=4)
    assert read_states() == ("halted", "halted")
    assert shop.list_senders() == ["kay"]


@pytest.mark.parametrize("is_paused", [False, True])
def test_routine_that_becomes_due_after_the_death_is_reported(
    shop: NotifiedShop, is_paused: bool
) -> None:
    shop.server.add_agent("clerk", "--every", "20m")
    if is_paused:
        shop.server("agent", "pause", "clerk")
    shop.run(minutes=4)
    shop.run(shop.kay, minutes=10)
    assert shop.sent == []
    shop.run(shop.kay, minutes=10)
    assert shop.list_senders(MOVE) == ([] if is_paused else ["kay"])


def test_machine_that_has_just_woken_waits_for_the_folder(shop: NotifiedShop) -> None:
    ask(shop)
    shop.clock.advance(8 * HOUR_MS)
    assert [agent.state for agent in list_agents(shop.kay)] == ["unknown"]
    shop.run(shop.kay, minutes=4)
    assert shop.sent == []
    shop.run(shop.kay, minutes=4)
    assert shop.list_senders(MOVE) == ["kay"]


@pytest.mark.parametrize("is_laptop_on", [False, True])
def test_one_survivor_reports(shop: NotifiedShop, is_laptop_on: bool) -> None:
    spare = shop.open(shop.laptop.invite("spare", "--mine"), "spare")
    with closing(spare.home):
        shop.run(shop.kay, spare, shop.host, shop.agent, minutes=6)
        ask(shop)
        shop.run(*[shop.kay] * is_laptop_on, spare, minutes=10)
        assert shop.list_senders(MOVE) == ["spare"]
        shop.run(shop.kay, spare, minutes=20)
    assert shop.list_senders() == ["spare"]


def test_closed_laptop_is_reported_only_if_its_agent_has_work(shop: NotifiedShop) -> None:
    shop.laptop.add_agent("books")
    books = shop.open(shop.laptop, "books")
    with closing(books.home):
        shop.run(shop.kay, books, shop.host, shop.agent, minutes=4)
    shop.report("REPORT")
    shop.run(shop.host, shop.agent, minutes=10)
    assert len(shop.sent) == 1
    Peer.from_local(shop.agent).send("books", "Is it paid?", kind="question")
    shop.run(shop.host, shop.agent, minutes=2)
    assert shop.list_senders("peer agent move books") == ["server"]


@pytest.mark.parametrize("is_reader_dead", [False, True])
def test_death_of_the_reader_comes_with_the_command_that_moves_the_chat(
    shop: NotifiedShop, is_reader_dead: bool, tmp_path, monkeypatch
) -> None:
    phone = MemoryPhone().install(monkeypatch)
    reader = shop.host if is_reader_dead else shop.kay
    update_settings(reader.folder or "", phone.write_settings(tmp_path))
    reader.settings = load_settings(reader.folder or "", {})
    share_targets(reader)
    shop.run(minutes=4)
    ask(shop)
    shop.run(shop.kay, minutes=14)
    [text] = [text for text in phone.texts if MOVE in text]
    assert ("peer channel add telegram" in text) == is_reader_dead
