"""`Peer` methods that read messages, threads, feeds and delivery traces."""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import TYPE_CHECKING

from peer.interfaces.handle import PeerHandle
from peer.kernel.extension_points import list_hooks
from peer.kernel.mail.hooks import MailHooks
from peer.kernel.storage import state_keys
from soma_protocol.errors import (
    HomeError,
    HumanNeededError,
    ShareError,
    WrongShareError,
)
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.kernel.mail.mailbox import Mailbox
    from peer.kernel.mail.message import Message
    from peer.kernel.mail.save_attachments import Saved
    from peer.kernel.mail.trace import Trace
    from peer.kernel.storage.mail.messages import StoredMessage


RECEIVE_TIMEOUT_MS = 2_000


class InboxApi(PeerHandle):
    """`Peer` methods that read received and sent items."""

    def inbox(
        self, *, unread: bool = True, limit: int | None = None, offline: bool = False
    ) -> list[Message]:
        """Return direct and broadcast messages, oldest first, without marking them as read.

        New messages are received first, for at most two seconds, unless a tick is already receiving
        them. If that fails or times out, `self.warning` is set and the stored messages are
        returned. If `caller` is an agent, the messages of other sessions are left out.

        Args:
            unread: Return only unread messages.
            limit: Return only this many of the newest messages.
            offline: Do not check the shared folder for new messages.

        Raises:
            WrongShareError: The shared folder belongs to another network.
        """
        self.warning = None
        if not offline:
            self._receive_new()
        max_messages = -1 if limit is None else max(limit, 0)
        stored = self.home.messages.list_inbox(
            include_read=not unread, limit=max_messages, row_ids=self._route_inbox(unread=unread)
        )
        return self._to_messages(stored)

    def count_inbox(self, *, unread: bool = True) -> int:
        """Count the stored messages that `inbox` returns when it has no limit."""
        return self.home.messages.count_inbox(
            include_read=not unread, row_ids=self._route_inbox(unread=unread)
        )

    def _route_inbox(self, *, unread: bool) -> list[int] | None:
        """Route new messages, and return the row ids of the caller's, or None if it sees all."""
        routed = None
        for hooks in list_hooks(MailHooks):
            if routed is None:
                routed = hooks.route_inbox(
                    self.home, self.caller, lambda: self.local, unread=unread
                )
        if self.caller.session_id is None or (routed is not None and unread):
            return routed
        stored = self.home.messages.list_inbox(include_read=not unread, row_ids=routed)
        unchecked = [each for each in stored if routed is None or each.read_at is not None]
        hidden_ids = {message.id for message in unchecked}
        hidden_ids -= {message.id for message in self.filter_readable(self._to_messages(unchecked))}
        return [message.row_id for message in stored if message.id not in hidden_ids]

    def _receive_new(self) -> None:
        """Receive new messages from the shared folder, for at most `RECEIVE_TIMEOUT_MS`."""
        from peer.kernel.base.clock import SystemClock
        from peer.kernel.mail.mailbox import poll_for_changes

        started_ms = SystemClock().monotonic_ms()
        try:
            poll = poll_for_changes(self.home, self.identity)
        except WrongShareError:
            from peer.trust.governance.refresh import verify_marker

            # This raises again, unless the marker was merely deleted.
            verify_marker(self.local, fail_fast=True)
            poll = poll_for_changes(self.home, self.identity)
        self.warning = poll.warning
        if not poll.changes:
            return
        # On a busy machine, the import alone could use up the time.
        remaining_ms = RECEIVE_TIMEOUT_MS - (SystemClock().monotonic_ms() - started_ms)
        from peer.kernel.tick.receiving import receive_only

        try:
            peer = self.local.with_deadline(self.local.clock.monotonic_ms() + remaining_ms)
            if receive_only(peer):
                with self.home.transaction(durable=False):
                    self.home.state.put(state_keys.RECEIVED_CHANGES, poll.changes)
            elif not peer.should_continue():
                self.warning = "receiving timed out, so messages may be missing; run `peer tick`"
        except (HomeError, HumanNeededError, ShareError) as error:
            self.warning = str(error)  # Messages received earlier can still be read.

    def message(self, id: str) -> Message:
        """Return the message or published item whose id starts with `id`.

        Raises:
            NotFoundError: No item matches.
            UsageError: Several items match.
            HumanNeededError: The caller is an agent, and may not read it.
        """
        stored = self.home.messages.get(id)
        if not (messages := self.filter_readable(self._mailbox().to_messages([stored]))):
            raise HumanNeededError(
                f"message {stored.id[:8]} belongs to another session or waits for your user, who "
                f"can see it with `peer message show {stored.id[:8]}`"
            )
        return messages[0]

    def read(self, id: str) -> Message:
        """Return the item whose id starts with `id`, and mark it as read.

        Raises:
            NotFoundError: No item matches.
            UsageError: Several items match.
        """
        message = self.message(id)
        self.mark_read([message])
        return message

    def mark_read(self, messages: Iterable[Message]) -> None:
        """Mark the given messages as read. An agent cannot mark those of other sessions."""
        from peer.kernel.base.clock import SystemClock

        stored = [self.home.messages.get(message.id) for message in messages]
        if self.caller.session_id is not None:
            from peer.kernel.mail.access import filter_markable

            stored = filter_markable(self.local, stored)
        if not all(message.is_local for message in stored):
            self._mailbox().mark_read(stored, SystemClock().wall_ms())

    def save(self, id: str, folder: str = ".", *, name: str | None = None) -> list[Saved]:
        """Save an item's attachments as files, without overwriting existing files.

        Args:
            id: The item's id or a prefix of it.
            folder: The destination directory.
            name: Save only the attachments with this file name.

        Raises:
            NotFoundError: The item has no matching attachment.
            ShareError: A published attachment cannot be downloaded now.
            UsageError: The destination is not writable.
        """
        from peer.kernel.mail.save_attachments import save_attachments

        return save_attachments(
            self.local, self.home.messages.get(self.message(id).id), os.path.abspath(folder), name
        )

    def thread(self, id: str) -> list[Message]:
        """Return all messages in the conversation that contains item `id`, oldest first.

        Raises:
            NotFoundError: No item's id starts with `id`.
        """
        return self.filter_readable(self._mailbox().list_thread(self.home.messages.get(id)))

    def conversations(self, *, limit: int = 40, before: str | None = None) -> list[Message]:
        """Return the last message of each conversation, newest first.

        Each result has the keys `unread` and `participants` in its `details` field, computed from
        the last 200 messages.

        Args:
            limit: The maximum number of conversations.
            before: For pagination, consider only messages older than the item with this id prefix.
        """
        before_row_id = None if before is None else self.home.messages.get(before).row_id
        return self.filter_readable(self._mailbox().list_conversations(before_row_id, limit))

    def feed(self, author: str | None = None, *, limit: int = 50) -> list[Message]:
        """Return the items published by all peers, or only by `author`, newest first."""
        return self.filter_readable(self._mailbox().list_feed(author, limit))

    def outbox(self) -> list[Message]:
        """Return the sent messages that have not been acknowledged, oldest first.

        Each has a delivery `state` and `details` that explain the delay. If a message has not been
        written to the shared folder yet, the folder's availability is checked.
        """
        if not self.home.messages.list_unacknowledged():
            return []  # Skips a slow import.
        from peer.kernel.mail.pending import list_pending_messages

        return self.filter_readable(list_pending_messages(self.local, check_folder=True))

    def trace(self, id: str, *, check_share: bool = False) -> Trace:
        """Return an item's delivery state and history, as known to the identities in this home.

        Args:
            id: The item's id or a prefix of it.
            check_share: Also inspect the shared folder, and add the result to `details`. A sent
                message then also has the latest events in its recipient's sessions.

        Raises:
            NotFoundError: The id is unknown.
        """
        from peer.kernel.mail.trace import build_full_trace, explain_trace

        message = self.home.messages.get(id, cancelled=True)
        trace = build_full_trace(
            self.home, self.identity, self.folder, message, check_folder=check_share
        )
        if not check_share or message.author != self.address or message.auto:
            return trace
        sent = self._mailbox().to_message(message)
        to_session = sent.details.get("to_session", "")
        if (sent.re and not to_session) or (trace.share and trace.share.error):
            return trace  # A reply to a person is not meant to wake anybody.
        return replace(trace, not_woken=explain_trace(self.local, trace, to_session))

    def _exclude_untrusted(self, messages: list[Message]) -> list[Message]:
        """Return the given items, but for an agent without those of untrusted peers (SESS-7)."""
        if not (messages and self.caller.is_agent):
            return messages
        from peer.kernel.mail.access import find_readable_ids

        stored = [self.home.messages.get(message.id, cancelled=True) for message in messages]
        hidden = {message.id for message in stored if not message.is_local}
        hidden -= find_readable_ids(self.local, stored)
        if insights := [item.id for item in stored if item.id in hidden and item.kind == "insight"]:
            from peer.knowledge.insights.trust import filter_trustworthy

            nodes = self.home.knowledge.get_many(insights).values()
            hidden -= {node.id for node in filter_trustworthy(self.local, nodes)}
        return [message for message in messages if message.id not in hidden]

    def _to_messages(self, stored: list[StoredMessage]) -> list[Message]:
        return self._exclude_untrusted(self._mailbox().to_messages(stored))

    def filter_readable(self, messages: list[Message]) -> list[Message]:
        """Leave out the messages that a calling agent may not read."""
        messages = self._exclude_untrusted(messages)
        if self.caller.session_id is None:
            return messages
        from peer.kernel.mail.access import may_read

        load = self.home.messages.get
        return [
            message for message in messages if may_read(self.local, load(message.id), message.re)
        ]

    def _mailbox(self) -> Mailbox:
        from peer.kernel.mail.mailbox import Mailbox

        return Mailbox(self.home, self.identity)
