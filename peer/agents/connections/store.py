"""Store the changing calls of an agent; `peer.agents.connections.calls` has the rules."""

from __future__ import annotations

from typing import Literal

from peer.agents.connections.transport import Call
from peer.home.storage.database import Store, make_placeholders
from soma_protocol import DAY_MS
from soma_protocol.messages import CallOutcome
from soma_protocol.records import NamedTuple

CALL = "call"  # The kind of a call's journal entry, of its cause and of its approval.
THE_OWNER = "the owner"  # No name contains a space.
CallState = Literal[
    "held",  # It waits for the owner's approval.
    "approved",  # It waits for the host to send it, or to retry it on an idempotent connection.
    "sending",  # It may have left, and the process that sends it is to store the reply.
    "unknown",  # It may have left, and no result will come. It waits for the owner.
    "done",  # The service has replied, possibly with an error.
    "failed",  # It could not be sent, or the service has turned it away for now.
    "denied",
    "withdrawn",  # By a turn, or because its request was cancelled or its connection has changed.
]
OPEN_STATES: tuple[CallState, ...] = ("held", "approved", "sending", "unknown")


class StoredCall(NamedTuple):
    """A changing call. It has the fields of `Call`.

    Attributes:
        id: Random. If it was held, it starts with the ID of its first approval.
        journal_id: The journal of the turn that made it.
        entry_id: Its entry there, which describes it.
        connection_digest: The result of `hash_connection` when it was made.
        turn_id: The latest turn that made it, or that got its result by repeating it.
        reason: The reason for its state, or "".
        send_count: The number of times that it may have taken effect.
        reply: The body of the reply, without secrets. For a denied call that was never sent, the
            result of `describe_unrecorded_call`.
        status: The HTTP status code of the reply, or 0.
        is_error: Whether the reply reports a failure.
        due_at: The wall-clock time at which the host starts a process to send it, once approved.
        is_approved: Whether the owner has approved it, so that the host sends it, and no turn.
        is_announced: Whether the owner has been asked about its present state.
        session: The engine's conversation that contains its result, or "".
        changed_at: The wall-clock time at which it got its state.
        idempotency_key: The result of `derive_idempotency_key`, or "" if `id` serves as that.
        sent_at: The wall-clock time at which a turn or an approval had it sent, or 0. The host's
            own retries leave it unchanged.
        identical_id: If it was held, the latest identical call of another journal, or "".
        purpose: The agent's own reason for it, or "".
        rule_hash: The result of `hash_rule` for the rule that has let it pass, or "".
        exceeded_limit: If it was held although a rule covers its target, the reason.
        approved_until: The wall-clock time until which its approval passes to an identical call if
            it fails, or 0.
        original_path: If the owner has corrected it, the path that the agent gave, or else None.
        original_data: Likewise for the data.
        corrected_fields: The names of the fields that the owner has changed, as one line, or "".
        reply_parts: The headers, files and notices of the reply; see `keep_reply`.
        shown_until: For a mail that newer ones have overtaken, the `stored_at` of the last one that
            its approval shows, or else 0.
        decided_by: The name of the approver who has last decided it, `THE_OWNER`, or "".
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
    is_announced: bool = False
    session: str = ""
    changed_at: int = 0
    idempotency_key: str = ""
    sent_at: int = 0
    identical_id: str = ""
    purpose: str = ""
    rule_hash: str = ""
    exceeded_limit: str = ""
    approved_until: int = 0
    original_path: str | None = None
    original_data: str | None = None
    corrected_fields: str = ""
    headers: str = ""
    uploads: str = ""
    reply_parts: str = ""
    shown_until: int = 0
    decided_by: str = ""

    @property
    def decision(self) -> str:
        """A phrase such as "approved by the owner", or "" if no person has decided it."""
        verb = "denied" if self.state == "denied" else "approved"
        return f"{verb} by {self.decided_by}" if self.decided_by else ""

    @property
    def call(self) -> Call:
        """The part that is sent."""
        return Call(self.connection, self.method, self.path, self.data, self.headers, self.uploads)

    @property
    def original(self) -> Call:
        """The call as the agent made it, before any correction."""
        if self.original_path is None:
            return self.call
        return self.call._replace(path=self.original_path, data=self.original_data or "")

    def is_identical(self, call: Call) -> bool:
        """Return whether a new call repeats this one, as it was made or as it was corrected."""
        return call in (self.call, self.original)

    @property
    def subject(self) -> str:
        """The subject of the cause with which its journal awaits it."""
        return f"{self.id}/{self.journal_id}"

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

    @property
    def is_unasked(self) -> bool:
        """Whether only a rule has permitted it."""
        return bool(self.rule_hash) and not self.decided_by

    @property
    def is_retrying(self) -> bool:
        """Whether its outcome is unknown, and the host is to send it again unasked."""
        return self.state == "approved" and self.sent_at > 0 and not self.is_queued

    @property
    def is_queued(self) -> bool:
        """Whether it is a permitted mail that could not leave. Its `reason` says why."""
        return self.state == "approved" and bool(self.reason) and not self.send_count

    @property
    def is_deferred(self) -> bool:
        """Whether it is a queued mail that its server has refused for now, since `sent_at`."""
        return self.is_queued and self.sent_at > 0


class PastCall(NamedTuple):
    """A call that may have taken effect in the last 24 hours, and the hash of its rule."""

    call: Call
    rule_hash: str


_FIELDS = ", ".join(StoredCall._fields)
_PLACEHOLDERS = make_placeholders(StoredCall._fields)
_IS_OPEN = f"state IN {OPEN_STATES}"
# Joins each run `other` of the routine of the run `own`, with its cause.
_RUNS = (
    "routine_run AS own JOIN routine_run AS other USING (routine)"
    " CROSS JOIN turn_cause ON kind = 'routine' AND turn_cause.subject = other.subject"
)
_SUBJECTS = "SELECT subject FROM turn_cause WHERE +kind = 'routine' AND journal_id = "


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
        """Return the calls that the turns of a journal have made."""
        return self._select("journal_id = ?", journal_id)

    def list_of_other_inputs(self, request_id: str, journal_id: int) -> list[StoredCall]:
        """Return the calls of a request, except those of one journal."""
        journals = "SELECT journal_id FROM turn_cause WHERE request_id = ? AND request_id <> ''"
        return self._select(
            f"journal_id IN ({journals}) AND journal_id <> ?", request_id, journal_id
        )

    def is_same_slot_work(self, journal_id: int, other_id: int) -> bool:
        """Return whether two journals serve slots of one routine, with the same data of `when`."""
        sql = (
            f"SELECT 1 FROM {_RUNS} WHERE own.subject IN ({_SUBJECTS}?1)"
            f" AND other.subject IN ({_SUBJECTS}?2) AND own.data IS other.data"
            ' AND own."trigger" IN (\'slot\', \'when\') AND other."trigger" = own."trigger"'
        )
        return self._db.read_one(sql, journal_id, other_id) is not None

    def list_of_failed_runs(self, subject: str) -> list[StoredCall]:
        """Return the calls that a run's predecessors have sent since one succeeded or waited."""
        earlier = (
            f"FROM {_RUNS} WHERE own.subject = ?1 AND other.subject <> ?1"
            " AND other.due_at <= own.due_at"
        )
        is_sound = "is_served AND NOT failures AND turn_cause.state <> 'held'"
        last_sound = (
            f"SELECT other.due_at {earlier} AND {is_sound} ORDER BY other.due_at DESC LIMIT 1"
        )
        journals = (
            f"SELECT turn_cause.journal_id {earlier} AND NOT ({is_sound})"
            f" AND other.due_at >= coalesce(({last_sound}), 0)"
        )
        return self._select(f"send_count AND journal_id IN ({journals})", subject)

    def find_identical_id(self, call: Call, journal_id: int) -> str:
        """Return the latest identical call of another journal that is open or was sent, or ""."""
        row = self._db.read_one(
            "SELECT id FROM call WHERE (connection, method) = (?, ?)"
            " AND (?, ?) IN (VALUES (path, data), (original_path, original_data))"
            " AND (headers, uploads) = (?, ?)"
            f" AND journal_id <> ? AND (send_count OR {_IS_OPEN}) ORDER BY entry_id DESC LIMIT 1",
            *call,
            journal_id,
        )
        return "" if row is None else str(row[0])

    def has_new_input(self, call: StoredCall) -> bool:
        """Return whether an open call's request has later input that no turn has finished with."""
        sql = (
            "SELECT 1 FROM turn_cause AS wait CROSS JOIN turn_cause AS input USING (request_id)"
            " WHERE wait.kind = ? AND wait.subject = ? AND input.parent_turn IS NULL"
            " AND NOT input.is_served AND input.state NOT IN ('handled', 'dropped', 'passive')"
            " AND (input.row_id > wait.row_id OR input.journal_id IS NOT wait.journal_id)"
        )
        return self._db.read_one(sql, CALL, call.subject) is not None

    def list_withdrawn(self) -> list[StoredCall]:
        """Return the calls that were withdrawn before they were sent."""
        return self._select("state = 'withdrawn' AND NOT send_count")

    def revoke_unused_approvals(self) -> None:
        """Let the repeat of an approved call that has failed need a new approval."""
        self._db.write("UPDATE call SET approved_until = 0 WHERE approved_until")

    def list_unused_approvals(self, now_ms: int) -> list[StoredCall]:
        """Return the approved calls that have failed, and whose approval is still valid."""
        return self._select("state = 'failed' AND approved_until > ?", now_ms)

    def list_changed_since(self, since_ms: int) -> list[StoredCall]:
        """Return the calls that have got their state since a wall-clock time, newest first."""
        sql = f"SELECT {_FIELDS} FROM call WHERE changed_at >= ?"
        rows = self._db.read(f"{sql} ORDER BY changed_at DESC, entry_id DESC", since_ms)
        return [StoredCall(*row) for row in rows]

    def list_unasked(self, connection: str, since_ms: int, until_ms: int) -> list[PastCall]:
        """Return a connection's calls that a rule has let pass, and that may take effect."""
        rows = self._db.read(
            "SELECT rule_hash, connection, method, path, data, headers, uploads FROM call"
            " WHERE changed_at > ? AND changed_at <= ? AND connection = ? AND rule_hash <> ''"
            " AND (send_count OR state IN ('approved', 'held'))",
            since_ms,
            until_ms,
            connection,
        )
        return [PastCall(Call(*row[1:]), row[0]) for row in rows]

    def list_texts_with(self, marker: str) -> list[str]:
        """Return the data, uploads and reply parts of each call that has a marker in them."""
        sql = "SELECT data || uploads || reply_parts AS text FROM call WHERE instr(text, ?)"
        return [row[0] for row in self._db.read(sql, marker)]

    def prune(self, now_ms: int) -> None:
        """Delete the calls whose turns are deleted, unless they are open or count for a rule."""
        self._db.write(
            "DELETE FROM call WHERE journal_id NOT IN (SELECT journal_id FROM turn)"
            f" AND NOT {_IS_OPEN} AND NOT (rule_hash <> '' AND changed_at > ?)",
            now_ms - DAY_MS,
        )

    def _select(self, condition: str, *values: str | int) -> list[StoredCall]:
        sql = f"SELECT {_FIELDS} FROM call WHERE {condition} ORDER BY entry_id"
        return [StoredCall(*row) for row in self._db.read(sql, *values)]
