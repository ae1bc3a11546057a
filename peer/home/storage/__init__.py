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
from typing import TYPE_CHECKING, Self, overload

from peer.home.storage import state_keys
from peer.home.storage.database import Database, Store
from peer.home.storage.paths import DATABASE_FILE

if TYPE_CHECKING:
    from peer.home.storage.governance.documents import DocumentStore
    from peer.home.storage.governance.escalations import EscalationStore
    from peer.home.storage.governance.misbehaviour import MisbehaviourStore
    from peer.home.storage.governance.outgoing import OutgoingStore
    from peer.home.storage.key_value import KeyValueStore
    from peer.home.storage.mail.attachments import AttachmentStore
    from peer.home.storage.mail.erasures import ErasureStore
    from peer.home.storage.mail.expiry import ExpiryStore
    from peer.home.storage.mail.lasting import LastingStore
    from peer.home.storage.mail.message_events import MessageEventStore
    from peer.home.storage.mail.messages import MessageStore
    from peer.home.storage.mail.quarantine import QuarantineStore
    from peer.home.storage.mail.receipts import ReceiptStore
    from peer.home.storage.mail.received import ReceivedStore
    from peer.home.storage.mail.relays import RelayStore
    from peer.home.storage.mail.restricted import RestrictedStore
    from peer.home.storage.mail.retention import RetentionStore
    from peer.home.storage.mail.sent import SentStore
    from peer.home.storage.neighbours import NeighbourStore
    from peer.home.storage.nodes import NodeStore
    from peer.home.storage.problems import ProblemStore


class _LazyStore[StoreT: Store]:
    """A `Home` attribute that imports and creates its store on first access.

    Most commands use only a few stores, and importing all of them would slow down start-up.
    """

    def __init__(self, module: str, class_name: str) -> None:
        self._module = module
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
        store: StoreT = getattr(import_module(self._module, __name__), self._class_name)(home.db)
        # The instance attribute shadows this descriptor, so later accesses cost nothing.
        vars(home)[self._name] = store
        return store


class Home:
    """All stores of one identity, sharing a single database connection.

    The stores of this package are attributes. That of a higher layer is `home[ITS_CLASS]`.
    """

    outgoing: _LazyStore[OutgoingStore] = _LazyStore(".governance.outgoing", "OutgoingStore")
    attachments: _LazyStore[AttachmentStore] = _LazyStore(".mail.attachments", "AttachmentStore")
    documents: _LazyStore[DocumentStore] = _LazyStore(".governance.documents", "DocumentStore")
    erasures: _LazyStore[ErasureStore] = _LazyStore(".mail.erasures", "ErasureStore")
    escalations: _LazyStore[EscalationStore] = _LazyStore(
        ".governance.escalations", "EscalationStore"
    )
    expiry: _LazyStore[ExpiryStore] = _LazyStore(".mail.expiry", "ExpiryStore")
    message_events: _LazyStore[MessageEventStore] = _LazyStore(
        ".mail.message_events", "MessageEventStore"
    )
    messages: _LazyStore[MessageStore] = _LazyStore(".mail.messages", "MessageStore")
    misbehaviour: _LazyStore[MisbehaviourStore] = _LazyStore(
        ".governance.misbehaviour", "MisbehaviourStore"
    )
    neighbours: _LazyStore[NeighbourStore] = _LazyStore(".neighbours", "NeighbourStore")
    nodes: _LazyStore[NodeStore] = _LazyStore(".nodes", "NodeStore")
    problems: _LazyStore[ProblemStore] = _LazyStore(".problems", "ProblemStore")
    quarantine: _LazyStore[QuarantineStore] = _LazyStore(".mail.quarantine", "QuarantineStore")
    receipts: _LazyStore[ReceiptStore] = _LazyStore(".mail.receipts", "ReceiptStore")
    received: _LazyStore[ReceivedStore] = _LazyStore(".mail.received", "ReceivedStore")
    lasting: _LazyStore[LastingStore] = _LazyStore(".mail.lasting", "LastingStore")
    relays: _LazyStore[RelayStore] = _LazyStore(".mail.relays", "RelayStore")
    restricted: _LazyStore[RestrictedStore] = _LazyStore(".mail.restricted", "RestrictedStore")
    retention: _LazyStore[RetentionStore] = _LazyStore(".mail.retention", "RetentionStore")
    sent: _LazyStore[SentStore] = _LazyStore(".mail.sent", "SentStore")
    state: _LazyStore[KeyValueStore] = _LazyStore(".key_value", "KeyValueStore")

    def __init__(self, db: Database) -> None:
        self.db = db

    def __getitem__[StoreT: Store](self, store_type: type[StoreT]) -> StoreT:
        """Return this home's instance of a store, which is created on first access."""
        name = f"{store_type.__module__}:{store_type.__name__}"
        if name not in vars(self):
            vars(self)[name] = store_type(self.db)
        store: StoreT = vars(self)[name]
        return store

    def transaction(self, *, durable: bool = True) -> AbstractContextManager[None]:
        """Return a context manager for an atomic write; see `Database.transaction`."""
        return self.db.transaction(durable=durable)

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
        if not home.state.has(state_keys.EPOCH):
            home.state.begin_epoch(random_bytes)
    return home
