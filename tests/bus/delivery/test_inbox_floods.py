"""A tick stays bounded when an inbox is flooded, reports the deferred work, and catches up."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest

from peer.bus.delivery import receive, send
from peer.home import tick_report
from peer.home.storage import state_keys
from peer.service.tick import process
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

DIGITS = str.maketrans("0189", "abcd")  # These digits are not valid in an epoch id.


def flood_inbox(network: Network, count: int, data: bytes = b"torn", author: str = "aaa") -> None:
    """Add files with page names that sort before all genuine ones."""
    network.plant_files(
        layout.inbox_folder("scout"),
        {f"{author}.abcdefgh.{index}.page": data for index in range(1, count + 1)},
    )


def count_inbox_files(network: Network) -> int:
    return len(network.memory.get_folder_nodes(layout.inbox_folder("scout")))


@pytest.mark.integration
def test_genuine_messages_arrive_at_once_despite_a_flood_of_fake_pages(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """PAGE-16, PAGE-14."""
    monkeypatch.setattr(inbox, "MAX_PAGES_PER_TICK", 100)
    network = make_network("core", "scout", "smith")
    network.send("smith", "scout", "before")
    network.run_rounds(1)
    flood_inbox(network, 450)
    network.send("core", "scout", "first of its stream")
    network.send("smith", "scout", "one more")
    first_problems = network.tick("scout").problems
    assert network.processed("scout") == [
        "core: first of its stream",
        "smith: before",
        "smith: one more",
    ]
    assert any(problem.startswith("352 inbox ") for problem in first_problems)
    ticks = 1
    while count_inbox_files(network):
        problems = network.tick("scout").problems
        ticks += 1
        assert ticks <= 10, problems
    assert ticks == 10, "each batch of 100 files is read twice"
    assert network.record_round_writes() == []


def test_page_that_other_messages_wait_for_is_read_ahead_of_junk_in_the_inbox(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """PAGE-16."""
    monkeypatch.setattr(inbox, "MAX_PAGES_PER_TICK", 100)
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
    flood_inbox(network, 200)
    network.memory.get_folder_nodes(layout.inbox_folder("scout"))[first.rpartition("/")[2]] = lost
    network.tick("scout")
    assert len(network.processed("scout")) >= 15


def test_inbox_reading_stops_at_the_time_limit_and_resumes(monkeypatch: pytest.MonkeyPatch) -> None:
    """PAGE-16."""
    monkeypatch.setattr(receive, "MAX_INBOX_MS", 0)
    network = make_network()
    network.send("core", "scout", "one")
    report = network.tick("scout")
    assert network.processed("scout") == []
    assert any(problem.startswith("1 inbox ") for problem in report.problems)
    monkeypatch.undo()
    network.tick("scout")
    assert network.processed("scout") == ["core: one"]


def test_genuine_message_is_read_ahead_of_junk_in_a_flooded_inbox(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """PAGE-16."""
    monkeypatch.setattr(receive, "LARGE_INBOX_PAGES", 10)
    network = make_network()
    flood_inbox(network, 50)
    network.send("core", "scout", "one")
    calls = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
    reads = [path for op, path in calls if op == "read" and layout.inbox_folder("scout") in path]
    assert "core" in reads[0]
    assert len(reads) == 51
    assert network.processed("scout") == ["core: one"]


@pytest.mark.parametrize("size", [4, 600_000], ids=["torn", "oversized"])
def test_bad_file_in_a_prefetched_batch_does_not_block_the_others(
    monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    """PAGE-16."""
    monkeypatch.setattr(receive, "LARGE_INBOX_PAGES", 1)
    network = make_network("core", "scout", "smith")
    for author, text in (("core", "one"), ("core", "two"), ("smith", "three")):
        network.send(author, "scout", text)
    nodes = network.memory.get_folder_nodes(layout.inbox_folder("scout"))
    nodes[sorted(nodes)[1]] = b"x" * size
    network.tick("scout")
    assert network.processed("scout") == ["core: one", "smith: three"]


def test_messages_beyond_the_per_tick_limit_are_processed_in_the_next_tick(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """TICK-2."""
    monkeypatch.setattr(process, "MAX_ITEMS_PER_TICK", 3)
    monkeypatch.setattr(process, "MAX_BATCH_ITEMS", 2)
    network = make_network()
    network.peers["scout"].handlers = {"note": lambda received, view: []}
    for number in range(6):
        network.send("core", "scout", f"{number}")
    first = network.tick("scout")
    assert any("too many items" in problem for problem in first.problems)
    assert first.processed < 6
    second = network.tick("scout")
    assert first.processed + second.processed == 6
    assert not any("too many items" in problem for problem in second.problems)


@pytest.mark.costly
def test_tick_report_truncates_a_long_list_of_problems(monkeypatch: pytest.MonkeyPatch) -> None:
    """PAGE-15."""
    monkeypatch.setattr(tick_report, "MAX_PROBLEMS", 20)
    network = make_network()
    flood_inbox(network, 200, b"{}")
    report = network.tick("scout")
    assert report.quarantined == 200
    assert len(report.problems) == 21
    assert re.search(r"\b180\b.*`peer message quarantine list`", report.problems[-1])


def test_tick_reports_progress_while_reading_and_processing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(receive, "PROGRESS_INTERVAL", 2)
    network = make_network()
    updates: list[tuple[int, int, str]] = []
    network.peers["scout"].progress = lambda *update: updates.append(update)
    for number in range(4):
        network.peers["core"].last_polled_ms.clear()
        network.send("core", "scout", Note(text=f"{number}"))
    network.tick("scout")
    assert updates == [(2, 4, "messages read"), (4, 4, "messages read"), (4, 4, "items processed")]


@pytest.mark.integration
@pytest.mark.parametrize("kind", ["feed", "mail"])
def test_flooded_outbox_does_not_hide_a_new_page(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """PAGE-16."""
    monkeypatch.setattr(outbox, "MAX_LISTED_PAGES", 100)
    monkeypatch.setattr(send, "MAX_UNKNOWN_PAGES", 50)
    network = make_network()
    recipient = None if kind == "feed" else "scout"
    if kind == "feed":
        network.send("core", "all", make_insight("new"))
    else:
        network.send(
            "core", "scout", "new", deny_access(f"{layout.inbox_folder('scout')}/*", "place")
        )
    nodes = network.memory.get_folder_nodes(outbox.outbox_folder("core", recipient))
    nodes.update({f"2222{index:04}".translate(DIGITS) + ".1.page": b"torn" for index in range(400)})
    nodes.update({f"0junk{index}": b"" for index in range(400)})
    initial_count = len(nodes)
    problems = network.tick("core").problems + network.tick("scout").problems
    assert network.processed("scout") == ["core: new"]
    assert any(
        problem.startswith("peers/core/outbox/") and "deferred" in problem for problem in problems
    )
    network.run_rounds(30)
    assert len(nodes) < initial_count
    assert not [name for name in nodes if name.endswith(".page") and name.startswith("2222")]


def make_junk_files(count: int) -> dict[str, Node]:
    """Return files with invalid names: a third each plain, hidden and unsafe."""
    kinds = ("0junk{}", ".core.{}", "0 junk\n{}")
    return {kinds[index % 3].format(index): b"" for index in range(count)}


FOLDERS = {
    "inbox": layout.inbox_folder("scout"),
    "feed": layout.feed_folder("scout"),
    "mail": layout.mail_folder("scout", "core"),
}


@pytest.mark.parametrize("kind", FOLDERS)
def test_junk_files_are_reported_and_removed_once_a_folder_has_too_many(kind: str) -> None:
    """Hidden names may be writes in progress, so they are removed on the second tick.

    See PAGE-16.
    """
    network = make_network()
    folder = FOLDERS[kind]
    if kind == "mail":
        network.send(
            "scout", "core", "one", deny_access(f"{layout.inbox_folder('core')}/*", "place")
        )
    network.send("scout", "all", make_insight("published"))
    nodes = network.memory.get_folder_nodes(folder)
    before = set(nodes)
    nodes.update(make_junk_files(999))
    assert not any("junk" in problem for problem in network.tick("scout").problems)
    assert len(set(nodes) - before) == 999, "junk below the threshold is left alone"
    nodes.update(make_junk_files(1_500))
    problems = network.tick("scout").problems
    assert any(re.match(rf"{folder} .*\b1500 junk.*\b500\b", problem) for problem in problems)
    assert len(set(nodes) - before) == 1_000
    nodes.update({".core.new": b"", "0junk": b""})
    network.tick("scout")
    assert set(nodes) - before == {".core.new"}
    assert not any("junk" in problem for problem in network.tick("scout").problems)
    assert homes.list_key_suffixes(network.peers["scout"], state_keys.JUNK_HASHES) == []
    assert before <= set(nodes)


def test_undeletable_junk_is_reported_and_the_tick_continues(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """PAGE-16."""
    monkeypatch.setattr(peer_folder, "JUNK_THRESHOLD", 10)
    network = make_network()
    network.memory.get_folder_nodes(layout.inbox_folder("scout")).update(make_junk_files(30))
    network.memory.get_folder_nodes(layout.feed_folder("scout")).update(make_junk_files(30))
    network.send("core", "scout", "one")
    faults = [deny_access(FOLDERS[kind], "remove") for kind in ("inbox", "feed")]
    problems = network.tick("scout", *faults).problems
    assert len([problem for problem in problems if "cannot remove 30 junk files" in problem]) == 2
    assert network.processed("scout") == ["core: one"]
    network.run_rounds(2)
    assert not network.memory.get_folder_nodes(layout.feed_folder("scout"))


def test_junk_with_unusual_names_is_removed_from_a_real_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """PAGE-16."""
    monkeypatch.setattr(peer_folder, "JUNK_THRESHOLD", 20)
    network = FolderNetwork(tmp_path)
    network.run_rounds(1)
    folder = os.fsencode(f"{network.share}/{layout.inbox_folder('scout')}")
    for number in range(10):
        for name in (b"plain%d", b".core.%d", b"\xff %d", b"new\nline%d"):
            path = os.path.join(folder, name % number)
            if number % 2:
                os.mkdir(path)
            else:
                os.symlink(b"/nowhere", path)
    send_note(network.peers["core"], "scout", "one")
    network.run_rounds(3)
    assert os.listdir(folder) == []
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: one"]
    network.close()


def test_peer_detects_its_clone_despite_junk_flood_in_its_broadcast_folder(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """SEND-3, EPOCH-2."""
    monkeypatch.setattr(outbox, "MAX_LISTED_PAGES", 50)
    monkeypatch.setattr(send, "MAX_UNKNOWN_PAGES", 5)
    monkeypatch.setattr(send, "AUDITED_PAGES_PER_TICK", 0)
    network = make_network()
    network.send("core", "all", make_insight("one"))
    nodes = network.memory.get_folder_nodes(layout.feed_folder("core"))
    [outgoing_page] = nodes
    nodes.update({f"2222{index:04}".translate(DIGITS) + ".1.page": b"torn" for index in range(400)})
    calls = network.record_calls("core", lambda: network.tick_on_current_share("core"))
    assert ("read", f"{layout.feed_folder('core')}/{outgoing_page}") not in calls, (
        "a page with the right size need not be read"
    )
    name, data, _ = network.forge_page("core", "all", seq=2, prev="0" * 64)
    network.files.write(outbox.page_path(None, name), data)
    assert network.tick("core").state == "paused"
