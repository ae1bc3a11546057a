"""Tests for messages with a time to live, and for the problems about undelivered messages."""

from __future__ import annotations

import pytest

from peer.kernel.base.local_peer import DEFAULT_TTL_MS
from peer.kernel.mail.mailbox import Mailbox
from peer.kernel.mail.pending import list_pending_messages
from peer.kernel.tick import retention
from soma_protocol import DAY_MS, HOUR_MS, canonical
from soma_protocol.limits import stream_pages_unreceipted_max
from tests.support import homes
from tests.support.network import Network, fail_always, make_network

ONLINE_PEERS = ["core", "smith"]


def make_three_peers() -> Network:
    """Return a network of core, smith and scout, the recipient that the tests keep offline."""
    return make_network("core", "scout", "smith")


def run_hours(network: Network, times: int, each: float = 1) -> None:
    network.run_rounds(times, hours=each, only=ONLINE_PEERS)


def list_outbox_states(network: Network) -> list[tuple[str, str]]:
    core = network.peers["core"]
    return [(row.text, row.state) for row in list_pending_messages(core)]


def test_default_message_ttl_is_the_same_in_days_and_in_milliseconds() -> None:
    assert retention.DEFAULT_TTL_DAYS * DAY_MS == DEFAULT_TTL_MS


@pytest.mark.integration
def test_message_is_withdrawn_in_first_tick_after_its_ttl_and_sender_is_notified() -> None:
    """AGE-8."""
    network = make_three_peers()
    network.send("core", "scout", "for twelve hours", expires_ms=12 * HOUR_MS)
    run_hours(network, 11)
    assert network.list_files("peers/scout/inbox") != []
    run_hours(network, 2)
    assert network.list_files("peers/scout/inbox") == []
    assert list_outbox_states(network) == [("for twelve hours", "expired")]
    assert network.problem_keys("core").count("expired_messages:scout@lab.eu") == 1
    network.run_rounds(3)
    assert network.processed("scout") == []
    network.send("core", "scout", "in time")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: in time"]
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


@pytest.mark.integration
def test_message_received_before_its_ttl_never_expires() -> None:
    """AGE-8."""
    network = make_three_peers()
    network.send("core", "scout", "quick", expires_ms=30 * HOUR_MS)
    network.run_rounds(3)
    run_hours(network, 60)
    assert network.processed("scout") == ["core: quick"]
    assert (list_outbox_states(network), network.problem_keys("core")) == ([], ["dead_peer:scout"])


@pytest.mark.parametrize("reboot", [False, True])
def test_wall_clock_jump_does_not_expire_message_with_ttl(reboot: bool) -> None:
    """The time to live uses the home's age, which grows by at most a week across a reboot.

    See AGE-1, AGE-8.
    """
    network = make_three_peers()
    network.send("core", "scout", "for ten days", expires_ms=10 * DAY_MS)
    run_hours(network, 1)
    if reboot:
        network.clock.reboot()
    network.clock.shift_wall_clock(3_650 * DAY_MS)
    for _ in range(3):
        network.tick("core")
    assert network.list_files("peers/scout/inbox") != []
    network.run_rounds(2)
    assert network.processed("scout") == ["core: for ten days"]


def test_recipient_processes_message_whose_expiry_time_has_passed() -> None:
    """AGE-9."""
    network = make_three_peers()
    network.send("core", "scout", "stale?", expires_ms=HOUR_MS)
    network.clock.shift_wall_clock(400 * DAY_MS)
    network.tick("scout")
    assert network.processed("scout") == ["core: stale?"]
    scout = network.peers["scout"]
    (row,) = Mailbox(scout.home, scout.identity).to_messages(network.messages("scout"))
    fields = canonical.decode(network.messages("scout")[0].data)
    assert fields["expires"] == fields["at"] + HOUR_MS
    assert row.expires is not None
    assert row.expires > row.at


def test_ttl_starts_when_message_is_sent_not_at_previous_tick() -> None:
    """AGE-8."""
    network = make_three_peers()
    network.clock.advance(5 * DAY_MS)
    network.send("core", "scout", "for a day", expires_ms=DAY_MS)
    network.tick("core")
    network.clock.advance(DAY_MS - HOUR_MS)
    network.tick("core")
    assert list_outbox_states(network) == [("for a day", "delivered")]
    network.clock.advance(2 * HOUR_MS)
    network.tick("core")
    assert list_outbox_states(network) == [("for a day", "expired")]


@pytest.mark.integration
def test_page_expires_only_when_its_longest_lived_item_does() -> None:
    """AGE-8."""
    network = make_three_peers()
    for number in range(stream_pages_unreceipted_max):
        network.send("core", "scout", f"first {number}", expires_ms=HOUR_MS)
    network.send("core", "scout", "short", expires_ms=10 * HOUR_MS)
    network.send("core", "scout", "usual")
    assert network.count_queued_items("core", "scout") == 2
    run_hours(network, 3)
    assert network.count_open_pages("core", "scout") == 1
    run_hours(network, 10)
    assert {state for text, state in list_outbox_states(network) if text in ("short", "usual")} == {
        "delivered"
    }
    network.run_rounds(31, hours=24, only=ONLINE_PEERS)
    assert {state for _, state in list_outbox_states(network)} == {"expired"}
    network.send("core", "scout", "after")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: after"]


def test_message_still_queued_behind_unacknowledged_ones_expires_at_its_ttl() -> None:
    """AGE-8."""
    network = make_three_peers()
    for number in range(stream_pages_unreceipted_max + 1):
        network.send("core", "scout", f"{number}", expires_ms=(number + 1) * HOUR_MS * 2)
    run_hours(network, 1)
    core = network.peers["core"]
    assert network.count_queued_items("core", "scout") == 1
    (last,) = [item for item in homes.list_written(core) if item.is_waiting]
    homes.make_overdue(core, last.id)
    network.tick("core")
    assert (str(stream_pages_unreceipted_max), "expired") in list_outbox_states(network)


@pytest.mark.integration
def test_ttl_longer_than_default_extends_delivery_and_page_retention() -> None:
    """AGE-8."""
    network = make_three_peers()
    network.send("core", "scout", "for ninety days", expires_ms=90 * DAY_MS)
    network.run_rounds(80, hours=24, only=ONLINE_PEERS)
    assert network.list_files("peers/scout/inbox") != []
    network.run_rounds(2, hours=24)
    assert network.processed("scout") == ["core: for ninety days"]
    network.run_rounds(20, hours=24)
    core = network.peers["core"]
    assert [page.seq for page in homes.list_pages(core, "scout@lab.eu")] == [1]
    network.run_rounds(25, hours=24)
    assert homes.list_pages(core, "scout@lab.eu") == []


@pytest.mark.integration
def test_sender_is_notified_after_a_week_undelivered_and_again_on_expiry() -> None:
    """AGE-10."""
    network = make_three_peers()
    network.send("core", "scout", "one")
    network.run_rounds(6, hours=24, only=ONLINE_PEERS)
    assert network.problem_keys("core") == ["dead_peer:scout"]
    network.run_rounds(3, hours=24, only=ONLINE_PEERS)
    assert "undelivered_messages:scout@lab.eu" in network.problem_keys("core")
    network.run_rounds(24, hours=24, only=ONLINE_PEERS)
    keys = network.problem_keys("core")
    assert (
        "expired_messages:scout@lab.eu" in keys,
        "undelivered_messages:scout@lab.eu" in keys,
    ) == (True, False)
    network.send("core", "scout", "two")
    network.run_rounds(9, hours=24, only=ONLINE_PEERS)
    assert "undelivered_messages:scout@lab.eu" in network.problem_keys("core")
    network.run_rounds(3, hours=24)
    assert "undelivered_messages:scout@lab.eu" not in network.problem_keys("core")


def test_expiry_problem_counts_all_expired_messages_to_recipient() -> None:
    """AGE-10."""
    network = make_three_peers()
    network.send("core", "scout", "one", expires_ms=HOUR_MS)
    run_hours(network, 2)
    network.send("core", "scout", "two", expires_ms=HOUR_MS)
    run_hours(network, 2)
    (problem,) = [
        entry for entry in homes.list_problems(network.peers["core"]) if entry.key.startswith("exp")
    ]
    assert str(problem.text).startswith("2 messages to scout expired")


def test_expiry_is_postponed_if_page_cannot_be_removed_from_shared_folder() -> None:
    """AGE-8."""
    network = make_three_peers()
    network.send("core", "scout", "one", expires_ms=HOUR_MS)
    (path,) = network.list_files("peers/scout/inbox")
    network.clock.advance(2 * HOUR_MS)
    report = network.tick("core", fail_always("unavailable", "remove", path))
    assert any("cannot remove expired messages" in line for line in report.problems)
    assert list_outbox_states(network) == [("one", "delivered")]
    network.tick("core")
    assert list_outbox_states(network) == [("one", "expired")]
    assert network.list_files("peers/scout/inbox") == []


def test_expired_message_between_two_live_ones_does_not_block_the_later_one() -> None:
    """AGE-5."""
    network = make_three_peers()
    network.send("core", "scout", "usual, the first")
    network.send("core", "scout", "for an hour", expires_ms=HOUR_MS)
    run_hours(network, 3)
    network.send("core", "scout", "usual, the third")
    network.run_rounds(4, hours=1)
    assert network.processed("scout") == ["core: usual, the first", "core: usual, the third"]
    assert network.count_open_pages("core", "scout") == 0


@pytest.mark.integration
@pytest.mark.parametrize("days", [3, 25])
def test_acknowledged_message_is_resent_after_its_ttl_if_recipient_restores_backup(
    days: int,
) -> None:
    """AGE-8, AGE-6."""
    network = make_network()
    backup = network.backup("scout")
    network.send("core", "scout", "quick", expires_ms=6 * HOUR_MS)
    network.run_rounds(3, hours=1)
    network.run_rounds(days, hours=24)
    assert network.processed("scout") == ["core: quick"]
    network.restart("scout", backup)
    network.repair("scout")
    network.tick("scout")
    network.run_rounds(10, hours=24, only=["core"])
    assert "expired_messages:scout@lab.eu" not in network.problem_keys("core")
    network.run_rounds(4)
    assert network.processed("scout") == ["core: quick"]
    assert network.count_open_pages("core", "scout") == 0
    network.run_rounds(60, hours=24)
    assert network.list_files("peers/scout/inbox") == []
    assert network.record_round_writes() == []
