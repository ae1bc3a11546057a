"""The records and the queries of an agent's requests, turns and causes."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Literal

from peer.home.storage.database import make_placeholders
from peer.home.storage.usage import UsageStore
from soma_protocol.records import NamedTuple, record

CANCELLED = "its owner has cancelled it"
REJECTED = "its provider has rejected it"  # The start of the error of such a turn.
WITHHELD = "(This text is left out, because your provider has rejected a request with it.)"
TurnOutcome = Literal["running", "done", "failed"]
CauseState = Literal[
    "passive",  # It joins the next turn, but starts none.
    "pending",  # It starts a turn when it is due, or that turn is running.
    "waiting",  # Its turn has asked others, and continues when the outcomes are complete.
    "held",  # It would continue a chain of turns beyond the limit.
    "unaccepted",  # The owner has yet to approve its sender, or the agent's outlet.
    "failed",  # Its turns failed too often.
    "awaited",  # It is an outcome that has not happened yet.
    "arrived",  # It is an outcome for the next continuation.
    "handled",
    "dropped",  # It was cancelled or replaced, or became stale.
]
LINKED = "linked"  # The kind of cause of a restricted turn. Its text is the asker's cluster.
CANCELLING = "cancellation"  # The kind of outcome that a cancelled request still awaits.
_RESTRICTED_MARK = f'"kind":"{LINKED}"'  # In `TurnRecord.causes`, whose texts escape their quotes.
_IS_OWN_WORK = f"NOT instr(causes, '{_RESTRICTED_MARK}')"
_SUBADDRESS = r"(?<=.)\+[^@]*(?=@)"  # The "+tag" of RFC 5233.
_UNFINISHED = "turn_cause.state NOT IN ('handled', 'dropped')"
# Without each `+`, SQLite reads all causes through the index of their requests.
OPEN_REQUEST_IDS = (
    f"SELECT +request_id FROM turn_cause WHERE {_UNFINISHED} AND +request_id <> ''"
    " UNION SELECT request_id FROM routine WHERE request_id <> '' AND next_at > 0"
)


class Request(NamedTuple):
    """One piece of work for an agent. `peer.agents.turns.states` derives its state from its causes.

    Attributes:
        id: The id of its first message, or else one of that form; see `derive_request_id`.
        requester: The address of that message's author, or "" if there is none.
        added_at: The wall-clock time at which it was stored, in milliseconds.
        is_by_owner: Whether the agent's owner has asked for it in person.
        routine: The name of the routine of which it is a run, or "".
        parent_id: The requester's own request for which it was started, or "".
        goal: The id of the charter's goal that it serves, or "".
        priority: From 0 (most urgent) to 4.
        cancelled_at: The time of its cancellation, or 0.
        origin: For an outsider's request, a text that it shares with the other requests of that
            correspondent, watch or condition, or else its own id. It is "" for any other request.
        is_confined: Whether its turns see no other request; see `peer.agents.turns.sight`.
        project: The client to which its cost is booked, or "".
    """

    id: str
    requester: str
    added_at: int
    is_by_owner: bool = False
    routine: str = ""
    parent_id: str = ""
    goal: str = ""
    priority: int = 2
    cancelled_at: int = 0
    origin: str = ""
    is_confined: bool = False
    project: str = ""


class SentOrder(NamedTuple):
    """A `control` that the peer has sent about a request.

    Attributes:
        id: Its id.
        action: `cancel` or `retry`.
        result: The body of the agent's `control-result` as JSON, or None until that has come.
    """

    id: str
    action: str
    result: str | None


class Cause(NamedTuple):
    """A reason for a turn. Times are wall-clock milliseconds.

    Attributes:
        kind: One of the following, or a kind that an extension defines.
        subject: Distinguishes the causes of one kind. For `message` and `alert` it is the item's
            id, for `silence` the id of the agent's own question, and for `routine` the routine's
            name, a slash and the time of the run.
        text: The description for the briefing, unless the subject is an item.
        depth: The number of turns in the chain that led to it.
        due_at: The earliest time at which it starts a turn.
        parent_turn: For an outcome, the turn that waits for it. None for an input.
        turn_id: The latest turn that it was given to.
        failures: The number of failed turns that it was given to.
        is_isolated: Whether it must be the only cause of its next turn.
        journal_id: The journal of the turns that serve it, or None before the first.
        reports_to_owner: Whether the owner gets the final text, although it is no message.
        is_served: Whether a turn with it has succeeded, so that any further one is a continuation.
        request_id: Its request, or "" while it is passive.
    """

    kind: str
    subject: str
    state: CauseState
    added_at: int
    text: str = ""
    depth: int = 0
    due_at: int = 0
    parent_turn: int | None = None
    turn_id: int | None = None
    failures: int = 0
    is_isolated: bool = False
    journal_id: int | None = None
    reports_to_owner: bool = False
    is_served: bool = False
    request_id: str = ""

    @property
    def routine(self) -> str:
        """The name of the routine or reminder of which it is a run, or ""."""
        return self.subject.rpartition("/")[0] if self.kind == "routine" else ""


class TurnRecord(NamedTuple):
    """One run of an agent's runner. Times are wall-clock milliseconds.

    Attributes:
        id: Its number, which increases.
        depth: Its position in a chain of turns that cause each other, from 1.
        causes: A JSON array that describes its causes.
        after_row_id: The newest item when it began. The items that it sent come after that.
        journal_id: The id of the first turn that served its causes. Their turns share a journal.
        is_continuation: Whether it gets the outcomes that an earlier turn has waited for.
        is_started: Whether its process has taken the turn lock.
        is_postponed: Whether it failed through no fault of its causes, so that no limit counts it.
        is_suspended: Whether its command or function stopped at a pending call, so that the
            continuation runs it again from the start.
        summary: The runner's summary, or else its final text.
        error: The reason for a failure.
        engine: The engine that ran last, followed by a space and the model if that is known.
        micro_usd: The known cost of its runs in millionths of a dollar.
        charge: The part of a budget that its usage without a price has used up, in the same unit.
        sessions: A JSON object with the ID and total usage of each of its engines' conversations.
        changes: Its `TurnChanges` as JSON, or "" if it has changed no file.
        request_id: The request that it serves.
        was_confined: Whether that request was confined when it began.
    """

    id: int
    started_at: int
    depth: int
    causes: str
    after_row_id: int
    journal_id: int = 0
    is_continuation: bool = False
    is_started: bool = False
    outcome: TurnOutcome = "running"
    is_postponed: bool = False
    ended_at: int | None = None
    summary: str = ""
    error: str = ""
    engine: str = ""
    tokens: int = 0
    micro_usd: int = 0
    charge: int = 0
    sessions: str = "{}"
    is_suspended: bool = False
    changes: str = ""
    request_id: str = ""
    was_confined: bool = False

    @property
    def cost(self) -> int | None:
        """The cost in millionths of a dollar, or None if a part of it is unknown."""
        return None if self.charge else self.micro_usd

    @property
    def is_rejected(self) -> bool:
        """Whether its model's provider has flagged its content, or found it too large."""
        return self.error.startswith(REJECTED)

    @property
    def is_restricted(self) -> bool:
        """Whether it answers a linked cluster; see `peer.agents.turns.linked`."""
        return _RESTRICTED_MARK in self.causes


_SELECT_CAUSE = f"SELECT {', '.join(Cause._fields)} FROM turn_cause"
_INSERT_CAUSE = (
    f"INSERT INTO turn_cause ({', '.join(Cause._fields)})"
    f" VALUES ({make_placeholders(Cause._fields)}) ON CONFLICT (kind, subject) DO"
)
_UPDATE_CAUSE = ", ".join(f"{name} = excluded.{name}" for name in Cause._fields[2:])
_RUN_TOTALS = {
    name: f"(SELECT CAST(total({name}) AS INTEGER) FROM run WHERE turn_id = turn.id)"
    for name in ("tokens", "micro_usd", "charge")
}
_SELECT_TURN = f"SELECT {', '.join(_RUN_TOTALS.get(n, n) for n in TurnRecord._fields)} FROM turn"
_SELECT_REQUEST = f"SELECT {', '.join(Request._fields)} FROM request"


class TurnStore(UsageStore):
    """The tables `request`, `turn` and `turn_cause`. Writes require a transaction."""

    def save_request(self, request: Request) -> None:
        """Store a request, replacing the one with its id."""
        sql = f"REPLACE INTO request ({', '.join(Request._fields)})"
        self._db.write(f"{sql} VALUES ({make_placeholders(request)})", *request)

    def remove_empty_request(self, request_id: str) -> None:
        """Delete a request whose only input has joined another."""
        self._db.write(
            "DELETE FROM request WHERE id = ?1"
            " AND NOT EXISTS (SELECT 1 FROM turn_cause WHERE request_id = ?1)",
            request_id,
        )

    def find_request(self, item_id: str) -> Request | None:
        """Return the request that has an id, or that a received message has joined, or None."""
        joined = "SELECT request_id FROM turn_cause WHERE kind = 'message' AND subject = ?1"
        row = self._db.read_one(f"{_SELECT_REQUEST} WHERE id = coalesce(({joined}), ?1)", item_id)
        return None if row is None else Request(*row)

    def find_sending_request(self, item_id: str) -> Request | None:
        """Return the request whose turn has sent an item, or None."""
        sql = "SELECT turn_id FROM journal_entry WHERE kind IN ('item', 'notice')"
        row = self._db.read_one(f"{sql} AND result = ?", item_id) or self._db.read_one(
            f"{sql} AND instr(result, ' ') AND instr(result, ?)", item_id
        )
        turn = self.find_turn(row[0]) if row else None
        return self.find_request(turn.request_id) if turn else None

    def load_requests(self, ids: Sequence[str]) -> dict[str, Request]:
        """Return the stored requests among some ids, by their id."""
        rows = self._db.read_batched(f"{_SELECT_REQUEST} WHERE id IN (:batch)", ids)
        return {row[0]: Request(*row) for row in rows}

    def list_open_requests(self, limit: int) -> list[Request]:
        """Return up to `limit` requests that are open or have failed, newest first."""
        where = f"id IN ({OPEN_REQUEST_IDS}) AND NOT cancelled_at"
        sql = f"{_SELECT_REQUEST} WHERE {where} ORDER BY +added_at DESC LIMIT ?"
        return [Request(*row) for row in self._db.read(sql, limit)]

    def list_request_causes(self, request_id: str) -> list[Cause]:
        """Return the inputs and outcomes of a request in any state, oldest first."""
        rows = self._db.read(f"{_SELECT_CAUSE} WHERE request_id = ? ORDER BY row_id", request_id)
        return [Cause(*row) for row in rows]

    def list_request_turns(self, request_id: str) -> list[TurnRecord]:
        """Return the turns of a request, oldest first."""
        rows = self._db.read(f"{_SELECT_TURN} WHERE request_id = ? ORDER BY id", request_id)
        return [TurnRecord(*row) for row in rows]

    def select_event_requests(self, ids: Iterable[str]) -> set[str]:
        """Return those of some requests that are an outsider's."""
        sql = "SELECT id FROM request WHERE id IN (:batch) AND +origin <> ''"
        return {row[0] for row in self._db.read_batched(sql, set(ids) - {""})}

    def find_first_of_origin(self, origin: str) -> str:
        """Return the id of the oldest stored request with an origin, or ""."""
        sql = "SELECT id FROM request WHERE origin = ? AND origin <> '' ORDER BY +added_at, +id"
        return next((str(row[0]) for row in self._db.read(f"{sql} LIMIT 1", origin)), "")

    def has_mail(self, request_id: str) -> bool:
        """Return whether a request has received or sent an e-mail."""
        sql = "SELECT 1 FROM email WHERE request_id = ? AND request_id <> '' AND +state <> 'draft'"
        return self._db.read_one(sql, request_id) is not None

    def list_writers(self, ids: Iterable[str], forms: Sequence[str]) -> list[tuple[str, str, str]]:
        """Return the request, the run and the writer of each e-mail that some requests have got.

        The writer is the sender, or the `Reply-To` of one of the `forms`, without a subaddress.
        Some servers give `ann+1@` to another person than `ann@`, so it serves only for limits.
        """
        rows = self._db.read_batched(
            "SELECT request_id, run, sender, reply_to FROM email WHERE request_id IN (:batch)"
            " AND request_id <> '' AND +state = 'received' ORDER BY +stored_at",
            ids,
        )
        return [
            (request_id, run, re.sub(_SUBADDRESS, "", reply_to if sender in forms else sender))
            for request_id, run, sender, reply_to in rows
        ]

    def list_sent_ids(self, journal_id: int) -> list[str]:
        """Return the ids of the items that a journal's turns have sent."""
        sql = (
            "SELECT result FROM journal_entry WHERE journal_id = ? AND +kind IN ('item', 'notice')"
        )
        return [id for (result,) in self._db.read(sql, journal_id) for id in (result or "").split()]

    def find_trigger(self, subject: str) -> str:
        """Return the trigger of the routine's run with a subject, or ""."""
        row = self._db.read_one('SELECT "trigger" FROM routine_run WHERE subject = ?', subject)
        return str(row[0]) if row else ""

    def list_orders(self, request_id: str) -> list[SentOrder]:
        """Return the orders that the peer has sent about a request, oldest first."""
        field = "json_extract(CAST({}.data AS TEXT), '$.{}')".format
        rows = self._db.read(
            f"SELECT id, {field('sent', 'body.action')}, (SELECT {field('reply', 'body')}"
            " FROM item AS reply WHERE thread = ?1 AND thread <> id AND kind = 'control-result'"
            f" AND author = sent.audience AND understood AND {field('reply', 're')} = sent.id)"
            " FROM item AS sent WHERE thread = ?1 AND thread <> id AND kind = 'control'"
            " AND +is_local ORDER BY +row_id",
            request_id,
        )
        return [SentOrder(*row) for row in rows]

    def delete_reminders(self, request_id: str) -> None:
        """Delete the reminders that a request has set."""
        self._db.write("DELETE FROM routine WHERE request_id = ?", request_id)

    def has_reminder(self, request_id: str) -> bool:
        """Return whether a request has set a reminder that is still to come."""
        sql = "SELECT 1 FROM routine WHERE request_id = ? AND next_at > 0"
        return self._db.read_one(sql, request_id) is not None

    def add_cause(self, cause: Cause) -> None:
        """Store a cause unless it exists. An outcome joins the request of the turn that waits."""
        if cause.parent_turn and (turn := self.find_turn(cause.parent_turn)):
            cause = cause._replace(request_id=cause.request_id or turn.request_id)
        self._db.write(f"{_INSERT_CAUSE} NOTHING", *cause)

    def save_cause(self, cause: Cause) -> None:
        """Store a cause, replacing the one with its kind and subject."""
        self._db.write(f"{_INSERT_CAUSE} UPDATE SET {_UPDATE_CAUSE}", *cause)

    def remove_cause(self, cause: Cause) -> None:
        """Delete a cause."""
        self._db.write(
            "DELETE FROM turn_cause WHERE kind = ? AND subject = ?", cause.kind, cause.subject
        )

    def set_review_due(self, *, is_due: bool) -> None:
        """Set `due_at` of the unaccepted causes, which says whether they need a tick at once."""
        self._db.write(
            f"UPDATE turn_cause SET due_at = ?1 WHERE {_UNFINISHED} AND state = 'unaccepted'"
            " AND due_at <> ?1",
            int(is_due),
        )

    def find_cause(self, kind: str, subject: str) -> Cause | None:
        """Return a cause in any state, or None."""
        row = self._db.read_one(f"{_SELECT_CAUSE} WHERE kind = ? AND subject = ?", kind, subject)
        return None if row is None else Cause(*row)

    def is_withheld(self, subject: str) -> bool:
        """Return whether a message or a run was set aside or cancelled after a rejected turn."""
        sql = (
            "SELECT 1 FROM turn_cause JOIN turn ON turn.id = turn_id"
            " WHERE kind IN ('message', 'alert', 'routine') AND subject = ?"
            " AND +state IN ('failed', 'dropped') AND instr(error, ?) = 1"
        )
        return self._db.read_one(sql, subject, REJECTED) is not None

    def list_causes(self, *states: CauseState) -> list[Cause]:
        """Return the unhandled causes in the given states, or in any, oldest first."""
        rows = self._db.read_cached(f"{_SELECT_CAUSE} WHERE {_UNFINISHED} ORDER BY row_id")
        return [Cause(*row) for row in rows if not states or row[2] in states]

    def list_inputs(self, journal_id: int) -> list[Cause]:
        """Return the inputs that share a journal, except dropped ones, oldest first."""
        rows = self._db.read(
            f"{_SELECT_CAUSE} WHERE journal_id = ? AND parent_turn IS NULL AND state <> 'dropped'"
            " ORDER BY row_id",
            journal_id,
        )
        return [Cause(*row) for row in rows]

    def list_journal_causes(self, journal_id: int) -> list[Cause]:
        """Return the inputs and outcomes of a journal in any state, oldest first."""
        rows = self._db.read(f"{_SELECT_CAUSE} WHERE journal_id = ? ORDER BY row_id", journal_id)
        return [Cause(*row) for row in rows]

    def list_later_causes(self, turn_id: int) -> list[Cause]:
        """Return the causes of the journals that began after a turn, in any state."""
        rows = self._db.read(f"{_SELECT_CAUSE} WHERE journal_id > ?", turn_id)
        return [Cause(*row) for row in rows]

    def list_causes_after(self, cause: Cause) -> list[Cause]:
        """Return the causes that were stored after one, in any state, oldest first."""
        row_id = "SELECT row_id FROM turn_cause WHERE kind = ? AND subject = ?"
        sql = f"{_SELECT_CAUSE} WHERE row_id > ({row_id}) ORDER BY row_id"
        return [Cause(*row) for row in self._db.read(sql, cause.kind, cause.subject)]

    def count_open_requests(self) -> int:
        """Count the requests that are neither done nor cancelled."""
        return int(self._db.read_cached(f"SELECT count(*) FROM ({OPEN_REQUEST_IDS})")[0][0])

    def list_leftover_steps(self, requester: str) -> list[str]:
        """Return an agent's steps that have failed unassigned, and whose parent has ended.

        They count as no failure, but still wait again if the step before them is retried.
        """
        rows = self._db.read_cached(
            "SELECT id FROM assignment WHERE state NOT IN ('done', 'cancelled')"
            " AND state = 'failed' AND requester = ? AND assignee = '' AND parent <> ''"
            f" AND parent NOT IN ({OPEN_REQUEST_IDS})",
            requester,
        )
        return [str(row[0]) for row in rows]

    def count_open_questions(self) -> int:
        """Count the questions to the agent that it has not settled."""
        return self._db.read_int(
            "SELECT count(*) FROM turn_cause CROSS JOIN item ON item.id = subject"
            f" WHERE {_UNFINISHED} AND +turn_cause.kind = 'message' AND item.kind = 'question'"
            " AND turn_cause.state <> 'passive'"
        )

    def is_cancelled(self, turn_id: int) -> bool:
        """Return whether the inputs of a running turn have been dropped."""
        return bool(
            self._db.read_one(
                "SELECT 1 FROM turn JOIN turn_cause USING (journal_id) WHERE turn.id = ?1"
                " AND turn_id = ?1 AND parent_turn IS NULL AND state = 'dropped'",
                turn_id,
            )
        )

    def list_history(self, kind: str, prefix: str) -> list[Cause]:
        """Return the causes of a kind whose subjects have a prefix, in any state, oldest first."""
        sql = f"{_SELECT_CAUSE} WHERE kind = ? AND subject BETWEEN ? AND ? ORDER BY row_id"
        rows = self._db.read(sql, kind, prefix, f"{prefix}\uffff")
        return [Cause(*row) for row in rows]

    def has_history(self, kind: str) -> bool:
        """Return whether there is a cause of a kind, in any state."""
        return bool(self._db.read_cached("SELECT 1 FROM turn_cause WHERE kind = ? LIMIT 1", kind))

    def has_awaited(self, subjects: Sequence[str]) -> bool:
        """Return whether a turn has ever waited for the outcome of one of some items or tasks."""
        # The index begins with the kind, so the few kinds are listed with one lookup for each.
        sql = (
            "WITH RECURSIVE kinds (name) AS (SELECT min(kind) FROM turn_cause UNION ALL SELECT"
            " (SELECT min(kind) FROM turn_cause WHERE kind > name) FROM kinds WHERE name NOTNULL)"
            " SELECT 1 FROM turn_cause WHERE kind IN kinds AND parent_turn IS NOT NULL"
            " AND subject IN (:batch)"
        )
        return bool(self._db.read_batched(sql, subjects))

    def is_outstanding(self, subjects: Sequence[str], turn_id: int) -> bool:
        """Return whether an outcome of some items or tasks is left for after a running turn."""
        sql = (
            "SELECT 1 FROM turn_cause LEFT JOIN item ON item.id = subject AND NOT item.is_local"
            f" WHERE {_UNFINISHED} AND parent_turn IS NOT NULL AND turn_id IS NOT ?"
            " AND coalesce(json_extract(CAST(data AS TEXT), '$.re'), subject) IN (:batch)"
        )
        return bool(self._db.read_batched(sql, subjects, turn_id))

    def add_turn(
        self,
        now_ms: int,
        depth: int,
        causes: str,
        after_row_id: int,
        journal_id: int | None = None,
        *,
        is_continuation: bool = False,
        request_id: str = "",
    ) -> TurnRecord:
        """Store and return a running turn. Without a `journal_id`, it begins a new journal."""
        turn_id = self._db.read_int("SELECT max(id) FROM turn") + 1
        turn = TurnRecord(
            turn_id, now_ms, depth, causes, after_row_id, journal_id or turn_id, is_continuation
        )._replace(request_id=request_id)
        row = {name: value for name, value in turn._asdict().items() if name not in _RUN_TOTALS}
        sql = f"INSERT INTO turn ({', '.join(row)}) VALUES ({make_placeholders([*row])})"
        self._db.write(sql, *row.values())
        return turn

    def start_run(self, turn: TurnRecord, agent: str, engine: str, model: str, now_ms: int) -> int:
        """Store the start of an engine's run in an agent's turn, and return its row id."""
        request = self.find_request(turn.request_id) or Request("", "", 0)
        return self.add_run(
            engine,
            model,
            now_ms,
            turn_id=turn.id,
            request_id=turn.request_id,
            agent=agent,
            goal=request.goal,
            project=request.project,
            is_private=bool(request.goal or request.project),
        )

    def find_turn(self, turn_id: int) -> TurnRecord | None:
        """Return the turn with an id, or None."""
        row = self._db.read_one(f"{_SELECT_TURN} WHERE id = ?", turn_id)
        return None if row is None else TurnRecord(*row)

    def list_journal_turns(self, journal_id: int) -> list[TurnRecord]:
        """Return the attempts and continuations that share a journal, oldest first."""
        sql = f"{_SELECT_TURN} WHERE id >= ?1 AND journal_id = ?1 ORDER BY id"
        return [TurnRecord(*row) for row in self._db.read(sql, journal_id)]

    def update_turn(self, turn_id: int, **columns: object) -> None:
        """Set columns of a turn, which are named like the fields of `TurnRecord`."""
        assignments = ", ".join(f"{name} = ?" for name in columns)
        self._db.write(f"UPDATE turn SET {assignments} WHERE id = ?", *columns.values(), turn_id)

    def list_turns(self, limit: int = -1) -> list[TurnRecord]:
        """Return up to `limit` turns, or all if it is -1, newest first."""
        rows = self._db.read(f"{_SELECT_TURN} ORDER BY id DESC LIMIT ?", limit)
        return [TurnRecord(*row) for row in rows]

    def list_own_turns(self, limit: int) -> list[TurnRecord]:
        """Return up to `limit` turns that are not restricted, newest first."""
        rows = self._db.read(f"{_SELECT_TURN} WHERE {_IS_OWN_WORK} ORDER BY id DESC LIMIT ?", limit)
        return [TurnRecord(*row) for row in rows]

    def list_served_clusters(self, since_ms: int) -> list[str]:
        """Return the asker's cluster for each restricted turn since a wall-clock time."""
        sql = "SELECT text FROM turn CROSS JOIN turn_cause USING (journal_id) WHERE started_at > ?"
        return [text for (text,) in self._db.read(f"{sql} AND +kind = ?", since_ms, LINKED)]

    def list_turns_since(self, since_ms: int) -> list[TurnRecord]:
        """Return the turns that began after a wall-clock time, oldest first."""
        rows = self._db.read(f"{_SELECT_TURN} WHERE started_at > ? ORDER BY started_at", since_ms)
        return [TurnRecord(*row) for row in rows]

    def list_changing_turns(self, first_id: int, limit: int, start: int = 0) -> list[TurnRecord]:
        """Return the turns from an id on that may have changed files, newest first.

        It skips `start` of them, and returns up to `limit`.
        """
        sql = f"{_SELECT_TURN} WHERE id >= ? AND changes <> '' ORDER BY id DESC LIMIT ? OFFSET ?"
        return [TurnRecord(*row) for row in self._db.read(sql, first_id, limit, start)]

    def count_changing_turns(self) -> int:
        """Count the turns that may have changed files."""
        return self._db.read_int("SELECT count(*) FROM turn WHERE id >= 0 AND changes <> ''")

    def get_last_successful_id(self) -> int:
        """Return the id of the newest unrestricted turn that has succeeded, or 0."""
        return self._db.read_int(
            f"SELECT max(id) FROM turn WHERE outcome = 'done' AND {_IS_OWN_WORK}"
        )

    def get_last_turn(self) -> TurnRecord | None:
        """Return the newest turn, or None."""
        return next(iter(self.list_turns(1)), None)

    def get_running_turn(self) -> TurnRecord | None:
        """Return the turn that has not ended, or None."""
        turn = self.get_last_turn()
        return turn if turn is not None and turn.outcome == "running" else None

    def list_item_row_ids(self, after_row_id: int, kinds: Sequence[str]) -> list[int]:
        """Return the row ids of the later items of some kinds, in order."""
        rows = self._db.read(
            "SELECT row_id FROM item WHERE row_id > ?"
            f" AND kind IN ({make_placeholders(kinds)}) ORDER BY row_id",
            after_row_id,
            *kinds,
        )
        return [row_id for (row_id,) in rows]

    def list_sent_row_ids(self, turn: TurnRecord) -> list[int]:
        """Return the row ids of the items that a turn has sent or published, in order."""
        rows = self._db.read(
            "SELECT row_id FROM item WHERE row_id > ? AND row_id <= coalesce("
            " (SELECT after_row_id FROM turn WHERE id > ? ORDER BY id LIMIT 1), row_id)"
            " AND (is_local = 1 OR state = 'internal') AND auto = 0 ORDER BY row_id",
            turn.after_row_id,
            turn.id,
        )
        return [row_id for (row_id,) in rows]

    def rewind(self, now_ms: int, shift_ms: int) -> None:
        """Date the turns from the future to `now_ms`, and make causes due `shift_ms` earlier."""
        self.rewind_runs(now_ms)
        self._db.write(
            "UPDATE turn SET started_at = min(started_at, ?1), ended_at = min(ended_at, ?1)"
            " WHERE coalesce(ended_at, started_at) > ?1",
            now_ms,
        )
        self._db.write(
            "UPDATE turn_cause SET due_at = max(due_at - ?2, ?1) WHERE due_at > ?1",
            now_ms,
            shift_ms,
        )

    def prune(self, before_ms: int, item_row_id: int) -> None:
        """Delete the old turns, and the old causes that need no turn.

        Args:
            before_ms: The wall-clock time from which they are kept.
            item_row_id: The newest item that is as old by the home's age. The turns after it stay
                even if the clock is wrong.
        """
        # A request that is unfinished keeps its journal, however long the agent was paused.
        unfinished = (
            "SELECT journal_id FROM turn_cause WHERE journal_id > 0 AND request_id IN"
            f" ({OPEN_REQUEST_IDS})"
        )
        is_old = f"started_at < ? AND after_row_id <= ? AND journal_id NOT IN ({unfinished})"
        # The last turn's row stays, so that its number is not used again.
        is_last = "id = (SELECT max(id) FROM turn)"
        self._db.write(f"DELETE FROM turn WHERE {is_old} AND NOT {is_last}", before_ms, item_row_id)
        self._db.write(f"UPDATE turn SET summary = '' WHERE {is_old}", before_ms, item_row_id)
        self._db.write(
            "DELETE FROM turn_cause WHERE added_at < ? AND state IN ('handled', 'dropped')"
            " AND coalesce(journal_id, 0)"
            f" NOT IN (SELECT journal_id FROM turn WHERE NOT ({is_old}))",
            before_ms,
            before_ms,
            item_row_id,
        )
        self._db.write(
            "DELETE FROM request WHERE added_at < ?"
            " AND NOT EXISTS (SELECT 1 FROM turn_cause WHERE request_id = request.id)",
            before_ms,
        )


@record(kw_only=True)
class TurnResult:
    """The outcome of running a turn.

    Attributes:
        text: The runner's final text.
        error: The reason for a failure, or "" after a success.
        is_stopped: Whether a halt or a pause has caused the failure.
        is_killed: Whether its process has died without a result.
        is_unavailable: Whether the runner cannot work for now, for example at a usage limit.
        is_suspended: Whether it has stopped at a pending call, which is no failure.
        has_background: For an error that starts with `REJECTED`, whether the briefing's texts about
            other work may be to blame.
        retry_at_ms: The wall-clock time at which it is available again, or 0 if that is unknown.
        remarks: Problems for the owner to fix. They follow the summary, but are in no answer.
    """

    text: str = ""
    error: str = ""
    is_stopped: bool = False
    is_killed: bool = False
    is_unavailable: bool = False
    is_suspended: bool = False
    has_background: bool = False
    retry_at_ms: int = 0
    remarks: tuple[str, ...] = ()
