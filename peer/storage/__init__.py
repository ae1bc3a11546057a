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
from peer.storage.paths import DATABASE

if TYPE_CHECKING:
    from peer.storage.approvals import Approvals
    from peer.storage.attachments import Attachments
    from peer.storage.concerns import Concerns
    from peer.storage.documents import Documents
    from peer.storage.erasures import Erasures
    from peer.storage.escalations import Escalations
    from peer.storage.expiry import Expiry
    from peer.storage.knowledge import Knowledge
    from peer.storage.knowledge_index import KnowledgeIndex
    from peer.storage.mail_index import MailIndex
    from peer.storage.mentoring import Mentoring
    from peer.storage.messages import Messages
    from peer.storage.neighbours import Neighbours
    from peer.storage.proofs import Proofs
    from peer.storage.quarantine import Quarantine
    from peer.storage.receipts import Receipts
    from peer.storage.received import Received
    from peer.storage.relays import Relays
    from peer.storage.retention import Retention
    from peer.storage.sent import Sent
    from peer.storage.state import State
    from peer.storage.tasks import Tasks
    from peer.storage.troubles import Troubles
    from peer.storage.vectors import Vectors
    from peer.storage.votes import Votes


class Home:
    """The stores of one identity over one database; each is imported when first asked for."""

    def __init__(self, db: Database) -> None:
        self.db = db

    @cached_property
    def state(self) -> State:
        """See `peer.storage.state`."""
        from peer.storage.state import State

        return State(self.db)

    @cached_property
    def documents(self) -> Documents:
        """See `peer.storage.documents`."""
        from peer.storage.documents import Documents

        return Documents(self.db)

    @cached_property
    def approvals(self) -> Approvals:
        """See `peer.storage.approvals`."""
        from peer.storage.approvals import Approvals

        return Approvals(self.db)

    @cached_property
    def escalations(self) -> Escalations:
        """See `peer.storage.escalations`."""
        from peer.storage.escalations import Escalations

        return Escalations(self.db)

    @cached_property
    def attachments(self) -> Attachments:
        """See `peer.storage.attachments`."""
        from peer.storage.attachments import Attachments

        return Attachments(self.db)

    @cached_property
    def sent(self) -> Sent:
        """See `peer.storage.sent`."""
        from peer.storage.sent import Sent

        return Sent(self.db)

    @cached_property
    def retention(self) -> Retention:
        """See `peer.storage.retention`."""
        from peer.storage.retention import Retention

        return Retention(self.db)

    @cached_property
    def receipts(self) -> Receipts:
        """See `peer.storage.receipts`."""
        from peer.storage.receipts import Receipts

        return Receipts(self.db)

    @cached_property
    def expiry(self) -> Expiry:
        """See `peer.storage.expiry`."""
        from peer.storage.expiry import Expiry

        return Expiry(self.db)

    @cached_property
    def erasures(self) -> Erasures:
        """See `peer.storage.erasures`."""
        from peer.storage.erasures import Erasures

        return Erasures(self.db)

    @cached_property
    def mail_index(self) -> MailIndex:
        """See `peer.storage.mail_index`."""
        from peer.storage.mail_index import MailIndex

        return MailIndex(self.db)

    @cached_property
    def received(self) -> Received:
        """See `peer.storage.received`."""
        from peer.storage.received import Received

        return Received(self.db)

    @cached_property
    def messages(self) -> Messages:
        """See `peer.storage.messages`."""
        from peer.storage.messages import Messages

        return Messages(self.db)

    @cached_property
    def neighbours(self) -> Neighbours:
        """See `peer.storage.neighbours`."""
        from peer.storage.neighbours import Neighbours

        return Neighbours(self.db)

    @cached_property
    def quarantine(self) -> Quarantine:
        """See `peer.storage.quarantine`."""
        from peer.storage.quarantine import Quarantine

        return Quarantine(self.db)

    @cached_property
    def concerns(self) -> Concerns:
        """See `peer.storage.concerns`."""
        from peer.storage.concerns import Concerns

        return Concerns(self.db)

    @cached_property
    def knowledge(self) -> Knowledge:
        """See `peer.storage.knowledge`."""
        from peer.storage.knowledge import Knowledge

        return Knowledge(self.db)

    @cached_property
    def knowledge_index(self) -> KnowledgeIndex:
        """See `peer.storage.knowledge_index`."""
        from peer.storage.knowledge_index import KnowledgeIndex

        return KnowledgeIndex(self.db)

    @cached_property
    def vectors(self) -> Vectors:
        """See `peer.storage.vectors`."""
        from peer.storage.vectors import Vectors

        return Vectors(self.db)

    @cached_property
    def relays(self) -> Relays:
        """See `peer.storage.relays`."""
        from peer.storage.relays import Relays

        return Relays(self.db)

    @cached_property
    def proofs(self) -> Proofs:
        """See `peer.storage.proofs`."""
        from peer.storage.proofs import Proofs

        return Proofs(self.db)

    @cached_property
    def troubles(self) -> Troubles:
        """See `peer.storage.troubles`."""
        from peer.storage.troubles import Troubles

        return Troubles(self.db)

    @cached_property
    def tasks(self) -> Tasks:
        """See `peer.storage.tasks`."""
        from peer.storage.tasks import Tasks

        return Tasks(self.db)

    @cached_property
    def mentoring(self) -> Mentoring:
        """See `peer.storage.mentoring`."""
        from peer.storage.mentoring import Mentoring

        return Mentoring(self.db)

    @cached_property
    def votes(self) -> Votes:
        """See `peer.storage.votes`."""
        from peer.storage.votes import Votes

        return Votes(self.db)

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


def home_in(folder: str) -> Home:
    """The home in an identity's directory."""
    return open_home(os.path.join(folder, DATABASE))


def create_home(path: str, draw: Callable[[int], bytes]) -> Home:
    """A new home (`:memory:` too) with an epoch of its own; see `Database`."""
    home = Home(Database(path, create=True))
    with home.transaction():
        if home.state.text("epoch") is None:
            home.state.begin_epoch(draw)
    return home
