"""Removal of junk files, which spares temporary files of writes that may be in progress."""

from __future__ import annotations

import pytest

from soma_registry import inbox, layout, outbox, peer_folder
from soma_registry.layout import PageName
from soma_registry.peer_folder import remove_junk
from tests.support.editable_share import EditableShare

INBOX = layout.inbox_folder("scout")
PAGE_NAME = PageName("core", "abcdefg2", 1)


def test_inbox_cleanup_keeps_messages_and_removes_possible_temp_files_only_on_second_pass(
    share: EditableShare,
) -> None:
    """PAGE-16: a hidden name may be the temporary file of a write in progress."""
    inbox.deliver_page(share, "scout", PAGE_NAME, b"x")
    nodes = share.get_folder_nodes(INBOX)
    nodes.update(dict.fromkeys(["junk", "a.txt", ".core.1", "a b", "con.abcdefg2.1.page"], b""))
    first = remove_junk(share, INBOX, inbox.is_message_file, b"")
    assert first.removed_count == 2
    assert sorted(nodes) == [
        ".core.1",
        "a b",
        "con.abcdefg2.1.page",
        layout.inbox_file_name(PAGE_NAME),
    ]
    nodes[".smith.2"] = b""
    second = remove_junk(share, INBOX, inbox.is_message_file, first.pending_hashes)
    assert second.removed_count == 3
    assert sorted(nodes) == [".smith.2", layout.inbox_file_name(PAGE_NAME)]
    third = remove_junk(share, INBOX, inbox.is_message_file, second.pending_hashes)
    assert third == (1, b"")
    assert list(nodes) == [layout.inbox_file_name(PAGE_NAME)]


def test_junk_cleanup_removes_and_remembers_a_bounded_number_of_files_per_call(
    share: EditableShare, monkeypatch: pytest.MonkeyPatch
) -> None:
    """PAGE-16."""
    monkeypatch.setattr(peer_folder, "MAX_REMOVED_PER_CALL", 4)
    nodes = share.get_folder_nodes(INBOX)
    nodes.update({f"junk{n}": b"" for n in range(10)} | {f".tmp.{n}": b"" for n in range(10)})
    pending = b""
    remaining = []
    for _ in range(6):
        result = remove_junk(share, INBOX, inbox.is_message_file, pending)
        assert result.removed_count <= 4
        assert len(result.pending_hashes) <= 4 * 8
        pending = result.pending_hashes
        remaining.append(len(nodes))
    assert remaining == [16, 12, 8, 4, 0, 0]


def test_junk_cleanup_removes_files_whatever_characters_their_names_contain(
    share: EditableShare,
) -> None:
    """PAGE-16."""
    nodes = share.get_folder_nodes(INBOX)
    odd_names = ["new\nline", "ä", "\udcff", "\ud800", "x" * 300]
    nodes.update(dict.fromkeys(odd_names, b""))
    first = remove_junk(share, INBOX, inbox.is_message_file, b"")
    assert (first.removed_count, len(nodes)) == (0, 5)
    assert remove_junk(share, INBOX, inbox.is_message_file, first.pending_hashes).removed_count == 5


@pytest.mark.parametrize("to", [None, "scout"])
def test_outbox_listing_puts_own_messages_ahead_of_junk_files_and_counts_the_junk(
    share: EditableShare, monkeypatch: pytest.MonkeyPatch, to: str | None
) -> None:
    """PAGE-16."""
    monkeypatch.setattr(outbox, "MAX_LISTED_PAGES", 3)
    outbox.publish_page(share, to, PageName("core", "zzzzzzz2", 7), b"mine")
    nodes = share.get_folder_nodes(outbox.outbox_folder("core", to))
    nodes.update({f"aaaaaaaa.{n}.page": b"" for n in range(1, 10)})
    nodes.update({f"0junk{n}": b"" for n in range(9)} | {".tmp": b"", "a b": b""})
    outgoing_page = PageName("core", "zzzzzzz2", 7)
    for list_pages, size in ((outbox.list_own_pages, None), (outbox.list_own_page_sizes, 4)):
        listing = list_pages(share, "core", to, lambda page: page == outgoing_page)
        assert list(listing.sizes) == [
            outgoing_page,
            *(PageName("core", "aaaaaaaa", n) for n in (1, 2)),
        ]
        assert listing.sizes[outgoing_page] == size
        assert listing.junk_count == 11
