"""Migrate a home of version 0.4, when a command or the Python API first uses it (FORMAT-2).

1. Lock and check every peer. One obstacle leaves the whole home to version 0.4.
2. Back up and convert each database, and commit only after all conversions have succeeded.
3. Convert each peer's files. Its `identity.json` is last, because that marks the peer as migrated.

`from_0_4.sql` rewrites the rows whose meaning has changed. The current schema is then created, and
gets every column that an old table has under the same name. A migrated database therefore has the
schema of a new one, whichever extensions are installed.

After a kill, the next command skips the committed databases, and repeats everything else. Keys and
the shared folder are never touched. The jobs of version 0.4 stay until `peer setup` replaces them,
because removing a job can end its process, which may be this one.
"""

from __future__ import annotations

import json
import os
import sqlite3
from contextlib import ExitStack, closing
from pathlib import Path

from peer.home import lock, marks
from peer.home.clock import SystemClock
from peer.home.config.settings import SETTINGS_FILE
from peer.home.environment import RECORD_FILE
from peer.home.item_kinds import list_item_kinds
from peer.home.storage import Home, open_home_in, paths, state_keys
from peer.home.storage.database import (
    BUSY_TIMEOUT_S,
    SCHEMA_VERSION,
    classify_error,
    create_schema,
    make_placeholders,
    run_script,
)
from peer.service.migration.obstacles import list_obstacles
from peer.service.migration.settings import convert_settings
from peer.service.scheduling.install import list_jobs
from peer.service.scheduling.service import wait_until
from peer.trust.governance.remote_members import store_proofs
from soma_protocol.errors import DamagedHomeError, HomeError, HumanNeededError
from soma_protocol.governance.remote_roster import split_roster_chain

BACKUP_FOLDER = "backup-0.4"  # In a peer's directory, which is closed to agents.
REPORT_FILE = "upgrade.txt"  # In the backup.
_OLD_SCHEMA_VERSION = 15
_STOP_TIMEOUT_MS = 5_000  # The old service stops by itself once its installation is replaced.
_REPORT = """\
{address} was upgraded from version 0.4
{changes}
- The backup is in {backup}, where upgrade.txt has the next step and the way back.

Run `peer setup` to update the scheduled job and the connected programs.
Erasures do not reach the backup, so delete it when you no longer need it.
To go back, run `peer uninstall`, and copy the backup's files into its parent directory, for each
peer. Delete any home.db-wal there. Install 0.4.0, and run `peer member repair` and `peer setup`.
"""
_SCRIPT_PATH = os.path.join(os.path.dirname(__file__), "from_0_4.sql")
# The user is told each sentence if the old database has such rows.
_CHANGES = {
    "key_value WHERE name GLOB 'access_approval:*' OR name GLOB 'tool_approval:*'": (
        "Approvals of hosts, ports and MCP servers were left out; `peer approve` will ask again."
    ),
    "key_value WHERE name GLOB 'autonomy_*'": "Autonomy has ended; see `peer agent add`.",
    "document WHERE json_extract(CAST(data AS TEXT), '$.signed.linked[0]') IS NOT NULL": (
        "Insights now cross links without a review period, and agents that you add may read a "
        "linked cluster's without an endorsement."
    ),
    "imported_path WHERE is_followed": (
        "Files are no longer followed; repeat `peer knowledge import` after a change."
    ),
    "proposal": "Votes and their results were left out.",
    "task": "Finished tasks were left out, except for their costs and their files in `tasks`.",
    "lesson WHERE insight_id IS NULL": "The unpublished lessons of tasks were left out.",
    "forge_repository WHERE daily_budget": "The budgets of watched repositories start again today.",
}


def migrate_home(home: str) -> list[str]:
    """Migrate the peers that version 0.4 has left in a home, and return a report on each.

    Raises:
        HumanNeededError: The user must first act with version 0.4.
        HomeError: The home cannot be written, or has the format of no release.
    """
    try:
        with lock.wait_for_lock(home, lock.SETUP_LOCK, lambda: None), ExitStack() as locks:
            folders = paths.list_outdated_peers(home)  # Another command may have been faster.
            for folder in folders:
                _lock_peer(folder, locks)
            _migrate_databases(home, folders)
            return [_migrate_files(folder) for folder in folders]
    except OSError as error:
        raise paths.make_write_error(error.filename or home, error) from error
    except sqlite3.DatabaseError as error:
        translated = classify_error(home, str(error), error.sqlite_errorcode)
        if isinstance(translated, DamagedHomeError):
            obstacle = f"run `peer doctor` and `peer member repair` for a database ({error})"
            raise _make_refusal(home, [obstacle]) from error
        raise translated from error


def _make_refusal(home: str, obstacles: list[str]) -> HumanNeededError:
    return HumanNeededError(
        f"the home {home} cannot be upgraded from version 0.4, and was left unchanged",
        f"install 0.4.0 again, and with it {'; also '.join(dict.fromkeys(obstacles))}",
    )


def _lock_peer(folder: str, locks: ExitStack) -> None:
    """Keep the ticks and the service of version 0.4 from running a peer, until `locks` closes."""
    names = (lock.DAEMON_LOCK, lock.TICK_LOCK)
    wait_until(lambda: not any(lock.is_held(folder, name) for name in names), _STOP_TIMEOUT_MS)
    if not all(locks.enter_context(lock.try_acquire(folder, name)) for name in names):
        raise HumanNeededError(
            f"version 0.4 is still syncing {folder}, so the home cannot be upgraded yet",
            "try again in a minute, or end its `peer run` process",
        )


def _migrate_databases(home: str, folders: list[str]) -> None:
    """Check, back up and convert the old databases, while no other process can write them."""
    with ExitStack() as stack:  # Closing a connection rolls its transaction back.
        databases = {}
        for folder in folders:
            path = Path(folder, paths.DATABASE_FILE)
            if not (path.exists() and path.stat().st_size):
                raise _make_refusal(home, [f"run `peer member repair`, because {path} is lost"])
            db = stack.enter_context(_connect(path))
            db.execute("BEGIN IMMEDIATE")
            (version,) = db.execute("PRAGMA user_version").fetchone()
            if version == _OLD_SCHEMA_VERSION:
                databases[folder] = db
            elif version != SCHEMA_VERSION:
                raise HomeError(
                    f"{path} is not from release 0.4.0, and was left unchanged",
                    "use the version that wrote it, or move the home away and run `peer setup`",
                )
        if obstacles := [text for entry in databases.items() for text in list_obstacles(*entry)]:
            raise _make_refusal(home, obstacles)
        for folder, db in databases.items():
            backup = _save_backup(folder)
            changes = [*convert_settings(folder).changes, *list_changes(db), *convert_tables(db)]
            if os.path.lexists(Path(folder, "brain", "skills")):
                changes.append("Your skills have moved from brain/skills to skills.")
            report = _REPORT.format(
                address=paths.read_identity(folder).address,
                changes="\n".join(f"- {line}" for line in changes or ["Nothing was left out."]),
                backup=backup,
            )
            paths.write_private(str(backup / REPORT_FILE), os.fsencode(report))
        for db in databases.values():
            db.execute("COMMIT")


def _connect(path: Path) -> closing[sqlite3.Connection]:
    db = sqlite3.connect(path, timeout=BUSY_TIMEOUT_S, isolation_level=None)
    db.execute("PRAGMA secure_delete = ON")  # An erasure would miss the text of a dropped table.
    db.execute("PRAGMA fullfsync = ON")
    return closing(db)


def _save_backup(folder: str) -> Path:
    """Copy the files of a peer that the migration rewrites, and return their directory."""
    backup = Path(folder, BACKUP_FOLDER)
    paths.make_private_folder(str(backup))
    for name in ("identity.json", SETTINGS_FILE):
        file = Path(folder, name)
        paths.write_private(str(backup / name), file.read_bytes() if file.exists() else b"")
    copy = backup / paths.DATABASE_FILE
    paths.delete_database(str(copy))
    paths.make_private_file(str(copy))
    with _connect(Path(folder, paths.DATABASE_FILE)) as source, _connect(copy) as target:
        source.backup(target)
    return backup


def _migrate_files(folder: str) -> str:
    """Finish the migration of a peer whose database is converted, and summarize its report."""
    root, identity = paths.get_home_root(folder), paths.read_identity(folder)
    paths.write_private(os.path.join(folder, SETTINGS_FILE), convert_settings(folder).text.encode())
    if os.path.lexists(skills := os.path.join(folder, "brain", "skills")):
        paths.replace_durably(skills, os.path.join(folder, "skills"))
    _mark_background_work(folder, identity)
    report = Path(folder, BACKUP_FOLDER, REPORT_FILE)
    with closing(open_home_in(folder)) as home, home.transaction():
        # Each peer had its own record of the user's shell, without the connection variables.
        row = home.db.read_one("SELECT value FROM key_value WHERE name = 'user_environment'")
        if row and not os.path.exists(record := os.path.join(root, RECORD_FILE)):
            paths.write_private(record, json.dumps([{}, *json.loads(row[0])]).encode())
        split_stored_chains(home)
        # Nobody sees the output of a scheduled tick.
        text = "this peer was upgraded from version 0.4"
        remedy = f"see {report} for the backup and for anything that was left out"
        home.problems.open("upgraded", "info", text, remedy, SystemClock().wall_ms())
    paths.save_identity(root, "peers", identity)
    return os.fsdecode(report.read_bytes()).partition("\n\n")[0] if report.exists() else text


def split_stored_chains(home: Home) -> None:
    """Convert the roster chains that were stored whole. Must be called inside a transaction."""
    rows = home.db.read(
        "SELECT name, value FROM key_value WHERE name GLOB ? AND typeof(value) = 'blob'",
        f"{state_keys.REMOTE_ROSTER.prefix}*",
    )
    for name, data in rows:
        cluster = name.removeprefix(state_keys.REMOTE_ROSTER.prefix)
        home.state.delete(state_keys.REMOTE_ROSTER[cluster])
        store_proofs(home, cluster, split_roster_chain(data))


def _mark_background_work(folder: str, identity: paths.Identity) -> None:
    """Have the home's job and service take over a peer that had its own."""
    has_job = any(
        job.belongs_to(paths.get_home_root(folder))
        and job.get_option("--as") == identity.name
        and identity.uses_share(job.get_option("--network"))
        for job in list_jobs()
    )
    has_service = marks.has_mark(folder, "service.json")
    if has_job or has_service or marks.has_mark(folder, "service-on-demand.json"):
        marks.set_mark(folder, marks.SCHEDULED)
    if has_service:
        marks.set_mark(folder, marks.ENABLED)


def list_changes(db: sqlite3.Connection) -> list[str]:
    """Return a sentence on each changed feature that an unconverted database has used."""
    return [
        text for rows, text in _CHANGES.items() if db.execute(f"SELECT 1 FROM {rows}").fetchone()
    ]


def convert_tables(db: sqlite3.Connection) -> list[str]:
    """Give a database the current schema, and return a sentence on any tables that it loses."""
    for kind in ("trigger", "index"):
        for name in _list_names(db, kind):
            db.execute(f"DROP {kind} {name}")
    run_script(db, _SCRIPT_PATH)
    kinds = list_item_kinds()
    db.execute(
        f"UPDATE item SET understood = 0 WHERE kind NOT IN ({make_placeholders(kinds)})", kinds
    )
    tables = _list_names(db, "table")
    for table in tables:
        db.execute(f"ALTER TABLE {table} RENAME TO old_{table}")
    create_schema(db)
    db.execute("UPDATE sqlite_sequence SET name = substr(name, 5)")  # No row id may be used again.
    lost = []
    for table in tables:
        if columns := ", ".join(_list_columns(db, table) & _list_columns(db, f"old_{table}")):
            db.execute(f"INSERT INTO {table} ({columns}) SELECT {columns} FROM old_{table}")
        elif db.execute(f"SELECT 1 FROM old_{table}").fetchall():
            lost.append(table)
        db.execute(f"DROP TABLE old_{table}")
    return [f"The records of removed features were left out: {', '.join(lost)}."] if lost else []


def _list_names(db: sqlite3.Connection, kind: str) -> list[str]:
    sql = "SELECT name FROM sqlite_master WHERE type = ? AND name NOT GLOB 'sqlite_*'"
    return [name for (name,) in db.execute(sql, (kind,))]


def _list_columns(db: sqlite3.Connection, table: str) -> set[str]:
    return {name for (name,) in db.execute("SELECT name FROM pragma_table_info(?)", (table,))}
