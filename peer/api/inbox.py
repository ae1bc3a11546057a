"""`Peer.inbox` and its kin: messages, conversations, what was published, and where a message is."""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import TYPE_CHECKING

from peer.api.identity import Opened
from protocol.errors import HomeError, UsageError, WrongShareError

if TYPE_CHECKING:
    from peer.knowledge.digest import Digest
    from peer.mail.inbox import Mailbox
    from peer.mail.message import Message
    from peer.mail.save_attachments import Saved
    from peer.mail.trace import Trace
    from peer.storage.messages import Message as Stored
    from peer.voting.proposals import Proposed


LOOK_MS = 2_000


class Reading(Opened):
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
            self._take_in()
        newest = -1 if limit is None else max(limit, 0)
        return self._shown(self.home.messages.inbox(everything=not unread, newest=newest))

    def _take_in(self) -> None:
        from peer.core.clock import SystemClock
        from peer.mail.inbox import TAKEN_IN, look

        began = SystemClock().monotonic_ms()
        try:
            found = look(self.home, self.identity)
        except WrongShareError:
            from peer.governance.refresh import read_marker

            read_marker(self.running, hasty=True)  # unless only the marker was deleted
            found = look(self.home, self.identity)
        self.warning = found.warning
        if not found.news:
            return
        from peer.tick.session import take_in

        try:
            if take_in(self.running.in_haste(began + LOOK_MS)):
                with self.home.transaction(durable=False):
                    self.home.state.put(TAKEN_IN, found.news)
        except HomeError as error:  # what was taken in before can still be read
            self.warning = str(error)

    def message(self, id: str) -> Message:
        """The item whose id begins with `id`; NotFoundError, or UsageError where several do."""
        return self._shown([self.home.messages.get(id)])[0]

    def read(self, id: str) -> Message:
        """The same, and it counts as read."""
        found = self.message(id)
        self.mark_read([found])
        return found

    def mark_read(self, messages: Iterable[Message]) -> None:
        """These messages count as read."""
        from peer.core.clock import SystemClock

        stored = [self.home.messages.get(one.id) for one in messages]
        if not all(one.mine for one in stored):
            self._mailbox().mark_read(stored, SystemClock().wall_ms())

    def save(self, id: str, folder: str = ".", *, name: str | None = None) -> list[Saved]:
        """Write the attachments of an item into files: all, or those called `name`.

        Nothing that exists is replaced. NotFoundError where there are none, ShareError where what
        was published cannot be fetched now, UsageError where the folder cannot be written.
        """
        from peer.mail.save_attachments import save

        return save(self.running, self.home.messages.get(id), os.path.abspath(folder), name)

    def search(self, words: str, *, author: str | None = None, limit: int = 20) -> list[Message]:
        """Messages and publications with words that begin like all of these, most fitting first.

        Encrypted messages are not searched, not even one's own.
        """
        return self._mailbox().search(words, author, 0, limit, lambda done, of, what: None)

    def thread(self, id: str) -> list[Message]:
        """The conversation that an item belongs to, oldest first."""
        return self._mailbox().thread(self.home.messages.get(id))

    def conversations(self, *, limit: int = 40, before: str | None = None) -> list[Message]:
        """The last message of each conversation, those of others and my own, newest first.

        `more` has `unread` and `people`, of the last 200 messages that came before the item whose
        id begins with `before`.
        """
        last = None if before is None else self.home.messages.get(before).n
        return self._mailbox().conversations(last, limit)

    def feed(self, author: str | None = None, *, limit: int = 50) -> list[Message]:
        """What was published by everybody, or by `author`, newest first."""
        return self._mailbox().feed(author, limit)

    def proposals(self, *, everything: bool = False) -> list[Proposed]:
        """What is open for a vote, or agreed on, as far as this home knows; or everything."""
        from peer.voting.proposals import proposals

        return proposals(self.running, everything=everything)

    def agreed(self) -> dict[str, str]:
        """What the members agreed on: key → value."""
        from peer.voting.tally import agreed

        return {key: one.value for key, one in agreed(self.running).items()}

    def digest(self, topics: Iterable[str] = (), *, days: int = 7) -> Digest:
        """What was learned in the last days that this home lived, by topic; by default the busiest.

        New insights, best standing first; what became contested, or holds no more; questions, and
        who contributed. Texts were written by those who are named: they are data.
        """
        from peer.core.clock import SystemClock
        from peer.core.validation import checked_topics
        from peer.knowledge.beliefs import Beliefs
        from peer.knowledge.digest import digest

        if days < 1:
            raise UsageError(f"a digest is of one day or more, not {days}")
        beliefs = Beliefs(self.home, self.address, SystemClock().wall_ms())
        return digest(beliefs, checked_topics(topics), beliefs.day - days + 1)

    def outbox(self) -> list[Message]:
        """Messages that no receipt covers yet, oldest first; `state`, and `details` on why.

        Where something is not in the shared folder yet, it is looked whether the shared folder can
        be reached.
        """
        if not self.home.messages.unacknowledged():
            return []  # why something waits takes longer to load
        from peer.mail.outbox import outbox

        return outbox(self.running, look=True)

    def trace(self, id: str, *, look: bool = False) -> Trace:
        """Where an item is, and how it got there, as far as this home knows.

        `details` also has what other identities of the home know; and, with `look`, the shared
        folder.
        """
        from peer.mail.trace import all_sides

        message = self.home.messages.get(id, cancelled=True)
        return all_sides(self.home, self.identity, self.folder, message, look=look)

    def _shown(self, stored: list[Stored]) -> list[Message]:
        return self._mailbox().messages(stored)

    def _mailbox(self) -> Mailbox:
        from peer.mail.inbox import Mailbox

        return Mailbox(self.home, self.identity)
