"""Inboxes: folders where everyone may create files under names that only it uses.

This module finds, reads and places; whether a page is true is decided elsewhere.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from soma_protocol import limits
from soma_registry import layout
from soma_registry.interface import Share, is_listed
from soma_registry.layout import PageName

MAX_PAGES_PER_AUTHOR = 20_000  # of one author
MAX_PAGES_PER_TICK = 100_000  # read in one tick; what is beyond is seen once these are worked off


class InboxListing(NamedTuple):
    """What the names in an inbox claim, in the order to read it.

    `put_off`: how many more messages lie there; `junk`: how many other names, hidden ones as well.
    """

    pages: list[PageName]
    deferred_count: int
    junk_count: int


def list_inbox(
    share: Share, owner: str, is_expected: Callable[[PageName], bool] | None = None
) -> InboxListing:
    """The messages in an inbox by author, epoch and seq, but those that are awaited come first."""
    folder = layout.inbox_folder(owner)
    count = 0
    junk = 0

    def rank(name: str) -> tuple[bool, PageName] | None:
        nonlocal count, junk
        page = layout.parse_inbox_file_name(name) if is_message_file(name) else None
        count = count + (page is not None)
        junk = junk + (page is None)
        return None if page is None else (is_expected is not None and not is_expected(page), page)

    names = share.list_names(folder, MAX_PAGES_PER_TICK, rank)
    pages = [page for name in names if (page := layout.parse_inbox_file_name(name)) is not None]
    return InboxListing(pages, count - len(pages), junk)


def is_message_file(name: str) -> bool:
    """Whether a name in an inbox is that of a message, and listings show it."""
    return layout.parse_inbox_file_name(name) is not None and is_listed(name)


class AuthorListing(NamedTuple):
    """The messages of one author in an inbox with their sizes; None: no regular file.

    `names`: how many there are in that inbox, whosever they are.
    """

    sizes: dict[PageName, int | None]
    total_entries: int


def list_author_pages(share: Share, owner: str, author: str) -> AuthorListing:
    """What one author has in an inbox."""
    count = 0

    def rank(name: str) -> PageName | None:
        nonlocal count
        count += 1
        page = layout.parse_inbox_file_name(name)
        return page if page is not None and page.author == author else None

    sizes = {
        page: entry.size
        for entry in share.list_entries(layout.inbox_folder(owner), MAX_PAGES_PER_AUTHOR, rank)
        if (page := layout.parse_inbox_file_name(entry.name)) is not None
    }
    return AuthorListing(sizes, count)


def read_page(share: Share, owner: str, page: PageName) -> bytes:
    """The bytes of a message; ShareError where it cannot be had."""
    return share.read(page_path(owner, page), limits.page_bytes_max)


def deliver_page(share: Share, owner: str, page: PageName, data: bytes) -> None:
    """Put a message into an inbox; the same message twice is the same as once."""
    share.write(page_path(owner, page), data)


def remove_page(share: Share, owner: str, page: PageName) -> None:
    """Remove a message, or whatever stands at its name, from the own inbox."""
    share.remove(page_path(owner, page))


def page_path(owner: str, page: PageName) -> str:
    """Where a message stands."""
    return f"{layout.inbox_folder(owner)}/{layout.inbox_file_name(page)}"
