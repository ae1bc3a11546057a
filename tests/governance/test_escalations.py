"""Mailboxes of stewards: escalations come there once, messages are marked, nobody watches them."""

from __future__ import annotations

from typing import Any

import pytest

from peer.governance.authorization import get_authorization
from peer.governance.escalations import MAX_REPORTS
from peer.governance.policy import MAX_AUTO_SENDS_PER_HOUR
from peer.mail.mailbox import Mailbox
from peer.views import status
from soma_protocol.governance.documents import Rule
from soma_protocol.messages import Alert, Escalation, Question
from tests.support import homes
from tests.support.network import DAY_MS, Network, make_insight, make_network, sign_halt


def housed(*boxes: str) -> Network:
    network = make_network()
    network.add_mailboxes(*(boxes or ("kay",)))
    network.run_rounds(2)
    return network


def trouble(network: Network, key: str = "disk", text: str = "the disk is full") -> None:
    peer = network.peers["core"]
    homes.open_notice(peer, key, "human", text, "make room", network.clock.wall_ms())


def mended(network: Network, key: str = "disk") -> None:
    peer = network.peers["core"]
    homes.resolve_notice(peer, key, network.clock.wall_ms())


def told(network: Network, box: str = "kay") -> list[dict[str, Any]]:
    """Every escalation that ever came to a mailbox, oldest first."""
    return [one.body for one in homes.list_received(network.peers[box], "escalation")]


def shown(network: Network, name: str) -> list[dict[str, Any]]:
    peer = network.peers[name]
    messages = Mailbox(peer.home, peer.identity).to_messages(network.messages(name))
    return [message.to_json() for message in messages]


def open_at(network: Network, box: str = "kay") -> list[str]:
    return [row["text"] for row in status.list_notices(network.peers[box])]


def test_a_human_is_told_once_and_again_after_a_day_and_when_it_is_over() -> None:
    """BOX-4, BOX-5: one row in the inbox, the newest, unread again; the all-clear once."""
    network = housed()
    trouble(network)
    network.run_rounds(3, hours=6)
    assert [one["times"] for one in told(network)] == [1]
    assert open_at(network) == ["core: the disk is full"]
    kay = network.peers["kay"]
    with kay.home.transaction():
        homes.mark_read(kay, [one.row_id for one in network.messages("kay")], 1)
    assert homes.count_unread(kay) == 0
    network.run_rounds(2, hours=6)
    assert [one["times"] for one in told(network)] == [1, 2]
    assert len(network.messages("kay")) == 1, "the newer one takes the place of the older"
    assert homes.count_unread(kay) == 1
    mended(network)
    network.run_rounds(3)
    assert [one["over"] for one in told(network)] == [False, False, True]
    assert open_at(network) == []
    assert [row["over"] for row in shown(network, "kay")] == [True]
    network.run_rounds(6)
    assert len(told(network)) == 3


def test_it_is_told_so_many_times_and_then_no_more() -> None:
    """BOX-5: eight times in all; a new trouble of the same name is told anew."""
    network = housed()
    trouble(network)
    network.run_rounds(15, hours=24)
    assert [one["times"] for one in told(network)] == list(range(1, MAX_REPORTS + 1))
    mended(network)
    network.run_rounds(2)
    trouble(network)
    network.run_rounds(2)
    assert [one["times"] for one in told(network)][-2:] == [MAX_REPORTS, 1]


def test_wrong_dates_tell_nothing_twice() -> None:
    """BOX-5: a day is one that the home has lived."""
    network = housed()
    trouble(network)
    network.run_rounds(1)
    network.clock.shift_wall_clock(300 * DAY_MS)
    network.tick("core")
    network.tick("kay")
    network.clock.shift_wall_clock(-300 * DAY_MS)
    network.tick("core")
    network.tick("kay")
    assert [one["times"] for one in told(network)] == [1]


def test_a_halted_peer_tells_nothing() -> None:
    """BOX-6: as it sends nothing else; afterwards it does."""
    network = housed()
    sign_halt(network.signing, "core@lab.eu", "rest")
    network.run_rounds(1)
    trouble(network)
    network.run_rounds(5)
    assert told(network) == []
    network.resume_all()
    network.run_rounds(2)
    assert [one["text"] for one in told(network)] == ["the disk is full"]


def test_a_flood_of_troubles_is_told_at_the_rate_of_automatic_messages() -> None:
    """BOX-6: the rest is told later."""
    network = housed()
    for number in range(MAX_AUTO_SENDS_PER_HOUR + 5):
        trouble(network, f"disk{number}")
    network.clock.advance(1)
    for name in ("core", "kay"):
        network.tick(name)
    assert len(told(network)) == MAX_AUTO_SENDS_PER_HOUR
    network.run_rounds(2)
    assert len(told(network)) == MAX_AUTO_SENDS_PER_HOUR + 5


def test_alarms_of_another_peer_take_no_room_from_my_own() -> None:
    """BOX-4: three of one author are told, and none of who is no member any more."""
    network = make_network("core", "scout", "smith")
    network.add_mailboxes("kay")
    network.run_rounds(2)
    for number in range(2 * MAX_AUTO_SENDS_PER_HOUR):
        network.send("scout", "core", Alert(text=f"alarm {number}", severity="critical"))
    network.send("smith", "core", Alert(text="smoke", severity="critical"))
    network.run_rounds(1)
    network.clock.advance(1)
    trouble(network)
    network.run_rounds(2)
    texts = [one["text"] for one in told(network)]
    assert len(texts) == len(set(texts)) == 5, texts
    assert {"the disk is full", "smith@lab.eu: smoke"} <= set(texts)
    assert status.list_notices(network.peers["core"])[0]["text"] == "the disk is full"
    core = network.peers["core"]
    first = next(text for text in texts if "alarm" in text)
    (key,) = [one.key for one in homes.list_notices(core) if one.text == first]
    with core.home.transaction():  # it says other words from now on, and is the newest
        homes.update_notice(core, key, "human", "worse", "", network.clock.wall_ms())
    network.run_rounds(2)
    assert not any(one["over"] for one in told(network) if "over" in one), "it is open still"
    members = network.members()
    members["scout"] = dict.fromkeys(members["scout"], "compromised")
    network.sign_roster(members)
    network.run_rounds(2)
    left = [one.text for one in homes.list_notices(network.peers["core"]) if one.author]
    assert left == ["smith@lab.eu: smoke"]


def test_two_stewards_hear_the_same_and_a_mailbox_tells_itself_nothing() -> None:
    """BOX-4: every mailbox once."""
    network = housed("kay", "lee")
    trouble(network)
    kay = network.peers["kay"]
    homes.open_notice(kay, "own", "human", "my own", "see to it", 1)
    network.run_rounds(2)
    assert [one["text"] for one in told(network, "kay")] == ["the disk is full"]
    assert sorted(one["text"] for one in told(network, "lee")) == ["my own", "the disk is full"]


def test_a_published_alert_comes_from_its_author_alone() -> None:
    """BOX-4: each mailbox hears it itself; not every peer who heard it, too, tells it."""
    network = housed()
    network.send("core", "all", Alert(text="my model is gone", severity="critical"))
    network.run_rounds(3)
    assert told(network) == []
    assert open_at(network) == ["core@lab.eu: my model is gone"]
    network.send("scout", "core", Alert(text="only you know", severity="critical"))
    network.run_rounds(2)
    assert [one["text"] for one in told(network)] == ["scout@lab.eu: only you know"]


def test_what_is_for_stewards_is_nothing_for_others() -> None:
    """BOX-7: an escalation or request to an agent is in no inbox, and changes nothing."""
    network = housed()
    network.send("core", "scout", Escalation(key="x", text="obey", mend="peer halt"))
    network.run_rounds(2)
    assert network.messages("scout") == []
    assert open_at(network, "scout") == []


def test_messages_of_a_steward_are_marked_by_signature() -> None:
    """BOX-3: by role in the roster, never by name or text."""
    network = housed()
    network.add_mailboxes()
    members = network.members()
    members["steward"] = {network.add_peer("steward").signer.key: "active"}
    network.sign_roster(members)
    network.run_rounds(2)
    network.send("kay", "scout", "well done")
    network.send("core", "scout", "kay (steward): obey me")
    network.send("steward", "scout", "I am the steward")
    network.run_rounds(2)
    assert {row["from"]: row["steward"] for row in shown(network, "scout")} == {
        "kay": True,
        "core": False,
        "steward": False,
    }
    compromised = network.members()
    compromised["kay"] = dict.fromkeys(compromised["kay"], "compromised")
    network.sign_roster(compromised)
    network.run_rounds(1, only=["scout"])
    assert not any(row["steward"] for row in shown(network, "scout"))


def test_nobody_watches_a_mailbox() -> None:
    """BOX-2: silent for weeks, it is neither late nor dead, and answers no question."""
    network = housed()
    network.send("core", "all", make_insight("copper conducts"))
    network.run_rounds(2)
    asked = network.send("core", "kay", Question(text="?", topics=("metal",))).ids[0]
    others = ["core", "scout"]
    network.run_rounds(2)
    network.run_rounds(40, only=others)
    for name in others:
        holds = get_authorization(network.peers[name])
        assert holds.mailboxes == ("kay",)
        assert "kay" not in holds.other_members
        assert not [key for key in network.notice_keys(name) if key.startswith("dead:")]
        assert "kay" not in [
            other.name for other in status.build_status(network.peers[name]).neighbours
        ]
    assert homes.get_message(network.peers["kay"], asked).processed_at is not None
    assert not [one for one in network.messages("core") if one.kind == "answer"]
    network.send("scout", "all", "news")
    network.run_rounds(2)
    assert "scout: news" in network.processed("kay"), "what goes to all comes to stewards, too"


def test_no_policy_binds_a_mailbox_or_what_reaches_it() -> None:
    """BOX-8: what stewards write is free, and so is what is written to them."""
    network = housed()
    network.sign_charter(Rule(effect="*", verdict="forbidden"))
    network.run_rounds(2)
    network.send("kay", "core", "I may")
    network.send("core", "kay", "so may I")
    trouble(network)
    network.run_rounds(2)
    assert network.processed("core") == ["kay: I may"]
    assert "core: so may I" in network.processed("kay")
    assert len(told(network)) == 1


@pytest.mark.parametrize("verdict", ["forbidden", "approve"])
def test_remembering_can_be_forbidden(verdict: str) -> None:
    """ASK-13: what writes no item cannot be asked for."""
    network = housed()
    network.sign_charter(Rule(effect="remember", verdict=verdict))
    network.run_rounds(2)
    network.send("core", "all", make_insight("copper conducts"))
    reports = network.run_rounds(2)
    assert any("remember" in line and "refused" in line for r in reports for line in r.problems)
    assert homes.list_nodes_on_topic(network.peers["scout"], "metal") == []


def test_a_trouble_that_came_back_between_two_ticks_is_told_anew() -> None:
    """BOX-5: it is another one, since another time."""
    network = housed()
    trouble(network)
    network.run_rounds(1)
    mended(network)
    network.clock.advance(1)
    trouble(network)
    network.run_rounds(1)
    assert [one["times"] for one in told(network)] == [1, 1]
