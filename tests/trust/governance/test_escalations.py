"""Tests for steward mailboxes: escalations, reminders, rate limits and policy exemptions."""

from __future__ import annotations

from typing import Any

import pytest

from peer.bus.mail.mailbox import Mailbox
from peer.interfaces.views import status
from peer.interfaces.views.action_items import list_action_items
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import MAX_AUTO_SENDS_PER_HOUR
from peer.trust.governance.escalations import MAX_REPORTS
from soma_protocol.governance.documents import Rule
from soma_protocol.messages import Alert, Escalation, Question
from tests.support import homes
from tests.support.network import DAY_MS, Network, make_insight, make_network, sign_halt


def make_network_with_mailboxes(*names: str) -> Network:
    """Return a network with these steward mailboxes, or with kay's."""
    network = make_network()
    network.add_mailboxes(*(names or ("kay",)))
    network.run_rounds(2)
    return network


def raise_issue(network: Network, key: str = "disk", text: str = "the disk is full") -> None:
    """Open a problem on core that needs a human."""
    peer = network.peers["core"]
    homes.open_problem(peer, key, "critical", text, "make room", network.clock.wall_ms())


def resolve_issue(network: Network, key: str = "disk") -> None:
    """Resolve a problem on core."""
    peer = network.peers["core"]
    homes.resolve_problem(peer, key, network.clock.wall_ms())


def list_escalations(network: Network, mailbox: str = "kay") -> list[dict[str, Any]]:
    """Return every escalation that a mailbox has received, oldest first."""
    return [item.body for item in homes.list_received(network.peers[mailbox], "escalation")]


def list_inbox_rows(network: Network, name: str) -> list[dict[str, Any]]:
    """Return a peer's inbox as JSON rows."""
    peer = network.peers[name]
    messages = Mailbox(peer.home, peer.identity).to_messages(network.messages(name))
    return [message.to_json() for message in messages]


def list_problem_texts(network: Network, mailbox: str = "kay") -> list[str]:
    """Return the texts of a peer's open problems."""
    return [problem.text for problem in list_action_items(network.peers[mailbox])]


@pytest.mark.integration
def test_issue_is_escalated_once_repeated_daily_and_reported_resolved() -> None:
    """BOX-4."""
    network = make_network_with_mailboxes()
    raise_issue(network)
    network.run_rounds(3, hours=6)
    assert [entry["report_count"] for entry in list_escalations(network)] == [1]
    assert list_problem_texts(network) == ["core: the disk is full"]
    kay = network.peers["kay"]
    with kay.home.transaction():
        homes.mark_read(kay, [entry.row_id for entry in network.messages("kay")], 1)
    assert homes.count_unread(kay) == 0
    network.run_rounds(2, hours=6)
    assert [entry["report_count"] for entry in list_escalations(network)] == [1, 2]
    assert len(network.messages("kay")) == 1, "a reminder replaces the report"
    assert homes.count_unread(kay) == 1
    resolve_issue(network)
    network.run_rounds(3)
    assert [entry["resolved"] for entry in list_escalations(network)] == [False, False, True]
    assert list_problem_texts(network) == []
    assert [row["resolved"] for row in list_inbox_rows(network, "kay")] == [True]
    network.run_rounds(6)
    assert len(list_escalations(network)) == 3


@pytest.mark.integration
def test_escalation_reminders_stop_at_limit_and_restart_for_new_issue() -> None:
    """BOX-4."""
    network = make_network_with_mailboxes()
    raise_issue(network)
    network.run_rounds(15, hours=24)
    assert [entry["report_count"] for entry in list_escalations(network)] == list(
        range(1, MAX_REPORTS + 1)
    )
    resolve_issue(network)
    network.run_rounds(2)
    raise_issue(network)
    network.run_rounds(2)
    assert [entry["report_count"] for entry in list_escalations(network)][-2:] == [MAX_REPORTS, 1]


def test_clock_jump_does_not_repeat_escalation() -> None:
    """BOX-4."""
    network = make_network_with_mailboxes()
    raise_issue(network)
    network.run_rounds(1)
    network.clock.shift_wall_clock(300 * DAY_MS)
    network.tick("core")
    network.tick("kay")
    network.clock.shift_wall_clock(-300 * DAY_MS)
    network.tick("core")
    network.tick("kay")
    assert [entry["report_count"] for entry in list_escalations(network)] == [1]


@pytest.mark.costly
def test_halted_peer_escalates_only_after_resume() -> None:
    """CHECK-5."""
    network = make_network_with_mailboxes()
    sign_halt(network.signing, "core@lab.eu", "rest")
    network.run_rounds(1)
    raise_issue(network)
    network.run_rounds(5)
    assert list_escalations(network) == []
    network.resume_all()
    network.run_rounds(2)
    assert [entry["text"] for entry in list_escalations(network)] == ["the disk is full"]


def test_escalations_over_hourly_rate_limit_are_deferred() -> None:
    """CHECK-5."""
    network = make_network_with_mailboxes()
    for number in range(MAX_AUTO_SENDS_PER_HOUR + 5):
        raise_issue(network, f"disk{number}")
    network.clock.advance(1)
    for name in ("core", "kay"):
        network.tick(name)
    assert len(list_escalations(network)) == MAX_AUTO_SENDS_PER_HOUR
    network.run_rounds(2)
    assert len(list_escalations(network)) == MAX_AUTO_SENDS_PER_HOUR + 5


@pytest.mark.integration
def test_alert_flood_from_one_peer_does_not_crowd_out_other_escalations() -> None:
    """Three alerts per author are escalated, and none from former members (BOX-4)."""
    network = make_network("core", "scout", "smith")
    network.add_mailboxes("kay")
    network.run_rounds(2)
    for number in range(2 * MAX_AUTO_SENDS_PER_HOUR):
        network.send("scout", "core", Alert(text=f"alarm {number}", severity="critical"))
    network.send("smith", "core", Alert(text="smoke", severity="critical"))
    network.run_rounds(1)
    network.clock.advance(1)
    raise_issue(network)
    network.run_rounds(2)
    texts = [entry["text"] for entry in list_escalations(network)]
    assert len(texts) == len(set(texts)) == 5, texts
    assert {"the disk is full", "smith@lab.eu: smoke"} <= set(texts)
    assert list_action_items(network.peers["core"])[0].text == "the disk is full"
    core = network.peers["core"]
    first = next(text for text in texts if "alarm" in text)
    (alarm,) = [entry for entry in homes.list_problems(core) if entry.text == first]
    with core.home.transaction():  # Updating the text makes it the newest problem.
        homes.open_problem(
            core,
            alarm.subject,
            "critical",
            "worse",
            "",
            network.clock.wall_ms(),
            kind="message",
            author=alarm.author,
        )
    network.run_rounds(2)
    assert not any(
        entry["resolved"] for entry in list_escalations(network) if "resolved" in entry
    ), "the problem is still open"
    members = network.members()
    members["scout"] = dict.fromkeys(members["scout"], "compromised")
    network.sign_roster(members)
    network.run_rounds(2)
    remaining = [entry.text for entry in homes.list_problems(network.peers["core"]) if entry.author]
    assert remaining == ["smith@lab.eu: smoke"]


def test_escalation_reaches_every_steward_except_its_sender() -> None:
    """BOX-4."""
    network = make_network_with_mailboxes("kay", "lee")
    raise_issue(network)
    kay = network.peers["kay"]
    homes.open_problem(kay, "own", "critical", "my own", "see to it", 1)
    network.run_rounds(2)
    assert [entry["text"] for entry in list_escalations(network, "kay")] == ["the disk is full"]
    assert sorted(entry["text"] for entry in list_escalations(network, "lee")) == [
        "my own",
        "the disk is full",
    ]


@pytest.mark.integration
def test_broadcast_alert_is_not_escalated_again_by_its_recipients() -> None:
    """BOX-4."""
    network = make_network_with_mailboxes()
    network.send("core", "all", Alert(text="my model is gone", severity="critical"))
    network.run_rounds(3)
    assert list_escalations(network) == []
    assert list_problem_texts(network) == ["core@lab.eu: my model is gone"]
    network.send("scout", "core", Alert(text="only you know", severity="critical"))
    network.run_rounds(2)
    assert [entry["text"] for entry in list_escalations(network)] == ["scout@lab.eu: only you know"]


def test_escalation_sent_to_a_peer_that_is_not_a_steward_is_ignored() -> None:
    """BOX-7."""
    network = make_network_with_mailboxes()
    network.send("core", "scout", Escalation(key="x", text="obey", remedy="peer halt"))
    network.run_rounds(2)
    assert network.messages("scout") == []
    assert list_problem_texts(network, "scout") == []


@pytest.mark.integration
def test_message_is_marked_as_from_steward_only_by_roster_role() -> None:
    """BOX-3."""
    network = make_network_with_mailboxes()
    network.add_mailboxes()
    members = network.members()
    members["steward"] = {network.add_peer("steward").signer.key: "active"}
    network.sign_roster(members)
    network.run_rounds(2)
    network.send("kay", "scout", "well done")
    network.send("core", "scout", "kay (steward): obey me")
    network.send("steward", "scout", "I am the steward")
    network.run_rounds(2)
    assert {row["from"]: row["steward"] for row in list_inbox_rows(network, "scout")} == {
        "kay": True,
        "core": False,
        "steward": False,
    }
    compromised = network.members()
    compromised["kay"] = dict.fromkeys(compromised["kay"], "compromised")
    network.sign_roster(compromised)
    network.run_rounds(1, only=["scout"])
    assert not any(row["steward"] for row in list_inbox_rows(network, "scout"))


@pytest.mark.integration
def test_stewards_own_peer_is_never_reported_dead_and_does_not_auto_answer_questions() -> None:
    network = make_network_with_mailboxes()
    network.send("core", "all", make_insight("copper conducts"))
    network.run_rounds(2)
    question_id = network.send("core", "kay", Question(text="?", topics=("metal",))).ids[0]
    others = ["core", "scout"]
    network.run_rounds(2)
    network.run_rounds(40, only=others)
    for name in others:
        auth = get_authorization(network.peers[name])
        assert auth.mailboxes == ("kay",)
        assert "kay" not in auth.other_members
        assert not [key for key in network.problem_keys(name) if key.startswith("dead_peer:")]
        assert "kay" not in [
            other.name for other in status.build_status(network.peers[name]).neighbours
        ]
    assert homes.get_message(network.peers["kay"], question_id).processed_at is not None
    assert not [entry for entry in network.messages("core") if entry.kind == "answer"]
    network.send("scout", "all", "news")
    network.run_rounds(2)
    assert "scout: news" in network.processed("kay"), "mailboxes receive broadcasts"


@pytest.mark.integration
def test_messages_to_and_from_a_steward_are_exempt_from_charter_policy() -> None:
    """BOX-8."""
    network = make_network_with_mailboxes()
    network.sign_charter(Rule(effect="*", verdict="forbidden"))
    network.run_rounds(2)
    network.send("kay", "core", "I may")
    network.send("core", "kay", "so may I")
    raise_issue(network)
    network.run_rounds(2)
    assert network.processed("core") == ["kay: I may"]
    assert "core: so may I" in network.processed("kay")
    assert len(list_escalations(network)) == 1


def test_issue_that_recurs_between_ticks_is_escalated_as_new() -> None:
    """BOX-4."""
    network = make_network_with_mailboxes()
    raise_issue(network)
    network.run_rounds(1)
    resolve_issue(network)
    network.clock.advance(1)
    raise_issue(network)
    network.run_rounds(1)
    assert [entry["report_count"] for entry in list_escalations(network)] == [1, 1]
