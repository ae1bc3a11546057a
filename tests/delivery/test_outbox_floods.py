"""PAGE-17: whatever fills a member's outbox, a reader's tick stays bounded, and works it off."""

from __future__ import annotations

from dataclasses import replace

import pytest

from peer.delivery import key_state, pull
from peer.storage import quarantine
from soma_protocol import peer_documents
from soma_protocol.errors import RuleError
from soma_protocol.peer_documents import FeedHead, verify_heartbeat
from soma_registry import layout, outbox
from tests.support import homes
from tests.support.network import Network, deny_access, make_insight, make_network


@pytest.fixture(autouse=True)
def small_bounds(monkeypatch: pytest.MonkeyPatch) -> None:
    """So that 100 files are a flood."""
    monkeypatch.setattr(pull, "vain_max", 20)
    monkeypatch.setattr(pull, "turn_max", 5)


def flood(network: Network, count: int, to: str | None = None, epoch8: str = "") -> list[str]:
    """So many pages that core signed with its own key, each in a place where it does not belong."""
    epoch8 = epoch8 or homes.get_epoch(network.peers["core"])[:8]
    nodes = network.memory.get_folder_nodes(
        "peers/core/outbox/" + ("feed" if to is None else f"mail/{to}")
    )
    for seq in range(2, count + 2):
        _, data, _ = network.forge_page("core", "all", [], seq=seq + 5_000, prev="0" * 64)
        nodes[f"{epoch8}.{seq}.page"] = data
    return [name for name in nodes if name.startswith(epoch8)]


def announce(network: Network, seq: int) -> None:
    """Core says, truly signed, that its feed reaches to page `seq`."""
    core = network.peers["core"]
    path = layout.heartbeat_path("core")
    beat = verify_heartbeat(network.read_file(path), core.identity.network, core.address)
    head = FeedHead(epoch=homes.get_epoch(core), seq=seq, hash="f" * 64)
    network.memory.write(
        path, peer_documents.sign_peer_document(replace(beat, seq=999, feed=head), core.signer)
    )


def looks(network: Network, folder: str = "peers/core/outbox/") -> list[str]:
    """What a tick of scout reads in core's outbox."""
    calls = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
    return [path for op, path in calls if op == "read" and path.startswith(folder)]


def test_a_flooded_feed_costs_a_bound_and_hides_no_true_page() -> None:
    """PAGE-17: names that nothing told of: the true page is read at once, all others in turn."""
    network = make_network()
    network.send("core", "all", make_insight("true"))
    network.tick("core")
    flood(network, 100, epoch8="aaaaaaaa")
    read = looks(network)
    assert network.processed("scout") == ["core: true"]
    assert len(read) == 1 + 5
    network.send("core", "all", make_insight("more"))
    told = network.tick("scout").problems
    assert any("files wait for their turn" in problem for problem in told), told
    for _ in range(20):
        assert len(looks(network)) <= 5
    files = {file for _, file in network.quarantined("scout")}
    assert len(files) == 100, "each had its turn"
    assert homes.list_damaged(network.peers["scout"]) == []


def test_a_feed_of_bad_pages_that_its_author_announced_is_worked_off() -> None:
    """PAGE-17: some at each tick, then a few of those known bad; what is mended comes through."""
    network = make_network()
    network.send("core", "all", make_insight("first"))
    network.run_rounds(1)
    announce(network, 101)
    flood(network, 100)
    costs = [len(looks(network)) for _ in range(6)]
    assert costs == [20, 25, 25, 25, 25, 5]
    assert len(network.quarantine_rules("scout")) == 1
    assert len(network.quarantined("scout")) == 100
    core = network.peers["core"]
    name, data, _ = network.forge_page("core", "all", ["mended"], seq=77, prev="1" * 64)
    network.memory.write(outbox.page_path(None, name), data)
    for _ in range(20):
        assert len(looks(network)) <= 6
    assert homes.filter_received_pages(network.peers["scout"], core.address, "all", [(name[1], 77)])


def test_a_flood_in_the_mail_for_one_hides_no_message() -> None:
    """PAGE-17: in the author's own epoch and far beyond what can be under way, and in others."""
    network = make_network()
    network.send("core", "scout", "true", deny_access(f"{layout.inbox_folder('scout')}/*", "place"))
    for epoch8 in ("", "aaaaaaaa"):
        flood(network, 60, "scout", epoch8)
    assert len(looks(network)) < 60
    assert network.processed("scout") == ["core: true"]
    for _ in range(20):
        assert len(looks(network)) <= 20 + 2 * 5


def test_reading_one_outbox_ends_in_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """PAGE-17: on a slow drive the rest waits, and another author's page is read all the same."""
    network = make_network("core", "scout", "smith")
    for number in range(3):
        network.send("core", "all", make_insight(f"{number}"))
    network.send("smith", "all", make_insight("here"))
    monkeypatch.setattr(pull, "looks_max", 2)
    told = network.tick("scout").problems
    assert network.processed("scout") == ["core: 0", "core: 1", "smith: here"]
    assert (
        "peers/core/outbox/feed is crowded; new pages are read before others, and 1 files"
        in (told[0])
    )
    monkeypatch.setattr(pull, "outbox_ms_max", 0)
    network.tick("scout")
    assert len(network.processed("scout")) == 3
    monkeypatch.undo()
    assert not network.tick("scout").problems
    assert network.processed("scout") == ["core: 0", "core: 1", "core: 2", "smith: here"]


def test_what_is_remembered_of_bad_pages_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """PAGE-17: also where ever new ones lie there."""
    monkeypatch.setattr(pull, "damaged_max", 30)
    network = make_network()
    network.send("core", "all", make_insight("first"))
    network.run_rounds(1)
    announce(network, 1_000)
    scout = network.peers["scout"]
    flood(network, 100)
    for _ in range(8):
        network.tick("scout")
    assert 30 <= len(homes.list_damaged_by(scout, "core@lab.eu")) < 30 + 25
    for _ in range(6):
        assert len(looks(network)) <= 20 + 5
    assert len(network.quarantined("scout")) == 100, "all had their turn nevertheless"
    nodes = network.memory.get_folder_nodes("peers/core/outbox/feed")
    for name in [*nodes]:
        del nodes[name]
    _, data, _ = network.forge_page("core", "all", [], seq=5, prev="0" * 64)
    epoch8 = homes.get_epoch(network.peers["core"])[:8]
    nodes.update({f"{epoch8}.{seq}.page": data for seq in range(700, 710)})
    network.tick("scout")
    network.tick("scout")
    assert {seq for _, _, seq in homes.list_damaged_by(scout, "core@lab.eu")} == {*range(700, 710)}


def test_a_flood_by_one_pushes_out_nothing_of_another(monkeypatch: pytest.MonkeyPatch) -> None:
    """PAGE-15: in the quarantine whoever has most makes room; strangers count as one."""
    monkeypatch.setattr(quarantine, "entries_max", 40)
    monkeypatch.setattr(quarantine, "trimmed_every", 10)
    network = make_network("core", "scout", "smith")
    with network.peers["scout"].home.transaction():
        for number in range(6):
            rule = RuleError("PAGE-8", "by smith")
            homes.quarantine_file(
                network.peers["scout"], f"peers/smith/{number}", b"x", rule, "smith@lab.eu"
            )
    network.send("core", "all", make_insight("first"))
    network.run_rounds(1)
    announce(network, 101)
    flood(network, 100)
    nodes = network.memory.get_folder_nodes(layout.inbox_folder("scout"))
    nodes.update({f"nobody{n}.abcdefgh.1.page": b"{}" for n in range(100)})
    for _ in range(9):
        network.tick("scout")
    kept = [caught.author for caught in homes.list_quarantined(network.peers["scout"])]
    assert len(kept) == 40
    assert kept.count("smith@lab.eu") == 6
    assert kept.count("core@lab.eu") == 17
    assert sum(str(author).startswith("nobody") for author in kept) == 17


def test_the_bytes_of_others_stay_in_a_flood_of_large_files(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """PAGE-15: the bound on bytes is shared out, too."""
    monkeypatch.setattr(quarantine, "kept_bytes_max", 1_000)
    network = make_network("core", "scout", "smith")
    home = network.peers["scout"].home
    rule = RuleError("PAGE-8", "large")
    with home.transaction():
        home.quarantine.add("smith's", b"s" * 200, rule, 1, "smith@lab.eu")
        for number in range(50):
            home.quarantine.add(f"core's {number}", b"%100d" % number, rule, 1, "core@lab.eu")
        home.quarantine.trim(1)
    kept = {caught.file for caught in homes.list_quarantined(home) if caught.data}
    assert kept == {"smith's", *(f"core's {number}" for number in range(42, 50))}


def test_of_too_many_files_to_look_at_again_the_bound_stays(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """PAGE-14: a flood of one tick costs only what is beyond the bound its second look."""
    monkeypatch.setattr(quarantine, "unripe_max", 20)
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
def test_a_crowd_beyond_my_counter_costs_a_bound_and_hides_no_twin(
    seq: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """EPOCH-2: in the inbox of a member that never sends a receipt; a twin is found in turn."""
    monkeypatch.setattr(key_state, "suspects_max", 10)
    network = make_network()
    network.send("scout", "core", "one")
    [message] = network.list_files(layout.inbox_folder("core"))
    nodes = network.memory.get_folder_nodes(layout.inbox_folder("core"))
    stem = message.rpartition("/")[2].removesuffix(".1.page")
    nodes.update({f"{stem}.{n}.page": b"{}%d" % n for n in range(2, 400)})
    for _ in range(3):
        assert len(looks(network, layout.inbox_folder("core"))) == 20
    name, data, _ = network.forge_page("scout", "core", seq=seq, prev="0" * 64)
    network.put_in_inbox("core", name, data)
    ticks = 1
    while network.tick("scout").state != "paused":
        ticks += 1
        assert ticks <= 39
    assert ticks == 1 or seq == 300
