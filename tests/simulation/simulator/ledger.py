"""An independent record of sent messages, kept outside the code under test.

Delivery of a message is *promised* once it is stored in its author's home. The promise is *waived*
if delivery can no longer be required, for example because that home was restored from an older
backup. Processing is counted per home, because effects are stored there.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.parsing import SignedPayload, parse_document

ALL = "all"
PRIVATE_TEXT = "not for the host"  # It is part of each attachment and of the steward's reasons.


@dataclass(slots=True)
class Message:
    """The simulator's record of one sent message, used to check that it is delivered.

    Attributes:
        author: The author's short name.
        to: The recipient's short name, or "all".
        auto: Whether the item was generated automatically.
        round: The round in which it was written.
        guaranteed: Whether delivery is still required.
    """

    id: str
    author: str
    to: str
    kind: str
    auto: bool
    round: int
    guaranteed: bool = True


@dataclass(slots=True)
class Ledger:
    """The simulator's record of sent messages and signed steward documents.

    Attributes:
        messages: All messages by item id.
        signed: All documents that the steward signed, by digest.
        admissions: The fields of all admissions that members signed.
    """

    messages: dict[str, Message] = field(default_factory=dict)
    signed: dict[str, bytes] = field(default_factory=dict)
    admissions: list[dict[str, Any]] = field(default_factory=list)

    def list_signed(self, document_type: str) -> list[SignedPayload]:
        """Return the steward's documents of one type, oldest first."""
        documents = map(parse_document, self.signed.values())
        return [document for document in documents if document and document.type == document_type]

    def collect_new_items(self, instance: Instance, round_number: int) -> list[tuple[str, str]]:
        """Record a home's new outgoing messages and return its newly received items.

        Args:
            instance: The peer whose home is read.
            round_number: The current round.

        Returns:
            The (item id, author address) of each new item from the local cluster.
        """
        if not instance.has_changed("ledger", "item"):
            return []
        rows = instance.home.db.read(
            "SELECT row_id, id, audience, kind, auto FROM item WHERE is_local = 1 AND row_id > ?"
            " ORDER BY row_id",
            instance.last_own_row_id,
        )
        for row_id, item_id, audience, kind, auto in rows:
            instance.last_own_row_id = row_id
            if audience != ALL and (
                instance.is_remote_address(audience) or audience == instance.identity.address
            ):
                # CrossClusterMailChecker covers these. A bridge addresses its own cross-cluster
                # mail to itself.
                continue
            to = ALL if audience == ALL else audience.partition("@")[0]
            message = Message(item_id, instance.name, to, kind, bool(auto), round_number)
            self.messages.setdefault(item_id, message)
        # An answer that a home finds for its own question arrives in no page: it is not received.
        rows = instance.home.db.read(
            "SELECT row_id, id, author FROM item WHERE is_local = 0 AND row_id > ?"
            " AND NOT (state = 'internal' AND stream_row_id IS NULL AND author = ?)"
            " ORDER BY row_id",
            instance.last_received_row_id,
            instance.identity.address,
        )
        if rows:
            instance.last_received_row_id = rows[-1][0]
        return [(row[1], row[2]) for row in rows if not instance.is_remote_address(row[2])]

    def waive_lost_messages(
        self, author: str, stored_ids: Iterable[str], *, automatic: bool = False
    ) -> None:
        """Stop requiring delivery of an author's messages that are no longer in its home.

        Args:
            author: The author's short name.
            stored_ids: The ids that the home still has.
            automatic: Whether to waive only automatic replies, which the home will generate again.
        """
        stored = set(stored_ids)
        for message in self.messages.values():
            is_lost = message.author == author and message.id not in stored
            if is_lost and (message.auto or not automatic):
                message.guaranteed = False

    def waive_messages_to(self, recipient: str) -> None:
        """Stop requiring delivery of existing messages to a hostile or replaced recipient."""
        for message in self.messages.values():
            if message.to == recipient:
                message.guaranteed = False

    def waive_message(self, item_id: str) -> None:
        """Stop requiring delivery of a message whose approval was denied or has lapsed."""
        if (message := self.messages.get(item_id)) is not None:
            message.guaranteed = False
