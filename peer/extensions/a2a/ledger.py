"""Record the messages and tasks that an A2A client has sent through the gateway peer.

A client can name only these, never the peer's other messages or tasks. Each entry also lists the
calls that created or changed it, which makes a repeated call harmless.
"""

from __future__ import annotations

from typing import Literal, NamedTuple

import orjson

from peer.extensions.a2a.state_keys import A2A_LEDGER
from peer.home.extension_points import list_hooks
from peer.home.storage import Home
from peer.interfaces.gateway import GatewayHooks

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


def list_kinds() -> tuple[Kind, ...]:
    """Return the kinds of request that this installation can carry out."""
    return ("message", "task") if list_hooks(GatewayHooks) else ("message",)


def get_task_hooks() -> GatewayHooks:
    """Return the hooks of the extension that runs tasks, or else hooks that know no task."""
    return next(iter(list_hooks(GatewayHooks)), GatewayHooks())


def load_entries(home: Home) -> list[Entry]:
    """Return the recorded requests, oldest first."""
    return [Entry(*row) for row in orjson.loads(home.state.get(A2A_LEDGER) or b"[]")]


def is_open_task(home: Home, entry: Entry) -> bool:
    """Return whether an entry is an agent task that has not finished."""
    return entry.kind == "task" and get_task_hooks().is_open(home, entry.id)


def store_entry(home: Home, entry: Entry) -> None:
    """Add or replace an entry inside a transaction, and forget the oldest that are not running."""
    entries = [*({stored.id: stored for stored in load_entries(home)} | {entry.id: entry}).values()]
    kept = [old for old in entries[:-MAX_ENTRIES] if is_open_task(home, old)]
    home.state.put(A2A_LEDGER, orjson.dumps([[*row] for row in kept + entries[-MAX_ENTRIES:]]))
