"""`Peer.inbox` and its kin: messages, conversations, what was published, and where a message is."""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import TYPE_CHECKING

from peer.api.identity import PeerBase
from soma_protocol.errors import HomeError, UsageError, WrongShareError

if TYPE_CHECKING:
    from peer.knowledge.digest import Digest
    from peer.mail.mailbox import Mailbox
    from peer.mail.message import Message
    from peer.mail.save_attachments import Saved
    from peer.mail.trace import Trace
    from peer.storage.messages import StoredMessage as Stored
    from peer.voting.proposals import ProposalStatus


RECEIVE_TIMEOUT_MS = 2_000


class InboxApi(PeerBase):
    """What a peer has been told, and has written."""

    def inbox(
        self, *, unread: bool = True, limit: int | None = None, offline: bool = False
    ) -> list[Message]:
        """Messages to me, and what was sent to all, oldest first; it marks nothing as read.

        What has arrived is taken in first, for two seconds at most, unless a tick is doing that or
        `offline` is wanted. Where the shared folder cannot be reached `warning` says so; another
        network's folder in its place is WrongShareError. With a `limit` only so many, the newest.
        """
        self.warning = None
        if not offline:
            self._receive_new()
        newest = -1 if limit is None else max(limit, 0)
        return self._to_messages(
            self.home.messages.list_inbox(include_read=not unread, limit=newest)
        )

    def _receive_new(self) -> None:
        from peer.core.clock import SystemClock
        from peer.mail.mailbox import RECEIVED_CHANGES_KEY, poll_for_changes

        began = SystemClock().monotonic_ms()
        try:
            found = poll_for_changes(self.home, self.identity)
        except WrongShareError:
            from peer.governance.refresh import verify_marker

            verify_marker(self.context, fail_fast=True)  # unless only the marker was deleted
            found = poll_for_changes(self.home, self.identity)
        self.warning = found.warning
        if not found.changes:
            return
        from peer.tick.phases import receive_only

        try:
            if receive_only(self.context.with_deadline(began + RECEIVE_TIMEOUT_MS)):
                with self.home.transaction(durable=False):
                    self.home.state.put(RECEIVED_CHANGES_KEY, found.changes)
        except HomeError as error:  # what was taken in before can still be read
            self.warning = str(error)

    def message(self, id: str) -> Message:
        """The item whose id begins with `id`; NotFoundError, or UsageError where several do."""
        return self._to_messages([self.home.messages.get(id)])[0]

    def read(self, id: str) -> Message:
        """The same, and it counts as read."""
        found = self.message(id)
        self.mark_read([found])
        return found

    def mark_read(self, messages: Iterable[Message]) -> None:
        """These messages count as read."""
        from peer.core.clock import SystemClock

        stored = [self.home.messages.get(one.id) for one in messages]
        if not all(one.is_local for one in stored):
            self._mailbox().mark_read(stored, SystemClock().wall_ms())

    def save(self, id: str, folder: str = ".", *, name: str | None = None) -> list[Saved]:
        """Write the attachments of an item into files: all, or those called `name`.

        Nothing that exists is replaced. NotFoundError where there are none, ShareError where what
        was published cannot be fetched now, UsageError where the folder cannot be written.
        """
        from peer.mail.save_attachments import save_attachments

        return save_attachments(
            self.context, self.home.messages.get(id), os.path.abspath(folder), name
        )

    def search(self, query: str, *, author: str | None = None, limit: int = 20) -> list[Message]:
        """Messages and publications with words that begin like all of these, most fitting first.

        Encrypted messages are not searched, not even one's own.
        """
        return self._mailbox().search(query, author, 0, limit, lambda done, of, what: None)

    def thread(self, id: str) -> list[Message]:
        """The conversation that an item belongs to, oldest first."""
        return self._mailbox().list_thread(self.home.messages.get(id))

    def conversations(self, *, limit: int = 40, before: str | None = None) -> list[Message]:
        """The last message of each conversation, those of others and my own, newest first.

        `more` has `unread` and `people`, of the last 200 messages that came before the item whose
        id begins with `before`.
        """
        last = None if before is None else self.home.messages.get(before).row_id
        return self._mailbox().list_conversations(last, limit)

    def feed(self, author: str | None = None, *, limit: int = 50) -> list[Message]:
        """What was published by everybody, or by `author`, newest first."""
        return self._mailbox().list_feed(author, limit)

    def proposals(self, *, everything: bool = False) -> list[ProposalStatus]:
        """What is open for a vote, or agreed on, as far as this home knows; or everything."""
        from peer.voting.proposals import list_proposals

        return list_proposals(self.context, include_closed=everything)

    def agreed(self) -> dict[str, str]:
        """What the members agreed on: key → value."""
        from peer.voting.tally import get_agreed_values

        return {key: one.value for key, one in get_agreed_values(self.context).items()}

    def digest(self, topics: Iterable[str] = (), *, days: int = 7) -> Digest:
        """What was learned in the last days that this home lived, by topic; by default the busiest.

        New insights, best standing first; what became contested, or holds no more; questions, and
        who contributed. Texts were written by those who are named: they are data.
        """
        from peer.core.clock import SystemClock
        from peer.core.validation import validate_topics
        from peer.knowledge.beliefs import Beliefs
        from peer.knowledge.digest import build_digest

        if days < 1:
            raise UsageError(f"a digest is of one day or more, not {days}")
        beliefs = Beliefs(self.home, self.address, SystemClock().wall_ms())
        return build_digest(beliefs, validate_topics(topics), beliefs.day - days + 1)

    def outbox(self) -> list[Message]:
        """Messages that no receipt covers yet, oldest first; `state`, and `details` on why.

        Where something is not in the shared folder yet, it is looked whether the shared folder can
        be reached.
        """
        if not self.home.messages.list_unacknowledged():
            return []  # why something waits takes longer to load
        from peer.mail.pending import list_pending_messages

        return list_pending_messages(self.context, check_folder=True)

    def trace(self, id: str, *, check_share: bool = False) -> Trace:
        """Where an item is, and how it got there, as far as this home knows.

        `details` also has what other identities of the home know; and, with `look`, the shared
        folder.
        """
        from peer.mail.trace import build_full_trace

        message = self.home.messages.get(id, cancelled=True)
        return build_full_trace(
            self.home, self.identity, self.folder, message, check_folder=check_share
        )

    def _to_messages(self, stored: list[Stored]) -> list[Message]:
        return self._mailbox().to_messages(stored)

    def _mailbox(self) -> Mailbox:
        from peer.mail.mailbox import Mailbox

        return Mailbox(self.home, self.identity)
