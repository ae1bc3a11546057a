"""Verifying and storing the pages of others: every check that one has to pass.

The order is: form and signature (`open_page`), place (PAGE-10), author and key by the roster
(PAGE-11, PAGE-12), then the stream: known position, fork, chain (STREAM-1 to STREAM-3). Whatever
fails goes to quarantine with the rule; what only does not parse yet gets a second look next tick.
"""

from __future__ import annotations

from collections.abc import Callable

from peer.core.context import Context
from peer.delivery import epochs
from peer.governance.in_force import Authorization
from peer.storage.received import Held, StreamState
from protocol import canonical
from protocol.errors import RuleError
from protocol.messages import Item, Relay
from protocol.page import ALL, Page, Stream, bare, erased_by, open_page, prove_double_use
from protocol.records import record
from registry.layout import PageName


@record
class FoundPage:
    """A file that claims to be a page: where it lies, what its name says, and for whom.

    `own_folder`: it lies in its author's folder, where I cannot remove it; `noted`: its author is
    to be told where I cannot read it.
    """

    path: str
    name: PageName
    audience: str
    own_folder: bool
    noted: bool = True


@record
class Awaiting:
    """A message that is journalled once all files that it names are in the home.

    `files`: (SHA-256, bytes) of all of them.
    """

    found: FoundPage
    stream: Stream
    over: bool
    files: tuple[tuple[str, int], ...]


@record(frozen=False)
class Accepted:
    """What became of a file.

    `done`: nothing more is to be learned from it; `new`: it is a page that I did not have;
    `unexplained`: it lacks an item, and its author may say in a later page that it erased it.
    """

    done: bool = True
    new: bool = False
    unexplained: bool = False
    items: int = 0
    processed: int = 0
    problem: str | None = None
    awaiting: Awaiting | None = None


def accept_page(
    peer: Context,
    authorization: Authorization,
    found: FoundPage,
    data: bytes,
    *,
    ignores: Callable[[str], bool] | None = None,
    opened: Page | None = None,
) -> Accepted:
    """Verify the bytes of a found page and journal it, in one transaction.

    Where nothing is to be done about any of it (`ignores`, by kind), and its turn has come, it is
    processed with that. `opened`: what `open_page` has made of these bytes already.

    That need not be durable yet: its author offers the page until my receipt covers it, and before
    a receipt is shared its number is durable, with all that was written earlier.
    """
    try:
        page = opened or _open(peer, found, data)
        _check_place(peer, page, found)
        if _is_invitation_leftover(peer, authorization, page):
            return Accepted()  # Its author sends the items again under its own key.
        _check_author(peer, authorization, page)
    except RuleError as error:
        if error.rule == "PAGE-7" and found.audience == ALL:
            return Accepted(done=False, unexplained=True)
        if error.rule == "PAGE-12" and _is_held(peer, page):
            return Accepted()  # it came while its key was good, and was only not cleared away yet
        return _set_aside(peer, found, data, error)
    with peer.home.transaction(durable=False):
        if files := _missing_files(peer, page):  # in here: an erasure may let go of some
            over = page.header.epoch in epochs.ended(peer, page.header.author)
            return Accepted(done=False, awaiting=Awaiting(found, page.stream, over, files))
        taken = journal(peer, page, ignores)
        _note_damage(peer, found, bad=False)
        for place, item in enumerate(page.items):
            if taken.items and isinstance(item, Item) and found.audience != ALL:
                item = _carried(peer, item, page.header.key)  # noqa: PLW2901 - or what is wrong
            if isinstance(item, RuleError):
                where = f"{found.path}#{place}"
                raw = canonical.encode(page.envelope.rest["items"][place])
                peer.home.quarantine.add(
                    where, raw, item, peer.clock.wall_ms(), author=page.header.author
                )
                taken.problem = f"{where}: {item}"
    return taken


def _carried(peer: Context, item: Item, key: str) -> Item | RuleError:
    """The item, of a relay with what is in it taken, too; or the rule that this breaks."""
    if isinstance(item.body, Relay):
        from peer.delivery.abroad import take  # few clusters are linked

        try:
            take(peer, item, key)
        except RuleError as error:
            return error
    return item


def _open(peer: Context, found: FoundPage, data: bytes) -> Page:
    """The page; in a feed it may lack what its author is known to have erased."""
    if found.audience == ALL:
        known = peer.home.erasures.known(peer.full(found.name.author))
        if known:
            return open_page(data, peer.identity.network, known)
    return open_page(data, peer.identity.network)


def _missing_files(peer: Context, page: Page) -> tuple[tuple[str, int], ...]:
    """What a message names, if not all of it is here; nothing for a page that is not news."""
    named = {
        (one.sha256, one.size): None
        for item in page.items
        if page.header.audience != ALL and isinstance(item, Item)
        for one in item.head.attachments
    }
    if all(peer.blobs.size(sha256) == size for sha256, size in named):
        return ()
    seq, stream = page.header.seq, peer.home.received.stream(page.stream)
    if stream is None:
        return tuple(named)
    held = seq <= stream.received or peer.home.received.page(stream.n, seq) is not None
    return () if held or stream.frozen else tuple(named)


def _check_place(peer: Context, page: Page, found: FoundPage) -> None:
    header = page.header
    place = (header.author, header.epoch[:8], header.seq, header.audience)
    name = found.name
    if place != (peer.full(name.author), name.epoch8, name.seq, found.audience):
        raise RuleError(
            "PAGE-10",
            f"page {header.seq} of {header.author} to {header.audience} lies under another name",
        )


def _is_invitation_leftover(peer: Context, authorization: Authorization, page: Page) -> bool:
    header = page.header
    member = authorization.find(peer.bare(header.author))
    return member is not None and epochs.is_invitation_leftover(
        peer, member, header.key, header.epoch
    )


def _check_author(peer: Context, authorization: Authorization, page: Page) -> None:
    member = authorization.find(peer.bare(page.header.author))
    state = None if member is None else member.state_of(page.header.key)
    if state is None:
        raise RuleError("PAGE-11", f"no steward admitted {page.header.author} with this key")
    if state == "compromised":
        raise RuleError("PAGE-12", "a steward declared its key compromised")


def _set_aside(peer: Context, found: FoundPage, data: bytes, error: RuleError) -> Accepted:
    state, quarantine = peer.home.state, peer.home.quarantine
    # What stays where it lies can be found out again.
    with peer.home.transaction(durable=not found.own_folder):
        tick, author = state.number("tick"), peer.full(found.name.author)
        if quarantine.refuse(found.path, data, error, tick, peer.clock.wall_ms(), author) is None:
            return Accepted(done=False)
        _note_damage(peer, found, bad=True)
    return Accepted(problem=f"{found.path}: {error}")


def _is_held(peer: Context, page: Page) -> bool:
    """Whether just this page was journalled before."""
    stream = peer.home.received.stream(page.stream)
    held = None if stream is None else peer.home.received.page(stream.n, page.header.seq)
    return held is not None and held.digest == page.digest


def _note_damage(peer: Context, found: FoundPage, *, bad: bool) -> None:
    """In its author's folder only the author can mend a page; my receipt tells it."""
    if not found.own_folder or (bad and not found.noted):
        return
    name, author = found.name, peer.full(found.name.author)
    if peer.home.received.set_damaged(author, name.epoch8, found.audience, name.seq, bad):
        peer.home.received.owe_receipt(author)


def journal(peer: Context, page: Page, ignores: Callable[[str], bool] | None = None) -> Accepted:
    """Put a verified page where it belongs in its stream; inside a transaction."""
    journal, header = peer.home.received, page.header
    over = header.epoch in epochs.ended(peer, header.author)
    stream = journal.open_stream(page.stream, over=over)
    if header.audience != ALL:
        journal.owe_receipt(header.author)
    around = journal.around(stream.n, header.seq)
    held = around.get(header.seq)
    if held is not None:
        if held.digest == page.digest:
            return Accepted()
        return _forked(peer, page, stream, held.bare)
    if header.seq < max(stream.floor, stream.kept) and header.seq <= stream.received:
        return Accepted()
    rule = stream.frozen or _chain_fault(peer, page, stream, around)
    if rule and not stream.frozen:
        freeze(peer, stream, rule, header.seq)
    journal.add_page(stream, header, page.digest, bare(page.envelope), rule)
    items, processed = 0, False
    if rule is None:
        good = [(place, i) for place, i in enumerate(page.items) if isinstance(i, Item)]
        if header.audience == ALL:
            erasures = peer.home.erasures
            # At once: its own page may come before those that it explains, or behind a hole.
            if hashes := erased_by(page):
                erasures.take_back(header.author, hashes, peer.home.state.days_lived, mine=False)
            if known := erasures.known(header.author):
                good = [(place, i) for place, i in good if header.items[place] not in known]
        if ignores is not None and all(map(ignores, {item.head.kind for _, item in good})):
            processed = journal.processed(stream) == header.seq - 1
        now = peer.clock.wall_ms()
        items = journal.add_items(stream, header.seq, good, now, processed=processed)
        attached = [item for _, item in good if item.head.attachments]
        if attached and header.audience != ALL:
            peer.home.attachments.add(attached, mine=False)
            where = (header.author, header.epoch[:8], header.audience, header.seq)
            journal.set_damaged(*where, bad=False)
    journal.advance(stream, header.floor)
    return Accepted(
        new=True,
        items=items,
        processed=items * processed,
        problem=f"page refused: {rule}" if rule else None,
    )


def _chain_fault(
    peer: Context, page: Page, stream: StreamState, around: dict[int, Held]
) -> str | None:
    """STREAM-2: each page names the one before; STREAM-8: a feed's head is the announced one."""
    seq = page.header.seq
    before, after = around.get(seq - 1), around.get(seq + 1)
    if seq == stream.announced and page.digest != stream.announced_hash:
        return "STREAM-8"
    if before is not None and before.digest != page.header.prev:
        # The page before is the forked one; its author must hear that the other never came.
        peer.home.received.refuse(stream.n, seq - 1, "STREAM-2")
        return "STREAM-2"
    if after is not None and after.prev != page.digest:
        return "STREAM-2"
    return None


def _forked(peer: Context, page: Page, stream: StreamState, other: bytes) -> Accepted:
    """STREAM-1: two different pages at one position; nothing more is taken from this stream."""
    record_fork(peer, stream, page.header.seq, other, bare(page.envelope))
    return Accepted(problem=f"STREAM-1: {page.header.author} signed two pages {page.header.seq}")


def record_fork(peer: Context, stream: StreamState, seq: int, one: bytes, other: bytes) -> None:
    """Keep two pages without their items that prove a fork; RuleError PAGE-9 where they do not."""
    network = canonical.decode(one)["signed"]["network"]  # of another cluster it may be another
    proof = prove_double_use(one, other, network)
    peer.home.proofs.add(
        stream.author, "double-use", stream.key, proof.first + b"\n" + proof.second,
        peer.clock.wall_ms(),
    )  # fmt: skip
    peer.home.received.refuse(stream.n, seq, "STREAM-1")
    freeze(peer, stream, "STREAM-1", seq)


def freeze(peer: Context, stream: StreamState, rule: str, seq: int) -> None:
    """Take nothing more from a stream whose key was used twice, and tell a person."""
    peer.home.received.freeze(stream.n, rule)
    peer.home.concerns.open(
        f"frozen:{stream.author}:{stream.epoch}",
        "human",
        f"{rule}: {stream.author} used its key twice at page {seq}; nothing more is accepted from"
        " it",
        f"ask its owner to run `peer repair --as {peer.bare(stream.author)}`, or a steward to"
        f" retire the key of {stream.author}",
        peer.clock.wall_ms(),
    )
