"""A reader's tick stays bounded when a member floods its own outbox, and catches up.

See PAGE-16.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from peer.bus.delivery import key_state, pull
from peer.home.storage.mail import quarantine
from soma_protocol import peer_documents
from soma_protocol.errors import RuleError
from soma_protocol.peer_documents import FeedHead, verify_heartbeat
from soma_registry import layout, outbox
from tests.support import homes
from tests.support.network import Network, deny_access, make_insight, make_network


@pytest.fixture(autouse=True)
def small_bounds(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the limits so that 100 files are a flood."""
    monkeypatch.setattr(pull, "MAX_WASTED_EXPECTED_READS", 20)
    monkeypatch.setattr(pull, "MAX_WASTED_ROTATING_READS", 5)


def flood_outbox(
    network: Network, count: int, recipient: str | None = None, epoch8: str = ""
) -> list[str]:
    """Fill core's outbox with pages that it signed but stored under the wrong names."""
    epoch8 = epoch8 or homes.get_epoch(network.peers["core"])[:8]
    folder = outbox.outbox_folder("core", recipient)
    nodes = network.memory.get_folder_nodes(folder)
    for seq in range(2, count + 2):
        _, data, _ = network.forge_page("core", "all", [], seq=seq + 5_000, prev="0" * 64)
        network.files.write(f"{folder}/{epoch8}.{seq}.page", data)
    return [name for name in nodes if name.startswith(epoch8)]


def announce_feed_head(network: Network, seq: int) -> None:
    """Publish a valid heartbeat in which core announces feed page `seq`."""
    core = network.peers["core"]
    path = layout.heartbeat_path("core")
    heartbeat = verify_heartbeat(network.read_file(path), core.identity.network, core.address)
    head = FeedHead(epoch=homes.get_epoch(core), seq=seq, hash="f" * 64)
    network.files.write(
        path, peer_documents.sign_peer_document(replace(heartbeat, seq=999, feed=head), core.signer)
    )


def record_reads(network: Network, folder: str = "peers/core/outbox/") -> list[str]:
    """Run one tick of scout, and return the paths that it read in a folder."""
    calls = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
    return [path for op, path in calls if op == "read" and path.startswith(folder)]


@pytest.mark.integration
def test_fake_broadcast_pages_are_read_a_few_per_tick_after_the_genuine_one() -> None:
    """PAGE-16."""
    network = make_network()
    network.send("core", "all", make_insight("true"))
    network.tick("core")
    flood_outbox(network, 100, epoch8="aaaaaaaa")
    reads = record_reads(network)
    assert network.processed("scout") == ["core: true"]
    assert len(reads) == 1 + 5
    network.send("core", "all", make_insight("more"))
    problems = network.tick("scout").problems
    assert any("deferred" in problem for problem in problems), problems
    for _ in range(20):
        assert len(record_reads(network)) <= 5
    files = {file for _, file in network.quarantined("scout")}
    assert len(files) == 100, "every file must be read eventually"
    assert homes.list_damaged(network.peers["scout"]) == []


@pytest.mark.integration
def test_invalid_broadcast_pages_are_reread_a_few_per_tick_until_repaired() -> None:
    """PAGE-16."""
    network = make_network()
    network.send("core", "all", make_insight("first"))
    network.run_rounds(1)
    announce_feed_head(network, 101)
    flood_outbox(network, 100)
    costs = [len(record_reads(network)) for _ in range(6)]
    assert costs == [20, 25, 25, 25, 25, 5]
    assert len(network.quarantine_rules("scout")) == 1
    assert len(network.quarantined("scout")) == 100
    core = network.peers["core"]
    name, data, _ = network.forge_page("core", "all", ["repaired"], seq=77, prev="1" * 64)
    network.files.write(outbox.page_path(None, name), data)
    for _ in range(20):
        assert len(record_reads(network)) <= 6
    assert homes.filter_received_pages(network.peers["scout"], core.address, "all", [(name[1], 77)])


@pytest.mark.integration
def test_message_is_fetched_from_senders_outbox_despite_a_flood_of_junk() -> None:
    """PAGE-16."""
    network = make_network()
    network.send("core", "scout", "true", deny_access(f"{layout.inbox_folder('scout')}/*", "place"))
    for epoch8 in ("", "aaaaaaaa"):
        flood_outbox(network, 60, "scout", epoch8)
    assert len(record_reads(network)) < 60
    assert network.processed("scout") == ["core: true"]
    for _ in range(20):
        assert len(record_reads(network)) <= 20 + 2 * 5


def test_read_limit_on_one_outbox_does_not_block_other_authors(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """PAGE-16."""
    network = make_network("core", "scout", "smith")
    for number in range(3):
        network.send("core", "all", make_insight(f"{number}"))
    network.send("smith", "all", make_insight("here"))
    monkeypatch.setattr(pull, "MAX_READS", 2)
    problems = network.tick("scout").problems
    assert network.processed("scout") == ["core: 0", "core: 1", "smith: here"]
    assert problems[0].startswith("peers/core/outbox/feed")
    assert " 1 files " in problems[0]
    monkeypatch.setattr(pull, "MAX_OUTBOX_MS", 0)
    network.tick("scout")
    assert len(network.processed("scout")) == 3
    monkeypatch.undo()
    assert not network.tick("scout").problems
    assert network.processed("scout") == ["core: 0", "core: 1", "core: 2", "smith: here"]


@pytest.mark.integration
def test_number_of_recorded_damaged_pages_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """PAGE-16."""
    monkeypatch.setattr(pull, "MAX_DAMAGED_PAGES", 30)
    network = make_network()
    network.send("core", "all", make_insight("first"))
    network.run_rounds(1)
    announce_feed_head(network, 1_000)
    scout = network.peers["scout"]
    flood_outbox(network, 100)
    for _ in range(8):
        network.tick("scout")
    assert 30 <= len(homes.list_damaged_by(scout, "core@lab.eu")) < 30 + 25
    for _ in range(6):
        assert len(record_reads(network)) <= 20 + 5
    assert len(network.quarantined("scout")) == 100, "every file must still be read"
    nodes = network.memory.get_folder_nodes("peers/core/outbox/feed")
    for name in [*nodes]:
        del nodes[name]
    _, data, _ = network.forge_page("core", "all", [], seq=5, prev="0" * 64)
    epoch8 = homes.get_epoch(network.peers["core"])[:8]
    nodes.update({f"{epoch8}.{seq}.page": data for seq in range(700, 710)})
    network.tick("scout")
    network.tick("scout")
    assert {seq for _, _, seq in homes.list_damaged_by(scout, "core@lab.eu")} == {*range(700, 710)}


@pytest.mark.integration
def test_quarantine_flood_does_not_evict_another_authors_entries(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """All non-members count as one author (PAGE-15)."""
    monkeypatch.setattr(quarantine, "MAX_ENTRIES", 40)
    monkeypatch.setattr(quarantine, "TRIM_INTERVAL", 10)
    network = make_network("core", "scout", "smith")
    with network.peers["scout"].home.transaction():
        for number in range(6):
            rule = RuleError("PAGE-8", "by smith")
            homes.quarantine_file(
                network.peers["scout"], f"peers/smith/{number}", b"x", rule, "smith@lab.eu"
            )
    network.send("core", "all", make_insight("first"))
    network.run_rounds(1)
    announce_feed_head(network, 101)
    flood_outbox(network, 100)
    nodes = network.memory.get_folder_nodes(layout.inbox_folder("scout"))
    nodes.update({f"nobody{index}.abcdefgh.1.page": b"{}" for index in range(100)})
    for _ in range(9):
        network.tick("scout")
    authors = [entry.author for entry in homes.list_quarantined(network.peers["scout"])]
    assert len(authors) == 40
    assert authors.count("smith@lab.eu") == 6
    assert authors.count("core@lab.eu") == 17
    assert sum(str(author).startswith("nobody") for author in authors) == 17


def test_one_author_filling_the_quarantine_does_not_evict_another_authors_content(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """PAGE-15."""
    monkeypatch.setattr(quarantine, "MAX_STORED_BYTES", 1_000)
    network = make_network("core", "scout", "smith")
    home = network.peers["scout"].home
    rule = RuleError("PAGE-8", "large")
    with home.transaction():
        home.quarantine.add("smith's", b"s" * 200, rule, 1, "smith@lab.eu")
        for number in range(50):
            home.quarantine.add(f"core's {number}", b"%100d" % number, rule, 1, "core@lab.eu")
        home.quarantine.trim(1)
    files = {entry.file for entry in homes.list_quarantined(home) if entry.data}
    assert files == {"smith's", *(f"core's {number}" for number in range(42, 50))}


def test_quarantine_tracks_a_limited_number_of_possibly_half_written_files(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """PAGE-14."""
    monkeypatch.setattr(quarantine, "MAX_INCOMPLETE_FILES", 20)
    network = make_network()
    home = network.peers["scout"].home
    with home.transaction():
        for number in range(50):
            assert not home.quarantine.confirm_unchanged(f"{number}", b"%d" % number, 7)
        assert not home.quarantine.confirm_unchanged("later", b"x", 8)
        home.quarantine.trim(8)
        rows = homes.list_incomplete_files(home)
        assert len(rows) == 20
        assert "later" in rows
        [old] = [name for name in rows if name != "later"][:1]
        assert home.quarantine.confirm_unchanged(old, old.encode(), 9)


@pytest.mark.parametrize("seq", [2, 300])
def test_clone_is_detected_with_bounded_reads_among_forged_pages(
    seq: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """EPOCH-2."""
    monkeypatch.setattr(key_state, "MAX_SUSPECT_PAGES", 10)
    network = make_network()
    network.send("scout", "core", "one")
    [message] = network.list_files(layout.inbox_folder("core"))
    nodes = network.memory.get_folder_nodes(layout.inbox_folder("core"))
    stem = message.rpartition("/")[2].removesuffix(".1.page")
    nodes.update({f"{stem}.{index}.page": b"{}%d" % index for index in range(2, 400)})
    for _ in range(3):
        assert len(record_reads(network, layout.inbox_folder("core"))) == 20
    name, data, _ = network.forge_page("scout", "core", seq=seq, prev="0" * 64)
    network.put_in_inbox("core", name, data)
    ticks = 1
    while network.tick("scout").state != "paused":
        ticks += 1
        assert ticks <= 39
    assert ticks == 1 or seq == 300
