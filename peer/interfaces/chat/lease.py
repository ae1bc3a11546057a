"""Pass the reading of a bot between its machine and a standby (STANDBY-9).

The two may be unable to reach each other, so they agree through the service. The standby writes a
lease into the bot's menu, renews it, and ends it when the other machine is back. That one reads
whenever no lease runs, and so also after the standby's own death.

A reader confirms each event at the service, looks at the lease again, and only then sends the
event's message to an agent. A standby writes its lease before it fetches any event. If the lease is
unchanged, no other machine has therefore seen the event. Otherwise the writer is asked to check.
"""

from __future__ import annotations

from typing import Any

from peer.channels.approval_messages import hash_name
from peer.channels.bots.base import Event, Lease
from peer.channels.election import Duty
from peer.channels.progress import Chat
from peer.channels.state_keys import CHAT_LEASED_SINCE
from peer.interfaces.chat.drafts import discard_drafts
from peer.trust.people import list_joined
from peer.trust.policy import list_own_machines

_LEASE_S = 15 * 60  # The bot's own machine waits this long for a standby that has died.


class LeaseKeeper:
    """A machine's right to read a bot, for one round. The methods may raise `SendError`.

    Attributes:
        may_read: Whether the latest `review` has found that this machine is the reader.
    """

    def __init__(self, chat: Chat, duty: Duty) -> None:
        self.may_read = True
        self._chat = chat
        self._duty = duty
        self._is_shared = bool(duty.reader or list_own_machines(chat.peer))
        chat.bot.since_ms = duty.since_ms

    def list_changes(self, event: Event) -> dict[str, Any]:
        """Return the changes to the `Progress` with which an event counts as handled."""
        changes: dict[str, Any] = {"cursor": event.cursor}
        if self._is_shared and event.has_content:
            changes["unconfirmed"] = [event.id, event.user, event.handle]
        return changes

    def review(self) -> bool:
        """Confirm the last event, update this machine's lease, and return `may_read`."""
        if not self._is_shared:
            return True
        chat, progress = self._chat, self._chat.load()
        if progress.unconfirmed:
            _, user, handle = progress.unconfirmed
            chat.bot.open_chat(user or chat.bot.account.user).confirm(progress.cursor, handle)
        lease, now_s = chat.bot.fetch_lease(), chat.peer.clock.wall_ms() // 1000
        holder = lease.machine if now_s < lease.until_s else ""
        if progress.unconfirmed:
            is_undisturbed = lease == Lease(*progress.lease) and self._is_reader(holder)
            with chat.peer.home.transaction():
                for each in [] if is_undisturbed else self._list_chats():
                    discard_drafts(each, [hash_name(progress.unconfirmed[0])])
                chat.save(unconfirmed=[])
        if self._duty.reader and holder in ("", chat.peer.name):
            lease = self._update_lease(lease, now_s)
            holder = lease.machine if now_s < lease.until_s else ""
        if lease != Lease(*progress.lease):
            chat.save(lease=lease)
        self.may_read = self._is_reader(holder)
        return self.may_read

    def confirm_page(self) -> None:
        """Confirm the empty events at the end of a page, which may be parts of a long message."""
        if self._is_shared:
            self._chat.bot.confirm(self._chat.load().cursor, "")

    def finish(self) -> None:
        """Give up the unsent messages of a standby that no longer reads, before they get stale."""
        state, key = self._chat.peer.home.state, CHAT_LEASED_SINCE[self._duty.account.service]
        if state.get(key) and not (self.may_read and self._duty.reader):
            with self._chat.peer.home.transaction():
                for chat in self._list_chats():
                    discard_drafts(chat, [draft.id for draft in chat.load().drafts])
                state.delete(key)

    def _is_reader(self, holder: str) -> bool:
        if self._duty.reader:
            return holder == self._chat.peer.name
        return holder in ("", self._chat.peer.name)

    def _update_lease(self, lease: Lease, now_s: int) -> Lease:
        peer, bot = self._chat.peer, self._chat.bot
        left_s = lease.until_s - now_s
        length_s = _LEASE_S if self._duty.since_ms else 0
        is_due = left_s < length_s // 2 if length_s else left_s > 0
        if not is_due:
            return lease
        if length_s:
            bot.require_latest_pairing()
            with peer.home.transaction():
                peer.home.state.put(CHAT_LEASED_SINCE[bot.account.service], self._duty.since_ms)
        lease = Lease(peer.name, now_s + length_s)
        bot.store_lease(lease)
        return lease

    def _list_chats(self) -> list[Chat]:
        people = list_joined(self._chat.peer, self._duty.account.service)
        return [self._chat, *map(self._chat.open_for, people)]
