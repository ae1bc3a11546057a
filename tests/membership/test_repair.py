"""Tests for restored backups, cloned peers and lost or corrupt homes.

Each must be detected before a sequence number is signed twice, and `peer member repair` must fix
it.
"""

from __future__ import annotations

import os
import random
import shutil
import sqlite3
from pathlib import Path
from typing import Any

import pytest

from peer.bus.mail.attachments import AttachmentSource
from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.save_attachments import save_attachments
from peer.bus.mail.send import send_items
from peer.home.lock import try_acquire
from peer.home.storage import create_home, paths
from peer.membership.repair import repair_home
from soma_protocol import canonical
from soma_protocol.errors import (
    HomeError,
    HumanNeededError,
    ShareDeniedError,
    ShareError,
    ShareFullError,
    ShareUnavailableError,
)
from soma_protocol.messages import Note
from soma_registry import layout
from tests.support import homes
from tests.support.faulty_share import Fault, FaultyShare
from tests.support.network import (
    CLUSTER,
    FolderNetwork,
    Killed,
    Network,
    deny_access,
    make_insight,
    make_network,
)

SEEDS = [
    pytest.param(seed, marks=[pytest.mark.slow] if seed else [])
    for seed in range(int(os.environ.get("CAMPAIGN_SEEDS", "12")))
]
STEPS = int(os.environ.get("CAMPAIGN_ROUNDS", "80"))


def _list_equivocation_witnesses(network: Network) -> list[str]:
    """Return the peers that have proof that a sequence number was signed twice."""
    return [name for name, peer in network.peers.items() if homes.list_proofs(peer, "equivocation")]


# Detection


def test_each_new_database_and_home_repair_gets_a_unique_epoch_id() -> None:
    """EPOCH-1."""
    epochs = {create_home(":memory:", bytes([number]).__mul__).state.epoch for number in range(5)}
    assert len(epochs) == 5
    assert {len(epoch) for epoch in epochs} == {26}
    network = make_network()
    first = network.read_heartbeat("core")["epoch"]
    network.repair("core")
    network.tick("core")
    assert network.read_heartbeat("core")["epoch"] != first
    assert network.read_heartbeat("core")["earlier_epochs"] == [first]
    network.repair("core")
    network.tick("core")
    assert first in network.read_heartbeat("core")["earlier_epochs"]
    assert len(network.read_heartbeat("core")["earlier_epochs"]) == 2


def test_peer_restored_from_backup_pauses_on_seeing_its_own_newer_heartbeat() -> None:
    """EPOCH-2."""
    network = make_network()
    backup = network.backup("core")
    network.run_rounds()
    network.restart("core", backup)
    before = {path: network.read_file(path) for path in network.list_files()}
    for _ in range(2):
        report = network.tick("core")
        assert report.state == "paused"
        assert report.required_action is not None
        assert "peer member repair" in report.required_action
        with pytest.raises(HumanNeededError) as caught:
            network.send("core", "scout", "x")
        assert caught.value.exit_code == 6
    assert {path: network.read_file(path) for path in network.list_files()} == before


@pytest.mark.parametrize("audience", ["scout", "all", ["scout", "smith"]])
def test_peer_restored_from_backup_refuses_to_send_even_before_its_first_tick(
    audience: str | list[str],
) -> None:
    """EPOCH-2."""
    network = make_network("core", "scout", "smith")
    backup = network.backup("core")
    network.run_rounds()
    network.restart("core", backup)
    with pytest.raises(HumanNeededError):
        network.send("core", audience, "x")
    network.run_rounds(2, only=["scout", "smith"])
    assert network.processed("scout") == network.processed("smith") == []
    assert network.tick("core").state == "paused"


@pytest.mark.parametrize("first", ["send", "tick"])
@pytest.mark.parametrize("earlier", [0, 1], ids=["first message", "second message"])
@pytest.mark.parametrize("consumed", [False, True])
def test_restoring_backup_from_before_a_send_is_detected_and_repair_loses_nothing(
    first: str, earlier: int, consumed: bool
) -> None:
    """EPOCH-2, RCPT-10, EPOCH-4."""
    network = make_network()
    for number in range(earlier):
        network.send("core", "scout", f"earlier {number}")
        network.run_rounds(2)
    backup = network.backup("core")
    network.send("core", "scout", "forgotten")
    if consumed:
        network.tick("scout")
    network.restart("core", backup)
    try:
        if first == "tick":
            network.tick("core")
        assert network.send("core", "scout", "new").state == "queued"
        has_problem = any(
            key.startswith("invalid_receipt:") for key in network.problem_keys("core")
        )
        assert has_problem
    except HumanNeededError:
        assert not consumed
    network.run_rounds(2)
    network.repair("core")
    network.restart("core")
    if not consumed:  # The send was refused, so the user retries.
        network.send("core", "scout", "new")
    network.run_rounds(4)
    expected = [f"core: earlier {number}" for number in range(earlier)]
    assert network.processed("scout") == sorted([*expected, "core: forgotten", "core: new"])
    assert _list_equivocation_witnesses(network) == []
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


def test_restore_from_backup_is_detected_from_peers_own_newer_broadcast() -> None:
    """EPOCH-2, EPOCH-4."""
    network = make_network()
    network.send("core", "all", make_insight("one"))
    network.run_rounds()
    backup = network.backup("core")
    network.send("core", "all", make_insight("two"))
    network.memory.remove(layout.heartbeat_path("core"))  # Only the feed is left as evidence.
    network.restart("core", backup)
    with pytest.raises(HumanNeededError):
        network.send("core", "all", make_insight("three"))
    assert network.tick("core").state == "paused"
    network.repair("core")
    network.send("core", "all", make_insight("three"))
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one", "core: three", "core: two"]
    assert _list_equivocation_witnesses(network) == []


def test_restore_from_backup_is_detected_from_newer_message_in_own_outbox() -> None:
    """EPOCH-2."""
    network = make_network()
    closed = deny_access("peers/scout/inbox*")
    backup = network.backup("core")
    network.send("core", "scout", "one", closed)
    network.memory.remove(layout.heartbeat_path("core"))
    network.restart("core", backup)
    with pytest.raises(HumanNeededError):
        network.send("core", "scout", "two", closed)
    network.repair("core")
    network.send("core", "scout", "two", closed)
    for _ in range(4):
        network.clock.advance(3_600_000)
        network.tick("core", closed)
        network.tick("scout")
    assert network.processed("scout") == ["core: one", "core: two"]


def test_restore_from_backup_is_detected_even_after_recipients_inbox_becomes_writable() -> None:
    """EPOCH-2."""
    network = make_network()
    backup = network.backup("core")
    network.send("core", "scout", "one", deny_access("peers/scout/inbox*"))
    network.memory.remove(layout.heartbeat_path("core"))
    network.restart("core", backup)
    with pytest.raises(HumanNeededError):
        network.send("core", "scout", "two")
    network.repair("core")
    network.restart("core")
    network.send("core", "scout", "two")
    network.run_rounds(4)
    assert network.problem_keys("scout") == []
    assert "core: two" in network.processed("scout")


def test_conflicting_pages_from_a_cloned_peer_are_reported_and_arrive_after_repair() -> None:
    """The first message is unread in an inaccessible inbox, and the clone's pages are pulled.

    See STREAM-2, STREAM-7, EPOCH-4.
    """
    network = make_network()
    closed = deny_access("peers/scout/inbox*")
    backup = network.backup("core")
    network.send("core", "scout", "one")
    network.restart("core", backup)
    network.send("core", "scout", "two", closed)
    network.send("core", "scout", "three", closed)
    network.tick("scout")
    network.run_rounds(2)
    problems = [
        key
        for key in network.problem_keys("core")
        if key.startswith(("refused_page:", "invalid_receipt:"))
    ]
    assert problems
    network.repair("core")
    network.restart("core")
    network.run_rounds(4)
    assert network.processed("scout") == ["core: one", "core: three", "core: two"]


def test_repair_resolves_problem_about_refused_page() -> None:
    """STREAM-7, EPOCH-4."""
    network = make_network()
    clone = network.backup("core")
    network.send("core", "scout", "from one")
    network.tick("scout")
    network.memory.remove(layout.receipt_path("scout", CLUSTER, "core"))
    network.restart("core", clone)
    network.send("core", "scout", "from two")
    network.tick("scout")
    network.run_rounds(2)
    network.repair("core")
    network.restart("core")
    network.run_rounds(4)
    assert network.problem_keys("core") == []


def test_peer_restored_from_backup_pauses_on_seeing_its_own_newer_receipt() -> None:
    """EPOCH-2."""
    network = make_network()
    network.send("core", "scout", "one")
    network.run_rounds()
    backup = network.backup("scout")
    heartbeat = network.read_file(layout.heartbeat_path("scout"))
    network.send("core", "scout", "two")
    network.tick("scout")
    network.memory.write(layout.heartbeat_path("scout"), heartbeat)
    network.send("core", "scout", "three")
    network.restart("scout", backup)
    report = network.tick("scout")
    assert report.state == "paused"
    assert report.required_action is not None
    assert "receipt" in report.required_action


def test_clone_pauses_after_the_other_copy_is_repaired() -> None:
    """EPOCH-2."""
    network = make_network()
    clone = network.backup("core")
    network.repair("core")
    network.run_rounds()
    network.restart("core", clone)
    assert network.tick("core").state == "paused"


@pytest.mark.parametrize("path", ["heartbeat.json", "outbox/feed/*.page"])
def test_read_error_during_clone_check_prevents_signing(path: str) -> None:
    """EPOCH-2, SEND-1."""
    network = make_network()
    backup = network.backup("core")
    network.send("core", "all", make_insight("one"))
    network.run_rounds()
    if "feed" in path:
        network.memory.remove(layout.heartbeat_path("core"))
    for action in ("tick", "send"):
        trial = network.copy()
        trial.restart("core", homes.copy_home(backup))
        error = Fault(name="unavailable", op="read", path=f"peers/core/{path}")
        if action == "tick":
            with pytest.raises(ShareUnavailableError):
                trial.tick("core", error)
        else:
            assert trial.send("core", "all", make_insight("two"), error).state == "queued"
        assert trial.tick("core").state == "paused"
        assert len(trial.list_files("peers/core/outbox/feed")) == 1


def test_same_old_backup_can_be_restored_and_repaired_after_earlier_repair() -> None:
    """EPOCH-4, EPOCH-2."""
    network = make_network()
    backup = network.backup("core")
    network.send("core", "scout", "first life")
    network.run_rounds(2)
    network.repair("core")
    network.send("core", "scout", "second life")
    network.run_rounds(2)
    network.restart("core", homes.copy_home(backup))
    assert network.tick("core").state == "paused"
    network.repair("core")
    network.send("core", "scout", "third life")
    network.run_rounds(4)
    assert network.processed("scout") == [
        "core: first life",
        "core: second life",
        "core: third life",
    ]
    assert network.neighbour_states("scout") == {"core": "alive"}
    assert _list_equivocation_witnesses(network) == []


# Repair


@pytest.mark.integration
def test_repair_resends_only_unacknowledged_items() -> None:
    """EPOCH-4."""
    network = make_network()
    network.send("core", "scout", "receipted")
    network.run_rounds(2)
    for number in range(104):
        network.send("core", "scout", f"{number:03}")
    assert network.repair("core") == 100, "the other four were never in a page"
    network.restart("core")
    for path in network.list_files("peers/scout/inbox"):
        network.memory.remove(path)
    network.tick("core")
    pages = [
        canonical.decode(network.read_file(page_path))
        for page_path in network.list_files("peers/scout/inbox")
    ]
    texts = [item["body"]["text"] for page in pages for item in page["items"]]
    assert sorted(texts) == [f"{number:03}" for number in range(104)]
    network.run_rounds(3)
    assert len(network.processed("scout")) == 105


def test_message_resent_after_home_repair_is_received_once() -> None:
    """EPOCH-4, STREAM-6."""
    network = make_network()
    for number in range(5):
        network.send("core", "scout", f"{number}")
    network.repair("core")
    network.restart("core")
    network.tick("core")
    assert len(network.list_files("peers/scout/inbox")) == 6
    network.run_rounds(3)
    assert network.processed("scout") == [f"core: {number}" for number in range(5)]


@pytest.mark.integration
@pytest.mark.parametrize("known", [False, True], ids=["stream unknown", "stream known"])
def test_restored_recipient_receives_acknowledged_messages_again(known: bool) -> None:
    """RCPT-9, EPOCH-4."""
    network = make_network("core", "scout", "smith")
    if known:
        network.send("core", "scout", "before")
        network.run_rounds(2)
    backup = network.backup("scout")
    network.send("core", "scout", "one")
    network.send("smith", "scout", "two")
    network.send("smith", "all", make_insight("three"))
    network.run_rounds(2)
    assert (
        network.count_open_pages("core", "scout") == network.count_open_pages("smith", "scout") == 0
    )
    network.restart("scout", backup)
    assert network.tick("scout").state == "paused"
    network.repair("scout")
    network.run_rounds(5)
    before = ["core: before"] if known else []
    assert network.processed("scout") == sorted(
        [*before, "core: one", "smith: three", "smith: two"]
    )
    assert (
        network.count_open_pages("core", "scout") == network.count_open_pages("smith", "scout") == 0
    )
    assert network.record_round_writes() == []


def test_first_tick_after_repair_writes_a_receipt_for_every_member() -> None:
    """EPOCH-7."""
    network = make_network("core", "scout", "smith")
    network.send("scout", "core", "one")
    network.run_rounds(2)
    network.repair("core")
    network.restart("core")
    network.tick("core")
    epoch = homes.get_epoch(network.peers["core"])
    for author, streams in (("scout", 1), ("smith", 0)):
        receipt = network.read_receipt("core", author)
        assert receipt["reader_epoch"] == epoch
        assert len(receipt["earlier_epochs"]) == 1
        assert len(receipt["streams"]) == streams
    assert network.record_round_writes(["core"]) == []


@pytest.mark.integration
def test_recipient_with_lost_database_receives_retained_messages_again() -> None:
    """EPOCH-1, RCPT-9."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "one")
    network.send("smith", "scout", "two")
    network.run_rounds(2)
    lost_epoch = network.read_heartbeat("scout")["epoch"]
    fresh = create_home(":memory:", network.entropy.random_bytes)
    network.restart("scout", fresh)
    network.repair("scout")
    network.run_rounds(6)
    assert lost_epoch in network.read_heartbeat("scout")["earlier_epochs"], (
        "learned from its own heartbeat"
    )
    assert lost_epoch in network.read_receipt("scout", "core")["earlier_epochs"]
    assert network.processed("scout") == ["core: one", "smith: two"]
    network.send("scout", "core", "I am back")
    network.run_rounds(2)
    assert network.processed("core") == ["scout: I am back"]


def test_sender_with_lost_database_resumes_without_raising_problems() -> None:
    """EPOCH-1, EPOCH-4."""
    network = make_network()
    network.send("core", "scout", "one")
    network.send("core", "all", make_insight("two"))
    network.run_rounds(2)
    network.restart("core", create_home(":memory:", network.entropy.random_bytes))
    network.repair("core")
    network.tick("core")
    network.send("core", "scout", "three")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one", "core: three", "core: two"]
    assert network.problem_keys("scout") == []


def test_peer_with_lost_database_can_send_before_first_tick() -> None:
    """EPOCH-1."""
    network = make_network()
    network.restart("core", create_home(":memory:", network.entropy.random_bytes))
    network.repair("core")
    network.send("core", "scout", "x")
    network.run_rounds(2)
    assert network.processed("scout") == ["core: x"]


def test_corrupt_broadcast_from_before_home_repair_is_rewritten_and_received() -> None:
    """EPOCH-4, SEND-3."""
    network = make_network()
    network.send("core", "all", make_insight("one"))
    network.send("core", "all", make_insight("two"))
    path = network.list_files("peers/core/outbox/feed")[1]
    network.files.write(path, b"{")
    network.tick("scout")
    assert network.processed("scout") == ["core: one"]
    network.repair("core")
    network.run_rounds(4)
    assert network.processed("scout") == ["core: one", "core: two"]


def test_newcomer_receives_items_published_before_a_repair() -> None:
    """EPOCH-4, SEND-3."""
    network = make_network()
    network.send("core", "all", make_insight("one"))
    network.run_rounds()
    network.repair("core")
    network.run_rounds()
    members = network.members()
    late = network.add_peer("late")
    members["late"] = {late.signer.key: "active"}
    network.sign_roster(members)
    network.run_rounds(3)
    assert network.processed("late") == ["core: one"]


@pytest.mark.parametrize("page", [1, 2])
def test_broadcast_from_before_home_repair_is_retried_after_read_error(page: int) -> None:
    """EPOCH-4, STREAM-5, SEND-3."""
    network = make_network()
    backup = network.backup("scout")
    epoch = homes.get_epoch(network.peers["core"])[:8]
    for text in ("one", "two"):
        network.send("core", "all", make_insight(text))
    network.repair("core")
    network.restart("core")
    network.send("core", "all", make_insight("three"))
    network.restart("scout", backup)
    broken = f"peers/core/outbox/feed/{epoch}.{page}.page"
    network.tick("scout", Fault(name="unavailable", path=broken))
    network.run_rounds(4)
    assert network.processed("scout") == ["core: one", "core: three", "core: two"]


def test_messages_of_both_clones_arrive_after_repair() -> None:
    """RCPT-10, STREAM-1, EPOCH-4."""
    network = make_network()
    clone = network.backup("core")
    network.send("core", "scout", "from one")
    original = network.peers["core"]
    network.memory.remove(network.list_files("peers/scout/inbox")[0])
    network.restart("core", clone)
    network.send("core", "scout", "from two")
    network.tick("scout")
    network.tick("core")
    network.peers["core"] = original  # Switch back to the original.
    network.restart("core")
    states = [network.tick("core").state for _ in range(2)]
    assert states == ["paused", "paused"] or any(
        key.startswith("invalid_receipt:") for key in network.problem_keys("core")
    )
    network.repair("core")
    network.run_rounds(4)
    assert network.processed("scout") == ["core: from one", "core: from two"]


def test_receipts_from_before_home_repair_do_not_raise_the_clone_warning_again() -> None:
    """RCPT-10, EPOCH-4."""
    network = make_network()
    clone = network.backup("core")
    network.send("core", "scout", "from one")
    original = network.peers["core"]
    network.memory.remove(network.list_files("peers/scout/inbox")[0])
    network.restart("core", clone)
    network.send("core", "scout", "from two")
    network.tick("scout")
    network.peers["core"] = original
    network.restart("core")
    network.tick("core")
    network.repair("core")
    network.restart("core")
    network.run_rounds(4)
    assert network.problem_keys("core") == []
    network.send("scout", "core", "hello")
    network.send("core", "scout", "hello")
    network.run_rounds(2)
    assert network.problem_keys("core") == []
    assert "core: hello" in network.processed("scout")


def test_messages_refused_because_sender_was_cloned_are_delivered_after_repair() -> None:
    """STREAM-1, STREAM-7, EPOCH-4."""
    network = make_network()
    clone = network.backup("core")
    network.send("core", "scout", "from one")
    network.tick("scout")
    network.memory.remove(layout.receipt_path("scout", CLUSTER, "core"))
    network.restart("core", clone)
    network.send("core", "scout", "from two")
    network.tick("scout")
    assert network.processed("scout") == ["core: from one"]
    assert _list_equivocation_witnesses(network) == ["scout"]
    network.send("core", "scout", "and more")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: from one"]
    assert [
        key
        for key in network.problem_keys("core")
        if key.startswith(("refused_page:", "invalid_receipt:"))
    ]
    network.repair("core")
    network.run_rounds(4)
    assert network.processed("scout") == ["core: and more", "core: from one", "core: from two"]
    assert network.count_open_pages("core", "scout") == 0


def test_outbox_message_forgotten_by_restoring_a_backup_is_still_delivered() -> None:
    """SEND-6, EPOCH-4."""
    network = make_network()
    closed = deny_access("peers/scout/inbox*")
    backup = network.backup("core")
    network.send("core", "scout", "one", closed)
    network.restart("core", backup)
    assert network.tick("core", closed).state == "paused"
    network.repair("core")
    network.restart("core")
    for _ in range(4):
        network.clock.advance(3_600_000)
        network.tick("core", closed)
        network.tick("scout")
    assert network.processed("scout") == ["core: one"]


def test_outbox_message_forgotten_by_restoring_a_backup_is_removed_after_delivery() -> None:
    """SEND-6, EPOCH-4."""
    network = make_network()
    backup = network.backup("core")
    network.send("core", "scout", "one", deny_access("peers/scout/inbox*"))
    network.restart("core", backup)
    assert network.tick("core").state == "paused"
    network.repair("core")
    network.restart("core")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one"]
    assert network.run_until_idle()
    assert network.list_files("peers/core/outbox/mail") == []
    assert network.read_heartbeat("core").get("pending_recipients", []) == []


@pytest.mark.integration
def test_messages_signed_with_compromised_key_are_resent_under_new_key() -> None:
    """RCPT-9, PAGE-12, SEND-4."""
    network = make_network()
    backup = network.backup("scout")
    for number in range(20):
        network.send("core", "scout", f"{number:02}")
        network.run_rounds()
    network.rekey("core", old_key_state="compromised")
    network.run_rounds(2)
    network.restart("scout", backup)
    assert network.tick("scout").state == "paused"
    network.repair("scout")
    network.restart("scout")
    network.run_rounds(3)
    network.send("core", "scout", "new")
    network.run_rounds(4)
    assert network.processed("scout") == [
        *(f"core: {index:02}" for index in range(20)),
        "core: new",
    ]
    assert network.record_round_writes() == []


def test_replayed_heartbeat_from_before_home_repair_is_ignored() -> None:
    """EPOCH-5, HB-5."""
    network = make_network()
    path = layout.heartbeat_path("core")
    old_heartbeats = []
    for _ in range(3):
        old_heartbeats.append(network.read_file(path))
        network.repair("core")
        network.run_rounds(2)
    before = homes.get_neighbours(network.peers["scout"])["core"]
    for heartbeat in old_heartbeats:
        network.memory.write(path, heartbeat)
        network.run_rounds(only=["scout"])
        after = homes.get_neighbours(network.peers["scout"])["core"]
        assert (after.epoch, after.seq) == (before.epoch, before.seq)


def test_peer_still_communicates_after_seventy_repairs() -> None:
    """The lists of earlier epochs are truncated to the protocol's limit (EPOCH-4)."""
    network = make_network()
    for _ in range(70):
        network.repair("core")
    network.send("scout", "core", "are you there?")
    network.run_rounds(3)
    assert network.neighbour_states("scout") == {"core": "alive"}
    assert network.count_open_pages("scout", "core") == 0
    network.send("core", "scout", "yes")
    network.run_rounds(2)
    assert network.processed("scout") == ["core: yes"]


# Randomized campaigns


@pytest.mark.integration
@pytest.mark.parametrize("seed", SEEDS)
def test_random_backups_restores_and_repairs_lose_no_message(seed: int) -> None:  # noqa: PLR0912
    """Restore backups at random, with no attacker, and repair whenever a peer asks for it.

    Every message that its author still has is processed once, no equivocation is seen, and the
    network becomes idle.

    See EPOCH-2, EPOCH-4, RCPT-9, RCPT-10, STREAM-1.
    """
    network = make_network("core", "scout", "smith", seed=seed)
    rng = random.Random(seed)
    names = sorted(network.peers)
    backups = {name: network.backup(name) for name in names}
    for number in range(STEPS):
        name = rng.choice(names)
        network.clock.advance(rng.randrange(3_600_000))
        match rng.choice(["send", "send", "publish", "tick", "tick", "tick", "backup", "restore"]):
            case "send" | "publish" as action:
                try:
                    if action == "send":
                        audience = rng.choice([other for other in names if other != name])
                        network.send(name, audience, f"{number}")
                    else:
                        network.send(name, "all", make_insight(f"{number}"))
                except HumanNeededError:
                    _repair_and_restart(network, name)
            case "tick":
                if network.tick(name).state == "paused":
                    _repair_and_restart(network, name)
            case "backup":
                backups[name] = network.backup(name)
            case "restore":
                network.restart(name, homes.copy_home(backups[name]))
        if any(key.startswith("invalid_receipt:") for key in network.problem_keys(name)):
            _repair_and_restart(network, name)
    for name in names:  # See test_newcomer_receives_items_published_before_a_repair.
        network.tick(name)
        if homes.get_pause_reason(network.peers[name]) is not None:
            _repair_and_restart(network, name)
        network.send(name, "all", make_insight("the end"))
    for _ in range(10):
        for report in network.run_rounds():
            if report.state == "paused" or any(
                key.startswith("invalid_receipt:") for key in network.problem_keys(report.peer)
            ):
                _repair_and_restart(network, report.peer)
    _check_nothing_lost(network)
    assert _list_equivocation_witnesses(network) == []
    assert network.record_round_writes() == []


class UnreliableShare(FaultyShare):
    """A shared folder with random outages and crashes, and optionally one inaccessible inbox."""

    def __init__(self, network: Network, rng: random.Random, closed: str | None) -> None:
        super().__init__(network.memory)
        self._dice = rng
        self._closed = closed

    def _call(self, op: str, path: str, run: Any, data: bytes = b"") -> Any:
        if path.startswith(f"peers/{self._closed}/inbox"):
            raise ShareDeniedError(f"{path}: closed")
        match self._dice.randrange(120):
            case 0:
                raise ShareUnavailableError(f"{path}: hiccup")
            case 1:
                raise Killed
            case 2:
                super()._call(op, path, run, data)
                raise Killed
            case 3 if op == "place":
                raise ShareFullError(f"{path}: full")
        return super()._call(op, path, run, data)


@pytest.mark.integration
@pytest.mark.parametrize("seed", SEEDS)
def test_random_restores_on_unreliable_drive_lose_no_message(seed: int) -> None:
    """Combine random restores with outages, crashes and inaccessible inboxes.

    A number may be signed twice here, because a restored sender cannot see its message in an inbox
    that it may not list. No message that its author still has is lost, and the network becomes
    idle.

    See EPOCH-2, EPOCH-4, RCPT-9, RCPT-10, STREAM-7, SEND-6, TICK-2.
    """
    network = make_network("core", "scout", "smith", seed=seed)
    rng = random.Random(seed)
    names = ("core", "scout", "smith")
    backups = {name: network.backup(name) for name in names}
    handled: set[tuple[str, str]] = set()
    for number in range(STEPS):
        name = rng.choice(names)
        network.clock.advance(rng.randrange(3_600_000))
        peer = network.peers[name]
        peer.raw_share = UnreliableShare(
            network, rng, rng.choice([None, None, *(other for other in names if other != name)])
        )
        try:
            match rng.randrange(16):
                case 0:
                    backups[name] = network.backup(name)
                case 1:
                    network.restart(name, homes.copy_home(backups[name]))
                    handled -= {problem for problem in handled if problem[0] == name}
                case 2 | 3:
                    network.send_on_current_share(name, "all", make_insight(f"{number}"))
                case 4 | 5 | 6 | 7:
                    audience = rng.choice([other for other in names if other != name])
                    network.send_on_current_share(name, audience, f"{number}")
                case _:
                    network.tick_on_current_share(name)
        except ShareError, Killed:
            network.restart(name)
        except HumanNeededError:
            pass  # The user repairs below.
        finally:
            network.peers[name].raw_share = network.memory
        _repair_if_requested(network, name, handled)
    for _ in range(12):
        for report in network.run_rounds():
            _repair_if_requested(network, report.peer, handled)
    assert network.run_until_idle()
    _check_nothing_lost(network)


def _repair_if_requested(network: Network, name: str, handled: set[tuple[str, str]]) -> None:
    """Repair a peer if it is paused or has a new problem that asks for a repair."""
    requests = {
        (name, key)
        for key in network.problem_keys(name)
        if key.startswith(("invalid_receipt:", "refused_page:"))
    }
    if homes.get_pause_reason(network.peers[name]) is not None or requests - handled:
        handled |= requests
        _repair_and_restart(network, name)


def _check_nothing_lost(network: Network) -> None:
    """Assert that each peer processed, exactly once, everything that the others sent to it."""
    for name, peer in network.peers.items():
        processed = network.processed(name)
        assert len(processed) == len(set(processed))
        for author, other in network.peers.items():
            texts = {
                f"{author}: {item.body['text']}"
                for item in homes.list_written(other)
                if item.audience in ("all", peer.address)
            }
            assert author == name or texts <= set(processed)


def _repair_and_restart(network: Network, name: str) -> None:
    """Repair a peer and restart it."""
    network.repair(name)
    network.restart(name)


# Homes on disk


def _copy_database(network: FolderNetwork, name: str, destination: Path) -> None:
    """Copy a peer's database files to a directory and reopen the peer."""
    network.peers.pop(name).home.close()
    for file in Path(network.folder(name)).iterdir():
        if file.name.startswith("home.db"):
            shutil.copy(file, destination / file.name)
    network.open(name)


@pytest.mark.integration
def test_restored_database_files_are_detected_and_repaired_on_disk(tmp_path: Path) -> None:
    """EPOCH-2, EPOCH-4."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    backup = tmp_path / "backup"
    backup.mkdir()
    _copy_database(network, "core", backup)
    send_items(network.peers["core"], ["scout"], [Note(text="forgotten")])
    network.run_rounds(2)
    network.peers.pop("core").home.close()
    folder = Path(network.folder("core"))
    for file in folder.glob("home.db*"):
        file.unlink()
    for file in backup.iterdir():
        shutil.copy(file, folder / file.name)
    core = network.open("core")
    assert network.tick("core").state == "paused"
    core.home.close()
    network.peers.pop("core")
    result = repair_home(str(folder), core.identity, network.clock, core.entropy)
    assert (result.requeued, result.salvaged) == (0, None)
    network.open("core")
    send_items(network.peers["core"], ["scout"], [Note(text="new")])
    network.run_rounds(3)
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: forgotten", "core: new"]
    network.close()


@pytest.mark.integration
@pytest.mark.parametrize("damage", ["gone", "head", "middle", "short", "empty", "text"])
def test_repair_archives_corrupt_database_and_salvages_readable_rows(
    tmp_path: Path, damage: str
) -> None:
    """EPOCH-4, EPOCH-1."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    core = network.peers["core"]
    for number in range(40):
        send_items(core, ["scout"], [Note(text=f"{number:02} " + "x" * 500)])
    homes.checkpoint(core)
    network.peers.pop("core").home.close()
    path = Path(network.folder("core")) / "home.db"
    data = path.read_bytes()
    match damage:
        case "gone":
            path.unlink()
        case "head":
            path.write_bytes(b"\0" * 100 + data[100:])
        case "middle":  # Corrupt the messages, since nothing can be read without the schema.
            half = data.index(b"20 " + b"x" * 500) // 4096 * 4096
            path.write_bytes(data[:half] + b"\xff" * 4096 * 3 + data[half + 4096 * 3 :])
        case "short":
            path.write_bytes(data[: len(data) // 2])
        case "empty":
            path.write_bytes(b"")
        case "text":  # Corrupt one cell and one page of the messages.
            homes.corrupt_item_text(path, 3)
            data = path.read_bytes()
            half = data.index(b"20 " + b"x" * 500) // 4096 * 4096
            path.write_bytes(data[:half] + b"\xff" * 4096 + data[half + 4096 :])
    result = repair_home(str(path.parent), core.identity, network.clock, core.entropy)
    assert damage in {"gone", "empty"} or result.archived_database is not None
    assert damage not in {"middle", "text"} or (result.salvaged or 0) > 10
    network.open("core")
    network.tick("core")
    send_items(network.peers["core"], ["scout"], [Note(text="after")])
    network.run_rounds(4)
    processed = homes.list_processed_texts(network.peers["scout"])
    assert "core: after" in processed
    assert len(processed) == len(set(processed))
    assert homes.list_problems(network.peers["scout"]) == []
    network.close()


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="asks /proc what is open")
@pytest.mark.parametrize("damage", [b"", b"no database at all" * 100])
def test_corrupt_database_is_closed_before_it_is_archived(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, damage: bytes
) -> None:
    """Windows cannot rename an open file (EPOCH-4)."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    core = network.peers["core"]
    network.peers.pop("core").home.close()
    path = Path(network.folder("core")) / "home.db"
    path.write_bytes(damage)
    seen: list[list[str]] = []

    def archive(database: str, suffix: str) -> str | None:
        links = [f"/proc/self/fd/{fd}" for fd in os.listdir("/proc/self/fd")]
        seen.append([os.readlink(link) for link in links if os.path.lexists(link)])
        return paths.archive_database(database, suffix)

    monkeypatch.setattr("peer.membership.repair.archive_database", archive)
    assert repair_home(
        str(path.parent), core.identity, network.clock, core.entropy
    ).archived_database
    assert len(seen) == 1
    assert str(path) not in seen[0]
    network.close()


@pytest.mark.integration
@pytest.mark.parametrize("name", ["C# what? 100%41"])
def test_corrupt_database_is_salvaged_if_path_has_uri_characters(tmp_path: Path, name: str) -> None:
    """EPOCH-4."""
    directory = tmp_path / name
    directory.mkdir()
    network = FolderNetwork(directory)
    network.run_rounds()
    core = network.peers["core"]
    shutil.rmtree(Path(network.share) / layout.inbox_folder("scout"))
    send_items(core, ["scout"], [Note(text="waits")])
    homes.checkpoint(core)
    network.peers.pop("core").home.close()
    path = Path(network.folder("core")) / "home.db"
    with homes.open_database(path) as raw:
        raw.execute("CREATE TABLE torn (x)")
    homes.corrupt_btree(path, "torn")
    result = repair_home(str(path.parent), core.identity, network.clock, core.entropy)
    assert result.archived_database is not None
    assert result.requeued == 1
    network.open("core")
    network.run_rounds(4)
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: waits"]
    network.close()


@pytest.mark.integration
@pytest.mark.parametrize(
    "step", ["create_home", "_copy_table", "start_new_epoch", "_swap_in_rescued", "replace_durably"]
)
def test_crash_during_repair_loses_no_readable_rows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """TICK-2, EPOCH-4."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    core = network.peers["core"]
    scout = network.peers["scout"]
    send_items(scout, ["core"], [Note(text="processed before")])
    network.tick("core")
    Path(network.share).rename(tmp_path / "away")  # This keeps the message queued.
    send_items(core, ["scout"], [Note(text="waits")])
    (tmp_path / "away").rename(network.share)
    path = _damage_an_index(network)

    def crash(*arguments: object) -> None:
        raise Killed

    with monkeypatch.context() as patch:
        patch.setattr(f"peer.membership.repair.{step}", crash)
        with pytest.raises(Killed):
            repair_home(str(path.parent), core.identity, network.clock, core.entropy)
    repair_home(str(path.parent), core.identity, network.clock, core.entropy)
    core = network.open("core")
    assert homes.list_processed_texts(core) == ["scout: processed before"]
    assert [item.failed_attempts for item in homes.list_received(core)] == [0]
    network.run_rounds(4)
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: waits"]
    assert homes.list_problems(network.peers["scout"]) == []
    network.close()


def _damage_an_index(network: FolderNetwork) -> Path:
    """Corrupt an index in core's database, leaving all rows intact, and return its path."""
    core = network.peers.pop("core")
    core.home.close()
    path = Path(network.folder("core")) / "home.db"
    homes.corrupt_btree(path)
    return path


def test_locked_database_is_not_treated_as_corrupt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """EPOCH-4."""
    network = FolderNetwork(tmp_path)
    core = network.peers["core"]
    epoch = homes.get_epoch(core)
    folder = network.folder("core")
    monkeypatch.setattr("peer.home.storage.database.BUSY_TIMEOUT_S", 0.05)
    with core.home.transaction(), pytest.raises(HomeError, match="locked"):
        repair_home(folder, core.identity, network.clock, core.entropy)
    assert homes.get_epoch(core) == epoch
    assert sorted(os.listdir(folder)) == sorted(
        ["identity.json", "key", "home.db", "home.db-wal", "home.db-shm", "lock"]
    )
    network.close()


def test_full_disk_during_repair_leaves_corrupt_database_for_retry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """EPOCH-4."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    core = network.peers["core"]
    path = _damage_an_index(network)
    before = path.read_bytes()

    def fail_with_full_disk(*arguments: object) -> int:
        error = sqlite3.OperationalError("database or disk is full")
        error.sqlite_errorcode = sqlite3.SQLITE_FULL
        raise error

    with monkeypatch.context() as patch:
        patch.setattr("peer.membership.repair._insert_row", fail_with_full_disk)
        with pytest.raises(HomeError, match="full"):
            repair_home(str(path.parent), core.identity, network.clock, core.entropy)
    assert path.read_bytes() == before
    result = repair_home(str(path.parent), core.identity, network.clock, core.entropy)
    assert (result.salvaged or 0) > 10
    network.close()


def test_repair_fails_while_tick_holds_the_lock(tmp_path: Path) -> None:
    """EPOCH-4, TICK-1."""
    network = FolderNetwork(tmp_path)
    core = network.peers["core"]
    epoch = homes.get_epoch(core)
    with try_acquire(core.folder) as acquired:
        assert acquired
        with pytest.raises(HomeError):
            repair_home(network.folder("core"), core.identity, network.clock, core.entropy)
    assert homes.get_epoch(core) == epoch
    network.close()


@pytest.mark.integration
def test_encrypted_messages_and_attachments_survive_database_rebuild(tmp_path: Path) -> None:
    """EPOCH-4, ATT-3, SEAL-4."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    core = network.peers["core"]
    scout = network.peers["scout"]
    files = [AttachmentSource("a", lambda: [b"a file"])]
    received_id = send_items(scout, ["core"], [Note(text="came")], files=files, encrypt=True).ids[0]
    network.run_rounds()
    Path(network.share).rename(tmp_path / "away")
    queued_id = send_items(core, ["scout"], [Note(text="waits")], files=files, encrypt=True).ids[0]
    (tmp_path / "away").rename(network.share)
    path = _damage_an_index(network)
    repair_home(str(path.parent), core.identity, network.clock, core.entropy)
    core = network.open("core")
    network.run_rounds(4)
    for peer, item_id, text in (
        (core, received_id, "came"),
        (core, queued_id, "waits"),
        (scout, queued_id, "waits"),
    ):
        message = homes.get_message(peer, item_id)
        decrypted = Mailbox(peer.home, peer.identity).to_message(message)
        assert (decrypted.text, decrypted.encrypted) == (text, True)
        folder = tmp_path / f"{peer.name}-{text}"
        folder.mkdir()
        (saved,) = save_attachments(peer, message, str(folder))
        assert Path(saved.path).read_bytes() == b"a file"
    assert homes.list_unacknowledged(core) == []
    network.close()
