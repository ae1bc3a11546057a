"""Local persistence: the SQLite database and files that make up a peer's *home*.

A home holds everything that one identity knows, on a local disk. A `Home` is one connection to its
database. All stores share that connection, so a message and its effects can commit in one
transaction. Unless a method says otherwise, the caller opens the transaction for every write.

Durations that must survive a wrong clock use the home's *age*: the time for which it has existed,
measured monotonically. Parameters named `age_ms` or `day` are on that scale.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import AbstractContextManager
from importlib import import_module
from typing import TYPE_CHECKING, Generic, Self, TypeVar, overload

from peer.storage.database import Database
from peer.storage.paths import DATABASE_FILE

if TYPE_CHECKING:
    from peer.storage.agent_sessions import AgentSessionStore
    from peer.storage.allowances import AllowanceStore
    from peer.storage.approvals import ApprovalStore
    from peer.storage.attachments import AttachmentStore
    from peer.storage.documents import DocumentStore
    from peer.storage.erasures import ErasureStore
    from peer.storage.escalations import EscalationStore
    from peer.storage.expiry import ExpiryStore
    from peer.storage.health_issues import HealthIssueStore
    from peer.storage.imports import ImportStore
    from peer.storage.key_value import KeyValueStore
    from peer.storage.knowledge import KnowledgeStore
    from peer.storage.knowledge_index import KnowledgeIndex
    from peer.storage.lasting import LastingStore
    from peer.storage.lessons import LessonStore
    from peer.storage.mail_index import MailIndex
    from peer.storage.mentoring import MentoringStore
    from peer.storage.merge_queues import MergeQueueStore
    from peer.storage.message_events import MessageEventStore
    from peer.storage.messages import MessageStore
    from peer.storage.misbehaviour import MisbehaviourStore
    from peer.storage.neighbours import NeighbourStore
    from peer.storage.notices import NoticeStore
    from peer.storage.presence import PresenceStore
    from peer.storage.private_records import PrivateRecordStore
    from peer.storage.quarantine import QuarantineStore
    from peer.storage.receipts import ReceiptStore
    from peer.storage.received import ReceivedStore
    from peer.storage.relays import RelayStore
    from peer.storage.retention import RetentionStore
    from peer.storage.sent import SentStore
    from peer.storage.shown_insights import ShownInsightStore
    from peer.storage.spending import SpendingStore
    from peer.storage.task_results import TaskResultStore
    from peer.storage.task_store import TaskStore
    from peer.storage.task_sync import TaskSyncStore
    from peer.storage.transfers import TransferStore
    from peer.storage.vectors import VectorStore
    from peer.storage.votes import VoteStore
    from peer.storage.wakes import WakeStore


StoreT = TypeVar("StoreT")


class _LazyStore(Generic[StoreT]):
    """A `Home` attribute that imports and creates its store on first access.

    Most commands use only a few stores, and importing all of them would slow down start-up.
    """

    def __init__(self, module: str, class_name: str) -> None:
        self._module = f"{__name__}.{module}"
        self._class_name = class_name

    def __set_name__(self, owner: type[Home], name: str) -> None:
        self._name = name

    @overload
    def __get__(self, home: None, owner: type[Home]) -> Self: ...

    @overload
    def __get__(self, home: Home, owner: type[Home]) -> StoreT: ...

    def __get__(self, home: Home | None, owner: type[Home]) -> Self | StoreT:
        if home is None:
            return self
        store: StoreT = getattr(import_module(self._module), self._class_name)(home.db)
        # The instance attribute shadows this descriptor, so later accesses cost nothing.
        vars(home)[self._name] = store
        return store


class Home:
    """All stores of one identity, sharing a single database connection."""

    agent_sessions: _LazyStore[AgentSessionStore] = _LazyStore(
        "agent_sessions", "AgentSessionStore"
    )
    approvals: _LazyStore[ApprovalStore] = _LazyStore("approvals", "ApprovalStore")
    attachments: _LazyStore[AttachmentStore] = _LazyStore("attachments", "AttachmentStore")
    documents: _LazyStore[DocumentStore] = _LazyStore("documents", "DocumentStore")
    erasures: _LazyStore[ErasureStore] = _LazyStore("erasures", "ErasureStore")
    escalations: _LazyStore[EscalationStore] = _LazyStore("escalations", "EscalationStore")
    expiry: _LazyStore[ExpiryStore] = _LazyStore("expiry", "ExpiryStore")
    health_issues: _LazyStore[HealthIssueStore] = _LazyStore("health_issues", "HealthIssueStore")
    imports: _LazyStore[ImportStore] = _LazyStore("imports", "ImportStore")
    knowledge: _LazyStore[KnowledgeStore] = _LazyStore("knowledge", "KnowledgeStore")
    knowledge_index: _LazyStore[KnowledgeIndex] = _LazyStore("knowledge_index", "KnowledgeIndex")
    lessons: _LazyStore[LessonStore] = _LazyStore("lessons", "LessonStore")
    mail_index: _LazyStore[MailIndex] = _LazyStore("mail_index", "MailIndex")
    mentoring: _LazyStore[MentoringStore] = _LazyStore("mentoring", "MentoringStore")
    message_events: _LazyStore[MessageEventStore] = _LazyStore(
        "message_events", "MessageEventStore"
    )
    messages: _LazyStore[MessageStore] = _LazyStore("messages", "MessageStore")
    misbehaviour: _LazyStore[MisbehaviourStore] = _LazyStore("misbehaviour", "MisbehaviourStore")
    neighbours: _LazyStore[NeighbourStore] = _LazyStore("neighbours", "NeighbourStore")
    notices: _LazyStore[NoticeStore] = _LazyStore("notices", "NoticeStore")
    presence: _LazyStore[PresenceStore] = _LazyStore("presence", "PresenceStore")
    private_records: _LazyStore[PrivateRecordStore] = _LazyStore(
        "private_records", "PrivateRecordStore"
    )
    quarantine: _LazyStore[QuarantineStore] = _LazyStore("quarantine", "QuarantineStore")
    receipts: _LazyStore[ReceiptStore] = _LazyStore("receipts", "ReceiptStore")
    received: _LazyStore[ReceivedStore] = _LazyStore("received", "ReceivedStore")
    lasting: _LazyStore[LastingStore] = _LazyStore("lasting", "LastingStore")
    relays: _LazyStore[RelayStore] = _LazyStore("relays", "RelayStore")
    retention: _LazyStore[RetentionStore] = _LazyStore("retention", "RetentionStore")
    sent: _LazyStore[SentStore] = _LazyStore("sent", "SentStore")
    shown_insights: _LazyStore[ShownInsightStore] = _LazyStore(
        "shown_insights", "ShownInsightStore"
    )
    state: _LazyStore[KeyValueStore] = _LazyStore("key_value", "KeyValueStore")
    merge_queues: _LazyStore[MergeQueueStore] = _LazyStore("merge_queues", "MergeQueueStore")
    allowances: _LazyStore[AllowanceStore] = _LazyStore("allowances", "AllowanceStore")
    task_results: _LazyStore[TaskResultStore] = _LazyStore("task_results", "TaskResultStore")
    spending: _LazyStore[SpendingStore] = _LazyStore("spending", "SpendingStore")
    task_sync: _LazyStore[TaskSyncStore] = _LazyStore("task_sync", "TaskSyncStore")
    tasks: _LazyStore[TaskStore] = _LazyStore("task_store", "TaskStore")
    transfers: _LazyStore[TransferStore] = _LazyStore("transfers", "TransferStore")
    vectors: _LazyStore[VectorStore] = _LazyStore("vectors", "VectorStore")
    votes: _LazyStore[VoteStore] = _LazyStore("votes", "VoteStore")
    wakes: _LazyStore[WakeStore] = _LazyStore("wakes", "WakeStore")

    def __init__(self, db: Database) -> None:
        self.db = db

    def transaction(self, *, durable: bool = True) -> AbstractContextManager[None]:
        """Return a context manager for an atomic write; see `Database.transaction`."""
        return self.db.transaction(durable=durable)

    def unload(self) -> None:
        """Discard all stores and their in-memory caches, as if the process had restarted."""
        for store in vars(self).keys() - {"db"}:
            delattr(self, store)

    def close(self) -> None:
        """Close the database connection."""
        self.db.close()


def open_home(path: str) -> Home:
    """Open the home in an existing database file."""
    return Home(Database(path))


def open_home_in(folder: str) -> Home:
    """Open the home in an identity's directory."""
    return open_home(os.path.join(folder, DATABASE_FILE))


def create_home(path: str, random_bytes: Callable[[int], bytes]) -> Home:
    """Create a home database and give it its first epoch (a random id for this instance).

    Args:
        path: The database file, or `:memory:`. An existing home is opened unchanged.
        random_bytes: Returns the given number of random bytes, for the epoch id.
    """
    home = Home(Database(path, create=True))
    with home.transaction():
        if home.state.get_text("epoch") is None:
            home.state.begin_epoch(random_bytes)
    return home
