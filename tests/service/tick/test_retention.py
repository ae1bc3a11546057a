"""Tests that retention bounds the home and the shared folder without losing or repeating items."""

from __future__ import annotations

import json

import pytest

from peer.bus.mail.pending import list_pending_messages
from peer.bus.mail.trace import build_trace
from peer.home.item_kinds import load_stored_item
from peer.home.storage import state_keys
from peer.service.tick import retention
from soma_protocol import DAY_MS
from soma_protocol.errors import NotFoundError
from soma_protocol.page import ALL, Stream
from soma_registry import layout
from tests.support import homes
from tests.support.network import (
    Network,
    deny_access,
    fail_always,
    make_insight,
    make_network,
)

HOURS = 24.0


def run_days(network: Network, days: int, *only: str) -> None:
    """Run one tick a day for all peers, or for the named ones only."""
    network.run_rounds(days, hours=HOURS, only=only)


def list_feed_seqs(network: Network, name: str) -> list[int]:
    """Return the sequence numbers of a peer's feed pages in the shared folder."""
    files = network.list_files(layout.feed_folder(name))
    return sorted(int(path.split(".")[-2]) for path in files)


@pytest.mark.integration
def test_broadcast_files_are_removed_after_ninety_days_except_the_newest() -> None:
    """AGE-2, STREAM-4."""
    network = make_network()
    network.send("core", "all", "old")
    run_days(network, 40)
    network.send("core", "all", "younger")
    run_days(network, 45)
    assert list_feed_seqs(network, "core") == [1, 2]
    run_days(network, 8)
    assert list_feed_seqs(network, "core") == [2]
    assert network.read_heartbeat("core")["feed"]["floor"] == 2
    run_days(network, 100)
    assert list_feed_seqs(network, "core") == [2], "the newest page stays, however old it is"
    assert network.processed("scout") == ["core: old", "core: younger"]


@pytest.mark.integration
def test_oldest_broadcast_files_are_removed_at_once_when_there_are_too_many(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """AGE-2."""
    monkeypatch.setattr(retention, "MAX_FEED_PAGES", 20)
    network = make_network()
    for number in range(60):
        network.send("core", "all", f"news {number}")
    network.run_rounds(2)
    assert list_feed_seqs(network, "core") == list(range(41, 61))
    # The count depends on which peer ticks first.
    assert len(network.processed("scout")) in (20, 60)


@pytest.mark.integration
def test_broadcast_files_orphaned_by_a_backup_restore_are_removed_after_ninety_days() -> None:
    """AGE-2, SEND-11."""
    network = make_network("core", "scout", "smith")
    backup = network.backup("core")
    for number in range(3):
        network.send("core", "all", f"lost {number}")
    network.tick("core")
    network.restart("core", backup)
    network.repair("core")
    network.send("core", "all", "since")
    run_days(network, 85, "core", "smith")
    assert len(network.list_files(layout.feed_folder("core"))) == 4
    run_days(network, 10, "core", "smith")
    (remaining,) = network.list_files(layout.feed_folder("core"))
    assert "since" in network.read_file(remaining).decode()
    assert homes.list_key_suffixes(network.peers["core"], state_keys.RETAINED_PAGE_DAY) == []
    run_days(network, 2)
    assert "core: since" in network.processed("scout")
    network.send("core", "all", "goes on")
    run_days(network, 2)
    assert "core: goes on" in network.processed("scout")
    assert network.record_round_writes() == []


@pytest.mark.integration
def test_broadcast_files_orphaned_by_a_backup_restore_are_capped_in_number(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """AGE-2."""
    monkeypatch.setattr(retention, "MAX_FEED_PAGES", 20)
    network = make_network()
    backup = network.backup("core")
    for number in range(24):
        network.send("core", "all", f"lost {number}")
    network.tick("core")
    network.restart("core", backup)
    network.repair("core")
    network.send("core", "all", "since")
    run_days(network, 3)
    assert list_feed_seqs(network, "core") == [1, *range(5, 25)]
    assert len(network.processed("scout")) >= 21


@pytest.mark.integration
def test_long_absent_peer_skips_deleted_broadcasts_and_receives_newer_ones() -> None:
    """STREAM-4."""
    network = make_network()
    for _ in range(4):
        network.send("core", "all", "gone")
    network.tick("core")
    run_days(network, 95, "core")
    network.send("core", "all", "there")
    run_days(network, 2)
    assert "core: there" in network.processed("scout")
    assert network.record_round_writes() == []


@pytest.mark.integration
def test_undelivered_message_expires_after_thirty_days_and_later_ones_still_arrive() -> None:
    """AGE-4."""
    network = make_network("core", "scout", "smith")
    sent = network.send("core", "scout", "too late")
    run_days(network, 29, "core", "smith")
    assert network.list_files("peers/scout/inbox") != []
    run_days(network, 3, "core", "smith")
    assert network.list_files("peers/scout/inbox") == []
    assert "expired_messages:scout@lab.eu" in network.problem_keys("core")
    core = network.peers["core"]
    (row,) = list_pending_messages(core)
    assert (row.id, row.state) == (sent.ids[0], "expired")
    network.send("core", "scout", "in time")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: in time"]
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


@pytest.mark.integration
def test_messages_still_queued_behind_unacknowledged_ones_expire_after_thirty_days() -> None:
    """AGE-4."""
    network = make_network("core", "scout", "smith")
    for number in range(40):
        network.send("core", "scout", f"message {number}")
    run_days(network, 32, "core", "smith")
    assert network.count_queued_items("core", "scout") == 0
    states = [item.state for item in homes.list_written(network.peers["core"])]
    assert states.count("expired") == 40
    (path,) = network.list_files("peers/scout/inbox")
    assert json.loads(network.read_file(path))["signed"]["floor"] == 41, (
        "a new page announces the floor"
    )
    run_days(network, 31, "core", "smith")
    assert network.count_open_pages("core", "scout") == 0
    assert network.list_files("peers/scout/inbox") == []


@pytest.mark.integration
def test_message_blocked_behind_lost_page_is_processed_once_that_page_expires() -> None:
    """An empty page tells the recipient that the gap will never be filled (AGE-5)."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "lost on the way")
    for path in network.list_files("peers/scout/inbox"):
        network.memory.remove(path)
    run_days(network, 27, "core", "smith")
    for path in network.list_files("peers/scout/inbox"):
        network.memory.remove(path)
    network.send("core", "scout", "arrived")
    network.tick("scout")
    assert network.processed("scout") == []
    run_days(network, 6, "core", "smith")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: arrived"]
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


@pytest.mark.integration
def test_recipient_skips_expired_message_even_while_sender_keeps_older_delivered_ones() -> None:
    """AGE-5, AGE-6."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "received")
    network.run_rounds(2)
    network.send("core", "scout", "lost on the way")
    for path in network.list_files("peers/scout/inbox"):
        network.memory.remove(path)
    run_days(network, 27, "core", "smith")
    for path in network.list_files("peers/scout/inbox"):
        network.memory.remove(path)
    network.send("core", "scout", "arrived")
    network.tick("scout")
    assert network.processed("scout") == ["core: received"]
    run_days(network, 6, "core", "smith")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: arrived", "core: received"]
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


@pytest.mark.integration
@pytest.mark.parametrize("reboot", [False, True])
def test_wall_clock_jump_does_not_trigger_retention(reboot: bool) -> None:
    """A jump of ten years adds at most a week to the home's age (AGE-1)."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "waits")
    network.send("core", "all", make_insight("stays"))
    network.run_rounds(1, only=["core", "smith"])
    if reboot:
        network.clock.reboot()
    network.clock.shift_wall_clock(3_650 * DAY_MS)
    for _ in range(4):
        network.tick("core")
    assert network.list_files("peers/scout/inbox") != []
    assert list_feed_seqs(network, "core") == [1]
    network.run_rounds(3)
    assert "core: waits" in network.processed("scout")


@pytest.mark.integration
def test_replayed_pages_are_not_processed_again_after_their_records_are_pruned(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """STREAM-6."""
    monkeypatch.setattr(retention, "MAX_TRACKED_PAGES", 8)
    monkeypatch.setattr(retention, "ITEM_DAYS", 20)
    network = make_network()
    saved: dict[str, bytes] = {}
    for number in range(30):
        network.send("core", "scout", f"message {number}")
        saved |= {path: network.read_file(path) for path in network.list_files("peers/scout/inbox")}
        run_days(network, 1)
    run_days(network, 25)
    assert len(homes.list_received_pages(network.peers["scout"])) < 12
    assert homes.list_received(network.peers["scout"]) == []
    for path, data in saved.items():
        network.files.write(path, data)
    run_days(network, 3)
    assert homes.list_received(network.peers["scout"]) == []
    assert network.quarantined("scout") == []
    assert network.list_files("peers/scout/inbox") == []
    assert network.problem_keys("core") == []


@pytest.mark.integration
def test_acknowledged_message_can_be_traced_after_its_page_is_pruned() -> None:
    """The page is retained for 60 days and the message for a year (AGE-6)."""
    network = make_network()
    sent = network.send("core", "scout", "read it")
    run_days(network, 70)
    core = network.peers["core"]
    assert homes.list_pages(network.peers["core"]) == []
    assert list_pending_messages(core) == []
    message = homes.get_message(core, sent.ids[0], cancelled=True)
    events = [event.what for event in build_trace(core.home, core.identity, message).events]
    assert events == ["queued", "acknowledged"]
    run_days(network, 320)
    assert (
        homes.list_written(network.peers["core"]) + homes.list_received(network.peers["core"]) == []
    )


@pytest.mark.integration
def test_expired_page_stays_in_database_until_it_can_be_removed_from_shared_folder() -> None:
    """AGE-4."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "stubborn")
    inbox = "peers/scout/inbox"
    (message,) = network.list_files(inbox)
    run_days(network, 28, "core", "smith")
    for _ in range(5):
        network.clock.advance(DAY_MS)
        report = network.tick("core", fail_always("unavailable", "remove", message))
    assert any("cannot delete old pages" in problem for problem in report.problems)
    assert network.list_files(inbox) == [message]
    run_days(network, 2, "core", "smith")
    assert network.list_files(inbox) == []
    assert network.count_open_pages("core", "scout") == 0


@pytest.mark.integration
def test_undeletable_page_does_not_block_removal_of_other_pages() -> None:
    """AGE-2, AGE-4."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "stays")
    network.send("core", "scout", "goes")
    for number in range(3):
        network.send("core", "all", f"news {number}")
    message, _ = network.list_files("peers/scout/inbox")
    page = network.list_files(layout.feed_folder("core"))[0]
    faults = [deny_access(path, "remove") for path in (message, page)]
    for _ in range(95):
        network.clock.advance(DAY_MS)
        network.tick("core", *faults)
        network.tick("smith")
    assert network.list_files("peers/scout/inbox") == [message]
    assert list_feed_seqs(network, "core") == [1, 3]
    assert network.count_open_pages("core", "scout") == 0
    assert homes.get_value(network.peers["core"], state_keys.LAST_RETENTION_DAY) >= 95
    run_days(network, 2, "core", "smith")
    assert list_feed_seqs(network, "core") == [3]


@pytest.mark.integration
def test_recipient_restored_from_backup_gets_last_sixty_days_and_skips_older_messages() -> None:
    """RCPT-9, AGE-5."""
    network = make_network()
    backup = network.backup("scout")
    network.send("core", "scout", "long ago")
    run_days(network, 50)
    network.send("core", "scout", "lately")
    run_days(network, 20)
    network.restart("scout", backup)
    network.repair("scout")
    network.restart("scout")
    network.run_rounds(6)
    assert network.processed("scout") == ["core: lately"]
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


@pytest.mark.integration
@pytest.mark.parametrize("days", [20, 45])
def test_message_requeued_for_restored_recipient_stays_available_for_two_weeks(days: int) -> None:
    """AGE-6."""
    network = make_network()
    backup = network.backup("scout")
    network.send("core", "scout", "long ago")
    run_days(network, days)
    network.restart("scout", backup)
    network.repair("scout")
    network.tick("scout")
    run_days(network, 14, "core")
    assert network.problem_keys("core") == [
        "undelivered_messages:scout@lab.eu",
        "dead_peer:scout",
    ], "nothing expired"
    network.run_rounds(4)
    assert network.processed("scout") == ["core: long ago"]
    assert network.count_open_pages("core", "scout") == 0
    run_days(network, 70)
    assert network.list_files("peers/scout/inbox") == []
    assert homes.list_pages(network.peers["core"]) == []


@pytest.mark.integration
def test_delivered_message_is_resent_to_restored_recipient_even_if_a_later_one_expired() -> None:
    """AGE-6."""
    network = make_network()
    backup = network.backup("scout")
    network.send("core", "scout", "received")
    run_days(network, 5)
    network.send("core", "scout", "expired")
    run_days(network, 33, "core")
    assert "expired_messages:scout@lab.eu" in network.problem_keys("core")
    network.restart("scout", backup)
    network.repair("scout")
    network.run_rounds(4)
    assert network.processed("scout") == ["core: received"]
    network.send("core", "scout", "goes on")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: goes on", "core: received"]
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


@pytest.mark.integration
def test_item_resent_in_new_page_is_processed_only_once() -> None:
    """AGE-6, STREAM-6."""
    network = make_network()
    network.send("core", "scout", "received")
    run_days(network, 20)
    network.repair("scout")
    home = network.peers["scout"].home
    homes.delete_received_pages(home)  # The new epoch's receipt claims that it has no pages.
    network.run_rounds(4)
    covered = [page.acknowledged_at for page in homes.list_pages(network.peers["core"])]
    assert (len(covered), covered.count(0)) == (2, 1)
    assert network.processed("scout") == ["core: received"]
    assert network.count_open_pages("core", "scout") == 0


@pytest.mark.integration
@pytest.mark.parametrize("days", [62, pytest.param(400, marks=pytest.mark.slow)])
def test_message_sent_after_long_inactivity_gets_full_ttl(days: int) -> None:
    """AGE-4, STREAM-6."""
    network = make_network()
    network.send("core", "scout", "early")
    run_days(network, days)
    assert homes.list_pages(network.peers["core"]) == []
    network.tick("core")
    network.send("core", "scout", "late")
    run_days(network, 28, "core")
    assert network.count_queued_items("core", "scout") == 0
    run_days(network, 1)
    assert "core: late" in network.processed("scout")
    run_days(network, 28)
    core = network.peers["core"]
    assert len(homes.list_written(core) + homes.list_received(core)) == (2 if days < 365 else 1)


@pytest.mark.costly
def test_records_of_bogus_message_streams_and_damaged_pages_are_eventually_deleted() -> None:
    """STREAM-6."""
    network = make_network()
    network.send("core", "all", make_insight("genuine"))
    network.run_rounds(2)
    home = network.peers["scout"].home
    author = network.peers["core"].address
    key = network.peers["core"].signer.key
    with home.transaction():
        for number in range(50):
            epoch = f"{number:02}".replace("0", "a").replace("1", "b") * 13
            stream = home.received.ensure_stream(
                Stream(author, key, epoch[:26], ALL), epoch_ended=False
            )
            home.received.set_announced_head(stream, 7, "00" * 32)
        for number in range(2_000):
            home.received.set_damaged(author, "abcdefgh", ALL, number + 1, damaged=True)
    run_days(network, 2)
    assert len(homes.list_streams(network.peers["scout"])) < 12
    assert homes.list_damaged(network.peers["scout"]) == []
    network.send("core", "all", make_insight("goes on"))
    run_days(network, 2)
    assert network.processed("scout") == ["core: genuine", "core: goes on"]


def test_author_claiming_huge_sequence_number_does_not_block_other_authors_messages() -> None:
    """STREAM-4."""
    network = make_network("core", "scout", "smith")
    home = network.peers["scout"].home
    core = network.peers["core"]
    stream = Stream(core.address, core.signer.key, homes.get_epoch(core), ALL)
    with home.transaction():
        state = home.received.ensure_stream(stream, epoch_ended=False)
        home.received.raise_floor(state, 1 << 53)
    run_days(network, 3)
    names = [("abcdefgh", (1 << 53) - 1), (stream.epoch[:8], 1), (stream.epoch[:8], 1 << 52)]
    assert homes.filter_received_pages(home, core.address, ALL, names) == set(names[1:])
    network.send("smith", "scout", "others go on")
    run_days(network, 2)
    assert network.processed("scout") == ["smith: others go on"]


@pytest.mark.integration
def test_new_message_with_reused_row_id_is_not_treated_as_old(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """AGE-1, AGE-4."""
    monkeypatch.setattr(retention, "ITEM_DAYS", 40)
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "expires")
    run_days(network, 33, "core", "smith")
    network.send("core", "scout", "young, in a page")
    run_days(network, 3, "core", "smith")
    core = network.peers["core"]
    rows = list_pending_messages(core)
    assert [row.state for row in rows] == ["expired", "delivered"]
    network.run_rounds(2)
    assert network.processed("scout") == ["core: young, in a page"]
    run_days(network, 50)
    network.send("core", "scout", "young, unread")
    run_days(network, 3)
    assert [message.author for message in network.messages("scout")] == ["core@lab.eu"]


@pytest.mark.integration
def test_cancelled_message_loses_its_text_and_its_record_is_deleted_after_a_year() -> None:
    """AGE-4."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "forget me")
    run_days(network, 34, "core", "smith")
    home = network.peers["core"].home
    (message,) = homes.list_unacknowledged(home)
    with home.transaction():
        assert home.retention.cancel_item(message.id, network.clock.wall_ms())
        assert not home.retention.cancel_item(message.id, network.clock.wall_ms())
    cancelled = homes.get_message(home, message.id, cancelled=True)
    assert (cancelled.state, cancelled.expired_at is None) == ("cancelled", False)
    assert b"forget me" not in cancelled.data
    run_days(network, 368, "core", "smith")
    with pytest.raises(NotFoundError, match=message.id[:8]):
        homes.get_message(home, message.id, cancelled=True)


@pytest.mark.integration
def test_message_queued_after_newest_rows_were_deleted_is_not_expired() -> None:
    """AGE-1, AGE-4."""
    network = make_network("core", "scout", "smith")
    for number in range(20):
        network.send("core", "scout", f"message {number}")
    run_days(network, 33, "core", "smith")
    home = network.peers["core"].home
    with home.transaction():
        for message in homes.list_unacknowledged(home):
            homes.delete_item(home, message.id)
        homes.queue_items(
            home,
            [load_stored_item(network.forge_item("core", "waits"), understood=True)],
            "scout@lab.eu",
            network.clock.wall_ms(),
        )
    run_days(network, 2, "core", "smith")
    core = network.peers["core"]
    assert [row.state for row in list_pending_messages(core)] == ["delivered"]
