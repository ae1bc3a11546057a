"""Tests that an erased item is deleted everywhere and that no other item is lost."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from peer.bus.mail.attachments import AttachmentSource, store_attachments
from peer.bus.mail.erase import erase_item
from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.save_attachments import save_attachments
from peer.home.storage import Home
from peer.home.storage.database import Database
from peer.home.storage.hooks import StorageHooks
from peer.home.storage.mail.blobs import MemoryBlobStore
from peer.membership.stewards.halts import sign_halt
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError
from soma_protocol.messages import Alert, Body, Dispute, Endorsement, Erasure, Note, item_hash
from soma_protocol.page import verify_page
from soma_registry import layout
from tests.simulation.simulator.drive import Killed
from tests.support import homes
from tests.support.faulty_share import Fault
from tests.support.network import Network, fail_always, make_insight, make_network
from tests.support.peer_cli import NAMES
from tests.support.peer_cli import make_network as make_cli_network

SECRET = "the password is swordfish"


def find_secret(network: Network) -> list[str]:
    """Return every shared file and database table that still contains the secret."""
    locations = [
        path for path in network.list_files() if SECRET.encode() in network.read_file(path)
    ]
    for name, peer in network.peers.items():
        locations += [f"{name}: {table}" for table in find_tables_with(peer.home, SECRET)]
    return locations


def find_tables_with(home: Home, text: str) -> Iterator[str]:
    for table, rows in homes.dump_tables(home).items():
        for row in rows:
            if any(
                text in (cell if isinstance(cell, str) else bytes(cell).decode("utf-8", "replace"))
                for cell in row
                if isinstance(cell, str | bytes)
            ):
                yield table
                break


def publish_secret(network: Network, body: Body | None = None) -> str:
    """Publish three items and return the id of the middle one, which contains the secret."""
    network.send("core", "all", make_insight("before", "metal"))
    (secret,) = network.send("core", "all", body or make_insight(SECRET, "metal")).ids
    network.send("core", "all", make_insight("after", "metal"))
    return secret


def read_feed(network: Network, name: str, author: str = "core") -> list[tuple[str, bool]]:
    peer = network.peers[name]
    rows = Mailbox(peer.home, peer.identity).list_feed(author, 100)
    return [(row.text, row.erased) for row in rows if row.kind != "erasure"][::-1]


def read_direct_message(network: Network, name: str) -> dict[str, Any]:
    peer = network.peers[name]
    (message,) = [message for message in homes.list_inbox(peer) if message.audience != "all"]
    return Mailbox(peer.home, peer.identity).to_message(message).to_json()


FEED_AFTER_ERASURE = [("before", False), ("", True), ("after", False)]


def test_erased_item_is_removed_from_shared_folder_and_all_homes() -> None:
    """ERASE-1, ERASE-3."""
    network = make_network()
    secret = publish_secret(network)
    network.run_rounds(2)
    assert network.processed("scout") == ["core: after", "core: before", f"core: {SECRET}"]
    result = erase_item(network.peers["core"], secret[:6])
    assert (result.id, result.state) == (secret, "delivered")
    assert [location for location in find_secret(network) if "scout" not in location] == []
    network.run_rounds(1)
    assert find_secret(network) == []
    assert read_feed(network, "core") == read_feed(network, "scout") == FEED_AFTER_ERASURE
    assert network.quarantine_rules("scout") == network.quarantine_rules("core") == set()
    network.run_rounds(2)
    assert network.record_round_writes() == []


@pytest.mark.integration
def test_erased_text_remains_in_no_file_of_any_home(tmp_path: Path) -> None:
    """This includes the full-text index, free database pages and logs (ERASE-3, RECALL-1)."""
    peer = make_cli_network(tmp_path)
    output = peer(
        "knowledge", "add", "--as", "scout", "the xyzzyfoo is under the mat", "--topic", "keys"
    ).stdout
    for index in range(3):
        peer("knowledge", "add", "--as", "librarian", f"another thing {index}", "--topic", "keys")
    peer.tick_all(2)
    for name in NAMES:
        assert "xyzzyfoo" in peer("knowledge", "search", "mat", "--as", name).stdout
    peer("message", "erase", output.split()[0], "--as", "scout")
    peer.tick_all(3)
    for name in NAMES:
        assert "another thing" in peer("knowledge", "search", "another thing", "--as", name).stdout
        for file in peer.get_peer_dir(name).rglob("*"):
            assert not file.is_file() or b"xyzzyfoo" not in file.read_bytes(), file


def test_erasing_deletes_attachments_unless_another_message_uses_them(tmp_path: Path) -> None:
    """File names count as content too (ERASE-1, ERASE-3)."""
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
    [remaining] = network.list_files("peers/core/blobs")
    assert list(core.blobs.files.values()) == [network.read_file(remaining)]
    assert list(core.blobs.files) == [store_attachments(core, files[1:])[0].sha256]
    network.run_rounds(2)
    assert find_secret(network) == []
    assert network.list_files("peers/core/blobs") == []
    assert [
        file["name"]
        for row in [read_direct_message(network, "smith")]
        for file in row["attachments"]
    ] == ["map"]
    with pytest.raises(NotFoundError, match="erased"):
        save_attachments(scout, homes.get_message(scout, published), str(tmp_path))
    network.run_rounds(5, hours=24)
    assert scout.blobs.files == {}
    assert homes.get_item_files(core, published) == set()


def test_attachments_erased_during_outage_are_removed_by_next_tick() -> None:
    """ERASE-1."""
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


def test_page_with_erased_item_keeps_its_signature_and_digest() -> None:
    """PAGE-7, ERASE-1."""
    network = make_network()
    core = network.peers["core"]
    secret = publish_secret(network)
    paths = network.list_files(layout.feed_folder("core"))
    before = {path: network.read_file(path) for path in paths}
    digest = homes.get_item_hash(core, secret)
    erase_item(core, secret)
    changed = [path for path in paths if network.read_file(path) != before[path]]
    assert len(changed) == 1
    page = verify_page(network.read_file(changed[0]), network.network, frozenset({str(digest)}))
    assert (page.items, page.hash) == (
        (None,),
        verify_page(before[changed[0]], network.network).hash,
    )


def test_peer_syncing_after_an_erasure_still_receives_the_authors_other_broadcasts() -> None:
    """One tick is enough, although the null precedes the erasure that explains it (ERASE-4)."""
    network = make_network()
    secret = publish_secret(network)
    erase_item(network.peers["core"], secret)
    network.tick("core")
    network.tick("scout")
    assert network.processed("scout") == ["core: None", "core: after", "core: before"]
    assert network.quarantine_rules("scout") == set()
    assert homes.list_damaged(network.peers["scout"]) == []


def test_page_with_blanked_message_is_held_not_quarantined_until_erasure_problem_arrives() -> None:
    """PAGE-7, ERASE-4."""
    network = make_network()
    secret = publish_secret(network)
    erase_item(network.peers["core"], secret)
    network.tick("core")
    newest = network.list_files(layout.feed_folder("core"))[-1]
    with network.inject_faults("scout", fail_always("missing", "read", newest)):
        network.tick_on_current_share("scout")
        network.tick_on_current_share("scout")
    assert "core: before" in network.processed("scout")
    assert "core: after" not in network.processed("scout"), "a gap blocks the rest of the stream"
    assert network.quarantine_rules("scout") == set()
    assert homes.list_damaged(network.peers["scout"]) == []
    network.run_rounds(1)
    assert "core: after" in network.processed("scout")
    assert network.quarantine_rules("scout") == set()


def test_broadcast_blanked_by_a_third_party_is_restored_by_its_author() -> None:
    """SEND-3."""
    network = make_network()
    publish_secret(network)
    network.tick("core")
    path = network.list_files(layout.feed_folder("core"))[1]
    page = canonical.decode(network.read_file(path))
    network.files.write(path, canonical.encode(page | {"items": [None]}))
    network.run_rounds(3)
    assert f"core: {SECRET}" in network.processed("scout")
    assert network.quarantine_rules("scout") == set()


@pytest.mark.costly
def test_erasure_is_ignored_for_other_authors_items_and_direct_messages() -> None:
    """ERASE-3."""
    network = make_network("core", "scout", "smith")
    secret = publish_secret(network)
    (message,) = network.send("core", "scout", "a message").ids
    network.run_rounds(2)
    core = network.peers["core"]
    published_hash = homes.get_item_hash(core, secret)
    message_hash = homes.get_item_hash(core, message)
    assert published_hash is not None
    assert message_hash is not None
    network.send("smith", "all", Erasure(items=(published_hash,)))
    network.send("core", "all", Erasure(items=(message_hash,)))
    network.run_rounds(2)
    assert f"core: {SECRET}" in network.processed("scout")
    assert "core: a message" in network.processed("scout")
    network.run_rounds(2)
    assert network.quarantine_rules("scout") == set()


def test_erased_item_is_not_stored_when_sync_tool_restores_old_page() -> None:
    """ERASE-3."""
    network = make_network("core", "scout", "smith")
    secret = publish_secret(network)
    path = network.list_files(layout.feed_folder("core"))[1]
    old = network.read_file(path)
    erase_item(network.peers["core"], secret)
    network.run_rounds(1, only=["core", "scout"])
    network.files.write(path, old)
    network.tick("smith")
    network.run_rounds(1)
    network.run_rounds(1)
    assert find_secret(network) == []
    assert network.quarantine_rules("smith") == set()


def test_author_rewrites_damaged_or_missing_page_without_erased_item() -> None:
    """ERASE-1, SEND-3."""
    network = make_network()
    secret = publish_secret(network)
    path = network.list_files(layout.feed_folder("core"))[1]
    erase_item(network.peers["core"], secret)
    for damage in (b"", b"{}"):
        network.files.write(path, damage)
        network.tick("core")
        assert b"null" in network.read_file(path)
    network.memory.remove(path)
    network.tick("core")
    assert b"null" in network.read_file(path)
    assert find_secret(network) == []


def test_erase_during_outage_deletes_locally_and_finishes_in_next_tick() -> None:
    """ERASE-1."""
    network = make_network()
    secret = publish_secret(network)
    network.run_rounds(2)
    with network.inject_faults("core", fail_always("unavailable")):
        result = erase_item(network.peers["core"], secret)
    assert result.state == "queued"
    assert [location for location in find_secret(network) if location.startswith("core")] == []
    network.run_rounds(2)
    assert find_secret(network) == []


def test_failed_page_rewrite_during_erase_is_retried_by_next_tick() -> None:
    network = make_network()
    secret = publish_secret(network)
    path = network.list_files(layout.feed_folder("core"))[1]
    with network.inject_faults("core", fail_always("unavailable", "place", path)):
        assert erase_item(network.peers["core"], secret).state == "queued"
    network.run_rounds(2)
    assert find_secret(network) == []


@pytest.mark.integration
def test_erase_interrupted_by_crash_can_be_repeated_and_completes() -> None:
    """TICK-2."""
    template = make_network()
    secret = publish_secret(template)
    template.run_rounds(2)
    for crash_point in range(1, 40):
        network = template.copy()
        try:
            with network.inject_faults("core", Fault(name="kill_before", at=crash_point)):
                erase_item(network.peers["core"], secret)
            assert crash_point > 3
            break
        except Killed:
            network.restart("core")
        erase_item(network.peers["core"], secret)
        network.run_rounds(2)
        assert find_secret(network) == [], crash_point
    else:
        pytest.fail("the erasure never ran to completion")


@pytest.mark.costly
def test_erasing_insight_and_dispute_removes_text_but_keeps_endorser_and_disputer_names() -> None:
    """ERASE-3."""
    network = make_network("core", "scout", "smith")
    secret = publish_secret(network)
    network.run_rounds(1)
    network.send("scout", "all", Endorsement(text="I saw it"), re=secret)
    (opinion,) = network.send("smith", "all", Dispute(reason=SECRET), re=secret).ids
    network.run_rounds(2)
    erase_item(network.peers["core"], secret)
    erase_item(network.peers["smith"], opinion)
    network.run_rounds(2)
    assert find_secret(network) == []
    assert ("refutes", "smith@lab.eu") in list_opinions(network, "scout", secret)
    assert ("supports", "scout@lab.eu") in list_opinions(network, "smith", secret)


def list_opinions(network: Network, name: str, item: str) -> list[tuple[str, str]]:
    """Return (link, author) for each opinion on an item that a peer has stored."""
    return [
        (edge.link, edge.author) for edge in homes.list_incoming_links(network.peers[name], item)
    ]


def test_erasing_alert_removes_its_problem_on_other_peers() -> None:
    """ERASE-3."""
    network = make_network()
    secret = publish_secret(network, Alert(text=SECRET, severity="critical"))
    network.run_rounds(2)
    assert find_secret(network) != []
    erase_item(network.peers["core"], secret)
    network.run_rounds(2)
    assert find_secret(network) == []
    assert not any(
        key.startswith(("message:", "unverified_alert:")) for key in network.problem_keys("scout")
    )


@pytest.mark.parametrize("erased", ["last", "first"])
def test_erasing_one_update_of_an_alert_removes_only_that_text(erased: str) -> None:
    """The problem is keyed by the first alert but shows the text of the latest (ERASE-3)."""
    network = make_network()
    texts = ("the disk is slow", SECRET) if erased == "last" else (SECRET, "the disk is slow")
    first = publish_secret(network, Alert(text=texts[0], severity="warn"))
    network.run_rounds(1)
    update = network.send("core", "all", Alert(text=texts[1], severity="warn"), re=first).ids[0]
    network.run_rounds(2)
    assert find_secret(network) != []
    erase_item(network.peers["core"], update if erased == "last" else first)
    network.run_rounds(2)
    assert find_secret(network) == []
    has_problem = any(
        key.startswith(("message:", "unverified_alert:")) for key in network.problem_keys("scout")
    )
    assert has_problem == (erased == "first"), (
        "the problem remains only if the update was not erased"
    )


def test_home_restored_from_backup_does_not_republish_erased_item() -> None:
    """ERASE-1."""
    network = make_network()
    secret = publish_secret(network)
    network.run_rounds(1)
    backup = network.backup("core")
    erase_item(network.peers["core"], secret)
    network.run_rounds(1)
    network.restart("core", backup)
    assert network.tick("core").state == "paused"
    network.repair("core")
    assert list(find_tables_with(network.peers["core"].home, SECRET)) == []
    network.run_rounds(3)
    assert find_secret(network) == []
    assert read_feed(network, "scout").count(("", True)) == 1


def test_erasing_also_removes_copies_published_before_a_restore_from_backup() -> None:
    """ERASE-1."""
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
        path
        for path in network.list_files(layout.feed_folder("core"))
        if SECRET.encode() in network.read_file(path)
    ]
    erase_item(core, secret)
    network.run_rounds(4)
    assert find_secret(network) == []


def test_erase_rejects_unknown_id_direct_message_foreign_item_and_erasure() -> None:
    network = make_network("core", "scout", "smith")
    core = network.peers["core"]
    scout = network.peers["scout"]
    secret = publish_secret(network)
    network.run_rounds(1)
    (message,) = network.send("core", "scout", "a message").ids
    with pytest.raises(NotFoundError):
        erase_item(core, "aaaaaa")
    with pytest.raises(UsageError, match="direct message"):
        erase_item(core, message)
    with pytest.raises(UsageError, match="peer knowledge rate"):
        erase_item(scout, secret)
    result = erase_item(core, secret)
    assert erase_item(core, secret).erasure_id is None
    with pytest.raises(UsageError, match="erasure"):
        erase_item(core, str(result.erasure_id))


def test_halted_peer_cannot_erase_but_still_applies_received_erasures() -> None:
    """HALT-4, ERASE-3."""
    network = make_network()
    secret = publish_secret(network)
    (other_id,) = network.send("core", "all", "stays").ids
    network.run_rounds(2)
    erase_item(network.peers["core"], secret)
    sign_halt(network.signing, "*", "")
    network.run_rounds(1)
    assert [path for path in find_secret(network) if path.startswith("scout")] == []
    with pytest.raises(HumanNeededError):
        erase_item(network.peers["core"], other_id)


def test_record_of_an_erased_message_is_deleted_once_it_is_old_enough() -> None:
    """ERASE-3, STREAM-6."""
    network = make_network()
    secret = publish_secret(network)
    network.run_rounds(1)
    erase_item(network.peers["core"], secret)
    network.run_rounds(1)
    scout = network.peers["scout"].home
    assert len(scout.erasures.get_erased_hashes("core@lab.eu")) == 1
    with scout.transaction():
        scout.erasures.prune(scout.state.age_days + 1, "scout@lab.eu")
    assert scout.erasures.get_erased_hashes("core@lab.eu") == frozenset()


def test_erasure_of_unknown_hash_is_recorded_without_error() -> None:
    """ERASE-3."""
    network = make_network()
    note = network.forge_item("core", Note(text="never sent"))
    network.send("core", "all", Erasure(items=(item_hash(note),)))
    network.run_rounds(2)
    assert network.quarantine_rules("scout") == set()
    assert homes.get_erased_hashes(network.peers["scout"], "core@lab.eu") == {item_hash(note)}


def test_item_erased_while_queued_is_never_written_to_shared_folder() -> None:
    """ERASE-1."""
    network = make_network("core", "scout")
    sent = network.send(
        "core", "all", make_insight("a secret of metal"), fail_always("unavailable")
    )
    assert sent.state == "queued"
    network.clock.advance(60_000)
    written: list[bytes] = []
    write = network.memory.write

    def watching(path: str, data: bytes) -> None:
        write(path, data)
        written.append(network.read_file(path))

    network.peers["core"].raw_share = network.memory
    network.memory.write = watching  # type: ignore[method-assign]
    erase_item(network.peers["core"], sent.ids[0])
    network.run_rounds(2)
    assert written, "no writes were recorded"
    assert [data for data in written if b"a secret" in data] == []


def test_erasure_records_are_capped_for_remote_authors_but_not_for_own(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """ERASE-3."""
    monkeypatch.setattr("peer.home.storage.mail.erasures.MAX_ERASURES_PER_AUTHOR", 10)
    network = make_network()
    erasures = network.peers["scout"].home.erasures
    with network.peers["scout"].home.transaction():
        for first in range(0, 40, 8):
            hashes = [f"{number:064x}" for number in range(first, first + 8)]
            erasures.erase("core@lab.eu", hashes, 1, is_local=False)
            erasures.erase("scout@lab.eu", hashes, 1, is_local=True)
    assert len(erasures.get_erased_hashes("core@lab.eu")) == 10
    assert len(erasures.get_erased_hashes("scout@lab.eu")) == 40


def test_erasure_during_the_absence_of_an_extension_applies_on_its_return(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """ERASE-1."""
    erased_ids: list[str] = []

    class ReturnedHooks(StorageHooks):
        def erase_item(self, db: Database, item_id: str) -> None:
            erased_ids.append(item_id)

    network = make_network()
    secret = publish_secret(network)
    network.run_rounds(2)
    erase_item(network.peers["core"], secret)
    network.run_rounds(2)
    monkeypatch.setattr("peer.home.storage.mail.erasures.list_hooks", lambda _: [ReturnedHooks()])
    db = network.peers["scout"].home.db
    with db.transaction():
        db.write("UPDATE key_value SET value = -1 WHERE name = 'extension_tables'")
    db._ensure_extension_tables()
    network.run_rounds(2)
    assert erased_ids == [secret]
