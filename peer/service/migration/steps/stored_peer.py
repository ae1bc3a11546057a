"""The data that a step converts, and the ways to read it."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

Json = dict[str, Any]


class ObstacleError(Exception):
    """The data has a part that only its own release can remove. The text is an instruction."""


class System(NamedTuple):
    """The parts of the machine that a step may use, besides the files.

    Attributes:
        now_ms: The time of the upgrade.
        random_bytes: Returns a number of random bytes.
        list_jobs: Returns the command lines of the home's scheduled jobs.
    """

    now_ms: int
    random_bytes: Callable[[int], bytes]
    list_jobs: Callable[[], Sequence[Sequence[str]]]


@dataclass(eq=False)
class StoredPeer:
    """A peer, or a machine's copy of an agent, in the format of the step that receives it.

    A step changes the database, `settings` and `definition`, which all take effect with one commit.
    It may add files to `folder`, but never changes one, since the old release may still need it.

    Attributes:
        db: The database, in an open transaction. Its rows are `sqlite3.Row`.
        folder: The directory of the database.
        name: The short name.
        cluster: The cluster's name.
        system: The clock, the randomness and the scheduler.
        settings: The values of `settings.toml`.
        definition: The values of the `agent.toml` that is in effect, if there is one.
        is_copy: Whether it is the copy of another machine's agent.
        host: The machine that has this agent or copy, if that takes the same step.
        agents: The agents of this machine that take the same step.
        urgent_notes: A sentence for the owner on each change of behaviour that can stop work.
        notes: A sentence on each other one.
        obsolete_files: The names of files in `folder` that are deleted after the commit.
    """

    db: sqlite3.Connection
    folder: Path
    name: str
    cluster: str
    system: System
    settings: Json = field(default_factory=dict)
    definition: Json | None = None
    is_copy: bool = False
    host: StoredPeer | None = None
    agents: list[StoredPeer] = field(default_factory=list)
    urgent_notes: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    obsolete_files: list[str] = field(default_factory=list)

    @property
    def address(self) -> str:
        """The full address."""
        return f"{self.name}@{self.cluster}"

    @property
    def is_agent(self) -> bool:
        """Whether it is an agent or the copy of one."""
        return self.get_state("agent_config") is not None

    def run_script(self, path: Path) -> None:
        """Run a file of SQL inside the transaction, which `executescript` would commit."""
        statement = ""
        for line in path.read_text(encoding="utf-8").splitlines(keepends=True):
            statement += line
            if sqlite3.complete_statement(statement):
                self.db.execute(statement)
                statement = ""

    def select(self, sql: str, *values: object) -> list[Json]:
        """Return the rows of a query by column name."""
        return [dict(row) for row in self.db.execute(sql, values)]

    def has_rows(self, source: str, *values: object) -> bool:
        """Return whether a table, with any `WHERE` clause, has a row."""
        return self.db.execute(f"SELECT 1 FROM {source} LIMIT 1", values).fetchone() is not None

    def has_table(self, name: str) -> bool:
        """Return whether a table exists. Those of an optional part may never have been created."""
        return self.has_rows("sqlite_master WHERE type = 'table' AND name = ?", name)

    def put_row(self, table: str, row: Json) -> int:
        """Add or replace a row, and return its row id."""
        columns = ", ".join(f'"{name}"' for name in row)
        sql = f"REPLACE INTO {table} ({columns}) VALUES ({', '.join('?' * len(row))})"
        return self.db.execute(sql, [*row.values()]).lastrowid or 0

    def add_journal_entry(
        self, turn_id: int, kind: str, digest: str, result: str, text: str = ""
    ) -> int:
        """Append an entry to a turn's journal, and return its id. Journals exist since 0.6."""
        sql = (
            "INSERT INTO journal_entry (journal_id, turn_id, last_turn_id, kind, digest, text,"
            " result) SELECT journal_id, id, id, ?, ?, ?, ? FROM turn WHERE id = ?"
        )
        return self.db.execute(sql, (kind, digest, text, result, turn_id)).lastrowid or 0

    def get_state(self, name: str, default: Any = None) -> Any:
        """Return a value of the table `key_value`."""
        row = self.db.execute("SELECT value FROM key_value WHERE name = ?", (name,)).fetchone()
        return default if row is None else row[0]

    def put_state(self, name: str, value: object) -> None:
        """Store a value in the table `key_value`."""
        self.put_row("key_value", {"name": name, "value": value})

    def list_states(self, prefix: str) -> Json:
        """Return the values whose names have a prefix, by the rest of the name."""
        rows = self.db.execute(
            "SELECT name, value FROM key_value WHERE name GLOB ?", [f"{prefix}*"]
        )
        return {name.removeprefix(prefix): value for name, value in rows}

    def delete_states(self, *patterns: str) -> None:
        """Delete the values whose names match some glob patterns."""
        self.db.executemany("DELETE FROM key_value WHERE name GLOB ?", zip(patterns))

    def load_config(self) -> Json:
        """Return an agent's stored configuration."""
        config: Json = json.loads(self.get_state("agent_config"))
        return config

    def find_item(self, item_id: str) -> Json | None:
        """Return a readable item's row, with the item itself as `fields`, or None."""
        sql = (
            "SELECT * FROM item WHERE id = ? AND understood"
            " AND state NOT IN ('cancelled', 'erased')"
        )
        rows = self.select(sql, item_id)
        return rows[0] | {"fields": json.loads(rows[0]["data"])} if rows else None

    @cached_property
    def roster(self) -> Json:
        """The newest roster of its cluster, or an empty one. A copy has that of its machine."""
        if self.is_copy and self.host:
            return self.host.roster
        sql = (
            "SELECT data FROM document WHERE type = 'soma/roster/1' AND scope = ?"
            " ORDER BY number DESC, hash LIMIT 1"
        )
        rows = self.select(sql, self.cluster)
        return json.loads(rows[0]["data"])["signed"] if rows else {"members": []}

    @cached_property
    def members(self) -> dict[str, Json]:
        """The roster's entries that have an active key, by name."""
        return {member["name"]: member for member in self.roster["members"] if _find_key(member)}

    def find_host(self, name: str) -> str:
        """Return the machine of a member that is an agent, or ""."""
        return next(iter(self._list_roles(name, "agent/")), "")

    def find_key(self, name: str) -> str:
        """Return a member's active key."""
        return _find_key(self.members[name])

    def list_own_machines(self) -> set[str]:
        """Return the machines of this peer's user, including its own."""
        machine = self.find_host(self.name) or self.name
        users = {
            squad
            for squad in self._list_roles(machine, "squad/")
            for member in self.roster["members"]
            if member["name"] == squad and "owner" in member.get("roles", ())
        }
        return {machine} | {
            name
            for name in self.members
            if users & {*self._list_roles(name, "squad/")} and not self.find_host(name)
        }

    def list_linked_clusters(self) -> list[str]:
        """Return the clusters that the roster links with this one."""
        names = {cluster for name in self.members for cluster in self._list_roles(name, "link/")}
        return sorted(names | {link["cluster"] for link in self.roster.get("linked", ())})

    def _list_roles(self, name: str, prefix: str) -> list[str]:
        roles: Iterable[str] = self.members.get(name, {}).get("roles", ())
        return [role.removeprefix(prefix) for role in roles if role.startswith(prefix)]


def _find_key(member: Json) -> str:
    return next((key["key"] for key in member["keys"] if key["state"] == "active"), "")
