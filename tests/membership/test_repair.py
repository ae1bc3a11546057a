"""Restored backups, twins and lost homes.

Noticed before anything is signed twice; then repaired.
"""

from __future__ import annotations

import os
import random
import shutil
import sqlite3
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from peer.core.lock import try_acquire
from peer.core.settings import MentorSettings
from peer.mail.attachments import AttachmentSource
from peer.mail.mailbox import Mailbox
from peer.mail.save_attachments import save_attachments
from peer.mail.send import send_items
from peer.membership.repair import _TABLES, repair_home
from peer.simulation.faulty_share import Fault, FaultyShare
from peer.storage import create_home, paths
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


def _twice_signed(network: Network) -> list[str]:
    """Who has proof that somebody used a key twice."""
    return [name for name, peer in network.peers.items() if homes.list_proofs(peer, "double-use")]


# ------------------------------------------------------------------------------ being noticed


def test_every_database_begins_an_epoch_of_its_own() -> None:
    """EPOCH-1: 128 bits, drawn anew; a repair draws anew, too, and names the earlier ones."""
    drawn = {create_home(":memory:", bytes([n]).__mul__).state.epoch for n in range(5)}
    assert len(drawn) == 5
    assert {len(epoch) for epoch in drawn} == {26}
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


def test_a_backup_of_before_a_tick_pauses() -> None:
    """EPOCH-2: its own heartbeat is further than it remembers; nothing more is signed."""
    network = make_network()
    backup = network.backup("core")
    network.run_rounds()
    network.restart("core", backup)
    before = {path: network.read_file(path) for path in network.list_files()}
    for _ in range(2):
        report = network.tick("core")
        assert report.state == "paused"
        assert report.human is not None
        assert "peer repair" in report.human
        with pytest.raises(HumanNeededError) as caught:
            network.send("core", "scout", "x")
        assert caught.value.exit_code == 6
    assert {path: network.read_file(path) for path in network.list_files()} == before


@pytest.mark.parametrize("to", ["scout", "all", ["scout", "smith"]])
def test_a_backup_pauses_when_it_only_sends(to: str | list[str]) -> None:
    """EPOCH-2: send looks at the own heartbeat before it signs anything."""
    network = make_network("core", "scout", "smith")
    backup = network.backup("core")
    network.run_rounds()
    network.restart("core", backup)
    with pytest.raises(HumanNeededError):
        network.send("core", to, "x")
    network.run_rounds(2, only=["scout", "smith"])
    assert network.processed("scout") == network.processed("smith") == []
    assert network.tick("core").state == "paused"


@pytest.mark.parametrize("first", ["send", "tick"])
@pytest.mark.parametrize("earlier", [0, 1], ids=["first message", "second message"])
@pytest.mark.parametrize("consumed", [False, True])
def test_a_backup_of_before_a_send_only(first: str, earlier: int, consumed: bool) -> None:
    """EPOCH-2, RCPT-10, EPOCH-4: the message lies there, or only its receipt does; no fork."""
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
        human = any(key.startswith("claim:") for key in network.notice_keys("core"))
        assert human
    except HumanNeededError:
        assert not consumed
    network.run_rounds(2)
    network.repair("core")
    network.restart("core")
    if not consumed:  # it was refused with exit 6, and its sender tries again
        network.send("core", "scout", "new")
    network.run_rounds(4)
    told = [f"core: earlier {number}" for number in range(earlier)]
    assert network.processed("scout") == sorted([*told, "core: forgotten", "core: new"])
    assert _twice_signed(network) == []
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


def test_a_backup_of_before_a_publish() -> None:
    """EPOCH-2, EPOCH-4: the feed page lies in its own folder and is beyond the counter."""
    network = make_network()
    network.send("core", "all", make_insight("one"))
    network.run_rounds()
    backup = network.backup("core")
    network.send("core", "all", make_insight("two"))
    network.memory.remove(layout.heartbeat_path("core"))  # so that only the feed can tell
    network.restart("core", backup)
    with pytest.raises(HumanNeededError):
        network.send("core", "all", make_insight("three"))
    assert network.tick("core").state == "paused"
    network.repair("core")
    network.send("core", "all", make_insight("three"))
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one", "core: three", "core: two"]
    assert _twice_signed(network) == []


def test_a_backup_of_before_a_pulled_message() -> None:
    """EPOCH-2: the message waits in the own outbox, and the heartbeat is gone."""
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


def test_a_backup_of_before_a_pulled_message_and_an_inbox_that_opened() -> None:
    """EPOCH-2: the message waits in the own outbox; the next one could be pushed."""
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
    assert network.notice_keys("scout") == []
    assert "core: two" in network.processed("scout")


def test_a_fork_that_is_seen_from_the_next_page() -> None:
    """STREAM-2, RCPT-11, EPOCH-4.

    An unread message in a closed inbox; the twin's pages are pulled.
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
    told = [key for key in network.notice_keys("core") if key.startswith(("refused:", "claim:"))]
    assert told
    network.repair("core")
    network.restart("core")
    network.run_rounds(4)
    assert network.processed("scout") == ["core: one", "core: three", "core: two"]


def test_repair_resolves_what_it_mends() -> None:
    """RCPT-11, EPOCH-4: a refused page was sent again; nobody need run repair once more."""
    network = make_network()
    twin = network.backup("core")
    network.send("core", "scout", "from one")
    network.tick("scout")
    network.memory.remove(layout.receipt_path("scout", CLUSTER, "core"))
    network.restart("core", twin)
    network.send("core", "scout", "from two")
    network.tick("scout")
    network.run_rounds(2)
    network.repair("core")
    network.restart("core")
    network.run_rounds(4)
    assert network.notice_keys("core") == []


def test_a_receipt_of_mine_that_I_never_wrote_pauses() -> None:  # noqa: N802
    """EPOCH-2: the heartbeat says nothing; the receipt for core is further than I remember."""
    network = make_network()
    network.send("core", "scout", "one")
    network.run_rounds()
    backup = network.backup("scout")
    beat = network.read_file(layout.heartbeat_path("scout"))
    network.send("core", "scout", "two")
    network.tick("scout")
    network.memory.write(layout.heartbeat_path("scout"), beat)
    network.send("core", "scout", "three")
    network.restart("scout", backup)
    report = network.tick("scout")
    assert report.state == "paused"
    assert report.human is not None
    assert "receipt" in report.human


def test_a_twin_that_was_repaired_pauses_the_other() -> None:
    """EPOCH-6: the heartbeat on the share says that my epoch is over."""
    network = make_network()
    twin = network.backup("core")
    network.repair("core")
    network.run_rounds()
    network.restart("core", twin)
    assert network.tick("core").state == "paused"


@pytest.mark.parametrize("path", ["heartbeat.json", "outbox/feed/*.page"])
def test_what_cannot_be_read_now_is_no_proof_of_being_alone(path: str) -> None:
    """EPOCH-2, EPOCH-6, SEND-9: one I/O error at the wrong moment: nothing is signed at all."""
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


def test_a_second_repair_of_an_old_backup() -> None:
    """EPOCH-4, EPOCH-6: backup, repair, on for a while; then the same backup and repair again."""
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
    assert _twice_signed(network) == []


# ------------------------------------------------------------------------------ repairing


def test_what_no_receipt_covers_is_sent_again_in_the_new_epoch() -> None:
    """EPOCH-4: open pages and waiting items; nothing that was receipted."""
    network = make_network()
    network.send("core", "scout", "receipted")
    network.run_rounds(2)
    for number in range(104):
        network.send("core", "scout", f"{number:03}")
    assert network.repair("core") == 100, "four more never were in a page"
    network.restart("core")
    for path in network.list_files("peers/scout/inbox"):
        network.memory.remove(path)
    network.tick("core")
    pages = [
        canonical.decode(network.read_file(p)) for p in network.list_files("peers/scout/inbox")
    ]
    texts = [item["body"]["text"] for page in pages for item in page["items"]]
    assert sorted(texts) == [f"{number:03}" for number in range(104)]
    network.run_rounds(3)
    assert len(network.processed("scout")) == 105


def test_repair_with_old_pages_still_in_the_inbox() -> None:
    """EPOCH-4, STREAM-6: the same items lie there in two epochs; each is received once."""
    network = make_network()
    for number in range(5):
        network.send("core", "scout", f"{number}")
    network.repair("core")
    network.restart("core")
    network.tick("core")
    assert len(network.list_files("peers/scout/inbox")) == 6
    network.run_rounds(3)
    assert network.processed("scout") == [f"core: {number}" for number in range(5)]


@pytest.mark.parametrize("known", [False, True], ids=["stream unknown", "stream known"])
def test_a_readers_backup_gets_everything_again(known: bool) -> None:
    """RCPT-9, EPOCH-4: messages that it receipted and then forgot are offered again."""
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


def test_in_a_new_epoch_everybody_gets_a_receipt() -> None:
    """EPOCH-7: in its first tick, from whomever it ever heard or not; and once is enough."""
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


def test_a_reader_that_lost_its_home_altogether() -> None:
    """EPOCH-1, RCPT-9: a new database under the same key; senders offer all they still keep."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "one")
    network.send("smith", "scout", "two")
    network.run_rounds(2)
    lost = network.read_heartbeat("scout")["epoch"]
    fresh = create_home(":memory:", network.entropy.random_bytes)
    network.restart("scout", fresh)
    network.repair("scout")
    network.run_rounds(6)
    assert lost in network.read_heartbeat("scout")["earlier_epochs"], "its own heartbeat told"
    assert lost in network.read_receipt("scout", "core")["earlier_epochs"]
    assert network.processed("scout") == ["core: one", "smith: two"]
    network.send("scout", "core", "I am back")
    network.run_rounds(2)
    assert network.processed("core") == ["scout: I am back"]


def test_an_author_that_lost_its_home_altogether() -> None:
    """EPOCH-1, EPOCH-4: it starts anew under the same key, and accuses nobody nor is accused."""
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
    assert network.notice_keys("scout") == []


def test_a_lost_home_can_send_before_its_first_tick() -> None:
    """EPOCH-1: it learns who belongs from the share."""
    network = make_network()
    network.restart("core", create_home(":memory:", network.entropy.random_bytes))
    network.repair("core")
    network.send("core", "scout", "x")
    network.run_rounds(2)
    assert network.processed("scout") == ["core: x"]


def test_feed_pages_of_the_epoch_before_are_still_read() -> None:
    """EPOCH-4, SEND-8.

    A page was damaged when the author was repaired, and it publishes no more.
    """
    network = make_network()
    network.send("core", "all", make_insight("one"))
    network.send("core", "all", make_insight("two"))
    path = network.list_files("peers/core/outbox/feed")[1]
    network.memory.write(path, b"{")
    network.tick("scout")
    assert network.processed("scout") == ["core: one"]
    network.repair("core")
    network.run_rounds(4)
    assert network.processed("scout") == ["core: one", "core: two"]


def test_a_newcomer_reads_what_was_published_before_a_repair() -> None:
    """EPOCH-4, SEND-8: knowledge of an earlier epoch is still offered."""
    network = make_network()
    network.send("core", "all", make_insight("one"))
    network.run_rounds()
    network.repair("core")
    network.run_rounds()
    members = network.members()
    late = network.add_peer("late")
    late.settings = replace(
        late.settings, mentor=MentorSettings(wanted="no")
    )  # who would tell it, too
    members["late"] = {late.signer.key: "active"}
    network.sign_roster(members)
    network.run_rounds(3)
    assert network.processed("late") == ["core: one"]


@pytest.mark.parametrize("page", [1, 2])
def test_a_page_of_an_earlier_epoch_that_could_not_be_read_is_read_later(page: int) -> None:
    """EPOCH-4, STREAM-5, SEND-8: an I/O error, once, at the moment when the feed is listed."""
    network = make_network()
    backup = network.backup("scout")
    epoch = homes.get_epoch(network.peers["core"])[:8]
    for words in ("one", "two"):
        network.send("core", "all", make_insight(words))
    network.repair("core")
    network.restart("core")
    network.send("core", "all", make_insight("three"))
    network.restart("scout", backup)
    broken = f"peers/core/outbox/feed/{epoch}.{page}.page"
    network.tick("scout", Fault(name="unavailable", path=broken))
    network.run_rounds(4)
    assert network.processed("scout") == ["core: one", "core: three", "core: two"]


def test_both_twins_wrote_a_message_and_both_arrive() -> None:
    """RCPT-10, STREAM-1, EPOCH-4: the file of the one was overwritten by that of the other."""
    network = make_network()
    twin = network.backup("core")
    network.send("core", "scout", "from one")
    one = network.peers["core"]
    network.memory.remove(network.list_files("peers/scout/inbox")[0])
    network.restart("core", twin)
    network.send("core", "scout", "from two")
    network.tick("scout")
    network.tick("core")
    network.peers["core"] = one  # back at the first machine
    network.restart("core")
    states = [network.tick("core").state for _ in range(2)]
    assert states == ["paused", "paused"] or any(
        key.startswith("claim:") for key in network.notice_keys("core")
    )
    network.repair("core")
    network.run_rounds(4)
    assert network.processed("scout") == ["core: from one", "core: from two"]


def test_what_repair_mended_is_not_told_again() -> None:
    """RCPT-10, EPOCH-4: the reader's receipts still name the twin's page of the old epoch."""
    network = make_network()
    twin = network.backup("core")
    network.send("core", "scout", "from one")
    one = network.peers["core"]
    network.memory.remove(network.list_files("peers/scout/inbox")[0])
    network.restart("core", twin)
    network.send("core", "scout", "from two")
    network.tick("scout")
    network.peers["core"] = one
    network.restart("core")
    network.tick("core")
    network.repair("core")
    network.restart("core")
    network.run_rounds(4)
    assert network.notice_keys("core") == []
    network.send("scout", "core", "hello")
    network.send("core", "scout", "hello")
    network.run_rounds(2)
    assert network.notice_keys("core") == []
    assert "core: hello" in network.processed("scout")


def test_a_fork_is_mended_by_repair() -> None:
    """STREAM-1, STREAM-7, RCPT-11, EPOCH-4: refused pages are sent again in the new epoch."""
    network = make_network()
    twin = network.backup("core")
    network.send("core", "scout", "from one")
    network.tick("scout")
    network.memory.remove(layout.receipt_path("scout", CLUSTER, "core"))
    network.restart("core", twin)
    network.send("core", "scout", "from two")
    network.tick("scout")
    assert network.processed("scout") == ["core: from one"]
    assert _twice_signed(network) == ["scout"]
    network.send("core", "scout", "and more")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: from one"]
    assert [key for key in network.notice_keys("core") if key.startswith(("refused:", "claim:"))]
    network.repair("core")
    network.run_rounds(4)
    assert network.processed("scout") == ["core: and more", "core: from one", "core: from two"]
    assert network.count_open_pages("core", "scout") == 0


def test_a_pulled_message_of_a_lost_life_is_still_fetched() -> None:
    """SEND-7, EPOCH-4: nobody writes to that reader any more; the message lies there, promised."""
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


def test_a_fetched_message_of_a_lost_life_leaves_the_outbox() -> None:
    """SEND-7, EPOCH-4: and the network is quiet again."""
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
    assert network.read_heartbeat("core").get("mail", []) == []


def test_a_reader_that_lost_messages_under_a_key_that_is_compromised_now() -> None:
    """RCPT-9, PAGE-12, SEND-4: they come again under the new key, and new ones come at all."""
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
    assert network.processed("scout") == [*(f"core: {n:02}" for n in range(20)), "core: new"]
    assert network.record_round_writes() == []


def test_no_life_that_is_over_comes_back_however_long_ago() -> None:
    """EPOCH-5, HB-5: an old heartbeat that is put back says nothing, the first one neither."""
    network = make_network()
    path = layout.heartbeat_path("core")
    lives = []
    for _ in range(3):
        lives.append(network.read_file(path))
        network.repair("core")
        network.run_rounds(2)
    known = homes.get_neighbours(network.peers["scout"])["core"]
    for beat in lives:
        network.memory.write(path, beat)
        network.run_rounds(only=["scout"])
        heard = homes.get_neighbours(network.peers["scout"])["core"]
        assert (heard.epoch, heard.seq) == (known.epoch, known.seq)


def test_sixty_five_repairs_are_not_too_many() -> None:
    """EPOCH-4: lists in documents are cut to what readers take; the peer stays alive."""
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


# ------------------------------------------------------------------------------ campaign


@pytest.mark.parametrize("seed", SEEDS)
def test_honest_people_with_bad_backups(seed: int) -> None:  # noqa: PLR0912 - one dice roll, one branch a deed
    """EPOCH-2, EPOCH-4, RCPT-9, RCPT-10, STREAM-1: random backups, restores and repairs.

    Nobody attacks; a person runs `repair` where a peer says so. Afterwards every message that its
    author remembers was processed exactly once, nobody was accused, and the network is quiet.
    """
    network = make_network("core", "scout", "smith", seed=seed)
    dice = random.Random(seed)
    names = sorted(network.peers)
    backups = {name: network.backup(name) for name in names}
    for number in range(STEPS):
        name = dice.choice(names)
        network.clock.advance(dice.randrange(3_600_000))
        match dice.choice(["send", "send", "publish", "tick", "tick", "tick", "backup", "restore"]):
            case "send" | "publish" as what:
                try:
                    if what == "send":
                        to = dice.choice([n for n in names if n != name])
                        network.send(name, to, f"{number}")
                    else:
                        network.send(name, "all", make_insight(f"{number}"))
                except HumanNeededError:
                    _mend(network, name)
            case "tick":
                if network.tick(name).state == "paused":
                    _mend(network, name)
            case "backup":
                backups[name] = network.backup(name)
            case "restore":
                network.restart(name, homes.copy_home(backups[name]))
        if any(key.startswith("claim:") for key in network.notice_keys(name)):
            _mend(network, name)
    for name in names:  # see test_a_newcomer_reads_what_was_published_before_a_repair
        network.tick(name)
        if homes.get_pause_reason(network.peers[name]) is not None:
            _mend(network, name)
        network.send(name, "all", make_insight("the end"))
    for _ in range(10):
        for report in network.run_rounds():
            if report.state == "paused" or any(
                key.startswith("claim:") for key in network.notice_keys(report.peer)
            ):
                _mend(network, report.peer)
    _check_nothing_lost(network)
    assert _twice_signed(network) == []
    assert network.record_round_writes() == []


class Rough(FaultyShare):
    """A drive that hiccups, processes that die, and an inbox that is closed at times."""

    def __init__(self, network: Network, dice: random.Random, closed: str | None) -> None:
        super().__init__(network.memory)
        self._dice = dice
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


@pytest.mark.parametrize("seed", SEEDS)
def test_bad_backups_on_a_bad_drive(seed: int) -> None:
    """EPOCH-2, EPOCH-4, RCPT-9, RCPT-10, RCPT-11, SEND-7, TICK-3: all of it at once.

    A number can be signed twice here (a message in an inbox that nobody may list tells no restored
    author anything), but nothing that an author remembers is lost, and peace comes.
    """
    network = make_network("core", "scout", "smith", seed=seed)
    dice = random.Random(seed)
    names = ("core", "scout", "smith")
    backups = {name: network.backup(name) for name in names}
    mended: set[tuple[str, str]] = set()
    for number in range(STEPS):
        name = dice.choice(names)
        network.clock.advance(dice.randrange(3_600_000))
        peer = network.peers[name]
        peer.share = Rough(
            network, dice, dice.choice([None, None, *(n for n in names if n != name)])
        )
        try:
            match dice.randrange(16):
                case 0:
                    backups[name] = network.backup(name)
                case 1:
                    network.restart(name, homes.copy_home(backups[name]))
                    mended -= {told for told in mended if told[0] == name}
                case 2 | 3:
                    network.send_on_current_share(name, "all", make_insight(f"{number}"))
                case 4 | 5 | 6 | 7:
                    to = dice.choice([n for n in names if n != name])
                    network.send_on_current_share(name, to, f"{number}")
                case _:
                    network.tick_on_current_share(name)
        except (ShareError, Killed):
            network.restart(name)
        except HumanNeededError:
            pass  # a person reads it, and repairs
        finally:
            network.peers[name].share = network.memory
        _mend_if_told(network, name, mended)
    for _ in range(12):
        for report in network.run_rounds():
            _mend_if_told(network, report.peer, mended)
    assert network.run_until_idle()
    _check_nothing_lost(network)


def _mend_if_told(network: Network, name: str, mended: set[tuple[str, str]]) -> None:
    """Run `repair` once for whatever says that it wants it."""
    told = {
        (name, key) for key in network.notice_keys(name) if key.startswith(("claim:", "refused:"))
    }
    if homes.get_pause_reason(network.peers[name]) is not None or told - mended:
        mended |= told
        _mend(network, name)


def _check_nothing_lost(network: Network) -> None:
    """Everybody processed, once, on all that the others remember to have written to him."""
    for name, peer in network.peers.items():
        got = network.processed(name)
        assert len(got) == len(set(got))
        for author, other in network.peers.items():
            texts = {
                f"{author}: {one.body['text']}"
                for one in homes.list_written(other)
                if one.kind != "mentoring" and one.audience in ("all", peer.address)
            }
            assert author == name or texts <= set(got)


def _mend(network: Network, name: str) -> None:
    network.repair(name)
    network.restart(name)


# ------------------------------------------------------------------------------ real homes


def _copy_database(network: FolderNetwork, name: str, to: Path) -> None:
    network.peers.pop(name).home.close()
    for file in Path(network.folder(name)).iterdir():
        if file.name.startswith("home.db"):
            shutil.copy(file, to / file.name)
    network.open(name)


def test_a_real_backup_is_restored_and_repaired(tmp_path: Path) -> None:
    """EPOCH-2, EPOCH-4: the files of a home, copied away and back, and `repair.repair`."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    kept = tmp_path / "backup"
    kept.mkdir()
    _copy_database(network, "core", kept)
    send_items(network.peers["core"], ["scout"], [Note(text="forgotten")])
    network.run_rounds(2)
    network.peers.pop("core").home.close()
    folder = Path(network.folder("core"))
    for file in folder.glob("home.db*"):
        file.unlink()
    for file in kept.iterdir():
        shutil.copy(file, folder / file.name)
    core = network.open("core")
    assert network.tick("core").state == "paused"
    core.home.close()
    network.peers.pop("core")
    done = repair_home(str(folder), core.identity, network.clock, core.entropy)
    assert (done.queued_again, done.salvaged) == (0, None)
    network.open("core")
    send_items(network.peers["core"], ["scout"], [Note(text="new")])
    network.run_rounds(3)
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: forgotten", "core: new"]
    network.close()


@pytest.mark.parametrize("damage", ["gone", "head", "middle", "short", "empty", "text"])
def test_a_damaged_database_is_set_aside_and_what_is_readable_is_kept(
    tmp_path: Path, damage: str
) -> None:
    """EPOCH-4, EPOCH-1: never deleted, never used again; a new epoch, and mail flows again."""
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
        case "middle":  # of the messages: without its tables nothing of a database can be read
            half = data.index(b"20 " + b"x" * 500) // 4096 * 4096
            path.write_bytes(data[:half] + b"\xff" * 4096 * 3 + data[half + 4096 * 3 :])
        case "short":
            path.write_bytes(data[: len(data) // 2])
        case "empty":
            path.write_bytes(b"")
        case "text":  # one cell of it, beside a page
            homes.corrupt_item_text(path, 3)
            data = path.read_bytes()
            half = len(data) // 2 // 4096 * 4096
            path.write_bytes(data[:half] + b"\xff" * 4096 + data[half + 4096 :])
    done = repair_home(str(path.parent), core.identity, network.clock, core.entropy)
    assert damage in {"gone", "empty"} or done.set_aside is not None
    assert damage not in {"middle", "text"} or (done.salvaged or 0) > 10
    network.open("core")
    network.tick("core")
    send_items(network.peers["core"], ["scout"], [Note(text="after")])
    network.run_rounds(4)
    got = homes.list_processed_texts(network.peers["scout"])
    assert "core: after" in got
    assert len(got) == len(set(got))
    assert homes.list_notices(network.peers["scout"]) == []
    network.close()


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="asks /proc what is open")
@pytest.mark.parametrize("damage", [b"", b"no database at all" * 100])
def test_nothing_holds_the_damaged_database_open_when_it_is_put_aside(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, damage: bytes
) -> None:
    """EPOCH-4: on Windows what is open cannot be renamed."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    core = network.peers["core"]
    network.peers.pop("core").home.close()
    path = Path(network.folder("core")) / "home.db"
    path.write_bytes(damage)
    seen: list[list[str]] = []

    def set_aside(place: str, word: str) -> str | None:
        links = [f"/proc/self/fd/{fd}" for fd in os.listdir("/proc/self/fd")]
        seen.append([os.readlink(link) for link in links if os.path.lexists(link)])
        return paths.archive_database(place, word)

    monkeypatch.setattr("peer.membership.repair.archive_database", set_aside)
    assert repair_home(str(path.parent), core.identity, network.clock, core.entropy).set_aside
    assert len(seen) == 1
    assert str(path) not in seen[0]
    network.close()


@pytest.mark.parametrize("name", ["C#", "what?", "100%41", "a b"])
def test_a_damaged_database_is_read_wherever_it_lies(tmp_path: Path, name: str) -> None:
    """EPOCH-4: a message that waits in it is sent, whatever its path means in a URI."""
    place = tmp_path / name
    place.mkdir()
    network = FolderNetwork(place)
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
    done = repair_home(str(path.parent), core.identity, network.clock, core.entropy)
    assert done.set_aside is not None
    assert done.queued_again == 1
    network.open("core")
    network.run_rounds(4)
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: waits"]
    network.close()


@pytest.mark.parametrize("step", ["create_home", "_copy", "begin_epoch", "_swap", "put_in_place"])
def test_a_repair_that_dies_gives_up_nothing_of_the_damaged_database(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """TICK-3, EPOCH-4: what could be read is there after the next repair, processed but once."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    core = network.peers["core"]
    scout = network.peers["scout"]
    send_items(scout, ["core"], [Note(text="processed before")])
    network.tick("core")
    Path(network.share).rename(tmp_path / "away")  # so that it waits in the home
    send_items(core, ["scout"], [Note(text="waits")])
    (tmp_path / "away").rename(network.share)
    path = _damage_an_index(network)

    def die(*arguments: object) -> None:
        raise Killed

    with monkeypatch.context() as patch:
        patch.setattr(f"peer.membership.repair.{step}", die)
        with pytest.raises(Killed):
            repair_home(str(path.parent), core.identity, network.clock, core.entropy)
    repair_home(str(path.parent), core.identity, network.clock, core.entropy)
    core = network.open("core")
    assert homes.list_processed_texts(core) == ["scout: processed before"]
    assert [one.tries for one in homes.list_received(core)] == [0]
    network.run_rounds(4)
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: waits"]
    assert homes.list_notices(network.peers["scout"]) == []
    network.close()


def _damage_an_index(network: FolderNetwork) -> Path:
    """Bytes of core's database that no row needs are others now; where it is."""
    core = network.peers.pop("core")
    core.home.close()
    path = Path(network.folder("core")) / "home.db"
    homes.corrupt_btree(path)
    return path


def test_a_home_that_cannot_be_opened_now_is_not_taken_for_a_damaged_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """EPOCH-4: another process holds it, or the disk is full: nothing is put aside."""
    network = FolderNetwork(tmp_path)
    core = network.peers["core"]
    epoch = homes.get_epoch(core)
    folder = network.folder("core")
    monkeypatch.setattr("peer.storage.database.BUSY_TIMEOUT_S", 0.05)
    with core.home.transaction(), pytest.raises(HomeError, match="locked"):
        repair_home(folder, core.identity, network.clock, core.entropy)
    assert homes.get_epoch(core) == epoch
    assert sorted(os.listdir(folder)) == sorted(
        ["identity.json", "key", "home.db", "home.db-wal", "home.db-shm", "lock"]
    )
    network.close()


def test_a_full_disk_leaves_the_damaged_database_where_it_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """EPOCH-4: the repair can be tried again when there is room."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    core = network.peers["core"]
    path = _damage_an_index(network)
    before = path.read_bytes()

    def full(*arguments: object) -> int:
        raise sqlite3.OperationalError("database or disk is full")

    with monkeypatch.context() as patch:
        patch.setattr("peer.membership.repair._insert_row", full)
        with pytest.raises(HomeError, match="full"):
            repair_home(str(path.parent), core.identity, network.clock, core.entropy)
    assert path.read_bytes() == before
    done = repair_home(str(path.parent), core.identity, network.clock, core.entropy)
    assert (done.salvaged or 0) > 10
    network.close()


def test_repair_waits_for_no_tick(tmp_path: Path) -> None:
    """EPOCH-4, TICK-1: while a tick runs there is no new epoch."""
    network = FolderNetwork(tmp_path)
    core = network.peers["core"]
    epoch = homes.get_epoch(core)
    with try_acquire(core.folder) as mine:
        assert mine
        with pytest.raises(HomeError):
            repair_home(network.folder("core"), core.identity, network.clock, core.entropy)
    assert homes.get_epoch(core) == epoch
    network.close()


def test_every_table_of_a_home_is_carried_over(tmp_path: Path) -> None:
    """EPOCH-4."""
    with closing(create_home(str(tmp_path / "home.db"), os.urandom)) as home:
        tables = homes.dump_tables(home).keys()
    # What SQLite keeps for itself grows anew with the rows.
    assert tables - {"sqlite_sequence"} == set(_TABLES)


def test_encrypted_messages_and_files_survive_a_damaged_database(tmp_path: Path) -> None:
    """EPOCH-4, ATT-3, SEAL-4: those that wait go out; those that came stay readable."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    core = network.peers["core"]
    scout = network.peers["scout"]
    files = [AttachmentSource("a", lambda: [b"a file"])]
    came = send_items(scout, ["core"], [Note(text="came")], files=files, encrypt=True).ids[0]
    network.run_rounds()
    Path(network.share).rename(tmp_path / "away")
    waits = send_items(core, ["scout"], [Note(text="waits")], files=files, encrypt=True).ids[0]
    (tmp_path / "away").rename(network.share)
    path = _damage_an_index(network)
    repair_home(str(path.parent), core.identity, network.clock, core.entropy)
    core = network.open("core")
    network.run_rounds(4)
    for peer, id_, text in ((core, came, "came"), (core, waits, "waits"), (scout, waits, "waits")):
        message = homes.get_message(peer, id_)
        shown = Mailbox(peer.home, peer.identity).to_message(message)
        assert (shown.text, shown.encrypted) == (text, True)
        folder = tmp_path / f"{peer.name}-{text}"
        folder.mkdir()
        (saved,) = save_attachments(peer, message, str(folder))
        assert Path(saved.path).read_bytes() == b"a file"
    assert homes.list_unacknowledged(core) == []
    network.close()
