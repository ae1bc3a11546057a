"""What was promised and what became of it, written down outside the product.

A message is promised once it stands in its author's home, and taken back only when that home goes
back to an older backup without it. Who processed is counted for each home, as effects live there.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from peer.simulation.instance import Instance

ALL = "all"


@dataclass(slots=True)
class Message:
    """An item that a peer wrote; names are bare. `sure`: its author's home still holds it."""

    id: str
    author: str
    to: str
    kind: str
    auto: bool
    round: int
    recipients: tuple[str, ...]  # who they were when it was written
    guaranteed: bool = True


@dataclass(slots=True)
class Ledger:
    """Messages by id, who has processed which (and in which round), and what stewards signed."""

    messages: dict[str, Message] = field(default_factory=dict)
    processed: dict[tuple[str, str], int] = field(default_factory=dict)
    signed: dict[str, bytes] = field(default_factory=dict)  # by digest
    waiting: set[tuple[str, str]] = field(default_factory=set)  # (reader, id) that is still to come
    promised: int = 0
    waived: int = 0
    latencies: list[int] = field(default_factory=list)

    def collect_new_items(
        self, instance: Instance, active: Callable[[], list[Instance]], round_number: int
    ) -> list[tuple[str, str]]:
        """What is new in a home: its own messages are promised; (id, author) of those of others."""
        if not instance.has_changed("ledger", "item"):
            return []
        rows = instance.home.db.read(
            "SELECT n, id, audience, kind, auto FROM item WHERE mine = 1 AND n > ? ORDER BY n",
            instance.last_own_row_id,
        )
        for n, id_, audience, kind, auto in rows:
            instance.last_own_row_id = n
            if audience != ALL and (
                instance.is_remote_address(audience) or audience == instance.identity.address
            ):
                continue  # see the checker `Abroad`; what I carry myself waits for my other self
            to = ALL if audience == ALL else audience.partition("@")[0]
            readers = (
                tuple(o.name for o in active() if o.name != instance.name) if to == ALL else (to,)
            )
            self.record_sent(
                Message(id_, instance.name, to, kind, bool(auto), round_number, readers)
            )
        rows = instance.home.db.read(
            "SELECT n, id, author FROM item WHERE mine = 0 AND n > ? ORDER BY n",
            instance.last_received_row_id,
        )
        if rows:
            instance.last_received_row_id = rows[-1][0]
        return [(row[1], row[2]) for row in rows if not instance.is_remote_address(row[2])]

    def record_sent(self, message: Message) -> None:
        """An author's home holds one more message."""
        if message.id not in self.messages:
            self.messages[message.id] = message
            self.promised += len(message.recipients)
            pairs = {(reader, message.id) for reader in message.recipients}
            self.waiting |= pairs - self.processed.keys()

    def record_processed(self, recipient: str, item_id: str, round_number: int) -> None:
        """A reader's home holds the effects of a message; the first time counts for the waits."""
        if (recipient, item_id) in self.processed:
            return
        self.processed[recipient, item_id] = round_number
        self.waiting.discard((recipient, item_id))
        message = self.messages.get(item_id)
        # Who acts while its author still sends did not wait.
        self.latencies.append(0 if message is None else round_number - message.round)

    def waive_lost_messages(
        self, author: str, stored_ids: Iterable[str], *, automatic: bool = False
    ) -> int:
        """A home went back in time: what it does not hold is promised no more.

        `automatic`: only what it answers by itself, and will again; what was sent stays promised.
        """
        kept = set(stored_ids)
        lost = [
            message
            for message in self.messages.values()
            if message.author == author
            and message.id not in kept
            and (message.auto or not automatic)
        ]
        for message in lost:
            self._waive(message)
        return len(lost)

    def waive_messages_to(self, recipient: str) -> None:
        """What was written to a reader so far need not reach it: it is hostile, or another one."""
        for message in self.messages.values():
            if message.to == recipient:
                self._waive(message)
        self._stop_waiting({pair for pair in self.waiting if pair[0] == recipient})

    def waive_message(self, item_id: str) -> None:
        """A steward said no to a message, or nobody answered in time: it need not arrive."""
        if (message := self.messages.get(item_id)) is not None:
            self._waive(message)

    def _waive(self, message: Message) -> None:
        message.guaranteed = False
        self._stop_waiting({(reader, message.id) for reader in message.recipients} & self.waiting)

    def _stop_waiting(self, pairs: set[tuple[str, str]]) -> None:
        self.waived += len(pairs)
        self.waiting -= pairs
