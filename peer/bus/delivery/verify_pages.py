"""Verify and store incoming pages.

The checks run in this order:

1. Format and signature (`verify_page`).
2. The file name matches the header (PAGE-10).
3. The roster admits the author and key (PAGE-11, PAGE-12), and a pool worker's items (POOL-7).
4. The stream: duplicates, forks and the hash chain (`store_pages`).

A page that fails is quarantined with the rule that it broke. A file that does not parse may be
incompletely written, so it is read again on the next tick first.
"""

from __future__ import annotations

from collections.abc import Callable

from peer.bus.delivery import remote_epochs
from peer.bus.delivery.store_pages import PageFile, PageResult, PendingPage, store_page
from peer.home.item_kinds import parse_extension_bodies
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import Authorization
from peer.trust.governance.pool_rights import restrict_worker_page
from soma_protocol import canonical
from soma_protocol.errors import RuleError, UndecryptableError, UnknownKeyError
from soma_protocol.messages import Item, Relay
from soma_protocol.names import get_worker_pool
from soma_protocol.page import (
    ALL,
    Page,
    verify_page,
)


def accept_page(
    peer: LocalPeer,
    authorization: Authorization,
    page_file: PageFile,
    data: bytes,
    *,
    is_ignored: Callable[[str], bool] | None = None,
    parsed: Page | None = None,
) -> PageResult:
    """Verify a page file, and store or quarantine it in one transaction.

    The transaction need not be durable. The author keeps resending the page until a receipt covers
    it, and a receipt's number is committed durably, with all earlier writes, before it is shared.

    Args:
        peer: The local peer.
        authorization: The effective roster.
        page_file: The file's location.
        data: The file's bytes.
        is_ignored: See `store_page`.
        parsed: The result of `verify_page` for these bytes, if it is already known.
    """
    is_worker = bool(get_worker_pool(page_file.name.author))
    if is_worker and page_file.name.author not in authorization.active_members:
        return PageResult()  # If its lease has yet to arrive, the worker writes the page again.
    try:
        page = parsed or _parse_page(peer, page_file, data)
        _check_location(peer, page, page_file)
        _check_author(peer, authorization, page)
        page = parse_extension_bodies(page)
        if is_worker:
            page = restrict_worker_page(page)
    except RuleError as error:
        if error.rule == "PAGE-7" and page_file.audience == ALL:
            return PageResult(done=False, has_unexplained_gap=True)
        if error.rule == "PAGE-12" and _is_stored(peer, page):
            # It was stored before the key was revoked, and the file has not been removed yet.
            return PageResult()
        return _quarantine_page(peer, page_file, data, error)
    with peer.home.transaction(durable=False):
        # Check inside the transaction, because an erasure may delete files.
        if files := _list_files_if_incomplete(peer, page):
            epoch_ended = page.header.epoch in remote_epochs.get_ended_epochs(
                peer, page.header.author
            )
            return PageResult(
                done=False, pending=PendingPage(page_file, page.stream, epoch_ended, files)
            )
        result = store_page(peer, page, is_ignored)
        _record_damage(peer, page_file, damaged=False)
        for index, item in enumerate(page.items):
            if result.items and isinstance(item, Item) and page_file.audience != ALL:
                item = _unwrap_relay(peer, item, page.header.key)  # noqa: PLW2901
            if isinstance(item, RuleError):
                item_path = f"{page_file.path}#{index}"
                raw = canonical.encode(page.envelope.rest["items"][index])
                peer.home.quarantine.add(
                    item_path, raw, item, peer.clock.wall_ms(), author=page.header.author
                )
                result.problem = f"{item_path}: {item}"
    return result


def reject_undecryptable_page(
    peer: LocalPeer, page_file: PageFile, error: UndecryptableError
) -> PageResult:
    """Have the author rewrite a page that did not decrypt in two ticks (CRYPT-5, CRYPT-6).

    A feed page with an unknown key is not quarantined, since the roster may merely be late. No
    roster brings a pairwise key, so a direct page is.
    """
    quarantine = peer.home.quarantine
    if page_file.audience == ALL and isinstance(error, UnknownKeyError):
        with peer.home.transaction(durable=False):
            tick = peer.home.state.get(state_keys.TICK)
            if quarantine.confirm_unchanged(page_file.path, error.data, tick):
                _record_damage(peer, page_file, damaged=True)
        return PageResult(done=False)
    if page_file.in_author_folder and quarantine.contains(
        page_file.path, error.data, is_undecryptable=True
    ):
        return PageResult(done=False)
    return _quarantine_page(peer, page_file, error.data, error.violation)


def _unwrap_relay(peer: LocalPeer, item: Item, key: str) -> Item | RuleError:
    """Ingest the mail inside a relay item, and return the item or the rule that it breaks."""
    if isinstance(item.body, Relay):
        from peer.bus.delivery.cross_cluster import receive_relay  # Deferred: rarely needed.

        try:
            receive_relay(peer, item, key)
        except RuleError as error:
            return error
    return item


def _parse_page(peer: LocalPeer, page_file: PageFile, data: bytes) -> Page:
    """Verify a page's format and signature, allowing a feed page to omit erased items."""
    if page_file.audience == ALL:
        erased = peer.home.erasures.get_erased_hashes(peer.full_address(page_file.name.author))
        if erased:
            return verify_page(data, peer.identity.network, erased)
    return verify_page(data, peer.identity.network)


def _list_files_if_incomplete(peer: LocalPeer, page: Page) -> tuple[tuple[str, int], ...]:
    """Return all attachments of a new direct page if any is missing, and nothing otherwise."""
    files = {
        (attachment.sha256, attachment.size): None
        for item in page.items
        if page.header.audience != ALL and isinstance(item, Item)
        for attachment in item.head.attachments
    }
    if all(peer.blobs.get_size(sha256) == size for sha256, size in files):
        return ()
    seq = page.header.seq
    stream = peer.home.received.get_stream(page.stream)
    if stream is None:
        return tuple(files)
    is_stored = (
        seq <= stream.received or peer.home.received.get_page(stream.row_id, seq) is not None
    )
    return () if is_stored or stream.frozen else tuple(files)


def _check_location(peer: LocalPeer, page: Page, page_file: PageFile) -> None:
    """Raise RuleError unless the file's name and folder match the page's header."""
    header = page.header
    location = (header.author, header.epoch[:8], header.seq, header.audience)
    name = page_file.name
    if location != (peer.full_address(name.author), name.epoch8, name.seq, page_file.audience):
        raise RuleError(
            "PAGE-10",
            f"page {header.seq} from {header.author} to {header.audience} has the wrong file name "
            "or folder",
        )


def _check_author(peer: LocalPeer, authorization: Authorization, page: Page) -> None:
    """Raise RuleError unless the roster admits the page's author with the signing key."""
    member = authorization.find_member(peer.short_name(page.header.author))
    state = None if member is None else member.get_key_state(page.header.key)
    if state is None:
        raise RuleError(
            "PAGE-11", f"the roster does not list {page.header.author} with this signing key"
        )
    if state == "compromised":
        raise RuleError("PAGE-12", "a steward declared the signing key compromised")


def _quarantine_page(
    peer: LocalPeer, page_file: PageFile, data: bytes, error: RuleError
) -> PageResult:
    """Quarantine an invalid page, unless it may be incomplete and needs another read."""
    state = peer.home.state
    quarantine = peer.home.quarantine
    # A file in the author's folder stays there and can be checked again after a crash.
    with peer.home.transaction(durable=not page_file.in_author_folder):
        tick = state.get(state_keys.TICK)
        author = peer.full_address(page_file.name.author)
        added = quarantine.add_unless_incomplete(
            page_file.path, data, error, tick, peer.clock.wall_ms(), author
        )
        if added is None:
            return PageResult(done=False)
        _record_damage(peer, page_file, damaged=True)
    return PageResult(problem=f"{page_file.path}: {error}")


def _is_stored(peer: LocalPeer, page: Page) -> bool:
    """Return whether exactly this page is already stored."""
    stream = peer.home.received.get_stream(page.stream)
    stored = None if stream is None else peer.home.received.get_page(stream.row_id, page.header.seq)
    return stored is not None and stored.hash == page.hash


def _record_damage(peer: LocalPeer, page_file: PageFile, *, damaged: bool) -> None:
    """Update the damaged pages in the next receipt, since only the author can rewrite them."""
    if not page_file.in_author_folder or (damaged and not page_file.report_damage):
        return
    name = page_file.name
    author = peer.full_address(page_file.name.author)
    if peer.home.received.set_damaged(author, name.epoch8, page_file.audience, name.seq, damaged):
        peer.home.received.schedule_receipt(author)
