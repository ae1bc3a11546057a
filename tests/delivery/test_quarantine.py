"""Whatever stands on the share.

The tick completes, it is set aside with its rule, the rest goes on.
"""

from __future__ import annotations

import os
import random
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from soma_protocol import canonical, limits
from soma_protocol.effect import Effect
from soma_protocol.errors import ShareError
from soma_protocol.messages import Note
from soma_registry import layout
from soma_registry.layout import PageName
from tests.support import homes
from tests.support.network import (
    CLUSTER,
    FolderNetwork,
    Network,
    make_insight,
    make_network,
    send_items,
)
from tests.support.strategies import pairwise_params

Junk = bytes | dict[str, bytes] | None
JUNK: dict[str, Junk] = {
    "special": None,
    "folder": {"more": b"junk"},
    "oversized": b"[" * (limits.page_bytes_max + 1),
    "empty": b"",
    "half": b'{"items":[',
    "binary": bytes(range(256)),
    "deep": b"[" * 5_000 + b"]" * 5_000,
    "zip-like": b'{"a":' + b"[" * 100_000,
    "null": b"null",
    "other json": b'{"items":[],"signatures":[],"signed":{"type":"soma/page/1"}}',
    "surrogate": b'{"items":[],"signatures":"\\ud800","signed":{}}',
    "huge number": b'{"items":[],"signatures":[],"signed":' + b"9" * 10_000 + b"}",
}
AT_ONCE = {"special": "PAGE-13", "folder": "PAGE-13", "oversized": "PAGE-13"}


def _put(network: Network, path: str, junk: Junk) -> None:
    folder, _, name = path.rpartition("/")
    network.memory.get_folder_nodes(folder)[name] = (
        junk if not isinstance(junk, dict) else dict(junk)
    )


@pytest.mark.parametrize("kind", JUNK)
def test_junk_at_a_messages_name(kind: str) -> None:
    """PAGE-13, PAGE-14, PAGE-15: gone from the inbox at once, or at the second look; all listed."""
    network = make_network("core", "scout", "smith")
    core = network.peers["core"]
    path = f"peers/scout/inbox/core.{homes.get_epoch(core)[:8]}.1.page"
    _put(network, path, JUNK[kind])
    network.send("smith", "scout", "meanwhile")
    first = network.tick("scout")
    assert network.processed("scout") == ["smith: meanwhile"]
    if kind in AT_ONCE:
        assert network.quarantined("scout") == [(AT_ONCE[kind], path)]
        assert first.quarantined == 1
    network.tick("scout")
    [(rule, where)] = network.quarantined("scout")
    assert where == path
    assert rule == AT_ONCE.get(kind, rule)
    assert network.list_files("peers/scout/inbox") == []
    assert list(network.memory.get_folder_nodes("peers/scout/inbox")) == []
    [caught] = homes.list_quarantined(network.peers["scout"])
    assert caught.reason
    assert caught.author == core.address
    assert len(caught.data) <= limits.quarantine_bytes_max
    network.send("core", "scout", "true")
    network.run_rounds(2)
    assert network.processed("scout") == ["core: true", "smith: meanwhile"]


@pytest.mark.parametrize("kind", JUNK)
def test_junk_over_a_message_under_way(kind: str) -> None:
    """SEND-3, PAGE-13, PAGE-15: overwritten before it was read; the author puts it back."""
    network = make_network()
    network.send("core", "scout", "true")
    [path] = network.list_files("peers/scout/inbox")
    _put(network, path, JUNK[kind])
    network.run_rounds(4)
    assert network.processed("scout") == ["core: true"]
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


@pytest.mark.parametrize("part", [0, 1, 400])
def test_a_message_that_is_still_being_written_gets_time(part: int) -> None:
    """PAGE-14: half a file at the first look is left alone; whole at the second, it is taken."""
    network = make_network()
    network.send("core", "scout", "slowly written")
    [path] = network.list_files("peers/scout/inbox")
    whole = network.read_file(path)
    network.memory.write(path, whole[:part])
    report = network.tick("scout")
    assert (report.quarantined, network.quarantined("scout")) == (0, [])
    assert network.read_file(path) == whole[:part]
    network.memory.write(path, whole[: part + 50])
    network.tick("scout")
    assert network.quarantined("scout") == [], "other bytes than before: it grows"
    network.memory.write(path, whole)
    network.tick("scout")
    assert network.processed("scout") == ["core: slowly written"]
    assert network.quarantined("scout") == []


def test_a_feed_page_that_is_still_being_written_gets_time() -> None:
    """PAGE-14, RCPT-13: neither refused nor named as damaged at the first look."""
    network = make_network()
    network.send("core", "all", make_insight("slowly written"))
    [path] = network.list_files("peers/core/outbox/feed")
    whole = network.read_file(path)
    network.memory.write(path, whole[:300])
    network.tick("scout")
    assert network.quarantined("scout") == []
    assert homes.list_damaged(network.peers["scout"]) == []
    network.memory.write(path, whole)
    network.tick("scout")
    assert network.processed("scout") == ["core: slowly written"]


def _own_places(network: Network) -> dict[str, str]:
    """Everything that a tick of scout writes or lists in its own folder."""
    scout = network.peers["scout"]
    core = network.peers["core"]
    epoch = homes.get_epoch(scout)[:8]
    return {
        "inbox": layout.inbox_folder("scout"),
        "feed": layout.feed_folder("scout"),
        "outbox": "peers/scout/outbox",
        "own": "peers/scout",
        "receipts": "peers/scout/receipts",
        "receipts of the cluster": layout.receipts_folder("scout", CLUSTER),
        "mail": "peers/scout/outbox/mail",
        "receipt": layout.receipt_path("scout", CLUSTER, "core"),
        "heartbeat": layout.heartbeat_path("scout"),
        "canary": "peers/scout/canary",
        "next feed page": f"{layout.feed_folder('scout')}/{epoch}.2.page",
        "old feed page": f"{layout.feed_folder('scout')}/{epoch}.1.page",
        "next message": f"{layout.inbox_folder('core')}/scout.{epoch}.2.page",
        "core's message": f"{layout.inbox_folder('scout')}/core.{homes.get_epoch(core)[:8]}.2.page",
    }


@pytest.mark.parametrize(
    ("place", "kind"),
    pairwise_params(
        _own_places(make_network()), ["special", "folder", "oversized", "binary", "nothing"]
    ),
)
def test_whatever_takes_the_place_of_what_is_mine_makes_way(place: str, kind: str) -> None:
    """PAGE-13, PAGE-15, TICK-3.

    Files for folders, folders for files; a few ticks and all is well.
    """
    network = make_network()
    network.send("scout", "core", "message 1")
    network.send("core", "scout", "message 1")
    network.send("scout", "all", make_insight("public 1"))
    network.run_rounds(2)
    path = _own_places(network)[place]
    folder, _, name = path.rpartition("/")
    network.memory.get_folder_nodes(folder).pop(name, None)
    if kind != "nothing":
        _put(network, path, JUNK[kind])
    network.send("core", "scout", "message 2")
    network.send("scout", "core", "message 2")
    network.send("scout", "all", make_insight("public 2"))
    network.run_rounds(6)
    assert network.processed("scout") == ["core: message 1", "core: message 2"]
    assert network.processed("core") == [
        "scout: message 1",
        "scout: message 2",
        "scout: public 1",
        "scout: public 2",
    ]
    assert (
        network.count_open_pages("core", "scout") == network.count_open_pages("scout", "core") == 0
    )
    assert network.neighbour_states("core") == {"scout": "alive"}
    assert network.record_round_writes() == []


@pytest.mark.parametrize(
    ("path", "kind"), pairwise_params(["heartbeat.json", f"receipts/{CLUSTER}/core.json"], JUNK)
)
def test_junk_where_core_reads_scouts_documents(path: str, kind: str) -> None:
    """PAGE-15: a neighbour's heartbeat or receipt that is none costs nothing but that news."""
    network = make_network("core", "scout", "smith")
    network.memory.make_folder(f"peers/scout/receipts/{CLUSTER}")
    _put(network, f"peers/scout/{path}", JUNK[kind])
    network.send("core", "scout", "one")
    network.send("core", "smith", "two")
    report = network.tick("core")
    assert report.state == "idle"
    assert report.seq
    network.run_rounds(4)
    assert network.processed("scout") == ["core: one"]
    assert network.processed("smith") == ["core: two"]
    assert network.count_open_pages("core", "scout") == 0


NAMES = [
    "core.abcdefgh.01.page",
    "core.abcdefgh.0.page",
    "core.abcdefgh.-1.page",
    "core.abcdefgh.1.page.tmp",
    "core.abcdefgh.1.sync-conflict-20261121-015315-N3EJAFG.page",
    "core.abcdefgh.99999999999999999.page",
    "core.ABCDEFGH.1.page",
    "core.abcdefg.1.page",
    "Core.abcdefgh.1.page",
    "core..1.page",
    "-core.abcdefgh.1.page",
    "..page",
    "all.abcdefgh.1.page.page",
    "~syncthing~core.page",
    "Thumbs.db",
    "desktop.ini",
]


def test_junk_names_are_nobodys() -> None:
    """PAGE-15: what is not exactly of the form is neither read nor removed nor in the way."""
    network = make_network()
    network.send("core", "scout", "one")
    [message] = network.list_files("peers/scout/inbox")
    nodes = network.memory.get_folder_nodes("peers/scout/inbox")
    nodes.update(dict.fromkeys(NAMES, network.read_file(message)))
    calls = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
    assert [p for op, p in calls if op == "read" and "inbox" in p] == [message]
    assert network.processed("scout") == ["core: one"]
    assert sorted(nodes) == sorted(NAMES)
    assert network.quarantined("scout") == []


def test_names_that_nothing_could_open_are_ignored() -> None:
    """PAGE-15: control characters, other alphabets, device names, names of 200 characters."""
    network = make_network()
    nodes = network.memory.get_folder_nodes("peers/scout/inbox")
    for name in ("new\nline.page", "ä.abcdefgh.1.page", "con.abcdefgh.1.page", "x" * 200, " "):
        nodes[name] = b"?"
    network.send("core", "scout", "one")
    report = network.tick("scout")
    assert report.processed == 1
    assert report.state == "idle"


def test_an_unknown_author_is_refused_under_any_name() -> None:
    """PAGE-11, PAGE-15: names of nobody, of Windows devices, of reserved words."""
    network = make_network()
    _, data, _ = network.forge_page("core", "scout")
    for author in ("nobody", "all", "nul", "a" * 32, "scout"):
        if author == "nul":
            network.memory.get_folder_nodes("peers/scout/inbox")["nul.abcdefgh.1.page"] = data
        else:
            network.put_in_inbox("scout", PageName(author, "abcdefgh", 1), data)
    report = network.tick("scout")
    assert report.state == "idle"
    assert network.quarantine_rules("scout") == {"PAGE-10"}


def test_twenty_thousand_junk_names_do_not_hide_a_message() -> None:
    """PAGE-15: they are said aloud and cleared away, and the message arrives."""
    network = make_network()
    nodes = network.memory.get_folder_nodes("peers/scout/inbox")
    nodes.update({f"0junk{number}": b"" for number in range(25_000)})
    network.send("core", "scout", "one")
    problems = [problem for _ in range(6) for problem in network.run_rounds(1)[1].problems]
    assert any("crowded" in problem for problem in problems)
    assert network.processed("scout") == ["core: one"]


def test_the_quarantine_has_a_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    """PAGE-15: junk under ever new names fills no disk; the newest are kept, with their reasons."""
    from peer.storage import quarantine

    monkeypatch.setattr(quarantine, "entries_max", 30)
    monkeypatch.setattr(quarantine, "kept_bytes_max", 10_000)
    network = make_network()
    nodes = network.memory.get_folder_nodes("peers/scout/inbox")
    for turn in range(5):
        junk = {f"nobody.abcdefg{'abcde'[turn]}.{n}.page": b"{}" + b"x" * 700 for n in range(1, 21)}
        nodes.update(junk)
        network.run_rounds(2, only=["scout"])
    kept = homes.list_quarantined(network.peers["scout"])
    assert len(kept) == 30
    assert sum(len(caught.data) for caught in kept) <= 10_000
    assert all(caught.reason and caught.size == 702 for caught in kept)
    assert kept[-1].data


def test_a_flood_hides_no_item_that_was_set_aside(monkeypatch: pytest.MonkeyPatch) -> None:
    """ACT-3, PAGE-15: a person can still see it and let it be tried again."""
    from peer.storage import quarantine
    from peer.tick import routing

    def fail(received: routing.Received, view: routing.HandlerView) -> list[Effect]:
        raise ValueError("poison")

    monkeypatch.setattr(quarantine, "entries_max", 30)
    network = make_network()
    network.send("core", "scout", "poison")
    with monkeypatch.context() as patch:
        patch.setitem(routing.HANDLERS, "note", fail)
        network.run_rounds(4)
    nodes = network.memory.get_folder_nodes("peers/scout/inbox")
    nodes.update({f"nobody.abcdefgh.{number}.page": b"{}" for number in range(1, 101)})
    network.run_rounds(3)
    assert "ACT-3" in network.quarantine_rules("scout")


def test_a_flood_of_messages_by_nobody_is_worked_off() -> None:
    """PAGE-15: 500 files by well-formed names: each is refused once and gone."""
    network = make_network()
    nodes = network.memory.get_folder_nodes("peers/scout/inbox")
    nodes.update({f"nobody.abcdefgh.{number}.page": b"{}" for number in range(1, 501)})
    network.send("core", "scout", "one")
    network.tick("scout")
    assert network.processed("scout") == ["core: one"]
    assert list(nodes) == []


# ------------------------------------------------------------------------------ items


def test_a_bad_item_is_set_aside_alone() -> None:
    """ITEM-6: its page is good, so the rest is taken, receipted, processed."""
    network = make_network()
    items: list[str | bytes] = [
        "first",
        canonical.encode({"no": "head"}),
        network.forge_item("core", "by smith", author=f"smith@{CLUSTER}"),
        canonical.encode("only a word"),
        "last",
    ]
    name, data, _ = network.forge_page("core", "scout", items)
    network.put_in_inbox("scout", name, data)
    report = network.tick("scout")
    assert network.processed("scout") == ["core: first", "core: last"]
    assert network.read_receipt("scout", "core")["streams"][0]["received"] == 1
    assert [rule for rule, _ in network.quarantined("scout")] == ["ITEM-2", "ITEM-3", "ITEM-2"]
    assert [file.rpartition("#")[2] for _, file in network.quarantined("scout")] == ["1", "2", "3"]
    assert report.problems
    network.run_rounds(2)
    assert network.list_files("peers/scout/inbox") == []


def test_bad_items_keep_their_own_bytes_only() -> None:
    """PAGE-15: a page of 500 bad items must not fill the home with 500 copies of itself."""
    network = make_network()
    items = [canonical.encode({"bad": number}) for number in range(500)]
    name, data, _ = network.forge_page("core", "scout", items)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    kept = homes.list_quarantined(network.peers["scout"])
    assert len(kept) == 500
    assert sum(len(caught.data) for caught in kept) <= len(data)


UNKNOWN = [
    {"kind": "poem", "body": {"lines": ["a", "b"]}},
    {"kind": "note", "body": {"text": 7}},
    {"kind": "note", "body": "not an object"},
    {"kind": "note"},
    {"kind": "insight", "body": {"text": "x", "confidence": 2_000}},
]


@pytest.mark.parametrize("said", UNKNOWN, ids=lambda said: str(said)[:40])
def test_what_is_not_understood_is_kept_and_receipted(said: dict[str, object]) -> None:
    """ITEM-4: byte for byte, shown as not understood, processed by nothing, the duty ended."""
    network = make_network()
    base = canonical.decode(network.forge_item("core", "x"))
    base.pop("body")
    item = canonical.encode({**base, **said, "future": {"field": [1, 2]}})
    name, data, _ = network.forge_page("core", "scout", [item, "after it"])
    network.put_in_inbox("scout", name, data)
    report = network.tick("scout")
    assert report.processed == 2
    assert report.quarantined == 0
    strange = network.messages("scout")[0]
    assert strange.understood == 0
    assert strange.data == item
    assert network.read_receipt("scout", "core")["streams"][0]["processed"] == 1
    assert network.record_round_writes(["scout"]) == []


def test_unknown_members_of_a_known_kind_are_kept() -> None:
    """ITEM-4: a newer author says more; the part that is known is understood."""
    network = make_network()
    value = canonical.decode(network.forge_item("core", Note(text="hello")))
    value["body"]["mood"] = "bright"
    value["ttl"] = 7
    name, data, _ = network.forge_page("core", "scout", [canonical.encode(value)])
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    [message] = network.messages("scout")
    assert message.understood == 1
    assert canonical.decode(message.data) == value


# ------------------------------------------------------------------------------ real files


def _fifo(path: Path) -> None:
    os.mkfifo(path)


def _link(path: Path) -> None:
    path.symlink_to("/etc/passwd")


def _loop(path: Path) -> None:
    path.symlink_to(path.name)


def _link_to_folder(path: Path) -> None:
    path.symlink_to("/tmp")


def _full_folder(path: Path) -> None:
    (path / "deep" / "er").mkdir(parents=True)
    (path / "deep" / "file").write_bytes(b"x")


def _sparse(path: Path) -> None:
    with path.open("wb") as file:
        file.truncate(1 << 40)


@pytest.mark.parametrize(
    ("make", "where"),
    pairwise_params(
        [_fifo, _link, _loop, _link_to_folder, _full_folder, _sparse],
        ["message", "heartbeat", "receipt", "feed", "order", "own feed"],
    ),
)
def test_special_files_in_a_real_folder(
    tmp_path: Path, make: Callable[[Path], None], where: str
) -> None:
    """PAGE-13, PAGE-15, HALT-8: FIFOs, links, sparse files: no tick hangs, follows or fails."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    share = Path(network.share)
    core, scout = (homes.get_epoch(network.peers[name])[:8] for name in ("core", "scout"))
    path = (
        share
        / {
            "message": f"peers/scout/inbox/core.{core}.1.page",
            "heartbeat": "peers/core/heartbeat.json",
            "receipt": f"peers/scout/receipts/{CLUSTER}/core.json",
            "feed": f"peers/core/outbox/feed/{core}.1.page",
            "order": "orders/aaaaaaaaaaaaaaaa.json",
            "own feed": f"peers/scout/outbox/feed/{scout}.1.page",
        }[where]
    )
    path.parent.mkdir(exist_ok=True)
    if path.exists():
        path.unlink()
    make(path)
    send_items(network.peers["core"], ["scout"], [Note(text="message")])
    send_items(network.peers["core"], ["all"], [make_insight("core's")])
    send_items(network.peers["scout"], ["all"], [make_insight("scout's")])
    network.run_rounds(4)
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: core's", "core: message"]
    assert homes.list_processed_texts(network.peers["core"]) == ["scout: scout's"]
    assert Path("/etc/passwd").exists()
    network.close()


def test_a_folder_of_ten_thousand_files_is_cleared_away(tmp_path: Path) -> None:
    """PAGE-13, TICK-3: not in one go, but in the end."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    heap = Path(network.share, "peers/core/canary")
    heap.mkdir()
    for number in range(10_050):
        (heap / str(number)).touch()
    for _ in range(3):
        with suppress(ShareError):
            network.tick("core")
    assert network.tick("core").state == "idle"
    assert not heap.exists()
    network.close()


def _strike(share: Path, dice: random.Random, seen: dict[Path, bytes]) -> None:
    """One trick with one path of a real folder."""
    paths = sorted(path for path in share.rglob("*") if path.name != "NETWORK.json")
    files = [path for path in paths if path.is_symlink() or not path.is_dir()]
    path = dice.choice(files)
    if path.is_file() and not path.is_symlink() and path.stat().st_size < 1_000_000:
        seen[path] = path.read_bytes()
    old = seen.get(path, b"")
    if not path.is_symlink() and path.is_dir():
        return
    path.unlink()
    steward = path.parent.name in ("charter", "orders")
    match dice.randrange(10):
        case 0:
            path.write_bytes(old[: dice.randrange(len(old) + 1)])
        case 1:
            path.write_bytes(dice.randbytes(len(old)))
        case 2 if not steward:
            (path / "a" / "b").mkdir(parents=True)
            (path / "a" / "c").write_bytes(b"junk")
        case 3:
            os.mkfifo(path)
        case 4:
            path.symlink_to(dice.choice(["/etc/passwd", path.name, "..", "/dev/zero", "/tmp"]))
        case 5:
            with path.open("wb") as file:
                file.truncate(1 << 33)
        case 6:
            path.write_bytes(dice.choice(sorted(seen.values())))
        case 7:
            os.link(share / "NETWORK.json", path)
        case 8:
            folder = path.parent
            if folder.parent.parent.name == "peers":
                shutil.rmtree(folder)
                dice.choice([lambda: None, lambda: folder.write_bytes(b""), folder.mkdir])()


@pytest.mark.parametrize("seed", range(3))
def test_an_attacker_in_a_real_folder(tmp_path: Path, seed: int) -> None:
    """PAGE-13, PAGE-15, SEND-3, SEND-8, TICK-3: FIFOs, links, devices, holes; then all is well."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    dice = random.Random(seed)
    seen: dict[Path, bytes] = {}
    expected: dict[str, list[str]] = {name: [] for name in network.names}
    for number in range(60):
        author, reader = dice.sample(network.names, 2)
        peer = network.peers[author]
        peer.last_polled_ms.clear()
        if dice.random() < 0.5:
            to = dice.choice([reader, "all"])
            send_items(
                peer, [to], [make_insight(f"{number}") if to == "all" else Note(text=f"{number}")]
            )
            expected[reader].append(f"{author}: {number}")
        for _ in range(dice.randrange(3)):
            _strike(Path(network.share), dice, seen)
        if dice.random() < 0.5:
            network.clock.advance(60_000)
            network.tick(author)
    network.run_rounds(12)
    for name in network.names:
        assert homes.list_processed_texts(network.peers[name]) == sorted(expected[name])
        assert not [c for c in homes.list_notices(network.peers[name]) if "frozen" in c.key]
    assert Path("/etc/passwd").stat().st_size > 0
    network.close()
