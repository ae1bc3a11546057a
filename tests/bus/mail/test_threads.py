"""Tests for the order and depth of messages in a thread, including malformed threads."""

from __future__ import annotations

import pytest

from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.replies import send_reply
from peer.home.item_kinds import load_stored_item
from tests.support import homes
from tests.support.network import Network, make_network


def read_thread(network: Network, name: str, item_id: str) -> list[tuple[str, int]]:
    """Return (text, level) for each message in an item's thread."""
    peer = network.peers[name]
    rows = Mailbox(peer.home, peer.identity).list_thread(homes.get_message(peer, item_id))
    return [(row.text, row.details["level"]) for row in rows]


def get_newest_id(network: Network, name: str) -> str:
    return network.messages(name)[-1].id


def test_both_peers_see_thread_in_same_order_with_reply_depth() -> None:
    network = make_network()
    (first,) = network.send("core", "scout", "first").ids
    network.run_rounds(2)
    (answer,) = send_reply(network.peers["scout"], first, "answer").ids
    network.run_rounds(2)
    send_reply(network.peers["core"], answer, "thanks")
    network.send("core", "scout", "by the way", re=first, thread=first)
    network.run_rounds(2)
    thread = [("first", 0), ("answer", 1), ("thanks", 2), ("by the way", 1)]
    for name in ("core", "scout"):
        for start in (first, answer, get_newest_id(network, name)):
            assert read_thread(network, name, start) == thread


def test_reply_without_thread_id_joins_the_thread_of_its_parent() -> None:
    """Another implementation may set only `re`."""
    network = make_network()
    (first,) = network.send("core", "scout", "first").ids
    (second,) = network.send("core", "scout", "second", re=first, thread=first).ids
    network.run_rounds(1)
    (third,) = network.send("scout", "core", "third", re=second).ids
    network.run_rounds(1)
    (fourth,) = network.send("core", "scout", "fourth", re=third, thread=third).ids
    network.run_rounds(2)
    thread = [("first", 0), ("second", 1), ("third", 2), ("fourth", 3)]
    for start in (first, second, third, fourth):
        assert read_thread(network, "core", start) == thread


def test_reply_to_unknown_message_is_marked_as_orphan() -> None:
    network = make_network()
    (orphan,) = network.send("core", "scout", "about that", re="a" * 26, thread="a" * 26).ids
    network.send("core", "scout", "and again", re=orphan, thread="a" * 26)
    network.run_rounds(2)
    scout = network.peers["scout"]
    rows = Mailbox(scout.home, scout.identity).list_thread(homes.get_message(scout, orphan))
    assert [(row.text, row.details["level"], row.details["orphan"]) for row in rows] == [
        ("about that", 0, True),
        ("and again", 1, False),
    ]


def test_listing_terminates_when_two_thread_ids_refer_to_each_other() -> None:
    """Ids are hashes and cannot form a cycle, but a home must not hang if it has one."""
    network = make_network()
    (first,) = network.send("core", "scout", "one").ids
    (second,) = network.send("core", "scout", "two").ids
    home = network.peers["core"].home
    with home.transaction():
        homes.update_item(home, first, thread=second)
        homes.update_item(home, second, thread=first)
    for start in (first, second):
        assert sorted(read_thread(network, "core", start)) == [("one", 0), ("two", 0)]


def test_messages_in_a_reply_cycle_are_all_listed() -> None:
    network = make_network()
    home = network.peers["core"].home
    with home.transaction():
        for item_id, parent_id in (("a" * 26, "b" * 26), ("b" * 26, "a" * 26)):
            item = load_stored_item(
                network.forge_item("core", item_id[0], re=parent_id, thread="a" * 26), True
            )
            homes.queue_items(home, [item], "scout@lab.eu", 0)
            homes.update_item(home, item.id, new_id=item_id)
    assert sorted(read_thread(network, "core", "aaaa")) == [("a", 0), ("b", 0)]


@pytest.mark.integration
def test_thread_of_3000_nested_replies_is_listed_completely() -> None:
    network = make_network()
    home = network.peers["core"].home
    (first,) = network.send("core", "scout", "0").ids
    previous = first
    with home.transaction():
        for number in range(1, 3_000):
            data = network.forge_item("core", str(number), re=previous, thread=first)
            item = load_stored_item(data, understood=True)
            homes.queue_items(home, [item], "scout@lab.eu", 0)
            previous = item.id
    thread = read_thread(network, "core", previous)
    assert thread == [(str(number), number) for number in range(3_000)]
