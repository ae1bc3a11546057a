"""The home of one identity: everything it knows, on a local disk of its own machine.

One `Home` is one connection to one database. The stores share it, so that one transaction covers
whatever belongs together.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import cached_property
from typing import TYPE_CHECKING

from peer.storage.database import Database
from peer.storage.paths import DATABASE_FILE

if TYPE_CHECKING:
    from peer.storage.approvals import ApprovalStore
    from peer.storage.attachments import AttachmentStore
    from peer.storage.documents import DocumentStore
    from peer.storage.erasures import ErasureStore
    from peer.storage.escalations import EscalationStore
    from peer.storage.expiry import ExpiryStore
    from peer.storage.health_issues import HealthIssueStore
    from peer.storage.key_value import KeyValueStore
    from peer.storage.knowledge import KnowledgeStore
    from peer.storage.knowledge_index import KnowledgeIndex
    from peer.storage.mail_index import MailIndex
    from peer.storage.mentoring import MentoringStore
    from peer.storage.messages import MessageStore
    from peer.storage.misbehaviour import MisbehaviourStore
    from peer.storage.neighbours import NeighbourStore
    from peer.storage.notices import NoticeStore
    from peer.storage.quarantine import QuarantineStore
    from peer.storage.receipts import ReceiptStore
    from peer.storage.received import ReceivedStore
    from peer.storage.relays import RelayStore
    from peer.storage.retention import RetentionStore
    from peer.storage.sent import SentStore
    from peer.storage.tasks import TaskStore
    from peer.storage.vectors import VectorStore
    from peer.storage.votes import VoteStore


class Home:
    """The stores of one identity over one database; each is imported when first asked for."""

    def __init__(self, db: Database) -> None:
        self.db = db

    @cached_property
    def state(self) -> KeyValueStore:
        """See `peer.storage.key_value`."""
        from peer.storage.key_value import KeyValueStore

        return KeyValueStore(self.db)

    @cached_property
    def documents(self) -> DocumentStore:
        """See `peer.storage.documents`."""
        from peer.storage.documents import DocumentStore

        return DocumentStore(self.db)

    @cached_property
    def approvals(self) -> ApprovalStore:
        """See `peer.storage.approvals`."""
        from peer.storage.approvals import ApprovalStore

        return ApprovalStore(self.db)

    @cached_property
    def escalations(self) -> EscalationStore:
        """See `peer.storage.escalations`."""
        from peer.storage.escalations import EscalationStore

        return EscalationStore(self.db)

    @cached_property
    def attachments(self) -> AttachmentStore:
        """See `peer.storage.attachments`."""
        from peer.storage.attachments import AttachmentStore

        return AttachmentStore(self.db)

    @cached_property
    def sent(self) -> SentStore:
        """See `peer.storage.sent`."""
        from peer.storage.sent import SentStore

        return SentStore(self.db)

    @cached_property
    def retention(self) -> RetentionStore:
        """See `peer.storage.retention`."""
        from peer.storage.retention import RetentionStore

        return RetentionStore(self.db)

    @cached_property
    def receipts(self) -> ReceiptStore:
        """See `peer.storage.receipts`."""
        from peer.storage.receipts import ReceiptStore

        return ReceiptStore(self.db)

    @cached_property
    def expiry(self) -> ExpiryStore:
        """See `peer.storage.expiry`."""
        from peer.storage.expiry import ExpiryStore

        return ExpiryStore(self.db)

    @cached_property
    def erasures(self) -> ErasureStore:
        """See `peer.storage.erasures`."""
        from peer.storage.erasures import ErasureStore

        return ErasureStore(self.db)

    @cached_property
    def mail_index(self) -> MailIndex:
        """See `peer.storage.mail_index`."""
        from peer.storage.mail_index import MailIndex

        return MailIndex(self.db)

    @cached_property
    def received(self) -> ReceivedStore:
        """See `peer.storage.received`."""
        from peer.storage.received import ReceivedStore

        return ReceivedStore(self.db)

    @cached_property
    def messages(self) -> MessageStore:
        """See `peer.storage.messages`."""
        from peer.storage.messages import MessageStore

        return MessageStore(self.db)

    @cached_property
    def neighbours(self) -> NeighbourStore:
        """See `peer.storage.neighbours`."""
        from peer.storage.neighbours import NeighbourStore

        return NeighbourStore(self.db)

    @cached_property
    def quarantine(self) -> QuarantineStore:
        """See `peer.storage.quarantine`."""
        from peer.storage.quarantine import QuarantineStore

        return QuarantineStore(self.db)

    @cached_property
    def notices(self) -> NoticeStore:
        """See `peer.storage.notices`."""
        from peer.storage.notices import NoticeStore

        return NoticeStore(self.db)

    @cached_property
    def knowledge(self) -> KnowledgeStore:
        """See `peer.storage.knowledge`."""
        from peer.storage.knowledge import KnowledgeStore

        return KnowledgeStore(self.db)

    @cached_property
    def knowledge_index(self) -> KnowledgeIndex:
        """See `peer.storage.knowledge_index`."""
        from peer.storage.knowledge_index import KnowledgeIndex

        return KnowledgeIndex(self.db)

    @cached_property
    def vectors(self) -> VectorStore:
        """See `peer.storage.vectors`."""
        from peer.storage.vectors import VectorStore

        return VectorStore(self.db)

    @cached_property
    def relays(self) -> RelayStore:
        """See `peer.storage.relays`."""
        from peer.storage.relays import RelayStore

        return RelayStore(self.db)

    @cached_property
    def misbehaviour(self) -> MisbehaviourStore:
        """See `peer.storage.misbehaviour`."""
        from peer.storage.misbehaviour import MisbehaviourStore

        return MisbehaviourStore(self.db)

    @cached_property
    def health_issues(self) -> HealthIssueStore:
        """See `peer.storage.health_issues`."""
        from peer.storage.health_issues import HealthIssueStore

        return HealthIssueStore(self.db)

    @cached_property
    def tasks(self) -> TaskStore:
        """See `peer.storage.tasks`."""
        from peer.storage.tasks import TaskStore

        return TaskStore(self.db)

    @cached_property
    def mentoring(self) -> MentoringStore:
        """See `peer.storage.mentoring`."""
        from peer.storage.mentoring import MentoringStore

        return MentoringStore(self.db)

    @cached_property
    def votes(self) -> VoteStore:
        """See `peer.storage.votes`."""
        from peer.storage.votes import VoteStore

        return VoteStore(self.db)

    def transaction(self, *, durable: bool = True) -> AbstractContextManager[None]:
        """All or nothing; see `Database.transaction`."""
        return self.db.transaction(durable=durable)

    def unload(self) -> None:
        """Let go of the stores and all that they hold in memory, as a process that ends does."""
        for store in vars(self).keys() - {"db"}:
            delattr(self, store)

    def close(self) -> None:
        """Let go of the database."""
        self.db.close()


def open_home(path: str) -> Home:
    """The home in an existing database file."""
    return Home(Database(path))


def open_home_in(folder: str) -> Home:
    """The home in an identity's directory."""
    return open_home(os.path.join(folder, DATABASE_FILE))


def create_home(path: str, random_bytes: Callable[[int], bytes]) -> Home:
    """A new home (`:memory:` too) with an epoch of its own; see `Database`."""
    home = Home(Database(path, create=True))
    with home.transaction():
        if home.state.get_text("epoch") is None:
            home.state.begin_epoch(random_bytes)
    return home
