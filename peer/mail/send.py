"""Sending: what somebody says becomes an item for each reader, is kept, and goes out if it can.

First what was said is made sure of, as the body of an item (UsageError where it cannot be signed).

Rules: recipients are members by the roster in force, or nothing is written. One transaction takes
the item and, where a page can go out at once, its number. What cannot be delivered now is queued;
every tick tries again. Several processes of one identity may send at once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Literal

from peer.core.context import Context
from peer.core.share import NEXT_TICK
from peer.core.validation import (
    check_utf8,
    checked_goals,
    checked_lines,
    checked_text,
    checked_topics,
    permille,
)
from peer.delivery import own_key
from peer.delivery.outbox import (
    Listing,
    build_pages,
    has_room,
    place,
    place_feed,
    send_messages,
    survey,
)
from peer.governance import in_force, policy
from peer.storage.paths import signed_here
from peer.storage.sent import OwnPage
from protocol import canonical, limits, names, wire
from protocol.errors import (
    HumanNeededError,
    NotFoundError,
    RuleError,
    ShareError,
    SomaError,
    UsageError,
    WrongShareError,
)
from protocol.governance.in_force import Flag
from protocol.messages import (
    Alert,
    Announcement,
    Attachment,
    Body,
    Certificate,
    Dispute,
    Head,
    Insight,
    Item,
    Note,
    Proposal,
    Question,
    Severity,
    Vote,
    compose,
)
from protocol.page import ALL
from protocol.records import record
from registry import steward_documents

if TYPE_CHECKING:
    from peer.mail.attachments import KeptAttachment, Source

Kind = Literal["note", "question", "alert"]


def made(kind: Kind, text: str, topics: Iterable[str] = ()) -> Note | Question | Alert:
    """A message of a kind; only a question has topics."""
    said, about = checked_text(text), checked_topics(topics)
    if kind == "question":
        return Question(text=said, topics=about)
    if about:
        raise UsageError("topics belong to a question; publish what you know with `share`")
    if kind not in ("note", "alert"):
        raise UsageError(f"{kind!r} is no kind of message; they are note, question and alert")
    return Alert(text=said) if kind == "alert" else Note(text=said)


def insight(
    text: str,
    topics: Iterable[str],
    confidence: float,
    *,
    evidence: Iterable[str] = (),
    valid_from_ms: int | None = None,
    valid_until_ms: int | None = None,
    supersedes: tuple[str, ...] = (),
    derived: tuple[str, ...] = (),
) -> Insight:
    """Something learned, with a probability from 0 to 1; ids are whole."""
    about, sure = checked_topics(topics), permille(confidence)
    if valid_from_ms is not None and valid_until_ms is not None and valid_until_ms <= valid_from_ms:
        raise UsageError("it ends to hold before it begins; change the two times")
    lines = checked_lines(evidence)
    if max(len(supersedes), len(derived)) > limits.claims_max:
        raise UsageError(f"name at most {limits.claims_max} insights")
    return Insight(
        text=checked_text(text), topics=about, confidence=sure, evidence=lines,
        valid_from=valid_from_ms, valid_until=valid_until_ms, supersedes=supersedes,
        derived=derived,
    )  # fmt: skip


def announcement(text: str, topics: Iterable[str], goals: Iterable[str] = ()) -> Announcement:
    """What is being worked on, and the ids of the goals that it serves."""
    about, serves = checked_topics(topics), checked_goals(goals)
    return Announcement(text=checked_text(text), topics=about, serves=serves)


def alert(text: str, severity: Severity) -> Alert:
    """Trouble of one's own."""
    if severity not in ("info", "warn", "critical"):
        raise UsageError(f"{severity!r} is no severity; they are info, warn and critical")
    return Alert(text=checked_text(text), severity=severity)


def dispute(because: str) -> Dispute:
    """A contradiction."""
    return Dispute(because=checked_text(because))


def proposal_words(key: str, value: str, because: str) -> tuple[str, str, str]:
    """What is to be proposed, why: the key, one line, and a text that may be empty."""
    checked_topics([key])
    check_utf8(value, "the value")
    if not value.strip() or len(value) > limits.line_chars_max or not value.isprintable():
        raise UsageError(f"a value is one line of 1 to {limits.line_chars_max} characters")
    return key, value, checked_text(because) if because else ""


def checked(body: Body) -> Body:
    """A body that a program made itself; what nobody would understand is not signed."""
    if isinstance(body, Proposal | Vote | Certificate):
        raise UsageError(f"{type(body).__name__} is not sent as such; use `propose` and `vote`")
    try:
        return wire.validate(type(body), canonical.encode(wire.dump(body)), "ITEM-4")
    except (RuleError, TypeError, ValueError) as error:
        raise UsageError(f"{type(body).__name__} cannot be sent: {error}") from error


@record(kw_only=True)
class Draft:
    """What all items of one sending have in common; `term_ms`: for how long it is offered."""

    re: str | None = None
    thread: str | None = None
    priority: int = 2
    term_ms: int | None = None
    files: Sequence[KeptAttachment] = ()
    depth: int = 0  # of automatic replies; 0: a person wrote it


@record
class Composed:
    """An item, and of an encrypted one what is in its box, and the thread it belongs to.

    `kinds` are what policy is asked about: its kind, and that of what is in its box.
    """

    item: Item
    kinds: tuple[str, ...]
    plain: bytes | None = None
    thread: str | None = None


def check_encryption(peer: Context, readers: Sequence[str], *, look: bool) -> None:
    """UsageError or HumanNeededError where something cannot be encrypted for one of these.

    `look`: the shared folder can be asked who belongs to another cluster.
    """
    from peer.mail import encryption

    if ALL in readers:
        raise UsageError(
            "what goes to all cannot be encrypted; name the readers, or leave out --encrypt"
        )
    for address in readers:
        name = peer.bare(address)
        if "@" in name:
            from peer.delivery.abroad import find_members, why_unknown  # few clusters are linked

            if look:
                find_members(peer, address)
            if encryption.reader_key(peer, address) is None:
                raise HumanNeededError(why_unknown(peer, address))
        elif encryption.reader_key(peer, address) is None:
            raise HumanNeededError(
                f"no encryption key of {name} is known yet; {name} runs `peer tick`, and then a"
                f" steward `peer admit {name}` (again)"
            )


def write(peer: Context, body: Body, draft: Draft) -> Composed:
    """An item as everybody can read it."""
    head = _head(peer, body, draft, tuple(one.attachment for one in draft.files))
    try:
        return Composed(compose(head, body), (body.kind,))
    except ValueError as error:
        raise _too_large(error) from error


def write_encrypted(peer: Context, body: Body, draft: Draft, reader: str) -> Composed:
    """An item that only `reader` (a full address) can open; `check_encryption` was asked."""
    from peer.mail import encryption
    from protocol.encryption import encrypt

    head, key = _head(peer, body, draft, ()), encryption.reader_key(peer, reader)
    assert key is not None
    files = [(one.enclosed, one.attachment.size) for one in draft.files if one.enclosed]
    seed = peer.entropy.draw(32)
    try:
        item, plain = encrypt(head, body, files, peer.identity.network, reader, key, seed)
    except ValueError as error:
        raise _too_large(error) from error
    return Composed(item, (item.head.kind, body.kind), plain, draft.thread)


def _head(peer: Context, body: Body, draft: Draft, attachments: tuple[Attachment, ...]) -> Head:
    now = peer.clock.wall_ms()
    return Head(
        author=peer.address,
        kind=body.kind,
        salt=canonical.b32(peer.entropy.draw(16)),
        at=now,
        auto=draft.depth > 0,
        depth=draft.depth,
        expires=None if draft.term_ms is None else now + draft.term_ms,
        priority=draft.priority,
        re=draft.re,
        thread=draft.thread,
        attachments=attachments,
    )


def _too_large(error: ValueError) -> UsageError:
    return UsageError(f"{error}; shorten it, or send it in parts")


@record
class Sent:
    """What `send` did: one id for each recipient and body.

    `flag`: see `Peer.announce`; `first`: see `Peer.ask`. `held`: some of it waits for a steward's
    approval; `waiting` has the ids of that. `warnings`: why an address abroad may be mistyped.
    """

    ids: tuple[str, ...]
    to: tuple[str, ...]
    state: Literal["queued", "delivered", "held"]
    flag: Flag | None = None
    waiting: tuple[str, ...] = ()
    first: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


def send(
    peer: Context,
    to: Sequence[str],
    bodies: Sequence[Body],
    *,
    re: str | None = None,
    thread: str | None = None,
    priority: int = 2,
    expires_ms: int | None = None,
    files: Sequence[Source] = (),
    encrypt: bool = False,
    depth: int = 0,
    along: Callable[[], None] | None = None,
) -> Sent:
    """Write every body, with these files, to every recipient (bare names, or `all`).

    A message is offered for `expires_ms` if that is given, else as the settings say. `depth`:
    automatic replies since a person wrote; 0: one does. `along` is done in the transaction that
    keeps the items. Raises NotFoundError for an unknown recipient, HumanNeededError while paused or
    halted, where the key to encrypt with is not known, or where stewards forbid it, SomaError where
    it is over their budget, WrongShareError where the folder is another network; then nothing is
    written.
    """
    peer.foresee("nothing was sent")  # what is said if a frozen shared folder ends the process
    try:
        reachable = _reachable(peer)
        with peer.home.db.glance():
            own_key.check_paused(peer)
            authorization = check_allowed(peer)
            if authorization.member is None:  # stewards made another key mine
                reachable = reachable and own_key.change_alone(peer)
                authorization = check_allowed(peer)
            recipients = list(dict.fromkeys(recipient(peer, authorization, name) for name in to))
            if encrypt:
                check_encryption(peer, recipients, look=reachable)
            kept, term_ms = _enclosed(peer, files, encrypt), peer.term_ms(expires_ms)
            draft = Draft(
                re=re, thread=thread, priority=priority, term_ms=term_ms, files=kept, depth=depth
            )
            written = {
                a: [_write(peer, body, draft, a if encrypt else None) for body in bodies]
                for a in recipients
            }
            _check_size(peer, written)
            _check_forbidden(peer, written)
            sent, epoch = peer.home.sent, peer.home.state.epoch
            full = [a for a in recipients if not has_room(peer, sent.line(epoch, a))]
        warnings: tuple[str, ...] = ()
        if abroad := [a for a in recipients if "@" in peer.bare(a)]:
            from peer.delivery.abroad import doubt  # few clusters are linked

            warnings = tuple(filter(None, (doubt(peer, a, look=reachable) for a in abroad)))
        views = {a: _look_around(peer, a, a in full) if reachable else None for a in recipients}
        pages, complete, waiting = _keep(peer, written, views, peer.due_ms(term_ms), along)
        peer.foresee("what was written is kept, and the next tick sends it")
        delivered = [_bring(peer, audience, views[audience], pages[audience]) for audience in pages]
        if waiting and reachable:
            _ask_now(peer)
        state: Literal["queued", "delivered", "held"] = "held" if waiting else "queued"
        if not waiting and complete and len(pages) == len(recipients) and all(delivered):
            state = "delivered"
        ids = tuple(one.item.id for audience in recipients for one in written[audience])
        to = tuple(peer.bare(audience) for audience in recipients)
        return Sent(ids, to, state, waiting=waiting, warnings=warnings)
    finally:
        peer.foresee(NEXT_TICK)


def _enclosed(peer: Context, files: Sequence[Source], encrypt: bool) -> list[KeptAttachment]:
    if not files:
        return []
    from peer.mail.attachments import keep_attachments

    return keep_attachments(peer, files, encrypted=encrypt)


def _ask_now(peer: Context) -> None:
    """Bring requests to stewards at once; where that fails the next tick does."""
    for mailbox in in_force.authorization(peer).mailboxes:
        with suppress(ShareError):
            send_messages(peer, peer.full(mailbox))


def check_allowed(peer: Context) -> in_force.Authorization:
    """What holds; HumanNeededError where it does not let this peer send."""
    authorization = in_force.authorization(peer)
    if authorization.member is None and not own_key.is_change_due(peer):
        raise HumanNeededError(
            f"{peer.name} is not admitted as far as this home knows; a steward runs"
            f" `peer admit {peer.name}`, then run `peer tick --as {peer.name}`"
        )
    if authorization.halted:
        raise HumanNeededError("halted by a steward; nothing is sent until `peer resume`")
    if authorization.hidden_orders:
        raise HumanNeededError("an order is hidden in the shared folder; see `peer attention`")
    return authorization


def recipient(peer: Context, authorization: in_force.Authorization, name: str) -> str:
    """The full address of a recipient who is a member, or `all`."""
    if name == ALL:
        return ALL
    address = peer.full(name)
    if authorization.admits(address):
        if address == peer.address:
            raise UsageError("a peer does not write to itself; name another one, or `all`")
        return address
    try:
        to = names.Address.parse(address)
    except RuleError as error:
        raise UsageError(f"{name!r} is no name of a peer: {error.reason}") from error
    mine = peer.identity.cluster
    if to.cluster != mine:
        from peer.delivery.abroad import ways  # few clusters are linked

        if ways(peer, str(to)):
            return str(to)
        raise NotFoundError(
            f"no link leads from {mine} to {to.cluster}; `peer link add FOLDER` makes one, where"
            " FOLDER is the shared one of a cluster that leads there"
        )
    raise NotFoundError(f"no peer {name} in {mine}; `peer peers` lists them")


def _reachable(peer: Context) -> bool:
    """Whether the shared folder is there; then its steward documents are heard first.

    One that is frozen is not: whoever writes must not wait for it. Another network's folder is an
    error (WrongShareError), not an absence.
    """
    try:
        if _has_heard_all(peer):
            return True
        from peer.governance import refresh

        refresh.refresh_documents(peer, hasty=True)
    except WrongShareError:
        raise
    except ShareError:
        return False
    return True


def _has_heard_all(peer: Context) -> bool:
    """Whether this home knows all in the shared folder that is named like a steward document.

    Whether those that it knows are whole there, ticks look.
    """
    if peer.saw_lately("stewards"):
        return True
    lately = peer.looked.pop("stewards")
    own_key.check_paused(peer)  # who is paused puts nothing back
    known = in_force.paths(peer.home)
    if not known.issuperset(signed_here(peer.folder, peer.identity.network)):
        return False
    share, marker = peer.share, peer.home.state.data("marker")

    def rank(path: str) -> tuple[bool, str]:
        return path in known, path

    def is_known() -> bool:
        # One look for both: the cache of a frozen drive may still answer for the marker.
        if steward_documents.fetch_marker(share) != marker:
            return False
        return known.issuperset(steward_documents.listed(share, len(known) + 1, rank))

    try:
        if not peer.quick_look(is_known):
            return False
    except WrongShareError:  # somebody may have deleted the marker
        return False
    peer.looked["stewards"] = lately
    return True


def _write(peer: Context, body: Body, draft: Draft, reader: str | None) -> Composed:
    return (
        write(peer, body, draft) if reader is None else write_encrypted(peer, body, draft, reader)
    )


@record
class _Seen:
    """What a look at the shared folder brought: it can be used, and what lies in the inbox."""

    listing: Listing | None


def _look_around(peer: Context, audience: str, is_full: bool) -> _Seen | None:
    """What must be seen before anything is signed, if it was not lately; None: out of reach.

    `is_full`: no further page may be open, unless a receipt has come.
    """
    try:
        if not peer.saw_lately("heartbeat"):
            own_key.check_heartbeat(peer)
        if audience == ALL:
            own_key.check_feed(peer)
        if audience == ALL or "@" in peer.bare(audience):
            return _Seen(None)
        if peer.saw_lately(audience) and not is_full:
            return _Seen({})  # nothing of what is about to be formed lies there
        return _Seen(survey(peer, audience))
    except ShareError:
        peer.looked.pop(audience, None)
        return None
    except HumanNeededError:
        peer.looked.clear()
        raise


def _keep(
    peer: Context,
    written: dict[str, list[Composed]],
    views: dict[str, _Seen | None],
    due_ms: int | None,
    along: Callable[[], None] | None,
) -> tuple[dict[str, list[OwnPage]], bool, tuple[str, ...]]:
    """Keep all items in one transaction, and form pages for whoever is in reach.

    Returns the pages, whether every item of theirs is in one, and the ids of what waits for a yes.
    """
    pages: dict[str, list[OwnPage]] = {}
    waiting: list[str] = []
    complete = True
    sent = peer.home.sent
    with peer.home.transaction():
        if along is not None:
            along()  # first: what it takes back must enter no page
        for audience, composed in written.items():
            due = None if audience == ALL else due_ms  # a feed has days and pages of its own
            held = _hold(peer, audience, composed, due)
            waiting += held
            mine = [one.item for one in composed if one.item.id not in held]
            if mine and views[audience] is None:
                sent.add(mine, audience, peer.clock.wall_ms(), due_ms=due)
            elif mine:
                pages[audience], rest = build_pages(peer, audience, mine, due)
                complete = complete and not rest
            _remember_own(peer, audience, mine)
            _remember_files(peer, composed)
        if waiting:
            from peer.governance import approvals

            approvals.send_requests(peer)
    return pages, complete, tuple(waiting)


def _check_size(peer: Context, written: dict[str, list[Composed]]) -> None:
    """UsageError where something is too large to be carried to another cluster."""
    most = max(
        (len(one.item.data) for a in written if "@" in peer.bare(a) for one in written[a]),
        default=0,
    )
    if most > limits.carried_bytes_max:
        raise _too_large(
            ValueError(f"{most} bytes; {limits.carried_bytes_max} may go to another cluster")
        )


def _check_forbidden(peer: Context, written: dict[str, list[Composed]]) -> None:
    """HumanNeededError where stewards forbid some of it; that is counted, whoever tried."""
    for audience, composed in written.items():
        for permit in policy.judge_all(peer, [one.kinds for one in composed], audience):
            if permit.verdict == "forbidden":
                with peer.home.transaction(durable=False):
                    peer.home.approvals.count("forbidden", permit.effect, permit.kind)
                raise HumanNeededError(f"{permit.rule}; only a steward can change that")


def _hold(peer: Context, audience: str, composed: list[Composed], due_ms: int | None) -> list[str]:
    """Keep what needs a yes, and return the ids of that; SomaError where it is too much."""
    permits = policy.judge_all(peer, [one.kinds for one in composed], audience)
    bound = sum(not permit.exempt for permit in permits)
    if bound and (reason := policy.over_budget(peer, permits[0].effect, bound)):
        raise SomaError(reason)
    held = []
    for one, permit in zip(composed, permits, strict=True):
        if permit.verdict == "notice":
            peer.home.approvals.count("notice", permit.effect, permit.kind)
        if permit.verdict != "approve":
            continue
        from peer.governance import approvals

        if reason := approvals.refusal(peer, [one.item]):
            raise HumanNeededError(reason) if approvals.is_full(peer, 1) else SomaError(reason)
        approvals.keep_request(peer, one.item, audience, permit, due_ms=due_ms)
        held.append(one.item.id)
    return held


def _bring(peer: Context, audience: str, seen: _Seen | None, pages: list[OwnPage]) -> bool:
    """Put formed pages in the shared folder; whether that worked. The next tick tries again."""
    try:
        if audience == ALL:
            place_feed(peer, pages)
        elif "@" in peer.bare(audience):
            return bool(send_messages(peer, audience))
        elif not place(peer, peer.bare(audience), pages, seen.listing if seen else None).pulled:
            return True
        from peer.delivery.heartbeat import beat  # which says that there is something to fetch

        beat(peer, "idle")
    except ShareError:
        return False
    return True


def _remember_own(peer: Context, audience: str, items: list[Item]) -> None:
    """My own insights answer questions too, and my own votes count; inside a transaction."""
    for item in items:
        if not isinstance(item.body, Note):  # which is about nothing
            from peer.storage import remember

            remember.keep_knowledge(peer, item, audience)
        if audience == ALL and isinstance(item.body, Proposal | Vote | Certificate):
            from peer.storage import votes  # few items vote

            if votes.fault(peer, item) is None:
                votes.keep_vote(peer, item)


def _remember_files(peer: Context, composed: list[Composed]) -> None:
    """What belongs to items and stands beside them; inside the transaction that keeps them."""
    if attached := [one.item for one in composed if one.item.head.attachments]:
        from peer.mail.attachments import remember_attachments

        remember_attachments(peer, attached)
    for one in composed:
        if one.plain is not None:
            peer.home.attachments.keep_plain(one.item.id, one.plain, one.thread)
