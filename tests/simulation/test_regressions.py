"""Hand-written regression tests for bugs that the simulator found.

Minimised versions of some of the original runs are in `tests/simulation/cases/`.
"""

from __future__ import annotations

import contextlib
from typing import Any, cast

import pytest

from peer.bus.delivery.send import AUDITED_PAGES_PER_TICK
from peer.home.storage import state_keys
from peer.knowledge.handlers import MATCH_LABEL
from soma_protocol.errors import HumanNeededError, ShareError
from soma_protocol.messages import Insight, Question
from soma_registry import layout
from soma_registry.interface import Share
from soma_registry.layout import PageName
from tests.support import homes
from tests.support.editable_share import EditableShare
from tests.support.network import Network, fail_always, make_insight, make_network

CLONE_MESSAGE = "core: two of its twin"


@pytest.mark.integration
def test_broadcasts_with_same_sequence_number_before_and_after_restore_both_arrive() -> None:
    """Recipients hold the page from before the restore; the other is resent after the repair.

    See EPOCH-4.
    """
    network = make_network("core", "scout", "smith")
    backup = network.backup("core")
    network.send("core", "all", make_insight("of a life that was lost"))
    network.tick("core")
    network.run_rounds(1, only=["scout", "smith"])
    lost_page = network.list_files("peers/core/outbox/feed")
    for path in [*lost_page, layout.heartbeat_path("core")]:
        network.memory.remove(path)  # Leave the restored home no evidence of its later activity.
    network.restart("core", backup)
    network.send("core", "all", make_insight("of a backup"))
    network.run_rounds(2)
    network.repair("core")
    network.restart("core")
    network.run_rounds(3)
    for name in ("scout", "smith"):
        assert network.processed(name) == ["core: of a backup", "core: of a life that was lost"]


def test_home_repair_republishes_only_broadcasts_younger_than_30_days() -> None:
    """EPOCH-4."""
    network = make_network()
    network.send("core", "all", make_insight("old"))
    network.run_rounds(2, hours=31 * 24)
    network.send("core", "all", make_insight("young"))
    network.run_rounds()
    assert network.repair("core") == 1
    network.restart("core")
    network.run_rounds(2)
    assert network.processed("scout") == ["core: old", "core: young"]
    assert sorted(homes.list_stream_seqs(network.peers["core"])) == [[1], [1, 2]]


@pytest.mark.parametrize("to", [None, "scout"], ids=["feed", "mail"])
@pytest.mark.parametrize("junk", [b"{}", b"copied"], ids=["not a page", "page from another path"])
def test_invalid_page_in_own_outbox_is_quarantined_and_removed(to: str | None, junk: bytes) -> None:
    """Only the owner can remove it, and every recipient would otherwise read it on every tick.

    See SEND-11.
    """
    network = make_network()
    network.send("core", "all", make_insight("genuine"))
    genuine = network.read_file(network.list_files("peers/core/outbox/feed")[0])
    folder = layout.feed_folder("core") if to is None else layout.mail_folder("core", to)
    path = f"{folder}/{layout.outbox_file_name(PageName('core', 'abcdefgh', 7))}"
    network.memory.make_folder(folder)
    network.files.write(path, genuine if junk == b"copied" else junk)
    peer = network.peers["core"]
    homes.set_value(peer, state_keys.HAS_OUTBOX_MAIL[peer.full_address("scout")], 1)
    network.run_rounds(3)
    assert path not in network.list_files()
    assert path in [file for _, file in network.quarantined("core")]
    assert network.read_heartbeat("core")["pending_recipients"] == []
    assert network.processed("scout") == ["core: genuine"]
    assert network.record_round_writes() == []


def test_page_signed_before_a_backup_restore_stays_in_the_outbox_unless_it_is_damaged() -> None:
    """The peer's key signed it for this path, so its delivery is still guaranteed (SEND-11)."""
    network = make_network()
    backup = network.backup("core")
    network.send("core", "all", make_insight("promised"))
    (page,) = network.list_files("peers/core/outbox/feed")
    data = network.read_file(page)
    network.restart("core", backup)
    network.tick("core")
    network.repair("core")
    network.restart("core")
    network.run_rounds(3)
    assert network.read_file(page) == data
    network.files.write(page, data[:-1])
    network.run_rounds(3)
    assert page not in network.list_files()


def test_temporarily_unreadable_outbox_page_is_not_removed() -> None:
    """SEND-11."""
    network = make_network()
    path = (
        f"{layout.feed_folder('core')}/{layout.outbox_file_name(PageName('core', 'abcdefgh', 7))}"
    )
    network.files.write(path, b"{}")
    network.tick("core", fail_always("unavailable", "read", path))
    assert path in network.list_files()
    network.tick("core")
    assert path not in network.list_files()


def test_messages_are_resent_to_restored_peer_even_if_its_new_receipt_was_deleted() -> None:
    """Neither side had a reason to send anything, so the loss used to go unnoticed (EPOCH-7)."""
    network = make_network()
    backup = network.backup("scout")
    network.send("core", "scout", "lost with the home of its reader")
    network.run_rounds(3)
    assert network.count_open_pages("core", "scout") == 0
    network.restart("scout", backup)
    network.tick("scout")
    network.repair("scout")
    network.restart("scout")
    network.tick("scout")
    network.memory.remove(layout.receipt_path("scout", network.cluster, "core"))
    network.run_rounds(4)
    assert network.processed("scout") == ["core: lost with the home of its reader"]
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


@pytest.mark.integration
def test_repaired_peers_receipt_arriving_before_its_heartbeat_causes_no_resend() -> None:
    """EPOCH-7."""
    network = make_network()
    for number in range(5):
        network.send("core", "scout", f"message {number}")
        network.run_rounds()
    old_heartbeat = network.read_file(layout.heartbeat_path("scout"))
    network.repair("scout")
    network.restart("scout")
    network.tick("scout")
    new_heartbeat = network.read_file(layout.heartbeat_path("scout"))
    network.memory.write(layout.heartbeat_path("scout"), old_heartbeat)
    network.send("core", "scout", "one more")
    network.tick("core")
    network.memory.write(layout.heartbeat_path("scout"), new_heartbeat)
    for _ in range(4):
        network.tick("core")
        # Only the last message may be unacknowledged.
        assert network.count_open_pages("core", "scout") <= 1
    network.run_rounds(2)
    assert len(network.processed("scout")) == 6


def test_repair_lets_a_home_that_lost_its_epoch_id_send_messages_again() -> None:
    """EPOCH-4."""
    network = make_network()
    home = network.peers["core"].home
    homes.set_value(home, state_keys.EPOCH, None)
    network.repair("core")
    network.restart("core")
    network.send("core", "scout", "afterwards")
    network.run_rounds(2)
    assert network.processed("scout") == ["core: afterwards"]


@pytest.mark.integration
def test_recipient_restored_without_noticing_gets_lost_messages_again() -> None:
    """The shared folder shows the recipient no evidence, but its receipts show the author.

    See RCPT-9.
    """
    network = make_network()
    network.send("core", "scout", "before the backup")
    network.run_rounds(2)
    backup = network.backup("scout")
    network.send("core", "scout", "lost with the home of its reader")
    network.run_rounds(2)
    network.restart("scout", backup)
    for path in network.list_files("peers/scout/receipts"):
        network.memory.remove(path)
    network.memory.remove(layout.heartbeat_path("scout"))
    network.send("core", "scout", "afterwards")
    network.run_rounds(6)
    assert network.processed("scout") == [
        "core: afterwards",
        "core: before the backup",
        "core: lost with the home of its reader",
    ]
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


def test_home_repair_resends_message_if_the_receipt_was_for_a_clones_message() -> None:
    """Acknowledged ranges above a gap carry no hash, so they may refer to the clone's pages.

    See EPOCH-4.
    """
    network = make_network()
    clone = network.backup("core")
    for text in ("one of core", "two of core"):
        network.send("core", "scout", text)
    _empty_inbox(network)
    original_home = network.peers["core"].home
    network.restart("core", clone)
    network.send("core", "scout", "one of its twin")
    _empty_inbox(network)
    network.send("core", "scout", "two of its twin")
    network.tick("scout")
    network.restart("core", original_home)
    network.tick("core")
    # The author wrongly treats the second page as acknowledged.
    assert network.count_open_pages("core", "scout") == 1
    network.repair("core")
    network.restart("core")
    network.run_rounds(4)
    assert network.processed("scout") == ["core: one of core", "core: two of core", CLONE_MESSAGE]
    assert network.count_open_pages("core", "scout") == 0


def _empty_inbox(network: Network) -> None:
    for path in network.list_files("peers/scout/inbox"):
        network.memory.remove(path)


@pytest.mark.integration
def test_peers_are_not_declared_dead_at_once_when_many_go_silent_a_second_time() -> None:
    """After days without the shared folder, the peer again suspects its own connection first.

    See HEALTH-5.
    """
    names = ("core", "librarian", "scout", "smith", "warden", "zoe")
    network = make_network(*names)
    network.run_rounds(2)
    offline = ("librarian", "scout", "smith")
    network.run_rounds(3, only=[name for name in names if name not in offline])
    held = homes.get_value(network.peers["core"], state_keys.DEFERRED_PEERS)
    assert held is not None
    assert set(held.split()) == set(offline)
    network.clock.advance(9 * 86_400_000)  # The shared folder is unavailable for this time.
    for _ in range(3):
        network.clock.advance(60_000)
        network.tick("core")
        assert "dead" not in network.neighbour_states("core").values()


def test_failed_ticks_do_not_use_up_grace_period_before_declaring_peers_dead() -> None:
    """HEALTH-5."""
    names = ("core", "librarian", "scout", "smith", "warden")
    network = make_network(*names)
    network.run_rounds(2)
    network.clock.advance(3 * 86_400_000)
    network.tick("core")  # All peers seem unresponsive, which suggests a local problem.
    for _ in range(5):
        with pytest.raises(Exception, match="injected"):
            network.tick("core", fail_always("unavailable"))
    network.clock.advance(60_000)
    network.tick("core")
    assert set(network.neighbour_states("core").values()) == {"alive"}


def test_broadcast_file_wrongly_marked_unwritten_is_not_reread_every_tick() -> None:
    """This arises when a backup was taken while the drive was full and the page was written later.

    See SEND-3.
    """
    network = make_network()
    for number in range(12):
        network.send("core", "all", make_insight(f"news {number}"))
    network.send("core", "all", make_insight("too much"), fail_always("full", "place"))
    network.run_rounds()
    home = network.peers["core"].home
    with home.transaction():
        homes.mark_unwritten(home, homes.list_pages(home, "all")[-1])
    network.run_rounds()

    def count_feed_reads() -> int:
        calls = network.record_calls("core", lambda: network.tick_on_current_share("core"))
        return sum(op == "read" and "/outbox/feed/" in path for op, path in calls)

    assert [count_feed_reads() for _ in range(6)] == [AUDITED_PAGES_PER_TICK] * 6


def test_automatic_answer_finds_insight_among_low_confidence_insights() -> None:
    network = make_network()
    network.send("core", "all", make_insight("copper melts at 1085", "copper"))
    for _ in range(4):
        network.send("core", "all", Insight(text="perhaps", topics=("copper",), confidence=100))
    network.send("scout", "core", Question(text="when does it melt?", topics=("copper",)))
    network.run_rounds(3)
    [match] = [text for text in network.processed("scout") if MATCH_LABEL in text]
    assert match.startswith(f"core: {MATCH_LABEL} copper melts at 1085")


def test_peer_restored_from_old_backup_is_flagged_by_a_neighbour_and_recovers_on_repair() -> None:
    """The shared folder shows it no evidence of the lost epoch, so it cannot detect this itself.

    See EPOCH-9.
    """
    network = make_network()
    backup = network.backup("scout")
    problem_key = f"ended_epoch:{network.peers['core'].full_address('scout')}"
    network.repair("scout")
    network.restart("scout")
    network.run_rounds(2)
    for path in [layout.heartbeat_path("scout"), *network.list_files("peers/scout/receipts")]:
        network.memory.remove(path)
    network.restart("scout", backup)
    network.run_rounds(2)
    network.send("core", "scout", "are you there?")
    assert problem_key not in network.problem_keys("core")
    network.run_rounds(2)
    assert problem_key in network.problem_keys("core")
    network.repair("scout")
    network.restart("scout")
    network.run_rounds(5)
    assert problem_key not in network.problem_keys("core")
    assert network.processed("scout") == ["core: are you there?"]
    assert network.count_open_pages("core", "scout") == 0


def test_replayed_old_heartbeat_triggers_no_restored_peer_problem() -> None:
    """EPOCH-9."""
    network = make_network()
    old = []
    for _ in range(4):
        network.tick("scout")
        old.append(network.read_file(layout.heartbeat_path("scout")))
        network.clock.advance(6 * 3_600_000)
    network.clock.advance(24 * 3_600_000)
    network.repair("scout")
    network.restart("scout")
    network.run_rounds(2)
    for heartbeat in [*old, old[-1], old[-1]]:
        network.memory.write(layout.heartbeat_path("scout"), heartbeat)
        network.tick("core")
    assert network.problem_keys("core") == []


@pytest.mark.integration
def test_repair_after_reboot_with_wrong_clock_declares_no_peer_dead() -> None:
    """Only the stored clock readings reveal that the clock is wrong (HEALTH-5)."""
    network = make_network("core", "scout", "smith")
    network.run_rounds(2)
    network.tick("core")  # After this, there are no unread heartbeats.
    network.clock.reboot()
    network.clock.shift_wall_clock(2 * 86_400_000)
    network.repair("core")
    network.tick("core")
    assert set(network.neighbour_states("core").values()) == {"alive"}


@pytest.mark.parametrize("trace", ["receipt", "feed", "heartbeat"])
def test_repair_after_restore_finds_the_lost_epoch_from_a_receipt_broadcast_or_heartbeat(
    trace: str,
) -> None:
    """Otherwise its items that recipients hold above a gap would wait forever (EPOCH-4)."""
    network = make_network()
    network.run_rounds(2)
    backup = network.backup("scout")
    network.repair("scout")
    network.restart("scout")
    lost = homes.get_epoch(network.peers["scout"])
    network.send("scout", "all", make_insight("first"))
    network.tick("scout")
    network.send("scout", "all", make_insight("second"))
    network.tick("scout")
    evidence = {"receipt": "receipts/", "feed": "outbox/feed/", "heartbeat": "heartbeat.json"}[
        trace
    ]
    first = min(path for path in network.list_files("peers/scout/outbox/feed") if lost[:8] in path)
    for path in network.list_files("peers/scout"):
        if path == first or (evidence not in path and not path.endswith("card.json")):
            network.memory.remove(path)
    network.tick("core")
    network.restart("scout", backup)
    network.repair("scout")
    network.restart("scout")
    assert lost in homes.get_earlier_epochs(network.peers["scout"])
    network.run_rounds(4)
    assert "new" not in [item.state for item in homes.list_received(network.peers["core"])]


@pytest.mark.integration
@pytest.mark.parametrize("repaired", [False, True])
def test_restored_peer_detects_rollback_from_its_own_receipt(repaired: bool) -> None:
    """The author trusts that receipt, so it would otherwise never resend.

    See EPOCH-2, RCPT-12.
    """
    network = make_network("core", "scout", "smith")
    network.run_rounds(2)
    backup = network.backup("scout")
    heartbeat = network.read_file(layout.heartbeat_path("scout"))
    if repaired:
        network.repair("scout")
        network.restart("scout")
    network.send("core", "scout", "lost with a life")
    network.run_rounds(3)
    assert network.count_open_pages("core", "scout") == 0
    network.restart("scout", backup)
    network.memory.write(layout.heartbeat_path("scout"), heartbeat)
    for _ in range(2):  # One receipt is audited per tick, and there are two.
        with contextlib.suppress(HumanNeededError):
            network.tick("scout")
    assert "paused" in network.problem_keys("scout")
    network.repair("scout")
    network.restart("scout")
    network.run_rounds(4)
    assert network.processed("scout") == ["core: lost with a life"]


@pytest.mark.costly
@pytest.mark.parametrize("damage", ["removed", "damaged", "replaced by an older one"])
def test_missing_damaged_or_outdated_own_receipt_is_rewritten(damage: str) -> None:
    """The audit rewrites it even though the author has no reason to resend (RCPT-12)."""
    network = make_network("core", "scout", "smith")
    path = layout.receipt_path("scout", network.cluster, "core")
    network.send("core", "scout", "one")
    network.run_rounds(2)
    old = network.read_file(path)
    network.send("core", "scout", "two")
    network.run_rounds(2)
    data = network.read_file(path)
    assert old != data
    network.memory.remove(path)
    if damage != "removed":
        network.files.write(path, old if damage.startswith("replaced") else data[:-9])
    network.run_rounds(2, only=["scout"])
    assert network.read_receipt("scout", "core")["streams"][-1]["received"] == 2
    assert network.record_round_writes() == []


class VanishingShare:
    """A shared folder that vanishes at its Nth call, leaving only the peer's own empty folders."""

    def __init__(self, inner: Share, at: int) -> None:
        self.inner = inner
        self.at = at
        self.calls = 0
        self.cached = EditableShare()
        for folder in (layout.inbox_folder("core"), layout.feed_folder("core")):
            self.cached.make_folder(folder)

    def __getattr__(self, operation: str) -> Any:
        self.calls += 1
        return getattr(self.inner if self.calls < self.at else self.cached, operation)


@pytest.mark.parametrize("at", range(1, 19))
def test_drive_vanishing_during_tick_declares_no_peer_dead(at: int) -> None:
    """HEALTH-5."""
    network = make_network()
    network.run_rounds(2)
    network.clock.advance(48 * 3_600_000)
    network.tick("scout")
    share = VanishingShare(network.memory, at)
    with contextlib.suppress(ShareError):
        network.tick_on_share("core", cast(Share, share))
    assert network.neighbour_states("core") == {"scout": "alive"}


def test_new_peer_without_charter_pauses_and_processes_items_once_it_appears() -> None:
    """ACT-9."""
    network = make_network()
    network.send("core", "all", make_insight("copper conducts", "metal"))
    network.run_rounds()
    network.sign_roster(
        network.members() | {"late": {network.add_peer("late").signer.key: "active"}}
    )
    network.clock.advance(1_000)
    [charter] = [path for path in network.list_files("charter") if ".charter." in path]
    network.memory.remove(charter)
    assert network.tick("late").state == "paused"
    assert network.processed("late") == []
    network.run_rounds(2)
    assert network.processed("late") == ["core: copper conducts"]
