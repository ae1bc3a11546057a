"""Delivering, listing and reading pages in inboxes that may also hold junk."""

from __future__ import annotations

import pytest

from soma_protocol import limits
from soma_protocol.errors import MissingError, OversizedError, SpecialFileError
from soma_registry import inbox, layout
from soma_registry.layout import PageName
from soma_registry.memory import MemoryShare
from tests.support.faulty_share import FaultyShare

ONE = PageName("core", "abcdefg2", 1)
TEN = PageName("core", "abcdefg2", 10)
OTHER = PageName("ada", "zzzzzzz7", 3)


def test_delivering_a_page_twice_leaves_one_readable_copy_in_the_inbox(share: MemoryShare) -> None:
    """LAYOUT-1."""
    for _ in range(2):
        inbox.deliver_page(share, "scout", ONE, b"one")
    assert inbox.list_inbox(share, "scout") == ([ONE], 0, 0)
    assert inbox.list_inbox(share, "core") == ([], 0, 0)
    assert inbox.read_page(share, "scout", ONE) == b"one"
    assert share.read("peers/scout/inbox/core.abcdefg2.1.page", 3) == b"one"


def test_inbox_pages_are_listed_by_author_then_in_numeric_sequence_order(
    share: MemoryShare,
) -> None:
    """LAYOUT-3."""
    for page in (TEN, ONE, OTHER, PageName("core", "abcdefg2", 2)):
        inbox.deliver_page(share, "scout", page, b"x")
    assert inbox.list_inbox(share, "scout")[0] == [OTHER, ONE, PageName("core", "abcdefg2", 2), TEN]


def test_inbox_listing_counts_junk_files_without_removing_them(share: MemoryShare) -> None:
    """LAYOUT-1."""
    inbox.deliver_page(share, "scout", ONE, b"x")
    share.write("peers/scout/inbox/core.abcdefg2.1.page.bak", b"x")
    share.write("peers/scout/inbox/readme.txt", b"x")
    assert inbox.list_inbox(share, "scout") == ([ONE], 0, 2)
    assert inbox.list_author_pages(share, "scout", "core").sizes == {ONE: 1}
    assert share.read("peers/scout/inbox/readme.txt", 1) == b"x"


def test_folder_named_like_a_message_file_in_inbox_is_unreadable_but_removable(
    share: MemoryShare,
) -> None:
    """PAGE-13."""
    share.make_folder("peers/scout/inbox/core.abcdefg2.1.page/inside")
    inbox.deliver_page(share, "scout", TEN, b"12345")
    inbox.deliver_page(share, "scout", OTHER, b"123")
    assert inbox.list_author_pages(share, "scout", "core").sizes == {ONE: None, TEN: 5}
    assert inbox.list_author_pages(share, "scout", "ada").sizes == {OTHER: 3}
    with pytest.raises(SpecialFileError):
        inbox.read_page(share, "scout", ONE)
    inbox.remove_page(share, "scout", ONE)
    assert inbox.list_inbox(share, "scout") == ([OTHER, TEN], 0, 0)
    with pytest.raises(MissingError):
        inbox.remove_page(share, "scout", ONE)


def test_inbox_page_at_size_limit_can_be_read_but_larger_one_cannot(share: MemoryShare) -> None:
    """PAGE-13."""
    inbox.deliver_page(share, "scout", ONE, b"x" * limits.page_bytes_max)
    assert len(inbox.read_page(share, "scout", ONE)) == limits.page_bytes_max
    inbox.deliver_page(share, "scout", ONE, b"x" * (limits.page_bytes_max + 1))
    with pytest.raises(OversizedError):
        inbox.read_page(share, "scout", ONE)


def test_inbox_pages_beyond_the_per_tick_limit_are_deferred_not_removed(
    share: MemoryShare, monkeypatch: pytest.MonkeyPatch
) -> None:
    """PAGE-16."""
    monkeypatch.setattr(inbox, "MAX_PAGES_PER_TICK", 2)
    for seq in (1, 2, 10):
        inbox.deliver_page(share, "scout", PageName("core", "abcdefg2", seq), b"x")
    listing = inbox.list_inbox(share, "scout")
    assert [page.seq for page in listing.pages] == [1, 2], "pages must be sorted numerically"
    assert (listing.deferred_count, listing.junk_count) == (1, 0)
    assert len(share.list_names(layout.inbox_folder("scout"), 99)) == 3


def test_inbox_listing_puts_expected_senders_messages_ahead_of_a_flood_of_other_files(
    share: MemoryShare, monkeypatch: pytest.MonkeyPatch
) -> None:
    """PAGE-16."""
    monkeypatch.setattr(inbox, "MAX_PAGES_PER_TICK", 2)
    for seq in (1, 2, 3, 9):
        inbox.deliver_page(share, "scout", PageName("ada", "abcdefg2", seq), b"x")
    inbox.deliver_page(share, "scout", ONE, b"x")
    listing = inbox.list_inbox(share, "scout", lambda page: page.author == "core")
    assert listing == ([ONE, PageName("ada", "abcdefg2", 1)], 3, 0)


def test_finding_inbox_pages_only_lists_the_folder_and_reads_no_file(share: MemoryShare) -> None:
    """LAYOUT-3."""
    recorder = FaultyShare(share)
    inbox.list_inbox(recorder, "scout")
    inbox.list_author_pages(recorder, "scout", "core")
    assert {call.op for call in recorder.calls} == {"names", "entries"}


def test_delivery_writes_only_one_file_named_after_author(share: MemoryShare) -> None:
    """LAYOUT-4."""
    recorder = FaultyShare(share)
    inbox.deliver_page(recorder, "scout", ONE, b"x")
    assert [(call.op, call.path) for call in recorder.calls] == [
        ("place", "peers/scout/inbox/core.abcdefg2.1.page")
    ]
