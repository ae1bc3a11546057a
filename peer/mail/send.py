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
from peer.core.shared_folder import DEFAULT_STALL_HINT
from peer.core.validation import (
    check_utf8,
    to_permille,
    validate_evidence,
    validate_goal_ids,
    validate_text,
    validate_topics,
)
from peer.delivery import key_state
from peer.delivery.send import (
    InboxListing,
    build_pages,
    has_window_space,
    send_messages,
    sync_recipient_state,
    write_feed_pages,
    write_pages,
)
from peer.governance import authorization as governance_authorization
from peer.governance import policy
from peer.storage.paths import find_local_steward_documents
from peer.storage.sent import SentPage
from soma_protocol import canonical, limits, names, wire
from soma_protocol.errors import (
    HumanNeededError,
    NotFoundError,
    RuleError,
    ShareError,
    SomaError,
    UsageError,
    WrongShareError,
)
from soma_protocol.governance.effective import GoalWarning
from soma_protocol.messages import (
    Alert,
    Announcement,
    Attachment,
    Body,
    Certificate,
    Dispute,
    Insight,
    Item,
    ItemHead,
    Note,
    Proposal,
    Question,
    Severity,
    Vote,
    build_item,
)
from soma_protocol.page import ALL
from soma_protocol.records import record
from soma_registry import steward_documents

if TYPE_CHECKING:
    from peer.mail.attachments import AttachmentSource, StoredAttachment

Kind = Literal["note", "question", "alert"]


def build_message_body(
    kind: Kind, text: str, topics: Iterable[str] = ()
) -> Note | Question | Alert:
    """A message of a kind; only a question has topics."""
    said = validate_text(text)
    about = validate_topics(topics)
    if kind == "question":
        return Question(text=said, topics=about)
    if about:
        raise UsageError("topics belong to a question; publish what you know with `share`")
    if kind not in ("note", "alert"):
        raise UsageError(f"{kind!r} is no kind of message; they are note, question and alert")
    return Alert(text=said) if kind == "alert" else Note(text=said)


def build_insight(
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
    about = validate_topics(topics)
    sure = to_permille(confidence)
    if valid_from_ms is not None and valid_until_ms is not None and valid_until_ms <= valid_from_ms:
        raise UsageError("it ends to hold before it begins; change the two times")
    lines = validate_evidence(evidence)
    if max(len(supersedes), len(derived)) > limits.claims_max:
        raise UsageError(f"name at most {limits.claims_max} insights")
    return Insight(
        text=validate_text(text),
        topics=about,
        confidence=sure,
        evidence=lines,
        valid_from=valid_from_ms,
        valid_until=valid_until_ms,
        supersedes=supersedes,
        derived=derived,
    )


def build_announcement(text: str, topics: Iterable[str], goals: Iterable[str] = ()) -> Announcement:
    """What is being worked on, and the ids of the goals that it serves."""
    about = validate_topics(topics)
    serves = validate_goal_ids(goals)
    return Announcement(text=validate_text(text), topics=about, serves=serves)


def build_alert(text: str, severity: Severity) -> Alert:
    """Trouble of one's own."""
    if severity not in ("info", "warn", "critical"):
        raise UsageError(f"{severity!r} is no severity; they are info, warn and critical")
    return Alert(text=validate_text(text), severity=severity)


def build_dispute(reason: str) -> Dispute:
    """A contradiction."""
    return Dispute(because=validate_text(reason))


def validate_proposal(key: str, value: str, reason: str) -> tuple[str, str, str]:
    """What is to be proposed, why: the key, one line, and a text that may be empty."""
    validate_topics([key])
    check_utf8(value, "the value")
    if not value.strip() or len(value) > limits.line_chars_max or not value.isprintable():
        raise UsageError(f"a value is one line of 1 to {limits.line_chars_max} characters")
    return key, value, validate_text(reason) if reason else ""


def validate_body(body: Body) -> Body:
    """A body that a program made itself; what nobody would understand is not signed."""
    if isinstance(body, Proposal | Vote | Certificate):
        raise UsageError(f"{type(body).__name__} is not sent as such; use `propose` and `vote`")
    try:
        return wire.validate(type(body), canonical.encode(wire.dump(body)), "ITEM-4")
    except (RuleError, TypeError, ValueError) as error:
        raise UsageError(f"{type(body).__name__} cannot be sent: {error}") from error


@record(kw_only=True)
class ItemOptions:
    """What all items of one sending have in common; `term_ms`: for how long it is offered."""

    re: str | None = None
    thread: str | None = None
    priority: int = 2
    ttl_ms: int | None = None
    files: Sequence[StoredAttachment] = ()
    depth: int = 0  # of automatic replies; 0: a person wrote it


@record
class ComposedItem:
    """An item, and of an encrypted one what is in its box, and the thread it belongs to.

    `kinds` are what policy is asked about: its kind, and that of what is in its box.
    """

    item: Item
    kinds: tuple[str, ...]
    plaintext: bytes | None = None
    thread: str | None = None


def check_encryption(peer: Context, recipients: Sequence[str], *, folder_reachable: bool) -> None:
    """UsageError or HumanNeededError where something cannot be encrypted for one of these.

    `look`: the shared folder can be asked who belongs to another cluster.
    """
    from peer.mail import encryption

    if ALL in recipients:
        raise UsageError(
            "what goes to all cannot be encrypted; name the readers, or leave out --encrypt"
        )
    for address in recipients:
        name = peer.short_name(address)
        if "@" in name:
            from peer.delivery.cross_cluster import (
                describe_missing_encryption_key,  # few clusters are linked
                refresh_remote_roster,
            )

            if folder_reachable:
                refresh_remote_roster(peer, address)
            if encryption.find_encryption_key(peer, address) is None:
                raise HumanNeededError(describe_missing_encryption_key(peer, address))
        elif encryption.find_encryption_key(peer, address) is None:
            raise HumanNeededError(
                f"no encryption key of {name} is known yet; {name} runs `peer tick`, and then a"
                f" steward `peer admit {name}` (again)"
            )


def compose_item(peer: Context, body: Body, options: ItemOptions) -> ComposedItem:
    """An item as everybody can read it."""
    head = _build_head(peer, body, options, tuple(one.attachment for one in options.files))
    try:
        return ComposedItem(build_item(head, body), (body.kind,))
    except ValueError as error:
        raise _make_size_error(error) from error


def compose_encrypted_item(
    peer: Context, body: Body, options: ItemOptions, recipient: str
) -> ComposedItem:
    """An item that only `reader` (a full address) can open; `check_encryption` was asked."""
    from peer.mail import encryption
    from soma_protocol.encryption import encrypt_item

    head = _build_head(peer, body, options, ())
    key = encryption.find_encryption_key(peer, recipient)
    assert key is not None
    files = [(one.enclosed, one.attachment.size) for one in options.files if one.enclosed]
    seed = peer.entropy.random_bytes(32)
    try:
        item, plain = encrypt_item(head, body, files, peer.identity.network, recipient, key, seed)
    except ValueError as error:
        raise _make_size_error(error) from error
    return ComposedItem(item, (item.head.kind, body.kind), plain, options.thread)


def _build_head(
    peer: Context, body: Body, options: ItemOptions, attachments: tuple[Attachment, ...]
) -> ItemHead:
    now = peer.clock.wall_ms()
    return ItemHead(
        author=peer.address,
        kind=body.kind,
        salt=canonical.encode_base32(peer.entropy.random_bytes(16)),
        at=now,
        auto=options.depth > 0,
        depth=options.depth,
        expires=None if options.ttl_ms is None else now + options.ttl_ms,
        priority=options.priority,
        re=options.re,
        thread=options.thread,
        attachments=attachments,
    )


def _make_size_error(error: ValueError) -> UsageError:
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
    flag: GoalWarning | None = None
    waiting: tuple[str, ...] = ()
    first: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


def send_items(
    peer: Context,
    to: Sequence[str],
    bodies: Sequence[Body],
    *,
    re: str | None = None,
    thread: str | None = None,
    priority: int = 2,
    expires_ms: int | None = None,
    files: Sequence[AttachmentSource] = (),
    encrypt: bool = False,
    depth: int = 0,
    in_transaction: Callable[[], None] | None = None,
) -> Sent:
    """Write every body, with these files, to every recipient (bare names, or `all`).

    A message is offered for `expires_ms` if that is given, else as the settings say. `depth`:
    automatic replies since a person wrote; 0: one does. `along` is done in the transaction that
    keeps the items. Raises NotFoundError for an unknown recipient, HumanNeededError while paused or
    halted, where the key to encrypt with is not known, or where stewards forbid it, SomaError where
    it is over their budget, WrongShareError where the folder is another network; then nothing is
    written.
    """
    peer.set_stall_hint(
        "nothing was sent"
    )  # what is said if a frozen shared folder ends the process
    try:
        reachable = _refresh_if_reachable(peer)
        with peer.home.db.pin_data_version():
            key_state.require_not_paused(peer)
            authorization = check_may_send(peer)
            if authorization.member is None:  # stewards made another key mine
                reachable = reachable and key_state.try_rotate_key(peer)
                authorization = check_may_send(peer)
            recipients = list(
                dict.fromkeys(resolve_recipient(peer, authorization, name) for name in to)
            )
            if encrypt:
                check_encryption(peer, recipients, folder_reachable=reachable)
            kept = _store_files(peer, files, encrypt)
            term_ms = peer.resolve_ttl_ms(expires_ms)
            draft = ItemOptions(
                re=re, thread=thread, priority=priority, ttl_ms=term_ms, files=kept, depth=depth
            )
            written = {
                a: [_compose_for(peer, body, draft, a if encrypt else None) for body in bodies]
                for a in recipients
            }
            _check_cross_cluster_size(peer, written)
            _check_forbidden(peer, written)
            sent = peer.home.sent
            epoch = peer.home.state.epoch
            full = [a for a in recipients if not has_window_space(peer, sent.get_stream(epoch, a))]
        warnings: tuple[str, ...] = ()
        if abroad := [a for a in recipients if "@" in peer.short_name(a)]:
            from peer.delivery.cross_cluster import (
                describe_unknown_address,  # few clusters are linked
            )

            warnings = tuple(
                filter(None, (describe_unknown_address(peer, a, refresh=reachable) for a in abroad))
            )
        views = {
            a: _scan_before_signing(peer, a, a in full) if reachable else None for a in recipients
        }
        pages, complete, waiting = _store_items(
            peer, written, views, peer.expiry_age_ms(term_ms), in_transaction
        )
        peer.set_stall_hint("what was written is kept, and the next tick sends it")
        delivered = [
            _write_pages(peer, audience, views[audience], pages[audience]) for audience in pages
        ]
        if waiting and reachable:
            _flush_approval_requests(peer)
        state: Literal["queued", "delivered", "held"] = "held" if waiting else "queued"
        if not waiting and complete and len(pages) == len(recipients) and all(delivered):
            state = "delivered"
        ids = tuple(one.item.id for audience in recipients for one in written[audience])
        to = tuple(peer.short_name(audience) for audience in recipients)
        return Sent(ids, to, state, waiting=waiting, warnings=warnings)
    finally:
        peer.set_stall_hint(DEFAULT_STALL_HINT)


def _store_files(
    peer: Context, files: Sequence[AttachmentSource], encrypt: bool
) -> list[StoredAttachment]:
    if not files:
        return []
    from peer.mail.attachments import store_attachments

    return store_attachments(peer, files, encrypted=encrypt)


def _flush_approval_requests(peer: Context) -> None:
    """Bring requests to stewards at once; where that fails the next tick does."""
    for mailbox in governance_authorization.get_authorization(peer).mailboxes:
        with suppress(ShareError):
            send_messages(peer, peer.full_address(mailbox))


def check_may_send(peer: Context) -> governance_authorization.Authorization:
    """What holds; HumanNeededError where it does not let this peer send."""
    authorization = governance_authorization.get_authorization(peer)
    if authorization.member is None and not key_state.is_rotation_due(peer):
        raise HumanNeededError(
            f"{peer.name} is not admitted as far as this home knows; a steward runs"
            f" `peer admit {peer.name}`, then run `peer tick --as {peer.name}`"
        )
    if authorization.halted:
        raise HumanNeededError("halted by a steward; nothing is sent until `peer resume`")
    if authorization.withheld_orders:
        raise HumanNeededError("an order is hidden in the shared folder; see `peer attention`")
    return authorization


def resolve_recipient(
    peer: Context, authorization: governance_authorization.Authorization, name: str
) -> str:
    """The full address of a recipient who is a member, or `all`."""
    if name == ALL:
        return ALL
    address = peer.full_address(name)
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
        from peer.delivery.cross_cluster import rank_bridges  # few clusters are linked

        if rank_bridges(peer, str(to)):
            return str(to)
        raise NotFoundError(
            f"no link leads from {mine} to {to.cluster}; `peer link add FOLDER` makes one, where"
            " FOLDER is the shared one of a cluster that leads there"
        )
    raise NotFoundError(f"no peer {name} in {mine}; `peer peers` lists them")


def _refresh_if_reachable(peer: Context) -> bool:
    """Whether the shared folder is there; then its steward documents are heard first.

    One that is frozen is not: whoever writes must not wait for it. Another network's folder is an
    error (WrongShareError), not an absence.
    """
    try:
        if _are_documents_current(peer):
            return True
        from peer.governance import refresh

        refresh.refresh_documents(peer, fail_fast=True)
    except WrongShareError:
        raise
    except ShareError:
        return False
    return True


def _are_documents_current(peer: Context) -> bool:
    """Whether this home knows all in the shared folder that is named like a steward document.

    Whether those that it knows are whole there, ticks look.
    """
    if peer.should_skip_poll("stewards"):
        return True
    lately = peer.last_polled_ms.pop("stewards")
    key_state.require_not_paused(peer)  # who is paused puts nothing back
    known = governance_authorization.get_known_paths(peer.home)
    if not known.issuperset(find_local_steward_documents(peer.folder, peer.identity.network)):
        return False
    share = peer.share
    marker = peer.home.state.get_bytes("marker")

    def rank(path: str) -> tuple[bool, str]:
        return path in known, path

    def is_known() -> bool:
        # One look for both: the cache of a frozen drive may still answer for the marker.
        if steward_documents.fetch_marker(share) != marker:
            return False
        return known.issuperset(steward_documents.list_document_paths(share, len(known) + 1, rank))

    try:
        if not peer.call_with_timeout(is_known):
            return False
    except WrongShareError:  # somebody may have deleted the marker
        return False
    peer.last_polled_ms["stewards"] = lately
    return True


def _compose_for(
    peer: Context, body: Body, options: ItemOptions, encrypt_for: str | None
) -> ComposedItem:
    return (
        compose_item(peer, body, options)
        if encrypt_for is None
        else compose_encrypted_item(peer, body, options, encrypt_for)
    )


@record
class _FolderScan:
    """What a look at the shared folder brought: it can be used, and what lies in the inbox."""

    listing: InboxListing | None


def _scan_before_signing(peer: Context, audience: str, is_full: bool) -> _FolderScan | None:
    """What must be seen before anything is signed, if it was not lately; None: out of reach.

    `is_full`: no further page may be open, unless a receipt has come.
    """
    try:
        if not peer.should_skip_poll("heartbeat"):
            key_state.detect_clone_in_heartbeat(peer)
        if audience == ALL:
            key_state.detect_clone_in_feed(peer)
        if audience == ALL or "@" in peer.short_name(audience):
            return _FolderScan(None)
        if peer.should_skip_poll(audience) and not is_full:
            return _FolderScan({})  # nothing of what is about to be formed lies there
        return _FolderScan(sync_recipient_state(peer, audience))
    except ShareError:
        peer.last_polled_ms.pop(audience, None)
        return None
    except HumanNeededError:
        peer.last_polled_ms.clear()
        raise


def _store_items(
    peer: Context,
    composed_by_audience: dict[str, list[ComposedItem]],
    scans: dict[str, _FolderScan | None],
    due_ms: int | None,
    in_transaction: Callable[[], None] | None,
) -> tuple[dict[str, list[SentPage]], bool, tuple[str, ...]]:
    """Keep all items in one transaction, and form pages for whoever is in reach.

    Returns the pages, whether every item of theirs is in one, and the ids of what waits for a yes.
    """
    pages: dict[str, list[SentPage]] = {}
    waiting: list[str] = []
    complete = True
    sent = peer.home.sent
    with peer.home.transaction():
        if in_transaction is not None:
            in_transaction()  # first: what it takes back must enter no page
        for audience, composed in composed_by_audience.items():
            due = None if audience == ALL else due_ms  # a feed has days and pages of its own
            held = _hold_for_approval(peer, audience, composed, due)
            waiting += held
            mine = [one.item for one in composed if one.item.id not in held]
            if mine and scans[audience] is None:
                sent.add(mine, audience, peer.clock.wall_ms(), due_ms=due)
            elif mine:
                pages[audience], rest = build_pages(peer, audience, mine, due)
                complete = complete and not rest
            _index_own_items(peer, audience, mine)
            _register_files(peer, composed)
        if waiting:
            from peer.governance import approval_requests

            approval_requests.send_approval_requests(peer)
    return pages, complete, tuple(waiting)


def _check_cross_cluster_size(
    peer: Context, composed_by_audience: dict[str, list[ComposedItem]]
) -> None:
    """UsageError where something is too large to be carried to another cluster."""
    most = max(
        (
            len(one.item.data)
            for a in composed_by_audience
            if "@" in peer.short_name(a)
            for one in composed_by_audience[a]
        ),
        default=0,
    )
    if most > limits.carried_bytes_max:
        raise _make_size_error(
            ValueError(f"{most} bytes; {limits.carried_bytes_max} may go to another cluster")
        )


def _check_forbidden(peer: Context, composed_by_audience: dict[str, list[ComposedItem]]) -> None:
    """HumanNeededError where stewards forbid some of it; that is counted, whoever tried."""
    for audience, composed in composed_by_audience.items():
        for permit in policy.evaluate_policy_batch(peer, [one.kinds for one in composed], audience):
            if permit.verdict == "forbidden":
                with peer.home.transaction(durable=False):
                    peer.home.approvals.count_action("forbidden", permit.effect, permit.kind)
                raise HumanNeededError(f"{permit.rule}; only a steward can change that")


def _hold_for_approval(
    peer: Context, audience: str, composed: list[ComposedItem], due_ms: int | None
) -> list[str]:
    """Keep what needs a yes, and return the ids of that; SomaError where it is too much."""
    permits = policy.evaluate_policy_batch(peer, [one.kinds for one in composed], audience)
    bound = sum(not permit.exempt for permit in permits)
    if bound and (reason := policy.find_exceeded_budget(peer, permits[0].effect, bound)):
        raise SomaError(reason)
    held = []
    for one, permit in zip(composed, permits, strict=True):
        if permit.verdict == "notice":
            peer.home.approvals.count_action("notice", permit.effect, permit.kind)
        if permit.verdict != "approve":
            continue
        from peer.governance import approval_requests

        if reason := approval_requests.find_refusal_reason(peer, [one.item]):
            raise (
                HumanNeededError(reason)
                if approval_requests.is_request_queue_full(peer, 1)
                else SomaError(reason)
            )
        approval_requests.hold_for_approval(peer, one.item, audience, permit, due_ms=due_ms)
        held.append(one.item.id)
    return held


def _write_pages(
    peer: Context, audience: str, scan: _FolderScan | None, pages: list[SentPage]
) -> bool:
    """Put formed pages in the shared folder; whether that worked. The next tick tries again."""
    try:
        if audience == ALL:
            write_feed_pages(peer, pages)
        elif "@" in peer.short_name(audience):
            return bool(send_messages(peer, audience))
        elif not write_pages(
            peer, peer.short_name(audience), pages, scan.listing if scan else None
        ).pulled:
            return True
        from peer.delivery.write_heartbeat import (
            publish_heartbeat,  # which says that there is something to fetch
        )

        publish_heartbeat(peer, "idle")
    except ShareError:
        return False
    return True


def _index_own_items(peer: Context, audience: str, items: list[Item]) -> None:
    """My own insights answer questions too, and my own votes count; inside a transaction."""
    for item in items:
        if not isinstance(item.body, Note):  # which is about nothing
            from peer.storage import ingest

            ingest.ingest_knowledge(peer, item, audience)
        if audience == ALL and isinstance(item.body, Proposal | Vote | Certificate):
            from peer.storage import votes  # few items vote

            if votes.find_vote_error(peer, item) is None:
                votes.store_vote(peer, item)


def _register_files(peer: Context, composed: list[ComposedItem]) -> None:
    """What belongs to items and stands beside them; inside the transaction that keeps them."""
    if attached := [one.item for one in composed if one.item.head.attachments]:
        from peer.mail.attachments import register_attachments

        register_attachments(peer, attached)
    for one in composed:
        if one.plaintext is not None:
            peer.home.attachments.save_plaintext(one.item.id, one.plaintext, one.thread)
