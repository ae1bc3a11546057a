"""List, read and write the pages in peers' inbox folders, without verifying them.

Every member may create files in an inbox, under names that start with its own.
"""

from __future__ import annotations

from collections.abc import Callable

from soma_protocol import limits
from soma_protocol.errors import MissingError, ShareDeniedError, SpecialFileError
from soma_protocol.records import NamedTuple
from soma_registry import layout
from soma_registry.drive.access import PREFETCH_WINDOW, get_drive
from soma_registry.interface import Share, is_listed
from soma_registry.layout import PageName

MAX_PAGES_PER_AUTHOR = 20_000
MAX_PAGES_PER_TICK = 100_000  # Later ticks read the rest.


class InboxListing(NamedTuple):
    """The result of listing an inbox.

    Attributes:
        pages: The pages, in the order in which to read them.
        deferred_count: The number of further pages that exceed the limit.
        junk_count: The number of entries that are not pages, including hidden ones.
    """

    pages: list[PageName]
    deferred_count: int
    junk_count: int


def list_inbox(
    share: Share, owner: str, is_expected: Callable[[PageName], bool] | None = None
) -> InboxListing:
    """List the pages in an inbox, grouped by author and sorted by sequence number.

    An author's pages are also grouped by epoch (the id of one copy of its database).

    Args:
        share: The shared folder.
        owner: The short name of the inbox's owner.
        is_expected: Selects pages that are listed first, so that a flood cannot hide them.
    """
    folder = layout.inbox_folder(owner)
    page_count = 0
    junk_count = 0

    def rank(name: str) -> tuple[bool, PageName] | None:
        nonlocal page_count, junk_count
        page = layout.parse_inbox_file_name(name) if is_message_file(name) else None
        page_count += page is not None
        junk_count += page is None
        return None if page is None else (is_expected is not None and not is_expected(page), page)

    names = share.list_names(folder, MAX_PAGES_PER_TICK, rank)
    pages = [page for name in names if (page := layout.parse_inbox_file_name(name)) is not None]
    return InboxListing(pages, page_count - len(pages), junk_count)


def has_pages(share: Share, owner: str) -> bool:
    """Return whether any peer's inbox has a file that is named like a page."""
    try:
        folder = layout.inbox_folder(owner)
        return bool(
            share.list_names(folder, 1, lambda name: b"" if is_message_file(name) else None)
        )
    except MissingError, ShareDeniedError, SpecialFileError:
        return False


def prefetch_inbox(share: Share, owner: str) -> None:
    """On a network drive, start to list an inbox and to read its first pages."""

    def select(names: list[str]) -> list[str]:
        pages = sorted(filter(None, map(layout.parse_inbox_file_name, filter(is_listed, names))))
        return [page_path(owner, page) for page in pages[:PREFETCH_WINDOW]]

    if drive := get_drive(share):
        drive.prefetch_entries(layout.inbox_folder(owner), select)


def is_message_file(name: str) -> bool:
    """Return whether a file name in an inbox is a valid, visible page name."""
    return layout.parse_inbox_file_name(name) is not None and is_listed(name)


class AuthorListing(NamedTuple):
    """One author's pages in an inbox.

    Attributes:
        sizes: The size of each page, or None if it is not a regular file.
        total_entries: The number of entries in the inbox from all authors.
    """

    sizes: dict[PageName, int | None]
    total_entries: int


def list_author_pages(share: Share, owner: str, author: str) -> AuthorListing:
    """List the pages that one author has in an inbox, with their sizes.

    Args:
        share: The shared folder.
        owner: The short name of the inbox's owner.
        author: The author's short name.
    """
    page_count = 0

    def rank(name: str) -> PageName | None:
        nonlocal page_count
        page_count += 1
        page = layout.parse_inbox_file_name(name)
        return page if page is not None and page.author == author else None

    sizes = {
        page: entry.size
        for entry in share.list_entries(layout.inbox_folder(owner), MAX_PAGES_PER_AUTHOR, rank)
        if (page := layout.parse_inbox_file_name(entry.name)) is not None
    }
    return AuthorListing(sizes, page_count)


def read_page(share: Share, owner: str, page: PageName) -> bytes:
    """Read a page from an inbox, or raise ShareError.

    Args:
        share: The shared folder.
        owner: The short name of the inbox's owner.
        page: The page's author, epoch and sequence number.
    """
    return share.read(page_path(owner, page), limits.page_bytes_max)


def deliver_page(share: Share, owner: str, page: PageName, data: bytes) -> None:
    """Write a page into its recipient's inbox. This is idempotent.

    Args:
        share: The shared folder.
        owner: The recipient's short name.
        page: The page's author, epoch and sequence number.
        data: The encoded page.
    """
    share.write(page_path(owner, page), data)


def remove_page(share: Share, owner: str, page: PageName) -> None:
    """Remove a page, or whatever has its name, from the local peer's inbox.

    Args:
        share: The shared folder.
        owner: The local peer's short name.
        page: The page's author, epoch and sequence number.
    """
    share.remove(page_path(owner, page))


def page_path(owner: str, page: PageName) -> str:
    """Return the shared-folder path of a page in a peer's inbox."""
    return f"{layout.inbox_folder(owner)}/{layout.inbox_file_name(page)}"
