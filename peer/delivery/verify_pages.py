"""Verifying and storing the pages of others: every check that one has to pass.

The order is: form and signature (`open_page`), place (PAGE-10), author and key by the roster
(PAGE-11, PAGE-12), then the stream: known position, fork, chain (STREAM-1 to STREAM-3). Whatever
fails goes to quarantine with the rule; what only does not parse yet gets a second look next tick.
"""

from __future__ import annotations

from collections.abc import Callable

from peer.core.context import Context
from peer.delivery import remote_epochs
from peer.governance.authorization import Authorization
from peer.storage.received import IncomingStream, StoredPage
from soma_protocol import canonical
from soma_protocol.errors import RuleError
from soma_protocol.messages import Item, Relay
from soma_protocol.page import (
    ALL,
    Page,
    Stream,
    list_erased_hashes,
    prove_equivocation,
    strip_items,
    verify_page,
)
from soma_protocol.records import record
from soma_registry.layout import PageName


@record
class PageFile:
    """A file that claims to be a page: where it lies, what its name says, and for whom.

    `own_folder`: it lies in its author's folder, where I cannot remove it; `noted`: its author is
    to be told where I cannot read it.
    """

    path: str
    name: PageName
    audience: str
    in_author_folder: bool
    report_damage: bool = True


@record
class PendingPage:
    """A message that is journalled once all files that it names are in the home.

    `files`: (SHA-256, bytes) of all of them.
    """

    page_file: PageFile
    stream: Stream
    epoch_ended: bool
    files: tuple[tuple[str, int], ...]


@record(frozen=False)
class PageResult:
    """What became of a file.

    `done`: nothing more is to be learned from it; `new`: it is a page that I did not have;
    `unexplained`: it lacks an item, and its author may say in a later page that it erased it.
    """

    done: bool = True
    new: bool = False
    has_unexplained_gap: bool = False
    items: int = 0
    processed: int = 0
    problem: str | None = None
    pending: PendingPage | None = None


def accept_page(
    peer: Context,
    authorization: Authorization,
    page_file: PageFile,
    data: bytes,
    *,
    is_ignored: Callable[[str], bool] | None = None,
    parsed: Page | None = None,
) -> PageResult:
    """Verify the bytes of a found page and journal it, in one transaction.

    Where nothing is to be done about any of it (`ignores`, by kind), and its turn has come, it is
    processed with that. `opened`: what `open_page` has made of these bytes already.

    That need not be durable yet: its author offers the page until my receipt covers it, and before
    a receipt is shared its number is durable, with all that was written earlier.
    """
    try:
        page = parsed or _parse_page(peer, page_file, data)
        _check_location(peer, page, page_file)
        if _is_invitation_leftover(peer, authorization, page):
            return PageResult()  # Its author sends the items again under its own key.
        _check_author(peer, authorization, page)
    except RuleError as error:
        if error.rule == "PAGE-7" and page_file.audience == ALL:
            return PageResult(done=False, has_unexplained_gap=True)
        if error.rule == "PAGE-12" and _is_stored(peer, page):
            return PageResult()  # it came while its key was good, and was only not cleared away yet
        return _quarantine_page(peer, page_file, data, error)
    with peer.home.transaction(durable=False):
        if files := _list_files_if_incomplete(peer, page):  # in here: an erasure may let go of some
            over = page.header.epoch in remote_epochs.get_ended_epochs(peer, page.header.author)
            return PageResult(done=False, pending=PendingPage(page_file, page.stream, over, files))
        taken = store_page(peer, page, is_ignored)
        _record_damage(peer, page_file, damaged=False)
        for place, item in enumerate(page.items):
            if taken.items and isinstance(item, Item) and page_file.audience != ALL:
                item = _unwrap_relay(peer, item, page.header.key)  # noqa: PLW2901 - or what is wrong
            if isinstance(item, RuleError):
                where = f"{page_file.path}#{place}"
                raw = canonical.encode(page.envelope.rest["items"][place])
                peer.home.quarantine.add(
                    where, raw, item, peer.clock.wall_ms(), author=page.header.author
                )
                taken.problem = f"{where}: {item}"
    return taken


def _unwrap_relay(peer: Context, item: Item, key: str) -> Item | RuleError:
    """The item, of a relay with what is in it taken, too; or the rule that this breaks."""
    if isinstance(item.body, Relay):
        from peer.delivery.cross_cluster import receive_relay  # few clusters are linked

        try:
            receive_relay(peer, item, key)
        except RuleError as error:
            return error
    return item


def _parse_page(peer: Context, page_file: PageFile, data: bytes) -> Page:
    """The page; in a feed it may lack what its author is known to have erased."""
    if page_file.audience == ALL:
        known = peer.home.erasures.get_erased_hashes(peer.full_address(page_file.name.author))
        if known:
            return verify_page(data, peer.identity.network, known)
    return verify_page(data, peer.identity.network)


def _list_files_if_incomplete(peer: Context, page: Page) -> tuple[tuple[str, int], ...]:
    """What a message names, if not all of it is here; nothing for a page that is not news."""
    named = {
        (one.sha256, one.size): None
        for item in page.items
        if page.header.audience != ALL and isinstance(item, Item)
        for one in item.head.attachments
    }
    if all(peer.blobs.get_size(sha256) == size for sha256, size in named):
        return ()
    seq = page.header.seq
    stream = peer.home.received.get_stream(page.stream)
    if stream is None:
        return tuple(named)
    held = seq <= stream.received or peer.home.received.get_page(stream.row_id, seq) is not None
    return () if held or stream.frozen else tuple(named)


def _check_location(peer: Context, page: Page, page_file: PageFile) -> None:
    header = page.header
    place = (header.author, header.epoch[:8], header.seq, header.audience)
    name = page_file.name
    if place != (peer.full_address(name.author), name.epoch8, name.seq, page_file.audience):
        raise RuleError(
            "PAGE-10",
            f"page {header.seq} of {header.author} to {header.audience} lies under another name",
        )


def _is_invitation_leftover(peer: Context, authorization: Authorization, page: Page) -> bool:
    header = page.header
    member = authorization.find_member(peer.short_name(header.author))
    return member is not None and remote_epochs.is_invitation_leftover(
        peer, member, header.key, header.epoch
    )


def _check_author(peer: Context, authorization: Authorization, page: Page) -> None:
    member = authorization.find_member(peer.short_name(page.header.author))
    state = None if member is None else member.get_key_state(page.header.key)
    if state is None:
        raise RuleError("PAGE-11", f"no steward admitted {page.header.author} with this key")
    if state == "compromised":
        raise RuleError("PAGE-12", "a steward declared its key compromised")


def _quarantine_page(
    peer: Context, page_file: PageFile, data: bytes, error: RuleError
) -> PageResult:
    state = peer.home.state
    quarantine = peer.home.quarantine
    # What stays where it lies can be found out again.
    with peer.home.transaction(durable=not page_file.in_author_folder):
        tick = state.get_int("tick")
        author = peer.full_address(page_file.name.author)
        if (
            quarantine.add_unless_incomplete(
                page_file.path, data, error, tick, peer.clock.wall_ms(), author
            )
            is None
        ):
            return PageResult(done=False)
        _record_damage(peer, page_file, damaged=True)
    return PageResult(problem=f"{page_file.path}: {error}")


def _is_stored(peer: Context, page: Page) -> bool:
    """Whether just this page was journalled before."""
    stream = peer.home.received.get_stream(page.stream)
    held = None if stream is None else peer.home.received.get_page(stream.row_id, page.header.seq)
    return held is not None and held.digest == page.digest


def _record_damage(peer: Context, page_file: PageFile, *, damaged: bool) -> None:
    """In its author's folder only the author can mend a page; my receipt tells it."""
    if not page_file.in_author_folder or (damaged and not page_file.report_damage):
        return
    name = page_file.name
    author = peer.full_address(page_file.name.author)
    if peer.home.received.set_damaged(author, name.epoch8, page_file.audience, name.seq, damaged):
        peer.home.received.schedule_receipt(author)


def store_page(
    peer: Context, page: Page, is_ignored: Callable[[str], bool] | None = None
) -> PageResult:
    """Put a verified page where it belongs in its stream; inside a transaction."""
    journal = peer.home.received
    header = page.header
    over = header.epoch in remote_epochs.get_ended_epochs(peer, header.author)
    stream = journal.ensure_stream(page.stream, epoch_ended=over)
    if header.audience != ALL:
        journal.schedule_receipt(header.author)
    around = journal.get_adjacent_pages(stream.row_id, header.seq)
    held = around.get(header.seq)
    if held is not None:
        if held.digest == page.digest:
            return PageResult()
        return _handle_fork(peer, page, stream, held.signed_header)
    if header.seq < max(stream.floor, stream.first_kept_seq) and header.seq <= stream.received:
        return PageResult()
    rule = stream.frozen or _check_hash_chain(peer, page, stream, around)
    if rule and not stream.frozen:
        freeze_stream(peer, stream, rule, header.seq)
    journal.add_page(stream, header, page.digest, strip_items(page.envelope), rule)
    items = 0
    processed = False
    if rule is None:
        good = [(place, i) for place, i in enumerate(page.items) if isinstance(i, Item)]
        if header.audience == ALL:
            erasures = peer.home.erasures
            # At once: its own page may come before those that it explains, or behind a hole.
            if hashes := list_erased_hashes(page):
                erasures.erase(header.author, hashes, peer.home.state.age_days, is_local=False)
            if known := erasures.get_erased_hashes(header.author):
                good = [(place, i) for place, i in good if header.items[place] not in known]
        if is_ignored is not None and all(map(is_ignored, {item.head.kind for _, item in good})):
            processed = journal.get_processed_seq(stream) == header.seq - 1
        now = peer.clock.wall_ms()
        items = journal.add_items(stream, header.seq, good, now, processed=processed)
        attached = [item for _, item in good if item.head.attachments]
        if attached and header.audience != ALL:
            peer.home.attachments.add(attached, is_local=False)
            where = (header.author, header.epoch[:8], header.audience, header.seq)
            journal.set_damaged(*where, damaged=False)
    journal.advance(stream, header.floor)
    return PageResult(
        new=True,
        items=items,
        processed=items * processed,
        problem=f"page refused: {rule}" if rule else None,
    )


def _check_hash_chain(
    peer: Context, page: Page, stream: IncomingStream, adjacent: dict[int, StoredPage]
) -> str | None:
    """STREAM-2: each page names the one before; STREAM-8: a feed's head is the announced one."""
    seq = page.header.seq
    before = adjacent.get(seq - 1)
    after = adjacent.get(seq + 1)
    if seq == stream.announced and page.digest != stream.announced_hash:
        return "STREAM-8"
    if before is not None and before.digest != page.header.prev:
        # The page before is the forked one; its author must hear that the other never came.
        peer.home.received.refuse_page(stream.row_id, seq - 1, "STREAM-2")
        return "STREAM-2"
    if after is not None and after.prev != page.digest:
        return "STREAM-2"
    return None


def _handle_fork(peer: Context, page: Page, stream: IncomingStream, other: bytes) -> PageResult:
    """STREAM-1: two different pages at one position; nothing more is taken from this stream."""
    record_fork(peer, stream, page.header.seq, other, strip_items(page.envelope))
    return PageResult(problem=f"STREAM-1: {page.header.author} signed two pages {page.header.seq}")


def record_fork(
    peer: Context, stream: IncomingStream, seq: int, first: bytes, second: bytes
) -> None:
    """Keep two pages without their items that prove a fork; RuleError PAGE-9 where they do not."""
    network = canonical.decode(first)["signed"]["network"]  # of another cluster it may be another
    proof = prove_equivocation(first, second, network)
    peer.home.misbehaviour.add(
        stream.author,
        "double-use",
        stream.key,
        proof.first + b"\n" + proof.second,
        peer.clock.wall_ms(),
    )
    peer.home.received.refuse_page(stream.row_id, seq, "STREAM-1")
    freeze_stream(peer, stream, "STREAM-1", seq)


def freeze_stream(peer: Context, stream: IncomingStream, rule: str, seq: int) -> None:
    """Take nothing more from a stream whose key was used twice, and tell a person."""
    peer.home.received.freeze(stream.row_id, rule)
    peer.home.notices.open(
        f"frozen:{stream.author}:{stream.epoch}",
        "human",
        f"{rule}: {stream.author} used its key twice at page {seq}; nothing more is accepted from"
        " it",
        f"ask its owner to run `peer repair --as {peer.short_name(stream.author)}`, or a steward to"
        f" retire the key of {stream.author}",
        peer.clock.wall_ms(),
    )
