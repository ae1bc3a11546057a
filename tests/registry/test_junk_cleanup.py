"""Too many names that are none of the protocol's: they go, and what may be under way goes last."""

from __future__ import annotations

import pytest

from soma_registry import inbox, layout, outbox, peer_folder
from soma_registry.layout import PageName
from soma_registry.memory import MemoryShare
from soma_registry.peer_folder import remove_junk

INBOX = layout.inbox_folder("scout")
LETTER = PageName("core", "abcdefg2", 1)


def test_messages_stay_and_hidden_names_wait_for_an_earlier_tick(share: MemoryShare) -> None:
    """LAYOUT-8: a temporary may be of a write under way; later ones wait in their turn."""
    inbox.deliver_page(share, "scout", LETTER, b"x")
    nodes = share.get_folder_nodes(INBOX)
    nodes.update(dict.fromkeys(["junk", "a.txt", ".core.1", "a b", "con.abcdefg2.1.page"], b""))
    first = remove_junk(share, INBOX, inbox.is_message_file, b"")
    assert first.removed_count == 2
    assert sorted(nodes) == [
        ".core.1",
        "a b",
        "con.abcdefg2.1.page",
        layout.inbox_file_name(LETTER),
    ]
    nodes[".smith.2"] = b""
    second = remove_junk(share, INBOX, inbox.is_message_file, first.pending_hashes)
    assert second.removed_count == 3
    assert sorted(nodes) == [".smith.2", layout.inbox_file_name(LETTER)]
    third = remove_junk(share, INBOX, inbox.is_message_file, second.pending_hashes)
    assert third == (1, b"")
    assert list(nodes) == [layout.inbox_file_name(LETTER)]


def test_a_call_clears_and_remembers_a_bound(
    share: MemoryShare, monkeypatch: pytest.MonkeyPatch
) -> None:
    """LAYOUT-8: some at each tick."""
    monkeypatch.setattr(peer_folder, "cleared_max", 4)
    nodes = share.get_folder_nodes(INBOX)
    nodes.update({f"junk{n}": b"" for n in range(10)} | {f".tmp.{n}": b"" for n in range(10)})
    waiting = b""
    left = []
    for _ in range(6):
        cleared = remove_junk(share, INBOX, inbox.is_message_file, waiting)
        assert cleared.removed_count <= 4
        assert len(cleared.pending_hashes) <= 4 * 8
        waiting = cleared.pending_hashes
        left.append(len(nodes))
    assert left == [16, 12, 8, 4, 0, 0]


def test_names_of_any_characters_are_told_apart(share: MemoryShare) -> None:
    """LAYOUT-8: also those that are no text at all on some drives."""
    nodes = share.get_folder_nodes(INBOX)
    odd = ["new\nline", "ä", "\udcff", "\ud800", "x" * 300]
    nodes.update(dict.fromkeys(odd, b""))
    first = remove_junk(share, INBOX, inbox.is_message_file, b"")
    assert (first.removed_count, len(nodes)) == (0, 5)
    assert remove_junk(share, INBOX, inbox.is_message_file, first.pending_hashes).removed_count == 5


@pytest.mark.parametrize("to", [None, "scout"])
def test_own_pages_are_found_behind_any_flood(
    share: MemoryShare, monkeypatch: pytest.MonkeyPatch, to: str | None
) -> None:
    """LAYOUT-8: whether names or sizes are asked for; the junk is counted, hidden names as well."""
    monkeypatch.setattr(outbox, "names_max", 3)
    outbox.publish_page(share, to, PageName("core", "zzzzzzz2", 7), b"mine")
    nodes = share.get_folder_nodes(outbox.outbox_folder("core", to))
    nodes.update({f"aaaaaaaa.{n}.page": b"" for n in range(1, 10)})
    nodes.update({f"0junk{n}": b"" for n in range(9)} | {".tmp": b"", "a b": b""})
    mine = PageName("core", "zzzzzzz2", 7)
    for ask, size in ((outbox.list_own_pages, None), (outbox.list_own_page_sizes, 4)):
        found = ask(share, "core", to, lambda page: page == mine)
        assert list(found.sizes) == [mine, *(PageName("core", "aaaaaaaa", n) for n in (1, 2))]
        assert found.sizes[mine] == size
        assert found.junk_count == 11
