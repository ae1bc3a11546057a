"""What an author takes back is kept by nobody, and nothing else is lost by that."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from peer.mail.attachments import AttachmentSource
from peer.mail.erase import erase_item
from peer.mail.mailbox import Mailbox
from peer.mail.save_attachments import save_attachments
from peer.simulation.faulty_share import Fault, Killed
from peer.stewards.halts import sign_halt
from peer.storage import Home
from peer.storage.blobs import MemoryBlobStore
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError
from soma_protocol.messages import Alert, Body, Dispute, Endorsement, Erasure, Note, item_hash
from soma_protocol.page import verify_page
from soma_registry import layout
from tests.support import homes
from tests.support.network import Network, fail_always, make_insight, make_network
from tests.support.peer_cli import NAMES
from tests.support.peer_cli import make_network as typed

SECRET = "the password is swordfish"


def holders(network: Network) -> list[str]:
    """Every file of the share, and every table of a home, that still holds the words."""
    found = [path for path in network.list_files() if SECRET.encode() in network.read_file(path)]
    for name, peer in network.peers.items():
        found += [f"{name}: {table}" for table in tables_with(peer.home, SECRET)]
    return found


def tables_with(home: Home, words: str) -> Iterator[str]:
    for table, rows in homes.dump_tables(home).items():
        for row in rows:
            if any(
                words in (c if isinstance(c, str) else bytes(c).decode("utf-8", "replace"))
                for c in row
                if isinstance(c, str | bytes)
            ):
                yield table
                break


def publish(network: Network, what: Body | None = None) -> str:
    """A page of three items, of which the one in the middle should not have been."""
    network.send("core", "all", make_insight("before", "metal"))
    (secret,) = network.send("core", "all", what or make_insight(SECRET, "metal")).ids
    network.send("core", "all", make_insight("after", "metal"))
    return secret


def shown(network: Network, name: str, author: str = "core") -> list[tuple[str, bool]]:
    peer = network.peers[name]
    rows = Mailbox(peer.home, peer.identity).list_feed(author, 100)
    return [(row.text, row.erased) for row in rows if row.kind != "erasure"][::-1]


def shown_row(network: Network, name: str) -> dict[str, Any]:
    peer = network.peers[name]
    (one,) = [one for one in homes.list_inbox(peer) if one.audience != "all"]
    return Mailbox(peer.home, peer.identity).to_message(one).to_json()


AFTER = [("before", False), ("", True), ("after", False)]


def test_what_is_erased_is_kept_by_nobody() -> None:
    """ERASE-1, ERASE-2, ERASE-3: neither on the share nor in any home; the rest stays."""
    network = make_network()
    secret = publish(network)
    network.run_rounds(2)
    assert network.processed("scout") == ["core: after", "core: before", f"core: {SECRET}"]
    done = erase_item(network.peers["core"], secret[:6])
    assert (done.id, done.state) == (secret, "delivered")
    assert [h for h in holders(network) if "scout" not in h] == []
    network.run_rounds(1)
    assert holders(network) == []
    assert shown(network, "core") == shown(network, "scout") == AFTER
    assert network.quarantine_rules("scout") == network.quarantine_rules("core") == set()
    network.run_rounds(2)
    assert network.record_round_writes() == []


def test_no_word_of_it_stays_on_a_disk(tmp_path: Path) -> None:
    """ERASE-3, RECALL-1: not in an index of words, in what was deleted, nor in a log."""
    peer = typed(tmp_path)
    said = peer("share", "--as", "scout", "the xyzzyfoo is under the mat", "--topic", "keys").stdout
    for n in range(3):
        peer("share", "--as", "librarian", f"another thing {n}", "--topic", "keys")
    peer.tick_all(2)
    for name in NAMES:
        assert "xyzzyfoo" in peer("recall", "mat", "--as", name).stdout
        peer("search", "mat", "--as", name)
    peer("erase", said.split()[0], "--as", "scout")
    peer.tick_all(3)
    for name in NAMES:
        assert "another thing" in peer("recall", "another thing", "--as", name).stdout
        for file in peer.get_peer_dir(name).rglob("*"):
            assert not file.is_file() or b"xyzzyfoo" not in file.read_bytes(), file


def test_its_files_go_with_it_unless_something_else_needs_them(tmp_path: Path) -> None:
    """ERASE-2, ERASE-3: from the share and the author's home at once; names are content."""
    network = make_network("core", "scout", "smith")
    files = [
        AttachmentSource(f"{SECRET}.txt", lambda: [b"swordfish"]),
        AttachmentSource("map", lambda: [b"a map"]),
    ]
    published = network.send("core", "all", make_insight("public"), files=files).ids[0]
    network.send("core", "smith", "look", files=files[1:])
    network.run_rounds(1, only=["scout"])
    core = network.peers["core"]
    scout = network.peers["scout"]
    save_attachments(scout, homes.get_message(scout, published), str(tmp_path))
    assert isinstance(core.blobs, MemoryBlobStore)
    assert isinstance(scout.blobs, MemoryBlobStore)
    assert len(network.list_files("peers/core/blobs")) == len(core.blobs.files) == 2
    erase_item(core, published)
    assert [network.read_file(path) for path in network.list_files("peers/core/blobs")] == [
        b"a map"
    ]
    assert list(core.blobs.files.values()) == [b"a map"]
    network.run_rounds(2)
    assert holders(network) == []
    assert network.list_files("peers/core/blobs") == []
    assert [one["name"] for row in [shown_row(network, "smith")] for one in row["attachments"]] == [
        "map"
    ]
    with pytest.raises(NotFoundError, match="erased"):
        save_attachments(scout, homes.get_message(scout, published), str(tmp_path))
    network.run_rounds(5, hours=24)
    assert scout.blobs.files == {}
    assert homes.get_item_files(core, published) == set()


def test_files_of_what_was_erased_while_the_share_was_away_go_later() -> None:
    """ERASE-2."""
    network = make_network()
    files = [AttachmentSource("a", lambda: [b"swordfish"])]
    published = network.send("core", "all", make_insight("public"), files=files).ids[0]
    network.memory.gone = True
    erase_item(network.peers["core"], published)
    network.memory.gone = False
    assert len(network.list_files("peers/core/blobs")) == 1
    network.run_rounds(1)
    assert network.list_files("peers/core/blobs") == []
    assert network.run_until_idle()


def test_the_page_stays_signed_and_chained() -> None:
    """PAGE-7, ERASE-2: same header, null in its place; another cannot strike out more."""
    network = make_network()
    core = network.peers["core"]
    secret = publish(network)
    paths = network.list_files(layout.feed_folder("core"))
    before = {path: network.read_file(path) for path in paths}
    digest = homes.get_item_hash(core, secret)
    erase_item(core, secret)
    changed = [path for path in paths if network.read_file(path) != before[path]]
    assert len(changed) == 1
    page = verify_page(network.read_file(changed[0]), network.network, frozenset({str(digest)}))
    assert (page.items, page.digest) == (
        (None,),
        verify_page(before[changed[0]], network.network).digest,
    )


def test_who_comes_late_reads_around_it() -> None:
    """ERASE-4: in one tick, although the null comes before the page that explains it."""
    network = make_network()
    secret = publish(network)
    erase_item(network.peers["core"], secret)
    network.tick("core")
    network.tick("scout")
    assert network.processed("scout") == ["core: None", "core: after", "core: before"]
    assert network.quarantine_rules("scout") == set()
    assert homes.list_damaged(network.peers["scout"]) == []


def test_a_null_that_nothing_explains_yet_is_looked_at_again() -> None:
    """PAGE-7, ERASE-4: no damage, no quarantine, no frozen stream; and no promise is broken."""
    network = make_network()
    secret = publish(network)
    erase_item(network.peers["core"], secret)
    network.tick("core")
    newest = network.list_files(layout.feed_folder("core"))[-1]
    with network.inject_faults("scout", fail_always("missing", "read", newest)):
        network.tick_on_current_share("scout")
        network.tick_on_current_share("scout")
    assert "core: before" in network.processed("scout")
    assert "core: after" not in network.processed("scout"), "a hole holds its stream back"
    assert network.quarantine_rules("scout") == set()
    assert homes.list_damaged(network.peers["scout"]) == []
    network.run_rounds(1)
    assert "core: after" in network.processed("scout")
    assert network.quarantine_rules("scout") == set()


def test_what_somebody_else_strikes_out_comes_back() -> None:
    """SEND-8: its author sees the other size and places his page again."""
    network = make_network()
    publish(network)
    network.tick("core")
    path = network.list_files(layout.feed_folder("core"))[1]
    page = canonical.decode(network.read_file(path))
    network.memory.write(path, canonical.encode(page | {"items": [None]}))
    network.run_rounds(3)
    assert f"core: {SECRET}" in network.processed("scout")
    assert network.quarantine_rules("scout") == set()


def test_only_the_author_erases_and_no_message() -> None:
    """ERASE-3: an erasure counts for published items of its own author."""
    network = make_network("core", "scout", "smith")
    secret = publish(network)
    (message,) = network.send("core", "scout", "a message").ids
    network.run_rounds(2)
    core = network.peers["core"]
    theirs = homes.get_item_hash(core, secret)
    mine = homes.get_item_hash(core, message)
    assert theirs is not None
    assert mine is not None
    network.send("smith", "all", Erasure(items=(theirs,)))
    network.send("core", "all", Erasure(items=(mine,)))
    network.run_rounds(2)
    assert f"core: {SECRET}" in network.processed("scout")
    assert "core: a message" in network.processed("scout")
    network.run_rounds(2)
    assert network.quarantine_rules("scout") == set()


def test_what_was_erased_is_not_received_again() -> None:
    """ERASE-3: a sync tool brings the old page back."""
    network = make_network("core", "scout", "smith")
    secret = publish(network)
    path = network.list_files(layout.feed_folder("core"))[1]
    old = network.read_file(path)
    erase_item(network.peers["core"], secret)
    network.run_rounds(1, only=["core", "scout"])
    network.memory.write(path, old)
    network.tick("smith")
    network.run_rounds(1)
    network.run_rounds(1)
    assert holders(network) == []
    assert network.quarantine_rules("smith") == set()


def test_an_author_never_puts_the_old_bytes_back() -> None:
    """ERASE-2, SEND-8: what is missing, or of another size, comes back without the item."""
    network = make_network()
    secret = publish(network)
    path = network.list_files(layout.feed_folder("core"))[1]
    erase_item(network.peers["core"], secret)
    for harm in (b"", b"{}"):
        network.memory.write(path, harm)
        network.tick("core")
        assert b"null" in network.read_file(path)
    network.memory.remove(path)
    network.tick("core")
    assert b"null" in network.read_file(path)
    assert holders(network) == []


def test_a_share_that_is_away_is_mended_by_the_next_tick() -> None:
    """ERASE-1, ERASE-2: it is erased here at once, in one transaction."""
    network = make_network()
    secret = publish(network)
    network.run_rounds(2)
    with network.inject_faults("core", fail_always("unavailable")):
        done = erase_item(network.peers["core"], secret)
    assert done.state == "queued"
    assert [h for h in holders(network) if h.startswith("core")] == []
    network.run_rounds(2)
    assert holders(network) == []


def test_a_share_that_refuses_the_page_is_mended_by_the_next_tick() -> None:
    network = make_network()
    secret = publish(network)
    path = network.list_files(layout.feed_folder("core"))[1]
    with network.inject_faults("core", fail_always("unavailable", "place", path)):
        assert erase_item(network.peers["core"], secret).state == "queued"
    network.run_rounds(2)
    assert holders(network) == []


def test_erasing_dies_anywhere_and_is_finished() -> None:
    """TICK-3: or nothing of it happened, and it can be typed again."""
    template = make_network()
    secret = publish(template)
    template.run_rounds(2)
    for at in range(1, 40):
        network = template.copy()
        try:
            with network.inject_faults("core", Fault(name="kill_before", at=at)):
                erase_item(network.peers["core"], secret)
            assert at > 3
            break
        except Killed:
            network.restart("core")
        erase_item(network.peers["core"], secret)
        network.run_rounds(2)
        assert holders(network) == [], at
    else:
        pytest.fail("it never ended")


def test_words_of_others_stay_and_the_content_goes() -> None:
    """ERASE-3: who vouched for it, or contradicted it, is still known; so is an erased opinion."""
    network = make_network("core", "scout", "smith")
    secret = publish(network)
    network.run_rounds(1)
    network.send("scout", "all", Endorsement(text="I saw it"), re=secret)
    (opinion,) = network.send("smith", "all", Dispute(because=SECRET), re=secret).ids
    network.run_rounds(2)
    erase_item(network.peers["core"], secret)
    erase_item(network.peers["smith"], opinion)
    network.run_rounds(2)
    assert holders(network) == []
    assert ("refutes", "smith@lab.eu") in opinions(network, "scout", secret)
    assert ("supports", "scout@lab.eu") in opinions(network, "smith", secret)


def opinions(network: Network, name: str, item: str) -> list[tuple[str, str]]:
    """What is said of an item, as somebody knows it."""
    return [(one.link, one.author) for one in homes.list_incoming_links(network.peers[name], item)]


def test_an_alert_is_forgotten_where_people_saw_it() -> None:
    """ERASE-3: status and escalations repeat its words."""
    network = make_network()
    secret = publish(network, Alert(text=SECRET, severity="critical"))
    network.run_rounds(2)
    assert holders(network) != []
    erase_item(network.peers["core"], secret)
    network.run_rounds(2)
    assert holders(network) == []
    assert not any(key.startswith("item:") for key in network.notice_keys("scout"))


@pytest.mark.parametrize("which", ["last", "first"])
def test_of_an_alert_that_was_told_again_goes_what_was_erased(which: str) -> None:
    """ERASE-3: the concern stands under the name of the first item, with the words of the last."""
    network = make_network()
    words = ("the disk is slow", SECRET) if which == "last" else (SECRET, "the disk is slow")
    first = publish(network, Alert(text=words[0], severity="warn"))
    network.run_rounds(1)
    again = network.send("core", "all", Alert(text=words[1], severity="warn"), re=first).ids[0]
    network.run_rounds(2)
    assert holders(network) != []
    erase_item(network.peers["core"], again if which == "last" else first)
    network.run_rounds(2)
    assert holders(network) == []
    shown_still = any(key.startswith("item:") for key in network.notice_keys("scout"))
    assert shown_still == (which == "first"), "what was told again was not taken back"


def test_a_restored_home_learns_what_it_took_back() -> None:
    """ERASE-5: neither the repair nor the ticks after it publish it again."""
    network = make_network()
    secret = publish(network)
    network.run_rounds(1)
    backup = network.backup("core")
    erase_item(network.peers["core"], secret)
    network.run_rounds(1)
    network.restart("core", backup)
    assert network.tick("core").state == "paused"
    network.repair("core")
    assert list(tables_with(network.peers["core"].home, SECRET)) == []
    network.run_rounds(3)
    assert holders(network) == []
    assert shown(network, "scout").count(("", True)) == 1


def test_pages_of_a_lost_life_are_offered_without_it() -> None:
    """ERASE-5: this home only knows the item, another life of it had published that."""
    network = make_network()
    core = network.peers["core"]
    with network.inject_faults("core", fail_always("unavailable")):
        (secret,) = network.send_on_current_share("core", "all", make_insight(SECRET)).ids
    backup = network.backup("core")
    network.tick("core")
    network.run_rounds(1)
    network.restart("core", backup)
    assert network.tick("core").state == "paused"
    network.repair("core")
    network.run_rounds(2)
    core = network.peers["core"]
    assert [
        p
        for p in network.list_files(layout.feed_folder("core"))
        if SECRET.encode() in network.read_file(p)
    ]
    erase_item(core, secret)
    network.run_rounds(4)
    assert holders(network) == []


def test_what_cannot_be_erased_is_said() -> None:
    network = make_network("core", "scout", "smith")
    core = network.peers["core"]
    scout = network.peers["scout"]
    secret = publish(network)
    network.run_rounds(1)
    (message,) = network.send("core", "scout", "a message").ids
    with pytest.raises(NotFoundError):
        erase_item(core, "aaaaaa")
    with pytest.raises(UsageError, match="cannot be taken back"):
        erase_item(core, message)
    with pytest.raises(UsageError, match="not yours"):
        erase_item(scout, secret)
    done = erase_item(core, secret)
    assert erase_item(core, secret).by is None
    with pytest.raises(UsageError, match="itself"):
        erase_item(core, str(done.by))


def test_a_halted_peer_erases_nothing_of_its_own_and_forgets_what_others_took_back() -> None:
    """HALT-4, ERASE-3: forgetting belongs to journalling."""
    network = make_network()
    secret = publish(network)
    (kept,) = network.send("core", "all", "stays").ids
    network.run_rounds(2)
    erase_item(network.peers["core"], secret)
    sign_halt(network.signing, "*", "")
    network.run_rounds(1)
    assert [path for path in holders(network) if path.startswith("scout")] == []
    with pytest.raises(HumanNeededError):
        erase_item(network.peers["core"], kept)


def test_an_erasure_is_remembered_as_long_as_it_can_matter() -> None:
    """ERASE-3, AGE-7: neither the notes nor the rows grow with history."""
    network = make_network()
    secret = publish(network)
    network.run_rounds(1)
    erase_item(network.peers["core"], secret)
    network.run_rounds(1)
    scout = network.peers["scout"].home
    assert len(scout.erasures.get_erased_hashes("core@lab.eu")) == 1
    with scout.transaction():
        scout.erasures.prune(scout.state.age_days + 1)
    assert scout.erasures.get_erased_hashes("core@lab.eu") == frozenset()


def test_a_hash_that_nobody_published_is_no_harm() -> None:
    """ERASE-3: it says nothing about anything."""
    network = make_network()
    note = network.forge_item("core", Note(text="never sent"))
    network.send("core", "all", Erasure(items=(item_hash(note),)))
    network.run_rounds(2)
    assert network.quarantine_rules("scout") == set()
    assert homes.get_erased_hashes(network.peers["scout"], "core@lab.eu") == {item_hash(note)}


def test_what_is_erased_before_it_was_published_never_is() -> None:
    """ERASE-2: written while the share was away, taken back when it is there again."""
    network = make_network("core", "scout")
    sent = network.send(
        "core", "all", make_insight("a secret of metal"), fail_always("unavailable")
    )
    assert sent.state == "queued"
    network.clock.advance(60_000)
    seen: list[bytes] = []
    place = network.memory.write

    def watching(path: str, data: bytes) -> None:
        seen.append(data)
        place(path, data)

    network.peers["core"].share = network.memory
    network.memory.write = watching  # type: ignore[method-assign]
    erase_item(network.peers["core"], sent.ids[0])
    network.run_rounds(2)
    assert seen, "nothing was looked at"
    assert [data for data in seen if b"a secret" in data] == []


def test_a_member_who_takes_back_without_end_is_believed_so_often(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """ERASE-3: of what never was; his own home forgets all that he takes back."""
    monkeypatch.setattr("peer.storage.erasures.MAX_ERASURES_PER_AUTHOR", 10)
    network = make_network()
    erasures = network.peers["scout"].home.erasures
    with network.peers["scout"].home.transaction():
        for first in range(0, 40, 8):
            hashes = [f"{number:064x}" for number in range(first, first + 8)]
            erasures.erase("core@lab.eu", hashes, 1, is_local=False)
            erasures.erase("scout@lab.eu", hashes, 1, is_local=True)
    assert len(erasures.get_erased_hashes("core@lab.eu")) == 10
    assert len(erasures.get_erased_hashes("scout@lab.eu")) == 40
