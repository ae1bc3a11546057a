"""A tick stays bounded whatever fills an inbox, says what it put off, and works it off."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from peer.core import tick_report
from peer.delivery import receive as inbox_module
from peer.delivery import send as outbox_module
from peer.tick import process
from soma_protocol.messages import Note
from soma_registry import inbox, layout, outbox, peer_folder
from soma_registry.memory import Node
from tests.support import homes
from tests.support.network import (
    FolderNetwork,
    Network,
    deny_access,
    make_insight,
    make_network,
    send_note,
)

DIGITS = str.maketrans("0189", "abcd")  # an epoch has none of these


def flood(network: Network, count: int, data: bytes = b"torn", author: str = "aaa") -> None:
    """Files by names of messages that sort before all true ones."""
    nodes = network.memory.get_folder_nodes(layout.inbox_folder("scout"))
    nodes.update({f"{author}.abcdefgh.{n}.page": data for n in range(1, count + 1)})


def left(network: Network) -> int:
    return len(network.memory.get_folder_nodes(layout.inbox_folder("scout")))


def test_a_true_message_passes_a_flood_of_messages_names(monkeypatch: pytest.MonkeyPatch) -> None:
    """PAGE-16, PAGE-14: in the very tick; the flood goes in two looks at each part of it."""
    monkeypatch.setattr(inbox, "messages_max", 100)
    network = make_network("core", "scout", "smith")
    network.send("smith", "scout", "before")
    network.run_rounds(1)
    flood(network, 450)
    network.send("core", "scout", "first of its stream")
    network.send("smith", "scout", "one more")
    told = network.tick("scout").problems
    assert network.processed("scout") == [
        "core: first of its stream",
        "smith: before",
        "smith: one more",
    ]
    assert any(problem.startswith("352 files in my inbox are put off") for problem in told)
    ticks = 1
    while left(network):
        problems = network.tick("scout").problems
        ticks += 1
        assert ticks <= 10, problems
    assert ticks == 10, "two looks at 100 each; the last 50 are seen beside others"
    assert network.record_round_writes() == []


def test_messages_of_a_known_author_behind_a_hole_come_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """PAGE-16: what he may have under way is counted from the highest that I hold."""
    monkeypatch.setattr(inbox, "messages_max", 100)
    network = make_network()
    network.send("core", "scout", "1")
    [first] = network.list_files(layout.inbox_folder("scout"))
    lost = network.memory.get_folder_nodes(layout.inbox_folder("scout")).pop(
        first.rpartition("/")[2]
    )
    for number in range(2, 18):
        network.peers["core"].last_polled_ms.clear()
        network.send("core", "scout", str(number))
    network.memory.get_folder_nodes(layout.inbox_folder("scout")).pop(
        first.rpartition("/")[2], None
    )
    network.tick("scout")
    assert network.processed("scout") == []
    flood(network, 200)
    network.memory.get_folder_nodes(layout.inbox_folder("scout"))[first.rpartition("/")[2]] = lost
    network.tick("scout")
    assert len(network.processed("scout")) >= 15


def test_a_tick_gives_up_reading_in_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """PAGE-16: on a slow drive the rest waits for the next tick, and is told."""
    monkeypatch.setattr(inbox_module, "inbox_ms_max", 0)
    network = make_network()
    network.send("core", "scout", "one")
    told = network.tick("scout")
    assert network.processed("scout") == []
    assert any(problem.startswith("1 files in my inbox are put off") for problem in told.problems)
    monkeypatch.undo()
    network.tick("scout")
    assert network.processed("scout") == ["core: one"]


def test_on_a_slow_drive_awaited_messages_are_read_first(monkeypatch: pytest.MonkeyPatch) -> None:
    """PAGE-16: also where all names could be listed."""
    monkeypatch.setattr(inbox_module, "crowd", 10)
    network = make_network()
    flood(network, 50)
    network.send("core", "scout", "one")
    calls = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
    read = [path for op, path in calls if op == "read" and layout.inbox_folder("scout") in path]
    assert "core" in read[0]
    assert len(read) == 51
    assert network.processed("scout") == ["core: one"]


@pytest.mark.parametrize("size", [4, 600_000], ids=["torn", "oversized"])
def test_a_bad_file_in_a_crowd_keeps_no_other_from_being_read(
    monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    """PAGE-16: also not those that are read ahead with it."""
    monkeypatch.setattr(inbox_module, "crowd", 1)
    network = make_network("core", "scout", "smith")
    for author, text in (("core", "one"), ("core", "two"), ("smith", "three")):
        network.send(author, "scout", text)
    nodes = network.memory.get_folder_nodes(layout.inbox_folder("scout"))
    nodes[sorted(nodes)[1]] = b"x" * size
    network.tick("scout")
    assert network.processed("scout") == ["core: one", "smith: three"]


def test_more_items_than_a_tick_acts_on_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    """TICK-3: they are told, and processed in the next one."""
    monkeypatch.setattr(process, "tick_items_max", 3)
    monkeypatch.setattr(process, "batch_items_max", 2)
    network = make_network()
    network.peers["scout"].handlers = {"note": lambda received, view: []}
    for number in range(6):
        network.send("core", "scout", f"{number}")
    first = network.tick("scout")
    assert any("more items than I act on" in problem for problem in first.problems)
    assert first.processed < 6
    second = network.tick("scout")
    assert first.processed + second.processed == 6
    assert not any("more items" in problem for problem in second.problems)


def test_the_report_of_a_flood_stays_short(monkeypatch: pytest.MonkeyPatch) -> None:
    """PAGE-15: the home keeps it, and people read it."""
    monkeypatch.setattr(tick_report, "problems_max", 20)
    network = make_network()
    flood(network, 200, b"{}")
    told = network.tick("scout")
    assert told.quarantined == 200
    assert len(told.problems) == 21
    assert told.problems[-1] == "and 180 more; see `peer quarantine list`"


def test_long_work_shows_how_far_it_is(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inbox_module, "shown_every", 2)
    network = make_network()
    said: list[tuple[int, int, str]] = []
    network.peers["scout"].progress = lambda *what: said.append(what)
    for number in range(4):
        network.peers["core"].last_polled_ms.clear()
        network.send("core", "scout", Note(text=f"{number}"))
    network.tick("scout")
    assert said == [(2, 4, "messages read"), (4, 4, "messages read"), (4, 4, "items processed")]


@pytest.mark.parametrize("kind", ["feed", "mail"])
def test_a_flooded_outbox_hides_no_new_page(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """PAGE-16: its owner clears it, some files a tick; readers look for what is new first."""
    monkeypatch.setattr(outbox, "names_max", 100)
    monkeypatch.setattr(outbox_module, "strange_pages_max", 50)
    network = make_network()
    to = None if kind == "feed" else "scout"
    if kind == "feed":
        network.send("core", "all", make_insight("new"))
    else:
        network.send(
            "core", "scout", "new", deny_access(f"{layout.inbox_folder('scout')}/*", "place")
        )
    nodes = network.memory.get_folder_nodes(outbox.outbox_folder("core", to))
    nodes.update({f"2222{n:04}".translate(DIGITS) + ".1.page": b"torn" for n in range(400)})
    nodes.update({f"0junk{n}": b"" for n in range(400)})
    before = len(nodes)
    told = network.tick("core").problems + network.tick("scout").problems
    assert network.processed("scout") == ["core: new"]
    assert any("is crowded; new pages are read before others" in problem for problem in told)
    network.run_rounds(30)
    assert len(nodes) < before
    assert not [name for name in nodes if name.endswith(".page") and name.startswith("2222")]


def crowd_of(count: int) -> dict[str, Node]:
    """Names that are no messages and no pages: a third each plain, hidden and unsafe."""
    kinds = ("0junk{}", ".core.{}", "0 junk\n{}")
    return {kinds[n % 3].format(n): b"" for n in range(count)}


FOLDERS = {
    "inbox": layout.inbox_folder("scout"),
    "feed": layout.feed_folder("scout"),
    "mail": layout.mail_folder("scout", "core"),
}


@pytest.mark.parametrize("kind", FOLDERS)
def test_a_crowd_in_a_folder_of_mine_is_said_and_goes(kind: str) -> None:
    """LAYOUT-8: from 1,000 names on; what may be a write under way from the second tick on."""
    network = make_network()
    folder = FOLDERS[kind]
    if kind == "mail":
        network.send(
            "scout", "core", "one", deny_access(f"{layout.inbox_folder('core')}/*", "place")
        )
    network.send("scout", "all", make_insight("published"))
    nodes = network.memory.get_folder_nodes(folder)
    before = set(nodes)
    nodes.update(crowd_of(999))
    assert not any("crowded" in problem for problem in network.tick("scout").problems)
    assert len(set(nodes) - before) == 999, "a few are nobody's business"
    nodes.update(crowd_of(1_500))
    told = network.tick("scout").problems
    assert (
        f"{folder} is crowded with 1500 names that are none of the network's;"
        " 500 of them are cleared away, more at the next tick" in told
    )
    assert len(set(nodes) - before) == 1_000
    nodes.update({".core.new": b"", "0junk": b""})
    network.tick("scout")
    assert set(nodes) - before == {".core.new"}
    assert not any("crowded" in problem for problem in network.tick("scout").problems)
    assert homes.list_key_suffixes(network.peers["scout"], "junk:") == []
    assert before <= set(nodes)


def test_a_crowd_that_cannot_be_cleared_is_said(monkeypatch: pytest.MonkeyPatch) -> None:
    """LAYOUT-8: and the tick goes on."""
    monkeypatch.setattr(peer_folder, "junk_max", 10)
    network = make_network()
    network.memory.get_folder_nodes(layout.inbox_folder("scout")).update(crowd_of(30))
    network.memory.get_folder_nodes(layout.feed_folder("scout")).update(crowd_of(30))
    network.send("core", "scout", "one")
    faults = [deny_access(FOLDERS[kind], "remove") for kind in ("inbox", "feed")]
    told = network.tick("scout", *faults).problems
    assert len([p for p in told if "is crowded with 30 odd names" in p]) == 2
    assert network.processed("scout") == ["core: one"]
    network.run_rounds(2)
    assert not network.memory.get_folder_nodes(layout.feed_folder("scout"))


def test_a_crowd_in_a_real_folder_goes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """LAYOUT-8: whatever bytes the names are, and whatever stands there."""
    monkeypatch.setattr(peer_folder, "junk_max", 20)
    network = FolderNetwork(tmp_path)
    network.run_rounds(1)
    folder = os.fsencode(f"{network.share}/{layout.inbox_folder('scout')}")
    for number in range(10):
        for name in (b"plain%d", b".core.%d", b"\xff %d", b"new\nline%d"):
            at = os.path.join(folder, name % number)
            os.mkdir(at) if number % 2 else os.symlink(b"/nowhere", at)
    send_note(network.peers["core"], "scout", "one")
    network.run_rounds(3)
    assert os.listdir(folder) == []
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: one"]
    network.close()


def test_a_flood_of_pages_names_hides_no_page_of_mine(monkeypatch: pytest.MonkeyPatch) -> None:
    """SEND-8, EPOCH-2: neither one that was damaged, nor one that a twin wrote."""
    monkeypatch.setattr(outbox, "names_max", 50)
    monkeypatch.setattr(outbox_module, "strange_pages_max", 5)
    monkeypatch.setattr(outbox_module, "audited_pages", 0)
    network = make_network()
    network.send("core", "all", make_insight("one"))
    nodes = network.memory.get_folder_nodes(layout.feed_folder("core"))
    [mine] = nodes
    nodes.update({f"2222{n:04}".translate(DIGITS) + ".1.page": b"torn" for n in range(400)})
    calls = network.record_calls("core", lambda: network.tick_on_current_share("core"))
    assert ("read", f"{layout.feed_folder('core')}/{mine}") not in calls, (
        "its size says that it is whole"
    )
    name, data, _ = network.forge_page("core", "all", seq=2, prev="0" * 64)
    network.memory.write(outbox.page_path(None, name), data)
    assert network.tick("core").state == "paused"
