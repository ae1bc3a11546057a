"""Why a message waits: every cause, told from the home of its writer."""

from __future__ import annotations

import pytest

from peer.mail.attachments import AttachmentSource
from peer.mail.pending import list_pending_messages
from peer.simulation.faulty_share import Fault
from peer.stewards.halts import sign_halt
from peer.tick.runner import run_monitored_tick
from soma_protocol import HOUR_MS, limits
from soma_protocol.errors import ShareUnavailableError
from tests.support import homes
from tests.support.network import CLUSTER, FIVE_PEERS, Network


@pytest.fixture
def network() -> Network:
    made = Network(FIVE_PEERS)
    made.run_rounds(2)
    return made


def reasons(network: Network) -> list[str]:
    rows = list_pending_messages(network.peers["core"])
    assert all(row.more["why"] and row.more["next"] for row in rows)
    return [row.more["reason"] for row in rows]


def test_a_message_on_its_way_waits_for_the_next_beat_of_its_reader(network: Network) -> None:
    network.send("core", "librarian", "one")
    (row,) = list_pending_messages(network.peers["core"])
    assert row.more["reason"] == "under-way"
    assert row.state == "delivered"
    assert "librarian has not synced since" in row.more["why"]
    assert "next tick is expected about 2026-" in row.more["next"]
    network.run_rounds(2)
    assert reasons(network) == []


def test_messages_are_told_oldest_first_for_all_readers(network: Network) -> None:
    network.send("core", "librarian", "one")
    network.send("core", "scout", "two")
    network.send("core", "librarian", "three")
    assert [row.text for row in list_pending_messages(network.peers["core"])] == [
        "one",
        "two",
        "three",
    ]


def test_what_a_broken_drive_holds_back_names_the_fault(network: Network) -> None:
    network.send("core", "librarian", "one", Fault(name="unavailable", times=-1))
    assert reasons(network) == ["queued"]
    away = Fault(name="unavailable", times=-1)
    with pytest.raises(ShareUnavailableError), network.inject_faults("core", away):
        run_monitored_tick(network.peers["core"])
    (row,) = list_pending_messages(network.peers["core"])
    assert (row.more["reason"], row.state) == ("share", "queued")
    assert "the last tick failed: " in row.more["why"]
    run_monitored_tick(network.peers["core"])
    assert reasons(network) == ["under-way"]


def test_what_is_beyond_the_window_waits_for_those_before(network: Network) -> None:
    most = limits.stream_pages_unreceipted_max
    for number in range(most + 3):
        network.send("core", "librarian", f"message {number}")
    network.tick("core")
    assert reasons(network) == ["under-way"] * most + ["window"] * 3
    assert (
        f"the {most} batches sent before it"
        in list_pending_messages(network.peers["core"])[-1].more["why"]
    )
    network.run_rounds(3)
    assert reasons(network) == []


def test_a_reader_who_is_silent_is_named_with_since_when(network: Network) -> None:
    network.send("core", "librarian", "one")
    for _ in range(4):
        network.run_rounds(only=[name for name in FIVE_PEERS if name != "librarian"])
    (row,) = list_pending_messages(network.peers["core"])
    assert row.more["reason"] == "silent"
    assert "librarian has not synced since 2026-" in row.more["why"]


def test_a_reader_never_heard_of_has_not_ticked(network: Network) -> None:
    signer = network.add_peer("newcomer").signer
    network.sign_roster(network.members() | {"newcomer": {signer.key: "active"}})
    network.tick("core")
    network.send("core", "newcomer", "welcome")
    assert reasons(network) == ["unheard"]


def test_a_reader_who_beats_and_does_not_receipt(network: Network) -> None:
    network.send("core", "librarian", "one")
    page = next(path for path in network.list_files("peers/librarian/inbox") if "core" in path)
    network.memory.remove(page)
    network.run_rounds(only=["librarian"])
    network.clock.advance(HOUR_MS)
    # The heartbeat of its reader is heard, and nothing covers the message.
    network.tick(
        "core", Fault(name="unavailable", op="read", path="peers/librarian/receipts/*", times=-1)
    )
    assert reasons(network) == ["no-receipt"]


def test_a_reader_who_fetches_its_files(network: Network) -> None:
    files = [AttachmentSource("a", lambda: [b"a file"])]
    network.send("core", "librarian", "one", files=files)
    assert reasons(network) == ["under-way"]
    network.run_rounds(2, only=["librarian", "core"])
    assert reasons(network) == []
    network.send("core", "librarian", "two", files=[AttachmentSource("b", lambda: [b"another"])])
    (blob,) = network.list_files("peers/core/blobs")
    network.memory.remove(blob)
    network.run_rounds(only=["librarian"])
    network.clock.advance(HOUR_MS)
    network.tick("core", Fault(name="unavailable", op="place_file", times=-1))
    assert reasons(network) == ["fetching"]
    core = network.peers["core"]
    core.blobs.delete(blob.rpartition("/")[2])
    assert reasons(network) == ["attachment-lost"]


def test_a_receipt_that_cannot_be_read_is_named(network: Network) -> None:
    network.send("core", "librarian", "one")
    network.run_rounds(1, only=["librarian"])
    network.memory.write(f"peers/librarian/receipts/{network.cluster}/core.json", b"{}")
    network.run_rounds(1, only=["core"])
    (row,) = list_pending_messages(network.peers["core"])
    assert "a receipt of librarian could not be used" in row.more["why"]


def test_an_inbox_that_cannot_be_written_is_fetched_from_mine(network: Network) -> None:
    denied = Fault(name="denied", op="place", path="peers/librarian/inbox/*", times=-1)
    network.send("core", "librarian", "one", denied)
    (row,) = list_pending_messages(network.peers["core"])
    assert (row.more["reason"], row.state) == ("pull", "delivered")


def test_a_stream_that_a_receipt_stopped_needs_a_human(network: Network) -> None:
    network.send("core", "librarian", "one")
    core = network.peers["core"]
    with core.home.transaction():
        homes.stop_stream(core, f"librarian@{CLUSTER}", "it claims page 9")
    (row,) = list_pending_messages(core)
    assert row.more["reason"] == "stopped"
    assert "it claims page 9" in row.more["why"]


def test_halts_of_either_side_are_told(network: Network) -> None:
    network.send("core", "librarian", "one")
    sign_halt(network.signing, f"librarian@{CLUSTER}", "disk check")
    network.tick(
        "core", Fault(name="unavailable", op="read", path="peers/librarian/receipts/*", times=-1)
    )
    assert reasons(network) == ["reader-halted"]
    sign_halt(network.signing, f"core@{CLUSTER}", "disk check")
    network.tick("core")
    (row,) = list_pending_messages(network.peers["core"])
    assert row.more["reason"] == "halted"
    assert "disk check" in row.more["why"]


def test_who_is_paused_sends_nothing(network: Network) -> None:
    network.send("core", "librarian", "one")
    for name, value, reason in (
        ("paused", "heartbeat 9 is signed by my key", "paused"),
        ("left", 1, "left"),
        ("moved", "epoch", "moved"),
    ):
        homes.set_value(network.peers["core"], name, value)
        assert reasons(network) == [reason]


def test_who_is_no_member_gets_nothing(network: Network) -> None:
    network.send("core", "librarian", "one")
    members = network.members()
    members["librarian"] = dict.fromkeys(members["librarian"], "retired")
    network.sign_roster(members)
    network.tick("core")
    assert reasons(network) == ["no-member"]


def test_an_expired_message_says_so_and_what_to_do(network: Network) -> None:
    network.send("core", "librarian", "one")
    others = [name for name in FIVE_PEERS if name != "librarian"]
    for _ in range(34):
        network.run_rounds(hours=24, only=others)
    (row,) = list_pending_messages(network.peers["core"])
    assert (row.more["reason"], row.state) == ("expired", "expired")
    assert "peer outbox cancel" in row.more["next"]
