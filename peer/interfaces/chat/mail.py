"""Turn the mail for the user into notifications (NOTIFY-10).

A machine reads its agents' messages from their own databases, so it does not matter to which of the
user's machines they are addressed, nor whether that one is on. Its inbox supplies the rest.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from functools import partial

from peer.bus.mail.attachments import join_attachments
from peer.bus.mail.mailbox import ALL, Mailbox
from peer.bus.mail.sender import find_message, load_readable_head
from peer.channels.notification import Notification, NotificationFile, quote_text
from peer.home.local_peer import LocalPeer
from peer.home.secrets import SecretDetector
from peer.home.storage import state_keys
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import format_count
from peer.interfaces.conversation import is_cancellation_notice
from peer.interfaces.views.questions import is_for_user
from peer.platform.encoding import decode_bytes
from peer.trust.governance.authorization import get_authorization
from peer.trust.members import is_own_machine
from peer.trust.people import list_joined
from peer.trust.policy import list_own_machines
from soma_protocol import HOUR_MS
from soma_protocol.errors import SecretError
from soma_protocol.messages import Attachment

_KINDS = ("note", "question", "answer", "alert")
_MAX_SCANNED_ITEMS = 2_000
_AWAITED_REPLY_MS = HOUR_MS  # A reply that comes this soon passes the quiet hours.


def find_machine(peer: LocalPeer, name: str) -> str:
    """Return the address of the machine on which the peer with a short name runs."""
    return peer.full_address(get_authorization(peer).get_host(name) or name)


def list_mail(
    peer: LocalPeer, agents: Mapping[str, LocalPeer], since_ms: int, open_ids: Collection[str]
) -> Iterator[Notification]:
    """Yield a notification for each message to the user.

    Args:
        peer: The local machine.
        agents: Its agents by name, including those that have moved away.
        since_ms: The Unix time before which messages are left out.
        open_ids: The IDs of the messages that still need the user, which count at any age.
    """
    for author in (peer, *agents.values()):
        # An agent's former machine has reported the messages that came with the copy.
        first_row_id = author.home.state.get(state_keys.LAST_INHERITED_ROW_ID) + 1
        recent = author.home.messages.list_written_since(since_ms)
        for message in _add_open_messages(author, recent, open_ids):
            is_written_here = message.is_local and message.row_id >= first_row_id
            if is_written_here and message.to_person:
                yield from _report_to_person(peer, author, message)
            elif is_written_here and _is_reported_by_author(peer, author, message):
                yield _build_notification(peer, author, message)
    yield from _list_relayed_to_people(peer, since_ms)
    recent = peer.home.messages.list_unread_since(since_ms)
    for message in _add_open_messages(peer, recent, open_ids):
        # Requests and escalations have action items.
        if message.is_local or message.kind in ("request", "escalation"):
            continue
        if message.is_mirrored:  # Its author's or its recipient's machine reports it.
            continue
        name = peer.short_name(message.author)
        machine = find_machine(peer, name)
        is_written_here = machine == peer.address and name != peer.name
        if is_written_here or (name in agents and find_message(agents[name], message.id)):
            continue
        if load_readable_head(message):
            yield from _report_received(peer, message, machine, is_open=message.id in open_ids)


def _report_to_person(
    peer: LocalPeer, holder: LocalPeer, message: StoredMessage
) -> Iterator[Notification]:
    is_sent = message.state not in ("held", "dropped")
    if is_sent and message.kind in _KINDS and load_readable_head(message):
        entry = _build_notification(peer, holder, message)
        is_urgent = entry.is_urgent or not entry.agent  # A machine reports a failed decision.
        yield entry._replace(person=message.to_person, reply="", is_seen=False, is_urgent=is_urgent)


def _list_relayed_to_people(peer: LocalPeer, since_ms: int) -> Iterator[Notification]:
    """Yield the people's mail from the user's other machines, which may not reach the bot."""
    if not (list_own_machines(peer) and list_joined(peer)):
        return
    for message in peer.home.messages.list_received_for_people(since_ms, _MAX_SCANNED_ITEMS):
        machine = find_machine(peer, peer.short_name(message.author))
        if machine != peer.address and is_own_machine(peer, machine):
            for entry in _report_to_person(peer, peer, message):
                yield entry._replace(senders=frozenset([machine]))


def _add_open_messages(
    peer: LocalPeer, messages: list[StoredMessage], open_ids: Collection[str]
) -> list[StoredMessage]:
    missing_ids = sorted({*open_ids} - {message.id for message in messages})
    return [*filter(None, (find_message(peer, item_id) for item_id in missing_ids)), *messages]


def _report_received(
    peer: LocalPeer, message: StoredMessage, machine: str, *, is_open: bool
) -> Iterator[Notification]:
    entry = _build_notification(peer, peer, message)
    is_own = machine != peer.address and is_own_machine(peer, machine)
    if is_own and (entry.agent or message.kind == "alert"):
        if is_open or _is_reported_by_author(peer, peer, message):
            yield entry._replace(senders=frozenset([machine]))
        return
    needs_user = is_open or (message.agent and not message.auto and is_for_user(peer, message))
    # Each of the user's machines receives a published message.
    senders = frozenset([machine] if message.audience == ALL else [])
    if is_own and message.auto:  # It confirms a rule, or reports that a decision had no effect.
        decided_ms = peer.home.state.get(state_keys.DECISION_SENT_AT[peer.short_name(machine)])
        entry = entry._replace(is_urgent=message.stored_at - decided_ms < _AWAITED_REPLY_MS)
    yield entry._replace(is_chat_only=not needs_user, senders=senders)


def _is_reported_by_author(peer: LocalPeer, holder: LocalPeer, message: StoredMessage) -> bool:
    """Return whether a message of the user's agent or machine is meant for the user in person."""
    head = load_readable_head(message) if message.kind in _KINDS else None
    if head is None or head.to_session or message.state in ("held", "dropped"):
        return False
    is_agent = bool(get_authorization(peer).get_host(peer.short_name(message.author)))
    is_to_user = message.audience != ALL and is_own_machine(peer, message.audience)
    if message.kind == "alert":  # A machine's automatic alert comes from a problem of its own.
        severity = Mailbox(holder.home, holder.identity).to_message(message).details["severity"]
        is_news = not (head.re and severity == "info") and (is_agent or not message.auto)
        return is_news and (is_to_user or message.audience == ALL)
    if not (is_agent and is_to_user) or (message.auto and message.kind == "question"):
        return False
    request = _find_request(holder, message)
    asker = load_readable_head(request) if request else None
    # The reply to a session, or to another program, returns to that program.
    return message.kind == "question" or not (asker and (asker.agent or asker.from_session))


def _find_request(holder: LocalPeer, reply: StoredMessage) -> StoredMessage | None:
    """Return the recipient's message to which a message replies, if any."""
    head = load_readable_head(reply)
    request = find_message(holder, head.re) if head and head.re else None
    return request if request and request.author == reply.audience else None


def _read_file(holder: LocalPeer, file: Attachment) -> bytes:
    """Return an attachment for a chat service, or raise `SecretError` (SECRET-4).

    Mail to the owner is checked only for known secrets, and a file cannot be masked like a text.
    """
    content = join_attachments(holder, [file])
    decoded = decode_bytes(content)
    if not decoded.is_binary and (secret := SecretDetector(holder).find(decoded.text)):
        raise SecretError(f"it seems to contain {secret}")
    return content


def _build_notification(peer: LocalPeer, holder: LocalPeer, stored: StoredMessage) -> Notification:
    """Describe a readable message in the database of this machine or of one of its agents."""
    message = Mailbox(holder.home, holder.identity).to_message(stored)
    head = load_readable_head(stored)
    assert head is not None
    machine = find_machine(peer, message.sender)
    agent = message.sender if machine != stored.author and is_own_machine(peer, machine) else ""
    is_critical = message.details.get("severity") == "critical"
    noun = message.kind.capitalize() if message.kind in _KINDS[1:] else "Message"
    heading = f"{'Critical alert' if is_critical else noun} from {agent or message.sender_label}"
    routine = str(message.details.get("routine", ""))
    if agent and routine.replace("-", "").isalnum():  # The heading is not quoted.
        heading += f" ({routine})"
    if action_count := len(message.actions) + message.omitted_actions:
        heading += f", with {format_count(action_count, 'action')}"
    if count := sum(action.outcome in ("refused", "unknown") for action in message.actions):
        heading += f" ({count} refused or unknown)"  # A lock screen shows only the first line.
    request = _find_request(holder, stored) if agent else None
    is_awaited = request is not None and stored.stored_at - request.stored_at < _AWAITED_REPLY_MS
    received = find_message(peer, stored.id)
    has_news = any(action.outcome != "denied" for action in message.actions)
    is_own_doing = bool(agent) and is_cancellation_notice(message) and not has_news
    return Notification(
        stored.id,
        heading + quote_text(message.text, max_chars=None),
        reply="" if stored.is_local and holder is peer else f"/reply {stored.id[:8]}",
        agent=agent,
        message_id=stored.id,
        files=tuple(
            NotificationFile(row["name"], row["size"], partial(_read_file, holder, file))
            for row, file in zip(message.attachments, head.attachments, strict=True)
        ),
        recipient="" if stored.audience == ALL else message.to,
        is_question=message.kind == "question",
        at_ms=stored.stored_at,
        is_urgent=is_critical or is_awaited,
        is_seen=is_own_doing or (received is not None and received.read_at is not None),
        actions=tuple(message.action_lines),
    )
