"""Inboxes: messages by name, whatever else lies there."""

from __future__ import annotations

import pytest

from peer.simulation.faulty_share import FaultyShare
from soma_protocol import limits
from soma_protocol.errors import MissingError, OversizedError, SpecialFileError
from soma_registry import inbox, layout
from soma_registry.layout import PageName
from soma_registry.memory import MemoryShare

ONE = PageName("core", "abcdefg2", 1)
TEN = PageName("core", "abcdefg2", 10)
OTHER = PageName("ada", "zzzzzzz7", 3)


def test_a_delivered_message_is_found_and_fetched(share: MemoryShare) -> None:
    """LAYOUT-1: under the name of its author, epoch and seq; twice is once."""
    for _ in range(2):
        inbox.deliver_page(share, "scout", ONE, b"one")
    assert inbox.list_inbox(share, "scout") == ([ONE], 0, 0)
    assert inbox.list_inbox(share, "core") == ([], 0, 0)
    assert inbox.read_page(share, "scout", ONE) == b"one"
    assert share.read("peers/scout/inbox/core.abcdefg2.1.page", 3) == b"one"


def test_messages_are_sorted_by_author_epoch_and_number(share: MemoryShare) -> None:
    """LAYOUT-6: numbers, not as text."""
    for page in (TEN, ONE, OTHER, PageName("core", "abcdefg2", 2)):
        inbox.deliver_page(share, "scout", page, b"x")
    assert inbox.list_inbox(share, "scout")[0] == [OTHER, ONE, PageName("core", "abcdefg2", 2), TEN]


def test_junk_is_left_alone_while_there_is_room(share: MemoryShare) -> None:
    """LAYOUT-2: it is nobody's, and nobody's business."""
    inbox.deliver_page(share, "scout", ONE, b"x")
    share.write("peers/scout/inbox/core.abcdefg2.1.page.bak", b"x")
    share.write("peers/scout/inbox/readme.txt", b"x")
    assert inbox.list_inbox(share, "scout") == ([ONE], 0, 2)
    assert inbox.list_author_pages(share, "scout", "core").sizes == {ONE: 1}
    assert share.read("peers/scout/inbox/readme.txt", 1) == b"x"


def test_what_stands_at_a_message_s_name(share: MemoryShare) -> None:
    """PAGE-13: a folder has no size, is no message, and can be discarded."""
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


def test_a_message_is_as_large_as_a_page_and_no_larger(share: MemoryShare) -> None:
    """PAGE-13: what is larger is never read."""
    inbox.deliver_page(share, "scout", ONE, b"x" * limits.page_bytes_max)
    assert len(inbox.read_page(share, "scout", ONE)) == limits.page_bytes_max
    inbox.deliver_page(share, "scout", ONE, b"x" * (limits.page_bytes_max + 1))
    with pytest.raises(OversizedError):
        inbox.read_page(share, "scout", ONE)


def test_messages_that_fill_an_inbox_are_no_junk(
    share: MemoryShare, monkeypatch: pytest.MonkeyPatch
) -> None:
    """LAYOUT-8: a crowd of messages is said, and not touched."""
    monkeypatch.setattr(inbox, "messages_max", 2)
    for seq in (1, 2, 10):
        inbox.deliver_page(share, "scout", PageName("core", "abcdefg2", seq), b"x")
    found = inbox.list_inbox(share, "scout")
    assert [page.seq for page in found.pages] == [1, 2], "by number, not by text"
    assert (found.deferred_count, found.junk_count) == (1, 0)
    assert len(share.list_names(layout.inbox_folder("scout"), 99)) == 3


def test_messages_that_are_awaited_come_first(
    share: MemoryShare, monkeypatch: pytest.MonkeyPatch
) -> None:
    """LAYOUT-8: also where a flood of well-formed names is larger than what a tick reads."""
    monkeypatch.setattr(inbox, "messages_max", 2)
    for seq in (1, 2, 3, 9):
        inbox.deliver_page(share, "scout", PageName("ada", "abcdefg2", seq), b"x")
    inbox.deliver_page(share, "scout", ONE, b"x")
    found = inbox.list_inbox(share, "scout", lambda page: page.author == "core")
    assert found == ([ONE, PageName("ada", "abcdefg2", 1)], 3, 0)


def test_messages_are_found_by_listing(share: MemoryShare) -> None:
    """LAYOUT-6: nobody is asked for a name that was not listed."""
    watched = FaultyShare(share)
    inbox.list_inbox(watched, "scout")
    inbox.list_author_pages(watched, "scout", "core")
    assert {call.op for call in watched.calls} == {"names", "entries"}


def test_delivering_writes_one_file_that_bears_the_author_s_name(share: MemoryShare) -> None:
    """LAYOUT-4: in the inbox of another, and nothing besides."""
    watched = FaultyShare(share)
    inbox.deliver_page(watched, "scout", ONE, b"x")
    assert [(call.op, call.path) for call in watched.calls] == [
        ("place", "peers/scout/inbox/core.abcdefg2.1.page")
    ]
