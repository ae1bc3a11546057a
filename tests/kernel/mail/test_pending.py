"""Tests for the explanations of why a sent message is still unacknowledged."""

from __future__ import annotations

import pytest

from peer.kernel.mail.attachments import AttachmentSource
from peer.kernel.mail.pending import list_pending_messages
from peer.kernel.storage import state_keys
from peer.service.ticks.runner import run_monitored_tick
from peer.trust.stewards.halts import sign_halt
from soma_protocol import HOUR_MS, limits
from soma_protocol.errors import ShareUnavailableError
from tests.support import homes
from tests.support.faulty_share import Fault
from tests.support.network import CLUSTER, FIVE_PEERS, Network


@pytest.fixture
def network() -> Network:
    network = Network(FIVE_PEERS)
    network.run_rounds(2)
    return network


def list_reasons(network: Network) -> list[str]:
    rows = list_pending_messages(network.peers["core"])
    assert all(row.details["explanation"] and row.details["next_step"] for row in rows)
    return [row.details["reason"] for row in rows]


@pytest.mark.integration
def test_delivered_message_is_reported_as_waiting_for_recipients_next_tick(
    network: Network,
) -> None:
    network.send("core", "librarian", "one")
    (row,) = list_pending_messages(network.peers["core"])
    assert row.details["reason"] == "in-transit"
    assert row.state == "delivered"
    assert "librarian" in row.details["explanation"]
    assert "2026-" in row.details["next_step"]
    network.run_rounds(2)
    assert list_reasons(network) == []


@pytest.mark.integration
def test_pending_messages_are_listed_oldest_first_across_recipients(network: Network) -> None:
    network.send("core", "librarian", "one")
    network.send("core", "scout", "two")
    network.send("core", "librarian", "three")
    assert [row.text for row in list_pending_messages(network.peers["core"])] == [
        "one",
        "two",
        "three",
    ]


def test_message_queued_during_outage_reports_last_tick_error(network: Network) -> None:
    network.send("core", "librarian", "one", Fault(name="unavailable", times=-1))
    assert list_reasons(network) == ["queued"]
    outage = Fault(name="unavailable", times=-1)
    with pytest.raises(ShareUnavailableError), network.inject_faults("core", outage):
        run_monitored_tick(network.peers["core"])
    (row,) = list_pending_messages(network.peers["core"])
    assert (row.details["reason"], row.state) == ("share", "queued")
    assert "the last tick failed: " in row.details["explanation"]
    run_monitored_tick(network.peers["core"])
    assert list_reasons(network) == ["in-transit"]


@pytest.mark.integration
def test_pending_message_reports_that_too_many_earlier_ones_are_unacknowledged(
    network: Network,
) -> None:
    window_size = limits.stream_pages_unreceipted_max
    for number in range(window_size + 3):
        network.send("core", "librarian", f"message {number}")
    network.tick("core")
    assert list_reasons(network) == ["in-transit"] * window_size + ["window"] * 3
    assert (
        f" {window_size} "
        in list_pending_messages(network.peers["core"])[-1].details["explanation"]
    )
    network.run_rounds(3)
    assert list_reasons(network) == []


def test_message_to_overdue_recipient_reports_its_last_sync_time(network: Network) -> None:
    network.send("core", "librarian", "one")
    for _ in range(4):
        network.run_rounds(only=[name for name in FIVE_PEERS if name != "librarian"])
    (row,) = list_pending_messages(network.peers["core"])
    assert row.details["reason"] == "silent"
    assert "librarian" in row.details["explanation"]
    assert "2026-" in row.details["explanation"]


def test_pending_message_reports_that_recipient_has_never_sent_a_heartbeat(
    network: Network,
) -> None:
    signer = network.add_peer("newcomer").signer
    network.sign_roster(network.members() | {"newcomer": {signer.key: "active"}})
    network.tick("core")
    network.send("core", "newcomer", "welcome")
    assert list_reasons(network) == ["never-synced"]


def test_message_unconfirmed_after_recipients_tick_reports_no_receipt(network: Network) -> None:
    network.send("core", "librarian", "one")
    page = next(path for path in network.list_files("peers/librarian/inbox") if "core" in path)
    network.memory.remove(page)
    network.run_rounds(only=["librarian"])
    network.clock.advance(HOUR_MS)
    # The sender reads the recipient's heartbeat, but no receipt.
    network.tick(
        "core", Fault(name="unavailable", op="read", path="peers/librarian/receipts/*", times=-1)
    )
    assert list_reasons(network) == ["no-receipt"]


def test_message_with_attachment_reports_pending_download_or_lost_file(network: Network) -> None:
    files = [AttachmentSource("a", lambda: [b"a file"])]
    network.send("core", "librarian", "one", files=files)
    assert list_reasons(network) == ["in-transit"]
    network.run_rounds(2, only=["librarian", "core"])
    assert list_reasons(network) == []
    network.send("core", "librarian", "two", files=[AttachmentSource("b", lambda: [b"another"])])
    (blob,) = network.list_files("peers/core/blobs")
    network.memory.remove(blob)
    network.run_rounds(only=["librarian"])
    network.clock.advance(HOUR_MS)
    network.tick("core", Fault(name="unavailable", op="place_file", times=-1))
    assert list_reasons(network) == ["fetching"]
    core = network.peers["core"]
    core.blobs.delete(blob.rpartition("/")[2])
    assert list_reasons(network) == ["attachment-lost"]


def test_invalid_receipt_is_reported_as_cause_of_pending_message(network: Network) -> None:
    network.send("core", "librarian", "one")
    network.run_rounds(1, only=["librarian"])
    network.files.write(f"peers/librarian/receipts/{network.cluster}/core.json", b"{}")
    network.run_rounds(1, only=["core"])
    (row,) = list_pending_messages(network.peers["core"])
    assert row.details["reason"] == "no-receipt"
    assert "peer message quarantine list" in row.details["next_step"]


def test_message_to_unwritable_inbox_reports_that_recipient_must_pull(network: Network) -> None:
    denied = Fault(name="denied", op="place", path="peers/librarian/inbox/*", times=-1)
    network.send("core", "librarian", "one", denied)
    (row,) = list_pending_messages(network.peers["core"])
    assert (row.details["reason"], row.state) == ("pull", "delivered")


def test_pending_message_reports_why_delivery_to_its_recipient_was_stopped(
    network: Network,
) -> None:
    network.send("core", "librarian", "one")
    core = network.peers["core"]
    with core.home.transaction():
        homes.stop_stream(core, f"librarian@{CLUSTER}", "it claims page 9")
    (row,) = list_pending_messages(core)
    assert row.details["reason"] == "stopped"
    assert "it claims page 9" in row.details["explanation"]


def test_pending_message_reports_halt_of_recipient_or_sender(network: Network) -> None:
    network.send("core", "librarian", "one")
    sign_halt(network.signing, f"librarian@{CLUSTER}", "disk check")
    network.tick(
        "core", Fault(name="unavailable", op="read", path="peers/librarian/receipts/*", times=-1)
    )
    assert list_reasons(network) == ["recipient-halted"]
    sign_halt(network.signing, f"core@{CLUSTER}", "disk check")
    network.tick("core")
    (row,) = list_pending_messages(network.peers["core"])
    assert row.details["reason"] == "halted"
    assert "disk check" in row.details["explanation"]


def test_pending_message_reports_that_sender_is_paused_has_left_or_moved(network: Network) -> None:
    network.send("core", "librarian", "one")
    for key, value, reason in (
        (state_keys.PAUSE_REASON, "heartbeat 9 is signed by my key", "paused"),
        (state_keys.HAS_LEFT, 1, "left"),
    ):
        homes.set_value(network.peers["core"], key, value)
        assert list_reasons(network) == [reason]


def test_pending_message_reports_that_recipient_is_no_longer_a_member(network: Network) -> None:
    network.send("core", "librarian", "one")
    members = network.members()
    members["librarian"] = dict.fromkeys(members["librarian"], "retired")
    network.sign_roster(members)
    network.tick("core")
    assert list_reasons(network) == ["not-a-member"]


@pytest.mark.integration
def test_expired_message_is_reported_with_cancel_command(network: Network) -> None:
    network.send("core", "librarian", "one")
    others = [name for name in FIVE_PEERS if name != "librarian"]
    for _ in range(34):
        network.run_rounds(hours=24, only=others)
    (row,) = list_pending_messages(network.peers["core"])
    assert (row.details["reason"], row.state) == ("expired", "expired")
    assert "peer message erase" in row.details["next_step"]
