"""Keep the same inbox on all machines of one user (INBOX-1 to INBOX-4).

A message is addressed to one machine. The user's other machines get the same bytes, and so the same
id, inside an `InboxUpdate`. An agent *mirrors* its own mail to them, so that no machine has to be
on. A machine mirrors the mail of other members, and reports its read and answered marks. A
mirrored message runs no handler and causes no notification, because the original does.

A sender has one cursor for each machine, which moves in the transaction that queues the updates.
It waits while that machine's send window is full, so a dead machine has a bounded backlog. If a
machine is new or may have lost messages, the sender starts again with its latest ones, and includes
those that it has only received as mirrors. Applying an update twice changes nothing.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence

from peer.bus.delivery.remote_epochs import get_ended_epochs
from peer.bus.delivery.send import has_window_space
from peer.bus.mail.attachments import AttachmentSource, join_attachments, store_attachments
from peer.bus.mail.sender import find_message, load_readable_head
from peer.home.agent_facts import is_agent_home
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.mail.inbox import InboxStore
from peer.home.storage.mail.messages import StoredMessage
from peer.trust.governance.authorization import get_authorization, get_policy_for
from peer.trust.members import has_left, is_stolen_key, list_inbox_machines, shares_inbox
from soma_protocol import canonical, limits, wire
from soma_protocol.errors import HomeError, RuleError
from soma_protocol.messages import (
    Attachment,
    Hop,
    InboxUpdate,
    Item,
    ItemHead,
    build_item,
    item_hash,
    parse_item,
)
from soma_protocol.page import ALL
from soma_protocol.records import replace

HISTORY_MESSAGES = 500  # A sender starts with this many, and queues as many in one tick.
_KINDS = ("note", "question", "answer", "alert")


def is_owner_mail(peer: LocalPeer, message: StoredMessage) -> bool:
    """Return whether a stored direct message belongs in the inbox of all of the user's machines.

    The local peer is the agent that has written it, or a machine that has received it. Mail between
    the machines, and mail for one machine's sessions and programs, stays where it is.
    """
    head = load_readable_head(message) if message.kind in _KINDS else None
    if head is None or head.to_session or head.to_person or message.audience == ALL:
        return False
    if head.auto and head.kind == "question":  # It is meant for the recipient's handler.
        return False
    if message.is_local:
        is_sent = message.state in ("waiting", "paged", "expired")
        is_to_user = shares_inbox(peer, message.audience)
        if not (is_sent and is_to_user and is_agent_home(peer.home)):
            return False
    elif message.key is None or shares_inbox(peer, message.author):
        return False
    request = find_message(peer, head.re) if head.re else None
    asker = load_readable_head(request) if request and request.author == message.audience else None
    return not (asker and (asker.agent or asker.from_session))


def share_inbox(peer: LocalPeer) -> bool:
    """Queue the updates that the user's machines lack. Requires a transaction.

    Returns:
        Whether the next tick has to queue more.
    """
    has_more = False
    _apply_marks(peer)  # A mark may have arrived before its message.
    for name in list_inbox_machines(peer):
        address = peer.full_address(name)
        if address != peer.address and not has_left(peer, address):
            has_more |= _share_with(peer, address)
    return has_more


def _share_with(peer: LocalPeer, address: str) -> bool:
    home, store = peer.home, peer.home[InboxStore]
    if not has_window_space(peer, home.sent.get_stream(home.state.epoch, address)):
        return False
    key = state_keys.INBOX_CURSOR[address]
    cursor = home.state.get(key)
    earlier_stamp, *positions = (cursor or "- 0 0 0").split()
    row_id, mark_row_id, history_end = map(int, positions)
    last_row_id, last_mark_row_id = store.get_last_row_ids()
    neighbour = home.neighbours.all().get(peer.short_name(address))
    # Otherwise each expired update would make a dead machine get the whole history again.
    is_dead = bool(cursor) and neighbour is not None and neighbour.state == "dead"
    stamp = earlier_stamp if is_dead else _summarize_reader(peer, address)
    if stamp != earlier_stamp:
        start = store.find_history_start(HISTORY_MESSAGES)
        row_id, history_end = min(row_id, start) if cursor else start, last_row_id
    # A moved agent must not sign rows that a thief may have put into its copy.
    row_id = max(row_id, home.state.get(state_keys.LAST_INHERITED_ROW_ID))
    row_ids = store.list_mail_after(row_id, HISTORY_MESSAGES)
    messages = home.messages.get_by_row_ids(row_ids)
    updates = [
        update
        for message in messages
        if _must_mirror(peer, message, address, is_history=message.row_id <= history_end)
        for update in _wrap_message(peer, message)
    ]
    if not is_agent_home(home):
        updates += _wrap_marks(peer, messages, store.list_read_after(mark_row_id))
    home.sent.add(updates, address, peer.clock.wall_ms())
    home.attachments.add(updates, is_local=True)
    has_more = len(row_ids) == HISTORY_MESSAGES
    row_id = row_ids[-1] if has_more else last_row_id
    home.state.put(key, f"{stamp} {row_id} {last_mark_row_id} {history_end}")
    return has_more


def _summarize_reader(peer: LocalPeer, address: str) -> str:
    """Hash the facts after whose change a machine may lack earlier messages."""
    authorization = get_authorization(peer)
    reader = authorization.find_member(peer.short_name(address))
    facts = (
        reader and reader.reuse_count,
        sorted(get_ended_epochs(peer, address)),
        peer.home.sent.find_last_expired("inbox", address),
        # The revocation of a third machine voids its updates that were still in transit.
        [] if is_agent_home(peer.home) else list_inbox_machines(peer),
    )
    return hashlib.sha256(ascii(facts).encode()).hexdigest()[:16]


def _must_mirror(
    peer: LocalPeer, message: StoredMessage, address: str, *, is_history: bool
) -> bool:
    """Return whether it is the local peer's job to give a message to the machine at an address."""
    if not is_owner_mail(peer, message):
        return False
    if is_agent_home(peer.home):
        return bool(message.is_local) and message.audience != address
    if is_history or message.is_mirrored:
        return is_history
    host = get_authorization(peer).get_host(peer.short_name(message.author))
    # An agent passes over a message that waits for a steward's approval.
    verdict = get_policy_for(peer, message.author).evaluate("send", message.kind).verdict
    return host not in list_inbox_machines(peer) or verdict == "approve"


def _wrap_message(peer: LocalPeer, message: StoredMessage) -> Iterator[Item]:
    """Yield the updates that bring a message, and those of its files that are still stored."""
    signers = [] if message.is_local else peer.home.messages.list_signers(message.id)
    if len(signers) > limits.inbox_hops_max:
        return
    files = tuple(
        Attachment(sha256=file.sha256, size=file.size)
        for file in load_stored_item(message.data, understood=True).head.attachments
        if peer.blobs.get_size(file.sha256) == file.size
    )
    hops = tuple(Hop(**signer._asdict()) for signer in signers)
    body = InboxUpdate(to=message.audience, hops=hops)
    try:
        yield _wrap(peer, replace(body, message=canonical.decode(message.data)), files)
    except ValueError:  # The message nearly fills an item by itself.
        if files:
            yield _wrap(peer, InboxUpdate(), files)
        stored = store_attachments(peer, [AttachmentSource("message", lambda: [message.data])])
        yield _wrap(peer, replace(body, is_attached=True), stored)


def _wrap_marks(
    peer: LocalPeer, messages: Sequence[StoredMessage], newly_read_ids: Sequence[str]
) -> Iterator[Item]:
    """Yield the updates with the marks of some messages, and of the questions that they answer."""
    store = peer.home[InboxStore]
    read_ids = {
        message.id
        for message in (*messages, *peer.home.messages.get_many(newly_read_ids).values())
        if message.read_at is not None and (message.audience == ALL or is_owner_mail(peer, message))
    }
    answered_ids = {message.id for message in messages if store.has_answered_mark(message.id)}
    for reply in messages:
        if (
            reply.is_local
            and reply.thread != reply.id
            and (reply.kind == "answer" or not reply.auto)
            and not reply.is_match
        ):
            answered_ids.update(_list_answered_ids(peer, reply))
    read, answered = sorted(read_ids), sorted(answered_ids)
    size = limits.inbox_marks_max
    for start in range(0, max(len(read), len(answered)), size):
        part = slice(start, start + size)
        yield _wrap(peer, InboxUpdate(read=tuple(read[part]), answered=tuple(answered[part])))


def _list_answered_ids(peer: LocalPeer, reply: StoredMessage) -> Iterator[str]:
    """Yield the questions that a reply closes, as in `MessageStore.list_unanswered`."""
    for question in peer.home.messages.list_thread(reply.thread):
        is_earlier = question.thread == reply.thread and question.row_id < reply.row_id
        if is_earlier and question.kind == "question" and is_owner_mail(peer, question):
            yield question.id


def _wrap(peer: LocalPeer, body: InboxUpdate, files: tuple[Attachment, ...] = ()) -> Item:
    head = ItemHead(
        author=peer.address,
        kind=body.kind,
        salt=canonical.encode_base32(peer.entropy.random_bytes(16)),
        at=peer.clock.wall_ms(),
        auto=True,
        attachments=files,
    )
    return build_item(head, body)


def apply_received_updates(peer: LocalPeer) -> None:
    """Apply the valid updates without waiting for a tick, which reports the others."""
    with peer.home.transaction(durable=False):
        for stored in map(peer.home.messages.get, peer.home[InboxStore].list_new_updates()):
            receive_update(peer, load_stored_item(stored.data, understood=True), stored.audience)


def receive_update(peer: LocalPeer, update: Item, audience: str) -> str | None:
    """Apply an `InboxUpdate`, or return the problem with it. Requires a transaction."""
    assert isinstance(update.body, InboxUpdate)
    body, home = update.body, peer.home
    try:
        _check_sender(peer, update, audience)
        message = _unwrap_message(peer, update)
    except HomeError, RuleError:
        author = peer.short_name(update.head.author)
        return f"message {update.id[:8]} is refused: {author} may not add it to your inbox"
    if message and body.to:
        hops = canonical.encode([wire.dump(hop) for hop in body.hops]) if body.hops else None
        if home[InboxStore].add_mirrored(message, body.to, update.id, hops):
            files = tuple(
                file for file in message.head.attachments if peer.blobs.get_size(file.sha256)
            )
            stored_item = replace(message, head=replace(message.head, attachments=files))
            home.attachments.add([stored_item], is_local=False)
    home[InboxStore].add_marks(body.read, is_answered=False)
    home[InboxStore].add_marks(body.answered, is_answered=True)
    _apply_marks(peer)
    home.restricted.empty_wrapper(update)
    return None


def _apply_marks(peer: LocalPeer) -> None:
    if row_ids := peer.home[InboxStore].list_marked_unread():
        peer.home.messages.mark_read(row_ids, peer.clock.wall_ms())


def _check_sender(peer: LocalPeer, update: Item, audience: str) -> None:
    """Raise `RuleError` unless the user's machine sent an update, or their agent its own mail."""
    assert isinstance(update.body, InboxUpdate)
    head, body = update.head, update.body
    name = peer.short_name(head.author)
    host = get_authorization(peer).get_host(name)
    is_valid = (
        audience == peer.address
        and not is_agent_home(peer.home)
        and (host or name) in list_inbox_machines(peer)
        and not is_stolen_key(peer, head.author, peer.home.messages.get(update.id).key or "")
        and head.auto
        and not head.agent
        and not (host and (body.hops or body.read or body.answered))
    )
    if not is_valid:
        raise RuleError("INBOX-3", "its author may not send this update")


def _unwrap_message(peer: LocalPeer, update: Item) -> Item | None:
    """Return the message of an update, if it has one, or raise `RuleError` or `HomeError`."""
    assert isinstance(update.body, InboxUpdate)
    body, files = update.body, update.head.attachments
    if body.is_attached and sum(file.size for file in files) <= 2 * limits.item_bytes_max:
        value = canonical.decode(join_attachments(peer, files))
    elif (value := body.message) is None:
        return None
    data = canonical.encode(value)
    author = body.hops[0].signer if body.hops else update.head.author
    message = parse_item(value, data, item_hash(data), author)
    if not (
        message.body
        and message.head.kind in _KINDS
        and not (message.head.to_session or message.head.to_person)
        and shares_inbox(peer, body.to or "")
        and not shares_inbox(peer, author)
    ):
        raise RuleError("INBOX-3", "it has no message to the user")
    return message
