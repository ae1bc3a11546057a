"""Delivering: pages are formed, and put into inboxes or, where those cannot be written, the outbox.

Rules of pages: here alone a number of a stream is taken and signed. Taking the number, signing and
storing the bytes are one transaction; the bytes are never made again. Whoever calls has checked
that this home is the only one of its identity. At most 100 pages to one reader are open, and few
where its inbox is crowded; what is beyond waits, and goes out in bigger pages. Where pages that are
open follow some that are not offered any more, and none says so, an empty one does.

Rules of delivery: what counts is what lies in the shared folder and what receipts say, not what was
done before: each time the recipient's inbox is listed, and every page that is neither there nor
received is placed again, byte for byte. Published pages stand in the feed in the same way.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from peer.core.context import USUAL_MS, Context
from peer.delivery import own_key
from peer.delivery.receipts import is_receipted, offer_anew, read_receipt
from peer.governance.policy import is_news
from peer.storage.sent import Line, OwnPage
from protocol import limits
from protocol.errors import MissingError, ShareDeniedError, ShareError, SpecialFileError
from protocol.messages import Item
from protocol.page import ALL, Header, form_page
from registry import inbox, outbox, peer_folder
from registry.layout import PageName

if TYPE_CHECKING:
    from peer.core.report import Report

# What a header, its signature and the frame around the items may take; each hash takes 67 more.
_FRAME_BYTES = 1_200
_HASH_BYTES = 67
# Large folders are slow on many drives. A few pages may always lie there, whoever filled the inbox.
crowded_names = 1_000
crowded_pages_max = 16


def build_pages(
    peer: Context, audience: str, items: Sequence[Item] = (), due_ms: int | None = None
) -> tuple[list[OwnPage], bool]:
    """Keep new items, and form every page that may go out now; inside a transaction.

    `due_ms`: when the term of these items ends, if they have one. Returns the pages, and whether
    items wait on for one.
    """
    own_key.check_moved(peer)
    if is_news(peer):
        from peer.governance.approvals import apply_decisions

        apply_decisions(peer)
    outgoing, now = peer.home.sent, peer.clock.wall_ms()
    line = outgoing.line(peer.home.state.epoch, audience)
    if line.waiting or line.stopped or not items:
        outgoing.add(items, audience, now, due_ms=due_ms)
        pages = [] if line.stopped else _form_waiting(peer, line)
        return pages, outgoing.line(line.epoch, audience).waiting
    pages = []
    while items and has_room(peer, line):
        datas = [item.data for item in items]
        count = _fitting(peer, datas, audience)
        hashes = [item.hash for item in items[:count]]
        page, line = _form_one(peer, line, datas[:count], hashes)
        outgoing.add(items[:count], audience, now, page, due_ms)
        if due_ms is not None:
            peer.home.expiry.bind(page.n, [], due_ms)
        pages.append(page)
        items = items[count:]
    outgoing.add(items, audience, now, due_ms=due_ms)
    outgoing.hold(line._replace(waiting=True) if items else line)
    return pages, bool(items)


def _form_waiting(peer: Context, line: Line) -> list[OwnPage]:
    pages: list[OwnPage] = []
    while has_room(peer, line):
        waiting = peer.home.sent.waiting(line.audience, limits.page_items_max)
        if not waiting:
            break
        chosen = waiting[: _fitting(peer, [item.data for item in waiting], line.audience)]
        page, line = _form_one(peer, line, [item.data for item in chosen])
        ns = [item.n for item in chosen]
        peer.home.sent.put_into(page, ns)
        terms = [item.due_ms for item in chosen if item.due_ms is not None]
        if terms and line.audience != ALL:
            usual = [peer.lived_ms + USUAL_MS] if len(terms) < len(chosen) else []
            peer.home.expiry.bind(page.n, ns, max(terms + usual))
        pages.append(page)
    # A feed's floor stands in the heartbeat.
    silent = line.audience != ALL and (line.owes or line.open) and line.floor > line.told
    if silent and not pages and has_room(peer, line):
        page, line = _form_one(peer, line, [])
        pages.append(page)
    return pages


def has_room(peer: Context, line: Line) -> bool:
    """Whether one more page may be open in a stream, by the last look at its reader's inbox."""
    crowded = line.open >= crowded_pages_max and peer.home.state.number(f"crowded:{line.audience}")
    most = crowded_pages_max if crowded else limits.stream_pages_unreceipted_max
    return line.audience == ALL or line.open < most


def _form_one(
    peer: Context, line: Line, items: list[bytes], hashes: list[str] | None = None
) -> tuple[OwnPage, Line]:
    now = peer.clock.wall_ms()
    header = Header(
        network=peer.identity.network,
        author=peer.address,
        key=peer.signer.key,
        epoch=line.epoch,
        audience=line.audience,
        seq=line.seq + 1,
        prev=line.digest,
        floor=min(line.floor, line.seq + 1),
        at=now,
    )
    digest, data = form_page(header, items, peer.signer, hashes)
    page = peer.home.sent.add_page(line, header, digest, data)
    return page, line._replace(seq=header.seq, digest=digest, told=header.floor, open=line.open + 1)


def _fitting(peer: Context, items: list[bytes], audience: str) -> int:
    """How many items, from the first, one page holds; in a feed so many as can be carried on.

    To another cluster each goes alone.
    """
    if "@" in peer.bare(audience):
        return 1
    room, most = limits.page_bytes_max - _FRAME_BYTES, limits.page_items_max
    if audience == ALL:
        room, most = limits.feed_page_bytes_max - _FRAME_BYTES, limits.feed_page_items_max
    for count, data in enumerate(items[:most]):
        room -= len(data) + 1 + _HASH_BYTES
        if room < 0:
            return max(count, 1)
    return min(len(items), most)


Listing = dict[PageName, int | None]
audited_pages = 8
strange_pages_max = 2_000  # looked at in a tick; the rest in the next ones
receipt_looks_max = 3


def deliver(peer: Context, report: Report) -> None:
    """Bring everything that waits or is under way to its readers."""
    _hear_new_epochs(peer, report)
    for audience in peer.home.sent.audiences():
        if not peer.goes_on():
            return
        try:
            if audience == ALL:
                report.published += publish(peer)
            else:
                report.delivered += send_messages(peer, audience)
        except ShareError as error:
            report.problems.append(f"what is for {peer.bare(audience)} waits: {error}")
    for audience in [*peer.home.state.flags("mail:"), ALL]:
        try:
            if audience == ALL:
                put_back_feed(peer, report)
            else:
                _tidy_mail(peer, audience, report)
        except ShareError as error:
            report.problems.append(f"my outbox could not be mended: {error}")
    from peer.delivery import offer_attachments

    try:
        offer_attachments.audit(peer, report)
    except ShareError as error:
        report.problems.append(f"my attachments could not be seen to: {error}")


def _hear_new_epochs(peer: Context, report: Report) -> None:
    """A reader in a new epoch may have lost what it receipted: ask its receipt again.

    Where that is gone nobody would miss it: neither of us sends anything. So after some looks all
    that was received is offered again, and the reader, who knows it, answers with a receipt.
    """
    state = peer.home.state
    for address in state.flags("recheck:"):
        try:
            read_receipt(peer, peer.bare(address))
        except ShareError as error:
            report.problems.append(f"receipt of {peer.bare(address)}: {error}")
            continue
        epoch, _, looks = (state.text(f"recheck:{address}") or "").partition(" ")
        if not epoch:
            continue
        with peer.home.transaction():
            if epoch in peer.home.receipts.epochs(address):
                state.forget(f"recheck:{address}")
            elif int(looks or 0) + 1 < receipt_looks_max:
                state.put(f"recheck:{address}", f"{epoch} {int(looks or 0) + 1}")
            else:
                peer.home.receipts.reopen(address, peer.lived_ms)
                offer_anew(peer, address)
                peer.home.sent.queue_again(state.earlier_epochs, address)
                state.forget(f"recheck:{address}")


def send_messages(peer: Context, audience: str) -> int:
    """Read the receipt, place again what is missing, form and place what waits; counts pages."""
    if "@" in peer.bare(audience):
        from peer.delivery.abroad import hand_over  # few clusters are linked

        return hand_over(peer, audience)
    to = peer.bare(audience)
    listing = survey(peer, audience)
    with peer.home.transaction():
        build_pages(peer, audience)
    open_pages = peer.home.sent.open_pages(audience)
    window = open_pages[: limits.stream_pages_unreceipted_max]
    return place(peer, to, window, listing).pages


def survey(peer: Context, audience: str) -> Listing | None:
    """What the shared folder says of my messages to somebody, before anything is signed.

    Its receipt is taken; returned is what lies in its inbox, or None where that cannot be used,
    so that it must fetch.

    HumanNeededError where another one of me has written to it.
    """
    to = peer.bare(audience)
    read_receipt(peer, to)
    kept = outbox.own_pages(peer.share, peer.name, to, own_key.by_this_life(peer))
    own_key.check_mail(peer, to, kept.sizes)
    is_to_tidy = kept.sizes or kept.junk > peer_folder.junk_max
    if is_to_tidy and peer.home.state.text(f"mail:{audience}") is None:
        with peer.home.transaction(durable=False):  # so that this tick, or the next, clears it
            peer.home.state.put(f"mail:{audience}", 1)
    try:
        found = inbox.written_by(peer.share, to, peer.name)
    except (ShareDeniedError, MissingError, SpecialFileError):
        return None
    own_key.check_messages(peer, to, found.sizes)
    _note_crowd(peer, audience, crowded=found.names >= crowded_names)
    return found.sizes


def _note_crowd(peer: Context, audience: str, *, crowded: bool) -> None:
    state = peer.home.state
    if crowded != bool(state.number(f"crowded:{audience}")):
        with peer.home.transaction(durable=False):
            state.put(f"crowded:{audience}", 1) if crowded else state.forget(f"crowded:{audience}")


class Placed(NamedTuple):
    """How many pages were put in the shared folder, and how many of them wait to be fetched."""

    pages: int
    pulled: int


def place(peer: Context, to: str, pages: list[OwnPage], listing: Listing | None) -> Placed:
    """Put pages where their reader looks, except those that lie there already."""
    missing = [
        page
        for page in pages
        if not listing or listing.get(page_name(peer, page)) != len(page.data)
    ]
    fetchable: dict[int, bool] = {}
    try:
        _offer_files(peer, missing)
        for page in missing:
            pushed = listing is not None and _push(peer, to, page)
            fetchable[page.n] = not pushed and _keep_for(peer, to, page)
    finally:
        _note_places(peer, missing, fetchable)
    return Placed(len(missing), sum(fetchable.values()))


def _offer_files(peer: Context, pages: list[OwnPage]) -> None:
    """The files that items of these pages name are there before the pages."""
    if any(b'"attachments":' in page.data for page in pages):  # inside a text it has backslashes
        from peer.delivery import offer_attachments

        offer_attachments.offer(peer, {page.n for page in pages})


def _note_places(peer: Context, pages: list[OwnPage], fetchable: dict[int, bool]) -> None:
    """Write down only what differs from what `build_pages` took for granted: pushed, at once."""
    unplaced = [page.n for page in pages if page.n not in fetchable]
    pulled = [n for n, is_fetchable in fetchable.items() if is_fetchable]
    again = [page.n for page in pages if page.n in fetchable and page.placed_at is None]
    if unplaced or pulled or again:
        now = peer.clock.wall_ms()
        with peer.home.transaction(durable=False):
            peer.home.sent.mark_unplaced(unplaced)
            peer.home.sent.mark_placed(again, now)
            peer.home.sent.mark_pulled(pulled, now)
            if pulled:
                peer.home.state.put(f"mail:{pages[0].audience}", 1)


def _keep_for(peer: Context, to: str, page: OwnPage) -> bool:
    """Keep a page for `to` in my own outbox, where it may lie already; always True."""
    name = page_name(peer, page)
    if not _holds(peer, to, name, page.data):
        outbox.offer(peer.share, to, name, page.data)
    return True


def _push(peer: Context, to: str, page: OwnPage) -> bool:
    try:
        inbox.deliver(peer.share, to, page_name(peer, page), page.data)
    except (ShareDeniedError, MissingError, SpecialFileError):
        return False
    return True


def _tidy_mail(peer: Context, audience: str, report: Report) -> None:
    """Messages that were fetched and receipted, or withdrawn, leave my outbox, and so does junk."""
    from peer.delivery import outbox_cleanup
    from peer.delivery.inbox_cleanup import sweep

    to = peer.bare(audience)
    read_receipt(peer, to)
    there = outbox.own_pages(peer.share, peer.name, to, own_key.by_this_life(peer))
    sweep(peer, outbox.folder(peer.name, to), there.junk, outbox.is_page, report)
    open_pages = len(there.sizes) == outbox.names_max or there.junk > peer_folder.junk_max
    strange = 0
    for name in there.sizes:
        covered = peer.home.sent.is_covered(name.epoch8, audience, name.seq)
        if covered is None:
            strange += 1
            if strange > strange_pages_max:
                open_pages = True
                break
            covered = is_receipted(peer, audience, name)
            gone = not covered and outbox_cleanup.clear(peer, to, name, report) is False
        else:
            gone = False
        if covered:
            outbox.withdraw(peer.share, to, name)
        open_pages = open_pages or not (covered or gone)
    if not open_pages:
        with peer.home.transaction(durable=False):
            peer.home.state.forget(f"mail:{audience}")


def page_name(peer: Context, page: OwnPage) -> PageName:
    """What the file of one of my pages is called."""
    return PageName(peer.name, page.epoch[:8], page.seq)


def publish(peer: Context) -> int:
    """Form and place feed pages of everything that waits; counts pages."""
    own_key.check_feed(peer)
    with peer.home.transaction():
        pages, _ = build_pages(peer, ALL)
    place_feed(peer, pages)
    return len(pages)


def place_feed(peer: Context, pages: list[OwnPage]) -> None:
    """Put own pages into the feed."""
    try:
        _offer_files(peer, pages)
        for page in pages:
            outbox.offer(peer.share, None, page_name(peer, page), page.data)
    except ShareError:
        with peer.home.transaction(durable=False):
            peer.home.sent.mark_unplaced([page.n for page in pages])
        raise


def put_back_feed(peer: Context, report: Report) -> None:
    """Own feed files that are missing, of another size, or (a few a tick) of other bytes."""
    from peer.delivery.inbox_cleanup import sweep

    sizes = peer.home.sent.sizes(ALL)
    known = {PageName(peer.name, epoch[:8], seq) for epoch, seq in sizes}
    there, junk = outbox.own_sizes(peer.share, peer.name, None, known.__contains__)
    sweep(peer, outbox.folder(peer.name, None), junk, outbox.is_page, report)
    strange = [name for name in there if name not in known]
    audited = _audited(peer, len(sizes) + len(strange))
    if strange or peer.home.state.flags("kept:"):
        # First: another life of mine may have taken back what stands in pages of this one.
        _clear_feed(peer, strange, {index - len(sizes) for index in audited}, report)
        sizes = peer.home.sent.sizes(ALL)
    for index, ((epoch, seq), size) in enumerate(sizes.items()):
        name = PageName(peer.name, epoch[:8], seq)
        if there.get(name) == size and index not in audited:
            continue
        page = peer.home.sent.page(epoch, ALL, seq)
        if page is None:
            continue
        holds = _holds(peer, None, name, page.data)
        if not holds:
            outbox.offer(peer.share, None, name, page.data)
        if not holds or size < 0:  # an error may be told of what came to stand there all the same
            with peer.home.transaction(durable=False):
                peer.home.sent.mark_placed([page.n], peer.clock.wall_ms())


def _audited(peer: Context, files: int) -> set[int]:
    """Which of so many files are read in this tick, in turn."""
    tick = peer.home.state.number("tick")
    return {(tick * audited_pages + step) % files for step in range(audited_pages if files else 0)}


def _clear_feed(peer: Context, strange: list[PageName], audited: set[int], report: Report) -> None:
    """What nobody of mine published goes; what a lost life of mine did stays while it is whole."""
    from peer.delivery import outbox_cleanup

    kept = set(peer.home.state.flags("kept:"))
    paths = {name: outbox.path(None, name) for name in strange}
    if gone := sorted(kept.difference(paths.values())):
        with peer.home.transaction(durable=False):
            for path in gone:
                peer.home.state.forget(f"kept:{path}")
    looks = 0
    for index, (name, path) in enumerate(paths.items()):
        if path in kept and index not in audited:
            continue
        looks += 1
        if looks > strange_pages_max:
            break
        mine = outbox_cleanup.clear(peer, None, name, report)
        if mine is not None and mine != (path in kept):
            with peer.home.transaction(durable=False):
                state, flag = peer.home.state, f"kept:{path}"
                state.put(flag, state.days_lived) if mine else state.forget(flag)


def _holds(peer: Context, to: str | None, name: PageName, data: bytes) -> bool:
    try:
        return outbox.fetch(peer.share, to, name) == data
    except ShareError:
        return False
