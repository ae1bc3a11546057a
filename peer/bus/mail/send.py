"""Validate, store and send the messages and publications that a user writes.

The `build_*` functions validate user input and return item bodies. `send_items` then composes one
item per recipient and body, stores them, and writes them to the shared folder if it is available.

Nothing is stored unless every recipient is in the effective roster. An item and, if it can be sent
at once, its page number are committed in one transaction. Items that cannot be delivered are
queued, and every tick retries them. Several processes of one identity may send concurrently.

A message to a session of the local peer is put straight into the home's inbox. It obeys halts, but
not the charter's rules, which govern the items that leave a home.

`peer send` must start quickly, so rarely used modules are imported inside functions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Literal

from peer.bus.delivery import key_state
from peer.bus.delivery.pending import send_messages
from peer.bus.delivery.send import (
    InboxListing,
    build_pages,
    has_window_space,
    may_skip_feed_scan,
    start_inbox_writes,
    sync_recipient_state,
    write_feed_pages,
    write_pages,
)
from peer.bus.mail.duplicates import begin_send, find_open_alert, get_delivery_state
from peer.bus.mail.exports import check_recipients, decide_export, describe_audience
from peer.bus.mail.hooks import MailHooks, SenderFields
from peer.bus.mail.reachability import refresh_if_reachable
from peer.bus.mail.recipients import (
    Recipient,
    check_remote_addresses,
    describe_unknown_sessions,
    find_parent,
    format_recipient,
    is_for_owner,
    is_own_address,
    refuse_bridges,
    require_encryption,
    resolve_recipients,
)
from peer.bus.mail.sender import describe_sender
from peer.home.agent_facts import Guard, is_unconfined_agent
from peer.home.extension_points import list_hooks
from peer.home.item_kinds import find_refusal
from peer.home.local_peer import LocalPeer
from peer.home.processes.wakeups import wake_listeners
from peer.home.secrets import SecretDetector
from peer.home.shared_folder import DEFAULT_STALL_HINT
from peer.home.storage import state_keys
from peer.home.storage.mail.sent import SentPage
from peer.home.text import JsonModel
from peer.home.validation import (
    validate_text,
    validate_topics,
)
from peer.trust.governance import charter_rules
from peer.trust.governance.authorization import Authorization, get_authorization
from peer.trust.governance.pool_rights import check_pool_mail
from peer.trust.governance.secret_screening import KnownSecretDetector, screen_bodies
from peer.trust.outlets import hash_private_data
from peer.trust.policy import load_rights, show
from soma_protocol import canonical, limits, wire
from soma_protocol.errors import (
    HumanNeededError,
    RuleError,
    ShareError,
    SomaError,
    UsageError,
)
from soma_protocol.messages import (
    RESTRICTED_KINDS,
    ActionList,
    Alert,
    Answer,
    Attachment,
    Body,
    Insight,
    Item,
    ItemHead,
    Note,
    Question,
    Restriction,
    Severity,
    build_item,
)
from soma_protocol.page import ALL
from soma_protocol.records import record, replace
from soma_registry import layout
from soma_registry.batch import get_batching
from soma_registry.drive.access import get_drive, share_reads

if TYPE_CHECKING:
    from peer.bus.mail.assignments import Terms
    from peer.bus.mail.attachments import AttachmentSource
    from peer.home.turn_journal import SendAction

Kind = Literal["note", "question", "alert"]
_RecordIds = Callable[[Sequence[str]], None]
_MESSAGE_BODIES = (Note, Question, Answer, Alert)  # Only these can be exchanged by sessions.


def build_message_body(
    kind: Kind, text: str, topics: Iterable[str] = ()
) -> Note | Question | Alert:
    """Validate user input and build the body of a note, question or alert.

    Args:
        kind: The kind of message.
        text: The message text.
        topics: Topics, which only a question may have.

    Raises:
        UsageError: The kind, text or topics are invalid.
    """
    valid_text = validate_text(text)
    valid_topics = validate_topics(topics)
    if kind == "question":
        return Question(text=valid_text, topics=valid_topics)
    if valid_topics:
        raise UsageError(
            "only questions can have topics; publish an insight with `peer knowledge add` instead"
        )
    if kind not in ("note", "alert"):
        raise UsageError(f"invalid message kind {kind!r}; choose from note, question, alert")
    return Alert(text=valid_text) if kind == "alert" else Note(text=valid_text)


def build_alert(text: str, severity: Severity) -> Alert:
    """Validate user input and build the body of an alert."""
    if severity not in ("info", "warn", "critical"):
        raise UsageError(f"invalid severity {severity!r}; choose from info, warn, critical")
    return Alert(text=validate_text(text), severity=severity)


def validate_body(body: Body) -> Body:
    """Check that a body built by an API caller is valid on the wire, and return it.

    Raises:
        UsageError: The body is invalid, or only its extension may send it.
    """
    try:
        valid = wire.validate(type(body), canonical.encode(wire.dump(body)), "ITEM-4")
    except (RuleError, TypeError, ValueError) as error:
        raise UsageError(f"{type(body).__name__} cannot be sent: {error}") from error
    if refusal := find_refusal("send", body.kind):
        raise UsageError(f"a {type(body).__name__} {refusal}")
    return valid


@record(kw_only=True)
class ItemOptions:
    """The header values that all items of one `send_items` call share.

    Attributes:
        re: The id of the item that they reply to.
        priority: From 0 (most urgent) to 4.
        depth: The number of automatic replies since a user wrote; 0 if a user is writing.
        to_session: The recipient's session that should receive them.
        to_person: The invited person for whom they are meant.
        sender: The sending session, its repository and its wake depth.
        restriction: Their readers, if they are published for fewer than all members.
        is_interim: Whether their author is still working on the request that they reply to.
        is_in_doubt: Whether their author may have sent them before, and lost the record.
        actions: The calls that an agent's host reports with them.
    """

    re: str | None = None
    thread: str | None = None
    priority: int = 2
    files: tuple[Attachment, ...] = ()
    depth: int = 0
    to_session: str | None = None
    to_person: str | None = None
    sender: SenderFields = SenderFields()
    restriction: Restriction | None = None
    is_interim: bool = False
    is_in_doubt: bool = False
    actions: ActionList | None = None


def compose_item(peer: LocalPeer, body: Body, options: ItemOptions) -> Item:
    """Build an outgoing item.

    Args:
        peer: The author.
        body: The item's body.
        options: Its header values and attachments.

    Raises:
        UsageError: The item is too large, or `decide_export` refuses it.
    """
    if isinstance(body, Insight) and peer.home.state.has(state_keys.HAS_LINKED_INPUT):
        body = replace(body, has_linked_input=True)
    head = _build_head(peer, body, options)
    try:
        return build_item(head, body)
    except ValueError as error:
        raise _make_size_error(error) from error


def _build_head(peer: LocalPeer, body: Body, options: ItemOptions) -> ItemHead:
    now_ms = peer.clock.wall_ms()
    return ItemHead(
        author=peer.address,
        kind=body.kind,
        salt=canonical.encode_base32(peer.entropy.random_bytes(16)),
        at=now_ms,
        auto=options.depth > 0,
        depth=options.depth,
        priority=options.priority,
        re=options.re,
        thread=options.thread,
        attachments=options.files,
        to_session=options.to_session,
        restriction=options.restriction,
        is_interim=options.is_interim or None,
        is_in_doubt=options.is_in_doubt or None,
        is_unconfined=is_unconfined_agent(peer.home) or None,
        private_data=hash_private_data(peer.home, load_rights(peer.home, Guard.PRIVATE_DATA)),
        is_exported=decide_export(peer, body, options.re) or None,
        actions=options.actions,
        to_person=options.to_person,
        **options.sender._asdict(),
    )


def _make_size_error(error: ValueError) -> UsageError:
    return UsageError(f"{error}; shorten the message, or send it in parts")


@record
class InsightMatch(JsonModel):
    """An insight that resembles a question, and need not answer it.

    Attributes:
        id: The insight's id.
        text: Its untrusted text, followed by its author, certainty and date.
    """

    id: str
    text: str


@record
class Sent:
    """The result of sending or publishing items.

    Attributes:
        ids: One item id for each recipient and body.
        to: The recipients' short names.
        state: `delivered` to the shared folder, `queued` for the next tick, or `held` if any item
            awaits a steward's approval.
        waiting: The ids of the items that await approval.
        preferred_peers: The peers that a question was addressed to first; see `Peer.ask`.
        matches: The insights in the asker's home that resemble a question.
        warnings: Hints that a session, or an address in another cluster, may be mistyped.
        addresses: The entries of `to`, each followed by `/SESSION` if it names a session.
        repository: The repository to which an insight applies, or None for all; see `Peer.share`.
        squad: The squad to which an insight applies, or None for all peers.
        retracted: The ids of the insights that were retracted too, because their replacement may
            not follow them to other clusters.
        error: The shared folder's error that left the items queued, if there was one.
        readers: For a restricted item, a clause that says who can read it.
        audience: For an agent's publication, a phrase that names the clusters that can read it.
        is_duplicate: Whether nothing was sent, because the same items exist. An earlier turn has
            sent them for the same request, or they are an alert that is still open.
        reason: For a question that has no assignee yet, what it waits for.
    """

    ids: tuple[str, ...]
    to: tuple[str, ...]
    state: Literal["queued", "delivered", "held"]
    waiting: tuple[str, ...] = ()
    preferred_peers: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    matches: tuple[InsightMatch, ...] = ()
    repository: str | None = None
    squad: str | None = None
    retracted: tuple[str, ...] = ()
    error: str | None = None
    readers: str | None = None
    audience: str = ""
    is_duplicate: bool = False
    reason: str = ""


def send_items(
    peer: LocalPeer,
    to: Sequence[str],
    bodies: Sequence[Body],
    *,
    re: str | None = None,
    thread: str | None = None,
    priority: int | None = None,
    files: Sequence[AttachmentSource] = (),
    encrypt: bool = False,
    depth: int = 0,
    is_interim: bool | None = None,
    actions: ActionList | None = None,
    in_transaction: Callable[[], None] | None = None,
    record_ids: _RecordIds | None = None,
    terms: Terms | None = None,
    from_person: str = "",
) -> Sent:
    """Send each body to each recipient, or queue it if the shared folder is unavailable.

    If an exception is raised, no item is stored.

    Args:
        peer: The sender.
        to: Short names or full addresses, each with an optional `/SESSION`, or `all`.
        bodies: The item bodies.
        re: The id of the item that they reply to.
        thread: The id of their thread.
        priority: From 0 (most urgent) to 4. None is 2, but a turn's question has its request's.
        files: Attachments for every item.
        encrypt: Whether to insist on encryption for single recipients, which permits credentials.
        depth: The number of automatic replies since a user wrote; 0 if a user is writing.
        is_interim: Given only for the item that ends a turn: whether a continuation follows. Any
            other item of a turn is subject to `LocalPeer.turn_journal`.
        actions: Given only with `is_interim`: the calls to report, which no model may choose.
        in_transaction: A callback to run in the transaction that stores the items.
        record_ids: Another such callback, which gets the ids of the items once they are stored.
        terms: The conditions of questions that are only stored, and assigned later.
        from_person: The invited person for whom this machine signs the items, if any.

    Raises:
        NotFoundError: A recipient, or a session of the local peer, is unknown.
        HumanNeededError: The peer is paused or halted, or policy forbids the item.
        UsageError: `encrypt` is set for a broadcast or on an unencrypted network.
        SecretError: An item for another peer contains a secret. In an automatic item,
            secrets are masked instead.
        WrongShareError: The shared folder belongs to another network.
    """
    # The hint is printed if a hung shared folder forces the process to exit.
    peer.set_stall_hint("nothing was sent")
    with ExitStack() as stack:
        stack.callback(peer.set_stall_hint, DEFAULT_STALL_HINT)
        stack.enter_context(share_reads(peer.raw_share))
        errors: list[ShareError] = []
        reachable = _prepare_to_send(peer, to, errors)
        with peer.home.db.pin_data_version():
            key_state.require_not_paused(peer)
            authorization = check_may_send(peer)
            if authorization.member is None:  # The stewards have admitted this peer's next key.
                reachable = reachable and key_state.try_rotate_key(peer)
                authorization = check_may_send(peer)
            is_message = all(isinstance(body, _MESSAGE_BODIES) for body in bodies)
            parent = find_parent(peer, re) if is_message else None
            target = [Recipient(peer.full_address(terms.target))] if terms else []
            recipients = target or resolve_recipients(peer, authorization, to, parent)
            addresses = [recipient.address for recipient in recipients]
            check_pool_mail(peer.name, addresses, bodies)
            check_recipients(peer, addresses)
            if encrypt:
                require_encryption(peer, recipients)
            options = ItemOptions(
                re=re,
                thread=thread,
                priority=2 if priority is None else priority,
                files=_store_files(peer, files, recipients, encrypt),
                depth=depth,
                sender=_choose_sender(peer, depth, from_person, is_message=is_message),
                is_interim=bool(is_interim),
                actions=actions,
            )
            if addresses == [ALL] and not (re or files) and (ids := find_open_alert(peer, bodies)):
                return report_duplicate(peer, addresses, ids)
            if is_interim is None and (
                action := begin_send(peer, recipients, bodies, re, options.files, terms)
            ):
                if action.earlier_ids:
                    return report_duplicate(peer, addresses, action.earlier_ids)
                options, bodies = _apply_action(options, action, priority), action.bodies
                record_ids = partial(action.record, record_ids)
            bodies = terms.name_dependencies(bodies) if terms else bodies
            if ALL in addresses:
                options = replace(options, restriction=_choose_restriction(peer, bodies, re))
            composed = _compose_all(peer, recipients, bodies, options, encrypt=encrypt)
        if terms:
            return _store_unassigned(peer, composed, terms, record_ids)
        if options.restriction:
            return _send_restricted(peer, composed, in_transaction, record_ids, reachable=reachable)
        return _send_composed(
            peer, composed, options, in_transaction, record_ids, reachable=reachable, errors=errors
        )


def _choose_sender(peer: LocalPeer, depth: int, person: str, *, is_message: bool) -> SenderFields:
    sender = SenderFields() if depth else describe_sender(peer, is_message=is_message)
    return sender._replace(from_person=person or None)


def _apply_action(options: ItemOptions, action: SendAction, priority: int | None) -> ItemOptions:
    """Return the header values of a turn's items, given the priority that its caller has named."""
    options = replace(options, actions=action.actions)
    options = replace(options, is_in_doubt=action.is_in_doubt)
    if priority is None and action.priority is not None:
        options = replace(options, priority=action.priority)
    if question := action.question:
        return replace(options, re=question.id, thread=question.thread, is_interim=True)
    return options


def report_duplicate(peer: LocalPeer, addresses: Sequence[str], ids: Sequence[str]) -> Sent:
    """Return the result for items that are not sent, because the stored `ids` are the same."""
    state = get_delivery_state(peer, ids)
    names = tuple(map(peer.short_name, addresses))
    return Sent(tuple(ids), names, state, tuple(ids) if state == "held" else (), is_duplicate=True)


def _store_unassigned(
    peer: LocalPeer,
    composed: dict[Recipient, list[Item]],
    terms: Terms,
    record_ids: _RecordIds | None,
) -> Sent:
    from peer.bus.mail.assignments import store_unassigned

    [(recipient, items)] = composed.items()
    charter_rules.require_none_forbidden(peer, items, recipient.address)
    ids = tuple(item.id for item in items)
    with peer.home.transaction():
        store_unassigned(peer, items, terms)
        _register_files(peer, items)
        if record_ids is not None:
            record_ids(ids)
    peer.set_stall_hint("the request is stored, and the next tick will assign it")
    return Sent(ids, (peer.short_name(recipient.address),), "queued")


def _choose_restriction(
    peer: LocalPeer, bodies: Sequence[Body], re: str | None
) -> Restriction | None:
    if not any(body.kind in RESTRICTED_KINDS for body in bodies):
        return None
    from peer.bus.mail.restricted import choose_restriction

    return next(filter(None, (choose_restriction(peer, body, re) for body in bodies)), None)


def _send_restricted(
    peer: LocalPeer,
    composed: dict[Recipient, list[Item]],
    in_transaction: Callable[[], None] | None,
    record_ids: _RecordIds | None,
    *,
    reachable: bool,
) -> Sent:
    """Store a restricted item, and write its copies if the folder is `reachable`."""
    from peer.bus.mail import restricted
    from peer.trust.audiences import describe_readers, may_read_restricted

    item, *others = (item for items in composed.values() for item in items)
    if others or not (restriction := item.head.restriction):
        raise UsageError("this insight is not for all members; publish it on its own")
    with peer.home.transaction():
        if in_transaction is not None:
            in_transaction()
        restricted.store_restricted(peer, item)
        if record_ids is not None:
            record_ids([item.id])
    peer.set_stall_hint("the item is stored, and the next tick will send it")
    is_written = reachable and restricted.flush_copies(peer)
    names = [
        name
        for name in get_authorization(peer).active_members
        if may_read_restricted(peer, peer.full_address(name), restriction)
    ]
    state: Literal["queued", "delivered"] = "delivered" if is_written else "queued"
    return Sent(
        (item.id,), tuple(sorted(names)), state, readers=describe_readers(peer, restriction)
    )


def _store_files(
    peer: LocalPeer, files: Sequence[AttachmentSource], recipients: list[Recipient], encrypt: bool
) -> tuple[Attachment, ...]:
    if not files:
        return ()
    from peer.bus.mail.attachments import screen_attachment, store_attachments

    is_public = not encrypt and any(recipient.address != peer.address for recipient in recipients)
    is_private = all(is_for_owner(peer, recipient) for recipient in recipients)
    kind = KnownSecretDetector if is_private else SecretDetector
    files = [screen_attachment(peer, f, is_public=is_public, detector_type=kind) for f in files]
    return store_attachments(peer, files)


def _flush_approvals(peer: LocalPeer) -> None:
    """Deliver approval requests to the stewards now; on failure the next tick retries."""
    for mailbox in get_authorization(peer).mailboxes:
        with suppress(ShareError):
            send_messages(peer, peer.full_address(mailbox))


def check_may_send(peer: LocalPeer) -> Authorization:
    """Check that the local peer is allowed to send, and return its authorization.

    Raises:
        HumanNeededError: The peer is not admitted or is halted, or a steward's halt or resume order
            is missing from the shared folder.
    """
    authorization = get_authorization(peer)
    if authorization.member is None and not key_state.is_rotation_due(peer):
        if joining := peer.home.problems.list_open("joining"):
            raise HumanNeededError(show(peer, joining[0].text), joining[0].remedy)
        raise HumanNeededError(
            f"{peer.name} is not admitted as of its last sync; ask a steward to run `peer member "
            f"admit {peer.name}`, then run `peer tick`"
        )
    if authorization.halted:
        raise HumanNeededError(
            "this peer is halted and cannot send until the halt's signer runs `peer resume`"
        )
    if authorization.withheld_orders:
        raise HumanNeededError(
            "cannot send while a halt or resume order is missing from the shared folder; see "
            "`peer status attention`"
        )
    return authorization


def _prepare_to_send(peer: LocalPeer, to: Sequence[str], errors: list[ShareError]) -> bool:
    """Load new steward documents, and return whether the shared folder is needed and available."""
    if not all(is_own_address(peer, name) for name in to):
        if get_drive(peer.raw_share):
            from peer.bus.drive.prefetch import prefetch_for_sending

            prefetch_for_sending(peer, (name.partition("/")[0] for name in to))
        return refresh_if_reachable(peer, errors)
    from peer.trust.governance.refresh import read_local_documents

    read_local_documents(peer)  # A halt that was signed on this machine applies at once.
    return False


def _compose_all(
    peer: LocalPeer,
    recipients: list[Recipient],
    bodies: Sequence[Body],
    options: ItemOptions,
    *,
    encrypt: bool,
) -> dict[Recipient, list[Item]]:
    """Build one item for each recipient and body."""
    detector = SecretDetector(peer)
    composed = {}
    for recipient in recipients:
        for body in bodies if recipient.address == peer.address else ():
            if not isinstance(body, _MESSAGE_BODIES):
                raise UsageError(f"a peer cannot send an item of kind {body.kind} to itself")
        addressed = options
        if recipient.session or recipient.person:
            addressed = replace(options, to_session=recipient.session, to_person=recipient.person)
        is_public = not encrypt and recipient.address != peer.address
        screened = screen_bodies(
            peer,
            bodies,
            is_automatic=options.depth > 0,
            is_public=is_public,
            detector=KnownSecretDetector(peer) if is_for_owner(peer, recipient) else detector,
        )
        composed[recipient] = [compose_item(peer, body, addressed) for body in screened]
    return composed


def _send_composed(
    peer: LocalPeer,
    composed_by_recipient: dict[Recipient, list[Item]],
    options: ItemOptions,
    in_transaction: Callable[[], None] | None,
    record_ids: _RecordIds | None,
    *,
    reachable: bool,
    errors: list[ShareError],
) -> Sent:
    """Store composed items, and write those for other peers if the folder is `reachable`."""
    composed: dict[str, list[Item]] = {}
    for recipient, items in composed_by_recipient.items():
        composed.setdefault(recipient.address, []).extend(items)
    all_items = [item for items in composed_by_recipient.values() for item in items]
    internal_items = composed.pop(peer.address, [])
    audiences = list(composed)
    with peer.home.db.pin_data_version():
        _check_cross_cluster_size(peer, composed)
        for audience, items in composed.items():
            charter_rules.require_none_forbidden(peer, items, audience)
        full_windows = _list_full_windows(peer, audiences)
    warnings = check_remote_addresses(peer, audiences, refresh=reachable)
    refuse_bridges(peer, composed, options.re)  # The check above has fetched their rosters.
    if options.re is None:  # A reply waits for its session, and its writer did not type the name.
        warnings += describe_unknown_sessions(peer, composed_by_recipient)
    scans: dict[str, _FolderScan | None] = dict.fromkeys(audiences)
    if reachable:
        for address in audiences:
            scans[address] = _scan_before_signing(peer, address, address in full_windows, errors)
    with peer.home.transaction():
        if in_transaction is not None:
            in_transaction()  # Runs first, so that an item it erases cannot enter a page.
        _store_internal_items(peer, internal_items)
        pages, complete, held_ids = _store_items(peer, composed, scans)
        for hooks in list_hooks(MailHooks):
            for item in all_items:
                hooks.record_sent(peer, item)
        if record_ids is not None:
            record_ids([item.id for item in all_items])
    peer.set_stall_hint("the message is stored, and the next tick will send it")
    is_written = _write_batch(peer, scans, pages, errors)
    wake_listeners(peer.folder)
    if held_ids and reachable:
        _flush_approvals(peer)
    state: Literal["queued", "delivered", "held"] = "held" if held_ids else "queued"
    if not held_ids and complete and len(pages) == len(audiences) and is_written:
        state = "delivered"
    return Sent(
        tuple(item.id for item in all_items),
        tuple(each.person or peer.short_name(each.address) for each in composed_by_recipient),
        state,
        waiting=held_ids,
        warnings=warnings,
        error=str(errors[0]) if errors else None,
        addresses=tuple(format_recipient(peer, recipient) for recipient in composed_by_recipient),
        audience=describe_audience(peer, composed.get(ALL, ())),
    )


def _store_internal_items(peer: LocalPeer, composed: list[Item]) -> None:
    """Put items into the local peer's own inbox (SESS-11). Must be called inside a transaction."""
    for item in composed:
        now_ms = peer.clock.wall_ms()
        peer.home.received.add_direct(item, peer.address, now_ms, is_internal=True)
    _register_files(peer, composed, is_outgoing=False)


def _list_full_windows(peer: LocalPeer, recipients: list[str]) -> list[str]:
    """Return the recipients whose send window has no space for another page."""
    epoch = peer.home.state.epoch
    streams = {address: peer.home.sent.get_stream(epoch, address) for address in recipients}
    return [address for address, stream in streams.items() if not has_window_space(peer, stream)]


@record
class _FolderScan:
    """Proof that the shared folder is usable, with the recipient's inbox listing if it has one."""

    listing: InboxListing | None


def _scan_before_signing(
    peer: LocalPeer, audience: str, is_full: bool, errors: list[ShareError]
) -> _FolderScan | None:
    """Check for a clone and read the recipient's state, unless that was done recently.

    If the send window `is_full`, the receipt is always read. Returns None if the shared folder is
    unavailable, and appends the reason to `errors`.
    """
    try:
        if not peer.should_skip_poll("heartbeat"):
            key_state.detect_clone_in_heartbeat(peer)
        if audience == ALL:
            peer.share.require_key(layout.feed_folder(peer.name))
        if audience == ALL and not may_skip_feed_scan(peer):
            key_state.detect_clone_in_feed(peer)
        if audience == ALL or "@" in peer.short_name(audience):
            return _FolderScan(None)
        if peer.should_skip_poll(audience) and not is_full:
            return _FolderScan({})  # The pages about to be built cannot be in the inbox yet.
        with_receipt = True
        if get_drive(peer.raw_share) and not is_full:
            from peer.bus.drive.loopback import uses_loopback

            # A peer of this home has no news of a clone, and its receipt is the slowest read.
            with_receipt = not uses_loopback(peer, peer.short_name(audience))
        return _FolderScan(sync_recipient_state(peer, audience, with_receipt=with_receipt))
    except ShareError as error:
        errors.append(error)
        peer.last_polled_ms.pop(audience, None)
        return None
    except HumanNeededError:
        peer.last_polled_ms.clear()
        raise


def _store_items(
    peer: LocalPeer,
    composed_by_audience: dict[str, list[Item]],
    scans: dict[str, _FolderScan | None],
) -> tuple[dict[str, list[SentPage]], bool, tuple[str, ...]]:
    """Store all items, and build pages for the reachable recipients. Call inside a transaction.

    Returns:
        The pages by audience, whether they contain all items for those audiences, and the ids of
        the items that await approval.
    """
    pages: dict[str, list[SentPage]] = {}
    held_ids: list[str] = []
    complete = True
    sent_store = peer.home.sent
    for audience, composed in composed_by_audience.items():
        held = _hold_for_approval(peer, audience, composed)
        held_ids += held
        items = [item for item in composed if item.id not in held]
        if items and scans[audience] is None:
            sent_store.add(items, audience, peer.clock.wall_ms())
        elif items:
            pages[audience], unpaged = build_pages(peer, audience, items)
            complete = complete and not unpaged
        for item in items:
            if not isinstance(item.body, Note):  # Notes are not knowledge.
                from peer.home import ingest

                ingest.ingest_knowledge(peer, item, audience)
        _register_files(peer, composed)
    if held_ids:
        from peer.trust.approvals import signed

        signed.send_to_stewards(peer)
    return pages, complete, tuple(held_ids)


def _check_cross_cluster_size(peer: LocalPeer, composed_by_audience: dict[str, list[Item]]) -> None:
    """Raise `UsageError` if an item is too large to be forwarded to another cluster."""
    largest = max(
        (
            len(item.data)
            for audience in composed_by_audience
            if "@" in peer.short_name(audience)
            for item in composed_by_audience[audience]
        ),
        default=0,
    )
    if largest > limits.relayed_bytes_max:
        raise _make_size_error(
            ValueError(
                f"the message has {largest} bytes, but the limit between clusters is "
                f"{limits.relayed_bytes_max}"
            )
        )


def _hold_for_approval(
    peer: LocalPeer,
    audience: str,
    composed: list[Item],
) -> list[str]:
    """Hold the items that need approval and return their ids."""
    held_ids = []
    decisions = charter_rules.require_none_forbidden(peer, composed, audience)
    for item, decision in zip(composed, decisions, strict=True):
        if decision.verdict != "approve":
            continue
        from peer.trust.approvals import signed

        if reason := signed.find_refusal_reason(peer, item):
            raise (
                HumanNeededError(reason)
                if signed.is_approval_queue_full(peer)
                else SomaError(reason)
            )
        signed.hold_for_approval(peer, item, audience, decision)
        held_ids.append(item.id)
    return held_ids


def _write_batch(
    peer: LocalPeer,
    scans: dict[str, _FolderScan | None],
    pages: dict[str, list[SentPage]],
    errors: list[ShareError],
) -> bool:
    """Write the pages for all audiences together, and return whether all are durable."""
    batching = get_batching(peer.share)
    with_inbox = [to for to in pages if (scan := scans[to]) and scan.listing is not None]
    start_inbox_writes(peer, (pages[to][0] for to in with_inbox[1:] if pages[to]))
    try:
        with batching.batch():
            results = [_write_pages(peer, to, scans[to], pages[to], errors) for to in pages]
            if peer.caller.session_id and batching.has_deferred_writes():
                from peer.bus.delivery.write_heartbeat import publish_current_heartbeat

                publish_current_heartbeat(peer, halted=False)  # It announces the session's state.
    except ShareError as error:
        errors.append(error)
        # `peer status` only reads, so it would not notice that pushes are refused.
        with peer.home.transaction(durable=False):
            peer.home.problems.record_outage(peer.clock.wall_ms(), str(error))
        return False
    return all(results)


def _write_pages(
    peer: LocalPeer,
    audience: str,
    scan: _FolderScan | None,
    pages: list[SentPage],
    errors: list[ShareError],
) -> bool:
    """Write pages to the shared folder. Return False on failure; the next tick retries."""
    try:
        if audience == ALL:
            write_feed_pages(peer, pages)
        elif "@" in peer.short_name(audience):
            return bool(send_messages(peer, audience))
        elif not write_pages(
            peer, peer.short_name(audience), pages, scan.listing if scan else None
        ).in_outbox:
            return True
        from peer.bus.delivery.write_heartbeat import publish_heartbeat

        publish_heartbeat(peer, "idle")  # The heartbeat tells readers to fetch the pages.
    except ShareError as error:
        errors.append(error)
        return False
    return True


def _register_files(peer: LocalPeer, composed: list[Item], *, is_outgoing: bool = True) -> None:
    """Record attachments, in the transaction that stores the items."""
    if attached := [item for item in composed if item.head.attachments]:
        from peer.bus.mail.attachments import register_attachments

        register_attachments(peer, attached, is_outgoing=is_outgoing)
