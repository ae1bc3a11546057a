"""Store the changing calls of an agent; `peer.agents.connections.calls` has the rules."""

from __future__ import annotations

from typing import Literal

from peer.agents.connections.transport import Call
from peer.home.storage.database import Store, make_placeholders
from soma_protocol.messages import CallOutcome
from soma_protocol.records import NamedTuple

CALL = "call"  # The kind of a call's journal entry, of its cause and of its approval.
CallState = Literal[
    "held",  # It waits for the owner's approval.
    "approved",  # It waits for the host to send it.
    "sending",  # It may have left, and the process that sends it is to store the reply.
    "unknown",  # It may have left, and no reply will come. It waits for the owner.
    "done",  # The service has replied, possibly with an error.
    "failed",  # It could not be sent.
    "denied",
    "withdrawn",  # Its request was cancelled, or its connection has changed.
]
OPEN_STATES: tuple[CallState, ...] = ("held", "approved", "sending", "unknown")


class StoredCall(NamedTuple):
    """A changing call. The four fields after `entry_id` are those of `Call`.

    Attributes:
        id: Random. It is also its `Idempotency-Key`.
        journal_id: The journal of the turn that made it.
        entry_id: Its entry there, which describes it.
        connection_digest: The result of `hash_connection` when it was made.
        turn_id: The latest turn that made it, or that got its result by repeating it.
        reason: The reason for its state, or "".
        send_count: The number of times that it may have reached the service.
        reply: The body of the reply, without secrets.
        status: The HTTP status code of the reply, or 0.
        is_error: Whether the reply reports a failure.
        due_at: The wall-clock time at which the host starts a process to send it, once approved.
        is_approved: Whether the owner has approved it, so that the host sends it, and no turn.
        is_lasting: Whether that approval covers later calls with this method and path.
        is_announced: Whether the owner has been asked about its present state.
        session: The engine's conversation that contains its result, or "".
        changed_at: The wall-clock time at which it got its state.
    """

    id: str
    journal_id: int
    entry_id: int
    connection: str
    method: str
    path: str
    data: str
    connection_digest: str
    turn_id: int
    state: CallState
    reason: str = ""
    send_count: int = 0
    reply: str = ""
    status: int = 0
    is_error: bool = False
    due_at: int = 0
    is_approved: bool = False
    is_lasting: bool = False
    is_announced: bool = False
    session: str = ""
    changed_at: int = 0

    @property
    def call(self) -> Call:
        """The request."""
        return Call(self.connection, self.method, self.path, self.data)

    def get_subject(self, journal_id: int) -> str:
        """Return the subject of the cause with which a journal awaits it."""
        return f"{self.id}/{journal_id}"

    @property
    def is_in_doubt(self) -> bool:
        """Whether it may have taken effect, although it has no reply."""
        return self.send_count > 0 and self.state != "done"

    @property
    def outcome(self) -> CallOutcome:
        """Its state as people are told it. `refused` includes a call that could not be sent."""
        if self.state == "done":
            return "refused" if self.is_error else "done"
        if self.is_in_doubt:
            return "unknown"
        if self.state in OPEN_STATES:
            return "held"
        return "refused" if self.state == "failed" else "denied"


_FIELDS = ", ".join(StoredCall._fields)
_PLACEHOLDERS = make_placeholders(StoredCall._fields)
_IS_OPEN = f"state IN {OPEN_STATES}"


class CallStore(Store):
    """The table `call`. Lists begin with the oldest row, and writes require a transaction."""

    def save(self, call: StoredCall) -> None:
        """Store a call, replacing the one with its id."""
        self._db.write(f"INSERT OR REPLACE INTO call ({_FIELDS}) VALUES ({_PLACEHOLDERS})", *call)

    def find(self, call_id: str) -> StoredCall | None:
        """Return the call with an id, or with the subject of one of its causes, or None."""
        return next(iter(self._select("id = ?", call_id.partition("/")[0])), None)

    def list_open(self) -> list[StoredCall]:
        """Return the calls that are in one of `OPEN_STATES`."""
        sql = f"SELECT {_FIELDS} FROM call WHERE {_IS_OPEN} ORDER BY entry_id"
        return [StoredCall(*row) for row in self._db.read_cached(sql)]

    def list_in_journal(self, journal_id: int) -> list[StoredCall]:
        """Return the calls that the turns of a journal have made or awaited."""
        awaited = (
            "SELECT substr(subject, 1, instr(subject, '/') - 1) FROM turn_cause"
            f" WHERE journal_id = ?1 AND kind = '{CALL}'"
        )
        return self._select(f"journal_id = ?1 OR id IN ({awaited})", journal_id)

    def list_changed_since(self, since_ms: int) -> list[StoredCall]:
        """Return the calls that have got their state since a wall-clock time, newest first."""
        sql = f"SELECT {_FIELDS} FROM call WHERE changed_at >= ?"
        rows = self._db.read(f"{sql} ORDER BY changed_at DESC, entry_id DESC", since_ms)
        return [StoredCall(*row) for row in rows]

    def list_lasting(self) -> list[StoredCall]:
        """Return the calls that the owner has approved for good."""
        return self._select("is_lasting")

    def prune(self) -> None:
        """Delete the calls whose turns have all been deleted, unless they still matter."""
        self._db.write(
            "DELETE FROM call WHERE journal_id NOT IN (SELECT journal_id FROM turn)"
            f" AND NOT is_lasting AND NOT {_IS_OPEN}"
        )

    def _select(self, condition: str, *values: str | int) -> list[StoredCall]:
        sql = f"SELECT {_FIELDS} FROM call WHERE {condition} ORDER BY entry_id"
        return [StoredCall(*row) for row in self._db.read(sql, *values)]
