"""Store the allowances that submitters grant to coordinators, and those reserved for attempts."""

from __future__ import annotations

import json
from collections.abc import Collection
from typing import NamedTuple

from peer.extensions.tasks.wire.task_messages import Allowance
from peer.kernel.storage.database import Store
from soma_protocol import canonical, wire

Amounts = tuple[int, int]  # Tokens, and millionths of a dollar.

# The tasks whose IDs are in the JSON array ?2, each with the subtasks that local agents have added.
_WITH_SUBTASKS = (
    "WITH RECURSIVE tree (root, row_id, id) AS (SELECT id, row_id, id FROM task"
    " WHERE id IN (SELECT value FROM json_each(?2)) UNION SELECT root, task.row_id, task.id"
    " FROM task JOIN tree ON task.cause = tree.id"
    " WHERE json_extract(origin, '$.review_of') IS NULL)"
)


class StoredAllowance(NamedTuple):
    """An allowance between two peers, one of which is "" for the local peer.

    Attributes:
        row_id: Identifies the runs and reservations that draw on it.
        terms: The latest terms that the submitter has sent.
    """

    row_id: int
    submitter: str
    coordinator: str
    terms: Allowance


class Reservation(NamedTuple):
    """The tokens and money that a worker may spend on a task.

    Another peer's reservation covers one attempt, and lasts until that peer reports its usage. The
    local workers have at most one per task, with term and attempt 0. It limits the total of all
    local attempts, because their usage is recorded as it occurs.

    Attributes:
        task_row_id: The task's row id.
        worker: The worker's full address, or `LOCAL_PEER`.
        reserved_at: The time at which the local peer made the reservation or learned of it.
        allowance_row_id: The row id of the allowance that it draws on, if any.
    """

    task_row_id: int
    term: int
    attempt: int
    worker: str
    reserved_at: int
    tokens: int
    micro_usd: int
    allowance_row_id: int | None

    @property
    def amounts(self) -> Amounts:
        """The tokens and the money. Zero means no limit."""
        return self.tokens, self.micro_usd


def _decode_terms(text: str) -> Allowance:
    return wire.trusted(Allowance, canonical.decode(text.encode()))


class AllowanceStore(Store):
    """The tables `task_allowance` and `task_reservation`. Writes require a transaction."""

    def list_all(self) -> list[StoredAllowance]:
        """Return the latest allowance of each pair of a submitter and a coordinator."""
        rows = self._db.read_cached(
            "SELECT row_id, submitter, coordinator, terms FROM task_allowance"
        )
        return [
            StoredAllowance(row_id, submitter, coordinator, _decode_terms(terms))
            for row_id, submitter, coordinator, terms in rows
        ]

    def find(self, submitter: str, coordinator: str) -> StoredAllowance | None:
        """Return the latest allowance that a submitter has granted to a coordinator, if any."""
        pair = (submitter, coordinator)
        return next((stored for stored in self.list_all() if stored[1:3] == pair), None)

    def put(self, submitter: str, coordinator: str, terms: Allowance) -> None:
        """Store an allowance. Unless it continues the previous one, nothing is spent from it."""
        known = self.find(submitter, coordinator)
        self._db.write(
            "INSERT OR REPLACE INTO task_allowance VALUES (?, ?, ?, ?)",
            known.row_id if known and known.terms.opened_at == terms.opened_at else None,
            submitter,
            coordinator,
            canonical.encode(wire.dump(terms)).decode(),
        )

    def sum_spent(self, allowance: StoredAllowance) -> Amounts:
        """Return the usage of the runs that draw on an allowance."""
        rows = self._db.read_cached(
            "SELECT coalesce(sum(tokens), 0), coalesce(sum(micro_usd), 0) FROM agent_run"
            " WHERE allowance_row_id = ?",
            allowance.row_id,
        )
        return rows[0][0], rows[0][1]

    def sum_spent_by_task(
        self, allowance: StoredAllowance, task_ids: Collection[str]
    ) -> dict[str, Amounts]:
        """Return the part of `sum_spent` that belongs to each task, with its subtasks."""
        rows = self._db.read_cached(
            f"{_WITH_SUBTASKS} SELECT root, sum(tokens), sum(micro_usd) FROM tree CROSS JOIN"
            " agent_run ON task_row_id = tree.row_id WHERE +allowance_row_id = ?1 GROUP BY root",
            allowance.row_id,
            json.dumps(list(task_ids)),
        )
        return {task_id: (tokens, micro_usd) for task_id, tokens, micro_usd in rows}

    def list_run_ids(self, allowance: StoredAllowance, task_row_id: int) -> list[int]:
        """Return the row ids of a task's runs that draw on an allowance."""
        sql = "SELECT row_id FROM agent_run WHERE task_row_id = ? AND +allowance_row_id = ?"
        return [row[0] for row in self._db.read(sql, task_row_id, allowance.row_id)]

    def include_run(self, allowance: StoredAllowance, task_id: str, run_id: int) -> None:
        """Record that a task's run, and the later runs of its subtasks, draw on an allowance."""
        self._db.write(
            "UPDATE agent_run SET allowance_row_id = ?1 WHERE row_id = ?3 OR (row_id > ?3"
            f" AND task_row_id IN ({_WITH_SUBTASKS} SELECT row_id FROM tree WHERE id <> root))",
            allowance.row_id,
            json.dumps([task_id]),
            run_id,
        )

    def exclude_run(self, run_id: int) -> None:
        """Record that a run does not draw on any allowance that is stored here."""
        self._db.write("UPDATE agent_run SET allowance_row_id = NULL WHERE row_id = ?", run_id)

    def list_reservations(self) -> list[Reservation]:
        """Return the reservations of other peers, and those of the tasks that are active here."""
        rows = self._db.read_cached(
            "SELECT task_reservation.* FROM task_reservation CROSS JOIN task"
            " ON task.row_id = task_row_id WHERE worker <> '' OR (coordinator = ''"
            " AND assignee IS NULL AND state NOT IN ('done', 'failed', 'cancelled'))"
        )
        return [Reservation(*row) for row in rows]

    def get_local_limit(self, task_row_id: int) -> Amounts:
        """Return the total that the local attempts at a task may reach. Zero means no limit."""
        sql = "SELECT tokens, micro_usd FROM task_reservation WHERE task_row_id = ? AND worker = ''"
        rows = self._db.read_cached(sql, task_row_id)
        return (rows[0][0], rows[0][1]) if rows else (0, 0)

    def reserve(self, reservation: Reservation) -> None:
        """Add a reservation, unless its attempt has one."""
        sql = "INSERT OR IGNORE INTO task_reservation VALUES (?, ?, ?, ?, ?, ?, ?, ?)"
        self._db.write(sql, *reservation)

    def release(self, reservation: Reservation) -> None:
        """Delete a reservation."""
        sql = "DELETE FROM task_reservation WHERE task_row_id = ? AND term = ? AND attempt = ?"
        self._db.write(sql, *reservation[:3])
