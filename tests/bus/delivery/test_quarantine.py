"""Invalid files in the shared folder are quarantined with their rule, and the tick continues."""

from __future__ import annotations

import os
import random
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from peer.home.storage.mail import quarantine
from peer.service.tick import routing
from soma_protocol import canonical, limits
from soma_protocol.effect import Effect
from soma_protocol.errors import ShareError
from soma_protocol.messages import BODY_TYPES_BY_KIND, Note, item_id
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
IMMEDIATE_RULES = {"special": "PAGE-13", "folder": "PAGE-13", "oversized": "PAGE-13"}


def _put_junk(network: Network, path: str, junk: Junk) -> None:
    folder, _, name = path.rpartition("/")
    if isinstance(junk, bytes):
        junk = network.files.encode(path, junk)
    network.memory.get_folder_nodes(folder)[name] = (
        junk if not isinstance(junk, dict) else dict(junk)
    )


@pytest.mark.parametrize("kind", JUNK)
def test_junk_with_a_page_name_is_quarantined_and_removed_from_the_inbox(kind: str) -> None:
    """PAGE-13, PAGE-14, PAGE-15."""
    network = make_network("core", "scout", "smith")
    core = network.peers["core"]
    path = f"peers/scout/inbox/core.{homes.get_epoch(core)[:8]}.1.page"
    _put_junk(network, path, JUNK[kind])
    network.send("smith", "scout", "meanwhile")
    first = network.tick("scout")
    assert network.processed("scout") == ["smith: meanwhile"]
    if kind in IMMEDIATE_RULES:
        assert network.quarantined("scout") == [(IMMEDIATE_RULES[kind], path)]
        assert first.quarantined == 1
    network.tick("scout")
    [(rule, file)] = network.quarantined("scout")
    assert file == path
    assert rule == IMMEDIATE_RULES.get(kind, rule)
    assert network.list_files("peers/scout/inbox") == []
    assert list(network.memory.get_folder_nodes("peers/scout/inbox")) == []
    [entry] = homes.list_quarantined(network.peers["scout"])
    assert entry.reason
    assert entry.author == core.address
    assert len(entry.data) <= limits.quarantine_bytes_max
    network.send("core", "scout", "true")
    network.run_rounds(2)
    assert network.processed("scout") == ["core: true", "smith: meanwhile"]


@pytest.mark.parametrize("kind", JUNK)
def test_junk_that_overwrites_a_message_only_delays_it(kind: str) -> None:
    """SEND-3, PAGE-13, PAGE-15."""
    network = make_network()
    network.send("core", "scout", "true")
    [path] = network.list_files("peers/scout/inbox")
    _put_junk(network, path, JUNK[kind])
    network.run_rounds(4)
    assert network.processed("scout") == ["core: true"]
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


@pytest.mark.parametrize("length", [0, 1, 400])
def test_partially_written_message_is_accepted_once_complete(length: int) -> None:
    """PAGE-14."""
    network = make_network()
    network.send("core", "scout", "slowly written")
    [path] = network.list_files("peers/scout/inbox")
    complete = network.read_file(path)
    network.files.write(path, complete[:length])
    report = network.tick("scout")
    assert (report.quarantined, network.quarantined("scout")) == (0, [])
    assert network.read_file(path) == complete[:length]
    network.files.write(path, complete[: length + 50])
    network.tick("scout")
    assert network.quarantined("scout") == [], "a growing file is not quarantined"
    network.files.write(path, complete)
    network.tick("scout")
    assert network.processed("scout") == ["core: slowly written"]
    assert network.quarantined("scout") == []


@pytest.mark.integration
def test_partially_written_broadcast_page_is_not_reported_as_damaged() -> None:
    """PAGE-14, RCPT-5."""
    network = make_network()
    network.send("core", "all", make_insight("slowly written"))
    [path] = network.list_files("peers/core/outbox/feed")
    complete = network.read_file(path)
    network.files.write(path, complete[:300])
    network.tick("scout")
    assert network.quarantined("scout") == []
    assert homes.list_damaged(network.peers["scout"]) == []
    network.files.write(path, complete)
    network.tick("scout")
    assert network.processed("scout") == ["core: slowly written"]


def _list_own_paths(network: Network) -> dict[str, str]:
    """Return the paths that scout's tick writes or lists, by description."""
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
    ("location", "kind"),
    pairwise_params(
        _list_own_paths(make_network()), ["special", "folder", "oversized", "binary", "nothing"]
    ),
)
def test_peer_restores_its_own_files_and_folders_after_they_are_replaced(
    location: str, kind: str
) -> None:
    """PAGE-13, PAGE-15, TICK-2."""
    network = make_network()
    network.send("scout", "core", "message 1")
    network.send("core", "scout", "message 1")
    network.send("scout", "all", make_insight("public 1"))
    network.run_rounds(2)
    path = _list_own_paths(network)[location]
    folder, _, name = path.rpartition("/")
    network.memory.get_folder_nodes(folder).pop(name, None)
    if kind != "nothing":
        _put_junk(network, path, JUNK[kind])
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
def test_invalid_heartbeat_or_receipt_does_not_stop_delivery(path: str, kind: str) -> None:
    """PAGE-15."""
    network = make_network("core", "scout", "smith")
    network.memory.make_folder(f"peers/scout/receipts/{CLUSTER}")
    _put_junk(network, f"peers/scout/{path}", JUNK[kind])
    network.send("core", "scout", "one")
    network.send("core", "smith", "two")
    report = network.tick("core")
    assert report.state == "idle"
    assert report.seq
    network.run_rounds(4)
    assert network.processed("scout") == ["core: one"]
    assert network.processed("smith") == ["core: two"]
    assert network.count_open_pages("core", "scout") == 0


INVALID_NAMES = [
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


def test_files_with_invalid_page_names_are_neither_read_nor_removed() -> None:
    """PAGE-15."""
    network = make_network()
    network.send("core", "scout", "one")
    [message] = network.list_files("peers/scout/inbox")
    nodes = network.memory.get_folder_nodes("peers/scout/inbox")
    nodes.update(dict.fromkeys(INVALID_NAMES, network.read_file(message)))
    calls = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
    assert [path for op, path in calls if op == "read" and "inbox" in path] == [message]
    assert network.processed("scout") == ["core: one"]
    assert sorted(nodes) == sorted(INVALID_NAMES)
    assert network.quarantined("scout") == []


def test_unsafe_file_names_in_the_inbox_are_ignored() -> None:
    """PAGE-15."""
    network = make_network()
    nodes = network.memory.get_folder_nodes("peers/scout/inbox")
    for name in ("new\nline.page", "ä.abcdefgh.1.page", "con.abcdefgh.1.page", "x" * 200, " "):
        nodes[name] = b"?"
    network.send("core", "scout", "one")
    report = network.tick("scout")
    assert report.processed == 1
    assert report.state == "idle"


def test_page_stored_under_another_authors_name_is_rejected() -> None:
    """PAGE-11, PAGE-15."""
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


@pytest.mark.integration
def test_thousands_of_junk_files_do_not_hide_a_message() -> None:
    """PAGE-15."""
    network = make_network()
    nodes = network.memory.get_folder_nodes("peers/scout/inbox")
    nodes.update({f"0junk{number}": b"" for number in range(25_000)})
    network.send("core", "scout", "one")
    problems = [problem for _ in range(6) for problem in network.run_rounds(1)[1].problems]
    assert any(" junk " in problem for problem in problems)
    assert network.processed("scout") == ["core: one"]


def test_quarantine_keeps_only_the_newest_entries_within_its_limits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """PAGE-15."""
    monkeypatch.setattr(quarantine, "MAX_ENTRIES", 30)
    monkeypatch.setattr(quarantine, "MAX_STORED_BYTES", 10_000)
    network = make_network()
    nodes = network.memory.get_folder_nodes("peers/scout/inbox")
    for turn in range(5):
        junk = {
            f"nobody.abcdefg{'abcde'[turn]}.{index}.page": b"{}" + b"x" * 700
            for index in range(1, 21)
        }
        nodes.update(junk)
        network.run_rounds(2, only=["scout"])
    entries = homes.list_quarantined(network.peers["scout"])
    assert len(entries) == 30
    assert sum(len(entry.data) for entry in entries) <= 10_000
    assert all(entry.reason and entry.size == 702 for entry in entries)
    assert entries[-1].data


def test_junk_flood_does_not_evict_a_failed_message_from_the_quarantine(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """ACT-3, PAGE-15."""

    def fail(received: routing.Received, view: routing.HandlerView) -> list[Effect]:
        raise ValueError("poison")

    monkeypatch.setattr(quarantine, "MAX_ENTRIES", 30)
    network = make_network()
    network.send("core", "scout", "poison")
    with monkeypatch.context() as patch:
        patch.setitem(routing.HANDLERS, "note", fail)
        network.run_rounds(4)
    network.plant_files(
        "peers/scout/inbox", {f"nobody.abcdefgh.{number}.page": b"{}" for number in range(1, 101)}
    )
    network.run_rounds(3)
    assert "ACT-3" in network.quarantine_rules("scout")


@pytest.mark.costly
def test_flood_of_pages_from_a_non_member_is_cleared_in_one_tick() -> None:
    """PAGE-15."""
    network = make_network()
    nodes = network.memory.get_folder_nodes("peers/scout/inbox")
    network.plant_files(
        "peers/scout/inbox", {f"nobody.abcdefgh.{number}.page": b"{}" for number in range(1, 501)}
    )
    network.send("core", "scout", "one")
    network.tick("scout")
    assert network.processed("scout") == ["core: one"]
    assert list(nodes) == []


# ------------------------------------------------------------------------------ items


def test_invalid_item_is_quarantined_while_the_rest_of_its_page_is_processed() -> None:
    """ITEM-6."""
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


@pytest.mark.integration
def test_quarantined_item_stores_only_its_own_bytes_not_its_page() -> None:
    """PAGE-15."""
    network = make_network()
    items = [canonical.encode({"bad": number}) for number in range(500)]
    name, data, _ = network.forge_page("core", "scout", items)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    entries = homes.list_quarantined(network.peers["scout"])
    assert len(entries) == 500
    assert sum(len(entry.data) for entry in entries) <= len(data)


UNPARSABLE_ITEMS = [
    {"kind": "poem", "body": {"lines": ["a", "b"]}},
    {"kind": "announcement", "body": {"text": "Comparing prices", "topics": [], "goals": []}},
    {"kind": "note", "body": {"text": 7}},
    {"kind": "note", "body": "not an object"},
    {"kind": "note"},
    {"kind": "insight", "body": {"text": "x", "confidence": 2_000}},
]


@pytest.mark.parametrize("fields", UNPARSABLE_ITEMS, ids=lambda fields: str(fields)[:40])
def test_item_of_unknown_kind_or_shape_is_stored_and_acknowledged(
    fields: dict[str, object],
) -> None:
    """ITEM-4, FORMAT-229."""
    network = make_network()
    base = canonical.decode(network.forge_item("core", "x"))
    base.pop("body")
    item = canonical.encode({**base, **fields, "future": {"field": [1, 2]}})
    name, data, _ = network.forge_page("core", "scout", [item, "after it"])
    network.put_in_inbox("scout", name, data)
    report = network.tick("scout")
    assert report.processed == 2
    assert report.quarantined == 0
    message = homes.get_message(network.peers["scout"], item_id(item))
    assert message.understood == 0
    assert message.data == item
    assert network.read_receipt("scout", "core")["streams"][0]["processed"] == 1
    assert network.record_round_writes(["scout"]) == []


def test_item_of_unknown_kind_is_not_in_the_inbox() -> None:
    """ITEM-4."""
    network = make_network()
    value = canonical.decode(network.forge_item("core", "x"))
    kinds = [kind for kind in BODY_TYPES_BY_KIND if kind not in ("escalation", "request", "digest")]
    items = [canonical.encode(value | {"kind": kind, "body": {}}) for kind in ("dream", *kinds)]
    name, data, _ = network.forge_page("core", "scout", items)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    never_mail = {
        "relay",
        "copies",
        "inbox",
        "sharing",
        "completion",
        "approvals",
        "decision",
        "handled",
        "handover",
        "stopped",
        "control",
        "control-result",
        "listing",
        "signal",
        "task-notifier",
    }
    assert {message.kind for message in network.messages("scout")} == set(kinds) - never_mail


def test_unknown_fields_of_a_known_item_kind_are_preserved() -> None:
    """ITEM-4."""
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


def _make_fifo(path: Path) -> None:
    os.mkfifo(path)


def _make_symlink(path: Path) -> None:
    path.symlink_to("/etc/passwd")


def _make_symlink_loop(path: Path) -> None:
    path.symlink_to(path.name)


def _make_folder_symlink(path: Path) -> None:
    path.symlink_to("/tmp")


def _make_nested_folder(path: Path) -> None:
    (path / "deep" / "er").mkdir(parents=True)
    (path / "deep" / "file").write_bytes(b"x")


def _make_sparse_file(path: Path) -> None:
    with path.open("wb") as file:
        file.truncate(1 << 40)


@pytest.mark.integration
@pytest.mark.parametrize(
    ("make", "location"),
    pairwise_params(
        [
            _make_fifo,
            _make_symlink,
            _make_symlink_loop,
            _make_folder_symlink,
            _make_nested_folder,
            _make_sparse_file,
        ],
        ["message", "heartbeat", "receipt", "feed", "order", "own feed"],
    ),
)
def test_special_files_in_a_real_folder_do_not_block_delivery(
    tmp_path: Path, make: Callable[[Path], None], location: str
) -> None:
    """PAGE-13, PAGE-15, AUTH-7."""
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
        }[location]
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


@pytest.mark.integration
def test_huge_folder_planted_in_place_of_a_peers_file_is_removed_over_several_ticks(
    tmp_path: Path,
) -> None:
    """PAGE-13, TICK-2."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    folder = Path(network.share, "peers/core/heartbeat.json")
    folder.unlink()
    folder.mkdir()
    for number in range(10_050):
        (folder / str(number)).touch()
    for _ in range(3):
        with suppress(ShareError):
            network.tick("core")
    assert network.tick("core").state == "idle"
    assert folder.is_file()
    network.close()


def _tamper_with_file(share: Path, rng: random.Random, history: dict[Path, bytes]) -> None:
    """Damage or replace one random file in a real shared folder."""
    paths = sorted(path for path in share.rglob("*") if path.name != "NETWORK.json")
    files = [path for path in paths if path.is_symlink() or not path.is_dir()]
    path = rng.choice(files)
    if path.is_file() and not path.is_symlink() and path.stat().st_size < 1_000_000:
        history[path] = path.read_bytes()
    old = history.get(path, b"")
    if not path.is_symlink() and path.is_dir():
        return
    path.unlink()
    is_steward_document = path.parent.name in ("charter", "orders")
    match rng.randrange(10):
        case 0:
            path.write_bytes(old[: rng.randrange(len(old) + 1)])
        case 1:
            path.write_bytes(rng.randbytes(len(old)))
        case 2 if not is_steward_document:
            (path / "a" / "b").mkdir(parents=True)
            (path / "a" / "c").write_bytes(b"junk")
        case 3:
            os.mkfifo(path)
        case 4:
            path.symlink_to(rng.choice(["/etc/passwd", path.name, "..", "/dev/zero", "/tmp"]))
        case 5:
            with path.open("wb") as file:
                file.truncate(1 << 33)
        case 6:
            path.write_bytes(rng.choice(sorted(history.values())))
        case 7:
            os.link(share / "NETWORK.json", path)
        case 8:
            folder = path.parent
            if folder.parent.parent.name == "peers":
                shutil.rmtree(folder)
                rng.choice([lambda: None, lambda: folder.write_bytes(b""), folder.mkdir])()


@pytest.mark.integration
@pytest.mark.parametrize("seed", range(3))
def test_every_message_arrives_despite_random_tampering_in_a_real_folder(
    tmp_path: Path, seed: int
) -> None:
    """PAGE-13, PAGE-15, SEND-3, TICK-2."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    rng = random.Random(seed)
    history: dict[Path, bytes] = {}
    expected: dict[str, list[str]] = {name: [] for name in network.names}
    for number in range(60):
        author, recipient = rng.sample(network.names, 2)
        peer = network.peers[author]
        peer.last_polled_ms.clear()
        if rng.random() < 0.5:
            audience = rng.choice([recipient, "all"])
            send_items(
                peer,
                [audience],
                [make_insight(f"{number}") if audience == "all" else Note(text=f"{number}")],
            )
            expected[recipient].append(f"{author}: {number}")
        for _ in range(rng.randrange(3)):
            _tamper_with_file(Path(network.share), rng, history)
        if rng.random() < 0.5:
            network.clock.advance(60_000)
            network.tick(author)
    network.run_rounds(12)
    for name in network.names:
        assert homes.list_processed_texts(network.peers[name]) == sorted(expected[name])
        assert not [
            problem
            for problem in homes.list_problems(network.peers[name])
            if "forked_stream" in problem.key
        ]
    assert Path("/etc/passwd").stat().st_size > 0
    network.close()
