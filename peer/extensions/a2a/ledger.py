"""Record the messages and tasks that an A2A client has sent through the gateway peer.

A client can name only these, never the peer's other messages or tasks. Each entry also lists the
calls that created or changed it, which makes a repeated call harmless.
"""

from __future__ import annotations

from typing import Literal, NamedTuple

import orjson

from peer.extensions.a2a.state_keys import A2A_LEDGER
from peer.extensions.tasks.storage.store import TaskStore
from peer.home.storage import Home

Kind = Literal["message", "task"]
MAX_ENTRIES = 1_000
_MAX_CALLS_PER_ENTRY = 20


class Entry(NamedTuple):
    """A request of the client, which it sees as an A2A task.

    Attributes:
        id: The id of the message or task.
        kind: Which of the two it is.
        member: The name of its recipient.
        context: The id of the first request of its conversation.
        calls: The digests of the latest `SendMessage` calls for it, and always of the first.
    """

    id: str
    kind: Kind
    member: str
    context: str
    calls: list[str]

    def add_call(self, digest: str) -> Entry:
        """Return a copy that also lists a later call."""
        first, *later = self.calls
        return self._replace(calls=[first, *later[-_MAX_CALLS_PER_ENTRY:], digest])


def load_entries(home: Home) -> list[Entry]:
    """Return the recorded requests, oldest first."""
    return [Entry(*row) for row in orjson.loads(home.state.get(A2A_LEDGER) or b"[]")]


def is_open_task(home: Home, entry: Entry) -> bool:
    """Return whether an entry is an agent task that has not finished."""
    is_stored = entry.kind == "task" and home[TaskStore].exists(entry.id)
    return is_stored and not home[TaskStore].get(entry.id).is_finished


def store_entry(home: Home, entry: Entry) -> None:
    """Add or replace an entry inside a transaction, and forget the oldest that are not running."""
    entries = [*({stored.id: stored for stored in load_entries(home)} | {entry.id: entry}).values()]
    kept = [old for old in entries[:-MAX_ENTRIES] if is_open_task(home, old)]
    home.state.put(A2A_LEDGER, orjson.dumps([[*row] for row in kept + entries[-MAX_ENTRIES:]]))
