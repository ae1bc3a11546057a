"""List, read and write the pages in peers' outboxes, without verifying them.

An outbox has a feed of published pages, and mail folders from which recipients fetch messages. Both
are in the author's folder, so only the author writes to them.
"""

from __future__ import annotations

from collections.abc import Callable

from soma_protocol import limits
from soma_protocol.errors import MissingError, SpecialFileError
from soma_protocol.records import NamedTuple
from soma_registry import layout, peer_folder
from soma_registry.interface import Share
from soma_registry.layout import PageName

# A feed keeps about 1,000 pages, so a folder with more than this has been flooded.
MAX_LISTED_PAGES = 20_000


class OutboxListing(NamedTuple):
    """The result of listing one of the local peer's outbox folders.

    Attributes:
        sizes: The size of each page. It is None for a non-regular file, or if sizes were not
            requested.
        junk_count: The number of entries that are not pages.
    """

    sizes: dict[PageName, int | None]
    junk_count: int


def outbox_folder(author: str, recipient: str | None) -> str:
    """Return the folder of an author's pages for one recipient, or for all peers if None."""
    return (
        layout.feed_folder(author) if recipient is None else layout.mail_folder(author, recipient)
    )


def list_pages(
    share: Share,
    author: str,
    recipient: str | None,
    is_expected: Callable[[PageName], bool] | None = None,
) -> list[PageName]:
    """List up to `MAX_LISTED_PAGES` pages in an outbox folder.

    They are sorted by epoch (the id of one copy of the author's database) and sequence number. A
    missing folder gives an empty list.

    Args:
        share: The shared folder.
        author: The short name of the outbox's owner.
        recipient: The recipient of the mail folder, or None for the feed.
        is_expected: Selects pages that are listed first, so that a flood cannot hide them.
    """

    def rank(name: str) -> tuple[bool, PageName] | None:
        page = layout.parse_outbox_file_name(name, author)
        return None if page is None else (is_expected is not None and not is_expected(page), page)

    try:
        names = share.list_names(outbox_folder(author, recipient), MAX_LISTED_PAGES, rank)
    except MissingError:
        return []
    pages = (layout.parse_outbox_file_name(name, author) for name in names)
    return [page for page in pages if page is not None]


def list_own_pages(
    share: Share, author: str, recipient: str | None, is_own_page: Callable[[PageName], bool]
) -> OutboxListing:
    """List the pages in one of the local peer's outbox folders, without their sizes.

    If something other than a folder is at that path, it is replaced by one.

    Args:
        share: The shared folder.
        author: The local peer's short name.
        recipient: The recipient of the mail folder, or None for the feed.
        is_own_page: Selects the pages that the local peer wrote, which are listed first.
    """
    folder = outbox_folder(author, recipient)
    rank = _OwnPagesFirst(author, is_own_page)
    try:
        names = share.list_names(folder, MAX_LISTED_PAGES, rank)
    except MissingError:
        return OutboxListing({}, 0)
    except SpecialFileError:
        peer_folder.ensure_own_folder(share, author, folder)
        return OutboxListing({}, 0)
    pages = (layout.parse_outbox_file_name(name, author) for name in names)
    return OutboxListing({page: None for page in pages if page is not None}, rank.junk_count)


def list_own_page_sizes(
    share: Share, author: str, recipient: str | None, is_own_page: Callable[[PageName], bool]
) -> OutboxListing:
    """List the pages in one of the local peer's outbox folders with their sizes.

    A missing folder gives an empty listing.

    Args:
        share: The shared folder.
        author: The local peer's short name.
        recipient: The recipient of the mail folder, or None for the feed.
        is_own_page: Selects the pages that the local peer wrote, which are listed first.
    """
    rank = _OwnPagesFirst(author, is_own_page)
    try:
        entries = share.list_entries(outbox_folder(author, recipient), MAX_LISTED_PAGES, rank)
    except MissingError:
        return OutboxListing({}, 0)
    sized_pages = (
        (layout.parse_outbox_file_name(entry.name, author), entry.size) for entry in entries
    )
    return OutboxListing(
        {page: size for page, size in sized_pages if page is not None}, rank.junk_count
    )


class _OwnPagesFirst:
    """A sort key that counts junk and puts local pages first, so a flood cannot hide them."""

    def __init__(self, author: str, is_own_page: Callable[[PageName], bool]) -> None:
        self._author = author
        self._is_own_page = is_own_page
        self.junk_count = 0

    def __call__(self, name: str) -> tuple[bool, PageName] | None:
        page = layout.parse_outbox_file_name(name, self._author)
        if page is None:
            self.junk_count += 1
            return None
        return not self._is_own_page(page), page


def is_page_file(name: str) -> bool:
    """Return whether a file name in an outbox has the format of a page."""
    return layout.parse_outbox_file_name(name, "") is not None


def read_page(share: Share, recipient: str | None, page: PageName) -> bytes:
    """Read a page from its author's outbox, or raise ShareError.

    Args:
        share: The shared folder.
        recipient: The recipient of the mail folder, or None for the feed.
        page: The page's author, epoch and sequence number.
    """
    return share.read(page_path(recipient, page), limits.page_bytes_max)


def publish_page(share: Share, recipient: str | None, page: PageName, data: bytes) -> None:
    """Write one of the local peer's pages to its outbox.

    Args:
        share: The shared folder.
        recipient: The recipient of the mail folder, or None for the feed.
        page: The page's author, epoch and sequence number.
        data: The encoded page.
    """
    peer_folder.write_own_file(share, page.author, page_path(recipient, page), data)


def remove_page(share: Share, recipient: str | None, page: PageName) -> None:
    """Remove a page from the local peer's outbox, if it exists.

    Args:
        share: The shared folder.
        recipient: The recipient of the mail folder, or None for the feed.
        page: The page's author, epoch and sequence number.
    """
    try:
        share.remove(page_path(recipient, page))
    except MissingError:
        return


def page_path(recipient: str | None, page: PageName) -> str:
    """Return a page's path in its author's outbox for `recipient`, or for all peers if None."""
    return f"{outbox_folder(page.author, recipient)}/{layout.outbox_file_name(page)}"
