"""Delivery through the encrypting layer, with a hostile host and changing keys."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from peer.bus.mail.erase import erase_item
from peer.home import keys
from peer.home.storage import create_home
from peer.home.storage.paths import DATABASE_FILE
from peer.membership.repair import repair_home
from peer.service.tick.receiving import receive_only
from soma_protocol.errors import HomeError, MissingKeyError, UnknownKeyError
from soma_protocol.file_encryption import MAGIC, build_context, encrypt_file, make_cluster_key
from soma_protocol.governance.documents import Revocation
from soma_protocol.records import replace
from soma_protocol.signing import Signer
from soma_registry import layout
from tests.support import homes
from tests.support.network import (
    CLUSTER,
    FolderNetwork,
    Network,
    deny_access,
    get_document_path,
    hide_path,
    make_insight,
    make_network,
    send_note,
)

NAMES = ("core", "scout", "smith")
FOLDERS = {
    "inbox": "peers/scout/inbox",
    "outbox": "peers/core/outbox/mail/scout",
    "feed": "peers/core/outbox/feed",
}


def read_raw(network: Network, path: str) -> bytes:
    return network.memory.read(path, 1 << 20)


def send_page(network: Network, place: str) -> str:
    """Send one item from core, announce it, and return the path of its page."""
    faults = [deny_access("peers/scout/inbox*")] if place == "outbox" else []
    if place == "feed":
        network.send("core", "all", make_insight("planted text"))
    else:
        network.send("core", "scout", "planted text", *faults)
    network.tick("core", *faults)
    return network.list_files(FOLDERS[place])[-1]


def run_rounds(network: Network, place: str, times: int) -> None:
    """Tick scout and core. Pages in the outbox must not arrive through the inbox instead."""
    for _ in range(times):
        network.run_rounds(only=["scout"])
        network.tick("core", *([deny_access("peers/scout/inbox*")] if place == "outbox" else []))


def revoke_without_rotation(network: Network, name: str) -> None:
    key = network.peers[name].signer.key
    body = Revocation(network=network.network, scope=CLUSTER, key=key, at=network.clock.wall_ms())
    network.signing.place(network.signing.sign_unpublished(body))
    network.clock.advance(2_000)


def flip_byte(data: bytes, index: int) -> bytes:
    return data[:index] + bytes([data[index] ^ 1]) + data[index + 1 :]


DAMAGE: dict[str, Callable[[bytes, bytes], bytes]] = {
    "body": lambda data, plaintext: flip_byte(data, 200),
    "magic": lambda data, plaintext: flip_byte(data, 0),
    "truncated": lambda data, plaintext: data[:-20],
    "plain": lambda data, plaintext: plaintext,
}


@pytest.mark.parametrize("encrypted", [True, False])
def test_host_reads_pages_only_if_the_first_root_allows_it(encrypted: bool) -> None:
    """CRYPT-1, CRYPT-4."""
    network = Network(encrypted=encrypted)
    network.run_rounds(2)
    for place in FOLDERS:
        assert (b"planted text" in read_raw(network, send_page(network, place))) != encrypted
    network.run_rounds(2)
    network.peers["core"].share.write("peers/core/new-kind.json", b"{}")
    for path in ("peers/core/new-kind.json", layout.receipt_path("scout", CLUSTER, "core")):
        assert read_raw(network, path).startswith(MAGIC) == encrypted


def test_home_without_its_root_writes_no_private_file() -> None:
    """CRYPT-1."""
    peer = make_network().restart("core", create_home(":memory:", bytes))
    for folder in FOLDERS.values():
        with pytest.raises(MissingKeyError):
            peer.share.write(f"{folder}/core.page", b"text")


@pytest.mark.parametrize("place", ["inbox", "outbox"])
def test_third_member_cannot_read_a_direct_page(place: str) -> None:
    """CRYPT-4."""
    network = make_network(*NAMES)
    path = send_page(network, place)
    with pytest.raises(UnknownKeyError):
        network.peers["smith"].share.read(path, 10_000)


@pytest.mark.parametrize("place", FOLDERS)
@pytest.mark.parametrize("damage", DAMAGE)
def test_damaged_or_plain_page_is_quarantined_and_sent_again(place: str, damage: str) -> None:
    """CRYPT-5."""
    network = make_network()
    path = send_page(network, place)
    network.memory.write(path, DAMAGE[damage](read_raw(network, path), network.read_file(path)))
    network.tick("scout")
    assert network.quarantined("scout") == []  # A sync may still be writing the file.
    network.tick("scout")
    assert network.quarantined("scout") == [("CRYPT-5", path)]
    assert network.processed("scout") == []
    run_rounds(network, place, 2)
    assert network.processed("scout") == ["core: planted text"]


@pytest.mark.parametrize("place", FOLDERS)
@pytest.mark.parametrize("index", [6, 10, 50])
def test_page_with_a_damaged_header_arrives(place: str, index: int) -> None:
    """CRYPT-5, CRYPT-6."""
    network = make_network()
    path = send_page(network, place)
    network.memory.write(path, flip_byte(read_raw(network, path), index))
    run_rounds(network, place, 3)
    assert network.processed("scout") == ["core: planted text"]


@pytest.mark.parametrize("damage", DAMAGE)
def test_damaged_or_plain_receipt_acknowledges_nothing_and_is_replaced(damage: str) -> None:
    """CRYPT-5."""
    network = make_network()
    send_page(network, "inbox")
    network.tick("scout")
    path = layout.receipt_path("scout", CLUSTER, "core")
    network.memory.write(path, DAMAGE[damage](read_raw(network, path), network.read_file(path)))
    network.run_rounds(2, only=["core"])
    assert network.quarantined("core") == [("CRYPT-5", path)]
    assert network.count_open_pages("core", "scout") == 1
    network.run_rounds(2)
    assert network.count_open_pages("core", "scout") == 0


def test_feed_page_with_an_unknown_key_is_reported_and_retried() -> None:
    """CRYPT-6."""
    network = make_network()
    path = send_page(network, "feed")
    context = build_context(network.network, CLUSTER, path)
    data = encrypt_file(make_cluster_key(bytes(32)), context, network.read_file(path))
    network.memory.write(path, data)
    network.run_rounds(2, only=["scout"])
    assert network.quarantined("scout") == []
    assert network.read_receipt("scout", "core")["streams"][0]["damaged"] == [1]
    network.run_rounds(2)
    assert network.processed("scout") == ["core: planted text"]


def test_feed_page_under_the_key_of_an_abandoned_roster_is_rewritten() -> None:
    """CRYPT-6: the author can read the page, but the reader never gets its key."""
    network = make_network(*NAMES)
    members = {name: network.members()[name] for name in ("core", "scout")}
    abandoned = network.sign_roster(members)
    network.clock.advance(2_000)
    path = send_page(network, "feed")
    original = read_raw(network, path)
    network.signing.archive.remove(abandoned)
    for _ in range(2):
        network.sign_roster(members)
    network.run_rounds(only=["core"])
    assert read_raw(network, path) != original
    network.tick("scout", hide_path(get_document_path(abandoned)))
    assert network.processed("scout") == ["core: planted text"]


def test_rotation_rewrites_no_feed_page() -> None:
    network = make_network(*NAMES)
    path = send_page(network, "feed")
    original = read_raw(network, path)
    network.rekey("smith", "compromised")
    network.run_rounds(2)
    assert read_raw(network, path) == original
    assert network.processed("smith") == ["core: planted text"]


def test_feed_waits_for_a_new_key_while_messages_continue() -> None:
    """CRYPT-7."""
    network = make_network(*NAMES)
    revoke_without_rotation(network, "smith")
    sent = network.send("core", "all", make_insight("later"))
    assert sent.state == "queued"
    assert sent.error
    network.send("core", "scout", "now")
    network.run_rounds(2, only=["core", "scout"])
    assert network.list_files(FOLDERS["feed"]) == []
    assert network.read_heartbeat("core").get("feed") is None
    assert network.processed("scout") == ["core: now"]
    network.sign_roster({name: network.members()[name] for name in ("core", "scout")})
    network.run_rounds(2)
    assert network.processed("scout") == ["core: later", "core: now"]
    with pytest.raises(UnknownKeyError):
        network.peers["smith"].share.read(network.list_files(FOLDERS["feed"])[0], 10_000)


def test_erased_item_leaves_the_folder_while_the_feed_waits() -> None:
    """CRYPT-7."""
    network = make_network(*NAMES)
    (item_id,) = network.send("core", "all", make_insight("a slip")).ids
    revoke_without_rotation(network, "smith")
    erase_item(network.peers["core"], item_id)
    network.run_rounds(only=["core"])
    assert network.list_files(FOLDERS["feed"]) == []
    network.sign_roster({name: network.members()[name] for name in ("core", "scout")})
    network.run_rounds(only=["core"])
    network.send("core", "all", make_insight("later"))
    network.run_rounds(2)
    assert "core: later" in network.processed("scout")


def test_nothing_is_encrypted_for_a_revoked_key() -> None:
    """CRYPT-7."""
    network = make_network(*NAMES)
    network.memory.remove(send_page(network, "inbox"))
    network.send("scout", "core", "unacknowledged")
    receive_only(network.peers["core"])
    revoke_without_rotation(network, "scout")
    network.run_rounds(2, only=["core"])
    assert network.list_files(FOLDERS["inbox"]) == []
    assert layout.receipt_path("core", CLUSTER, "scout") not in network.list_files()
    assert network.record_round_writes(["core"]) == []


@pytest.mark.parametrize("place", ["inbox", "outbox"])
def test_unacknowledged_page_is_encrypted_again_for_a_new_key(place: str) -> None:
    """CRYPT-7."""
    network = make_network()
    path = send_page(network, place)
    thief = replace(network.peers["scout"], home=network.backup("scout"))
    network.rekey("scout", "compromised")
    network.tick("core", *([deny_access("peers/scout/inbox*")] if place == "outbox" else []))
    with pytest.raises(UnknownKeyError):
        thief.share.read(path, 10_000)
    network.tick("scout")
    assert network.processed("scout") == ["core: planted text"]


def test_replayed_page_for_a_lost_key_is_sent_again() -> None:
    """CRYPT-5, CRYPT-7."""
    network = make_network()
    path = send_page(network, "inbox")
    stale = read_raw(network, path)
    network.rekey("scout")
    network.tick("core")
    network.memory.write(path, stale)
    network.run_rounds(3)
    assert network.processed("scout") == ["core: planted text"]


def test_outbox_page_of_a_lost_home_is_kept_for_its_recipient() -> None:
    network = make_network()
    backup = network.backup("core")
    send_page(network, "outbox")
    network.restart("core", backup)
    network.rekey("core")
    network.run_rounds(3, only=["core"])
    network.run_rounds(2)
    assert network.processed("scout") == ["core: planted text"]


def test_process_without_the_private_key_quarantines_nothing() -> None:
    network = make_network()
    path = send_page(network, "inbox")
    scout = network.peers["scout"]

    def fail() -> Signer:
        raise HomeError("the key is hidden")

    sandboxed = replace(scout, signer=keys.DeferredSigner(scout.signer.key, fail))
    for _ in range(2):
        scout = network.restart("scout", network.backup("scout"))
        receive_only(replace(sandboxed, home=scout.home))
        network.restart("scout", network.backup("scout"))
        network.tick("scout", hide_path(path))
    assert network.quarantined("scout") == []


def test_repair_of_a_deleted_database_finds_its_epoch_in_the_feed(tmp_path: Path) -> None:
    """EPOCH-4."""
    network = FolderNetwork(tmp_path)
    core = network.peers["core"]
    send_note(core, "all", "the only evidence")
    epoch = homes.get_epoch(core)
    network.close()
    Path(network.share, layout.heartbeat_path("core")).unlink(missing_ok=True)
    for file in Path(network.folder("core")).glob(f"{DATABASE_FILE}*"):
        file.unlink()
    repair_home(network.folder("core"), core.identity, core.clock, core.entropy)
    network.open("core")
    network.tick("core")
    network.close()
    assert epoch in Path(network.share, layout.heartbeat_path("core")).read_text()
