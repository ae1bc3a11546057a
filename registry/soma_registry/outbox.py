"""Outboxes: what a peer published (feed), and messages that wait to be fetched (mail).

Both live below their author's own folder, so only it writes them. Nothing here decides.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from soma_protocol import limits
from soma_protocol.errors import MissingError, SpecialFileError
from soma_registry import layout, peer_folder
from soma_registry.interface import Share
from soma_registry.layout import PageName

# A feed keeps some 1,000 pages; a folder with many more was filled by somebody else.
MAX_LISTED_PAGES = 20_000


class OutboxListing(NamedTuple):
    """Pages that the names in an own outbox claim, and how many other names lie there.

    `sizes` has None where no regular file stands, and everywhere if only names were asked for.
    """

    sizes: dict[PageName, int | None]
    junk_count: int


def outbox_folder(author: str, recipient: str | None) -> str:
    """The folder of the feed (`to` None) or of the mail for one peer."""
    return (
        layout.feed_folder(author) if recipient is None else layout.mail_folder(author, recipient)
    )


def list_pages(
    share: Share,
    author: str,
    recipient: str | None,
    is_expected: Callable[[PageName], bool] | None = None,
) -> list[PageName]:
    """The pages that the names in an outbox claim, by epoch and seq, awaited ones first.

    At most `names_max` of them; none where the folder is missing.
    """

    def rank(name: str) -> tuple[bool, PageName] | None:
        page = layout.parse_outbox_file_name(name, author)
        return None if page is None else (is_expected is not None and not is_expected(page), page)

    try:
        names = share.list_names(outbox_folder(author, recipient), MAX_LISTED_PAGES, rank)
    except MissingError:
        return []
    found = (layout.parse_outbox_file_name(name, author) for name in names)
    return [page for page in found if page is not None]


def list_own_pages(
    share: Share, author: str, recipient: str | None, is_own_page: Callable[[PageName], bool]
) -> OutboxListing:
    """The names in the own outbox, `is_mine` first, whose owner makes way for it.

    What is no folder goes.
    """
    where = outbox_folder(author, recipient)
    rank = _OwnPagesFirst(author, is_own_page)
    try:
        names = share.list_names(where, MAX_LISTED_PAGES, rank)
    except MissingError:
        return OutboxListing({}, 0)
    except SpecialFileError:
        peer_folder.ensure_own_folder(share, author, where)
        return OutboxListing({}, 0)
    found = (layout.parse_outbox_file_name(name, author) for name in names)
    return OutboxListing({page: None for page in found if page is not None}, rank.junk_count)


def list_own_page_sizes(
    share: Share, author: str, recipient: str | None, is_own_page: Callable[[PageName], bool]
) -> OutboxListing:
    """The same with sizes; none where the folder is missing."""
    rank = _OwnPagesFirst(author, is_own_page)
    try:
        entries = share.list_entries(outbox_folder(author, recipient), MAX_LISTED_PAGES, rank)
    except MissingError:
        return OutboxListing({}, 0)
    found = ((layout.parse_outbox_file_name(entry.name, author), entry.size) for entry in entries)
    return OutboxListing({page: size for page, size in found if page is not None}, rank.junk_count)


class _OwnPagesFirst:
    """Mine come first, by epoch and seq: no flood of other names hides them. Counts the junk."""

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
    """Whether a name in an outbox is that of a page."""
    return layout.parse_outbox_file_name(name, "") is not None


def read_page(share: Share, recipient: str | None, page: PageName) -> bytes:
    """The bytes of a page; ShareError where it cannot be had."""
    return share.read(page_path(recipient, page), limits.page_bytes_max)


def publish_page(share: Share, recipient: str | None, page: PageName, data: bytes) -> None:
    """Put a page into its author's own outbox."""
    peer_folder.write_own_file(share, page.author, page_path(recipient, page), data)


def remove_page(share: Share, recipient: str | None, page: PageName) -> None:
    """Remove a page from its author's own outbox; nothing to do where it is gone."""
    try:
        share.remove(page_path(recipient, page))
    except MissingError:
        return


def page_path(recipient: str | None, page: PageName) -> str:
    """Where a page of an outbox stands."""
    return f"{outbox_folder(page.author, recipient)}/{layout.outbox_file_name(page)}"
