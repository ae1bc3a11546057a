"""Read the messages that a peer's caller may see, and mark them as read.

These functions are methods of `Peer`. For a user they load neither the settings nor the key, and
they import little, because `peer inbox` and the hooks of sessions run hundreds of times a day.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from peer.bus.mail.hooks import MailHooks
from peer.bus.mail.mailbox import Mailbox, poll_for_changes
from peer.bus.mail.message import Message
from peer.home.agent_facts import load_turn_origin
from peer.home.clock import SystemClock
from peer.home.extension_points import list_hooks
from peer.home.storage import state_keys
from peer.interfaces.handle import PeerHandle
from soma_protocol.errors import HomeError, HumanNeededError, ShareError, WrongShareError

if TYPE_CHECKING:
    from soma_registry.interface import Share

RECEIVE_TIMEOUT_MS = 2_000
_TIMED_OUT = "receiving timed out, so this list may be incomplete; run `peer tick`"


def list_inbox(
    peer: PeerHandle, *, unread: bool = True, limit: int | None = None, offline: bool = False
) -> list[Message]:
    """Return direct and broadcast messages, oldest first, without marking them as read.

    New messages are received first, for at most two seconds, unless a tick is already receiving
    them. A tick that is only finishing its writes is awaited. If receiving fails or times out, the
    peer's `warning` is set and the stored messages are returned. An agent does not get the messages
    of other sessions.

    Args:
        peer: The reader.
        unread: Return only unread messages.
        limit: Return only this many of the newest messages.
        offline: Do not check the shared folder for new messages.

    Raises:
        WrongShareError: The shared folder belongs to another network.
    """
    peer.warning = None if offline else _receive_new(peer)
    stored = peer.home.messages.list_inbox(
        include_read=not unread,
        limit=-1 if limit is None else max(limit, 0),
        row_ids=_route_inbox(peer, unread=unread),
    )
    return _exclude_untrusted(peer, open_mailbox(peer).to_messages(stored))


def count_inbox(peer: PeerHandle, *, unread: bool = True) -> int:
    """Count the stored messages that `list_inbox` returns when it has no limit."""
    row_ids = _route_inbox(peer, unread=unread)
    return peer.home.messages.count_inbox(include_read=not unread, row_ids=row_ids)


def _route_inbox(peer: PeerHandle, *, unread: bool) -> list[int] | None:
    """Route new messages, and return the row ids of the caller's, or None if it sees all."""
    routed = None
    for hooks in list_hooks(MailHooks):
        if routed is None:
            routed = hooks.route_inbox(peer.home, peer.caller, lambda: peer.local, unread=unread)
    if peer.caller.session_id is None or (routed is not None and unread):
        return routed
    stored = peer.home.messages.list_inbox(include_read=not unread, row_ids=routed)
    unchecked = [each for each in stored if routed is None or each.read_at is not None]
    readable = filter_readable(peer, open_mailbox(peer).to_messages(unchecked))
    hidden_ids = {message.id for message in unchecked} - {message.id for message in readable}
    return [message.row_id for message in stored if message.id not in hidden_ids]


def _receive_new(peer: PeerHandle) -> str | None:
    """Receive new messages for at most `RECEIVE_TIMEOUT_MS`, and return why some may be missing."""
    if (drive := peer.drive) is None:
        return _poll_and_receive(peer, None)
    from soma_registry.inbox import prefetch_inbox

    with drive.snapshot():
        prefetch_inbox(drive, peer.name)
        return _poll_and_receive(peer, drive)


def _poll_and_receive(peer: PeerHandle, drive: Share | None) -> str | None:
    started_ms = SystemClock().monotonic_ms()
    try:
        poll = poll_for_changes(peer.home, peer.identity, drive)
    except WrongShareError:
        from peer.trust.governance.refresh import verify_marker

        # This raises again, unless the marker was merely deleted.
        verify_marker(peer.local, fail_fast=True)
        poll = poll_for_changes(peer.home, peer.identity, drive)
    # A drive may be too slow for all heartbeats, and still have delivered the inbox.
    if not (poll.changes or (drive and poll.warning)):
        return poll.warning
    # On a busy machine, the import alone could use up the time.
    remaining_ms = RECEIVE_TIMEOUT_MS - (SystemClock().monotonic_ms() - started_ms)
    from peer.service.tick.receiving import receive_only

    try:
        local = peer.local.with_deadline(peer.local.clock.monotonic_ms() + remaining_ms)
        if receive_only(local):
            with peer.home.transaction(durable=False):
                peer.home.state.put(state_keys.RECEIVED_CHANGES, poll.changes)
            return None
    except (HomeError, HumanNeededError) as error:
        return str(error)  # Messages received earlier can still be read.
    except ShareError as error:
        if local.should_continue():
            return poll.warning or str(error)
    return poll.warning if local.should_continue() else _TIMED_OUT


def get_message(peer: PeerHandle, id: str) -> Message:
    """Return the message or published item whose id starts with `id`.

    Raises:
        NotFoundError: No item matches.
        UsageError: Several items match.
        HumanNeededError: The caller is an agent, and may not read it.
    """
    stored = peer.home.messages.get(id)
    if not (messages := filter_readable(peer, [open_mailbox(peer).to_message(stored)])):
        raise HumanNeededError(
            f"message {stored.id[:8]} belongs to another session or request, or waits for your "
            f"user, who can see it with `peer message show {stored.id[:8]}`"
        )
    return messages[0]


def list_thread(peer: PeerHandle, id: str) -> list[Message]:
    """Return the conversation that contains the item `id`, each message before its replies.

    Raises:
        NotFoundError: No item's id starts with `id`.
    """
    return filter_readable(peer, open_mailbox(peer).list_thread(peer.home.messages.get(id)))


def list_outbox(peer: PeerHandle) -> list[Message]:
    """Return the sent messages that have not been acknowledged, oldest first.

    Each has a delivery `state` and `details` that explain the delay. If a message has not been
    written to the shared folder yet, the folder's availability is checked.
    """
    if not peer.home.messages.list_unacknowledged():
        return []  # Skips a slow import.
    from peer.bus.mail.pending import list_pending_messages

    return filter_readable(peer, list_pending_messages(peer.local))


def mark_read(peer: PeerHandle, messages: Iterable[Message]) -> None:
    """Mark the given messages as read. An agent cannot mark those of other sessions."""
    stored = [peer.home.messages.get(message.id) for message in messages]
    if stored and peer.caller.session_id is not None:
        from peer.bus.mail.access import filter_markable

        stored = filter_markable(peer.local, stored)
    if not all(message.is_local for message in stored):
        open_mailbox(peer).mark_read(stored, SystemClock().wall_ms())


def filter_readable(peer: PeerHandle, messages: list[Message]) -> list[Message]:
    """Leave out the messages that a calling agent may not read."""
    messages = _exclude_untrusted(peer, messages)
    if peer.caller.session_id is None:
        return messages
    from peer.bus.mail.access import may_read

    load = peer.home.messages.get
    return [message for message in messages if may_read(peer.local, load(message.id), message.re)]


def _exclude_untrusted(peer: PeerHandle, messages: list[Message]) -> list[Message]:
    """Return the given items, but for an agent without those of untrusted peers (SESS-7).

    A confined turn gets only those of its request (ORIGIN-3).
    """
    if not (messages and peer.caller.is_agent):
        return messages
    from peer.bus.mail.access import find_readable_ids

    stored = [peer.home.messages.get(message.id, cancelled=True) for message in messages]
    hidden = {message.id for message in stored if not message.is_local}
    hidden -= find_readable_ids(peer.local, stored)
    if insights := [item.id for item in stored if item.id in hidden and item.kind == "insight"]:
        from peer.knowledge.insights.trust import filter_trustworthy

        nodes = peer.home.nodes.get_many(insights).values()
        hidden -= {node.id for node in filter_trustworthy(peer.local, nodes)}
    if load_turn_origin(peer.home).is_confined:
        from peer.agents.turns.sight import load_sight

        sight = load_sight(peer.local)
        hidden |= {each.id for each in stored if sight and not sight.has_message(peer.local, each)}
    return [message for message in messages if message.id not in hidden]


def open_mailbox(peer: PeerHandle) -> Mailbox:
    """Return a peer's mailbox, whose results are not filtered for an agent."""
    return Mailbox(peer.home, peer.identity)
