"""Copy the files that an earlier release can no longer read after the migration."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

from peer.agents.definition.directory import DEFINITION_FILE
from peer.home.config.settings import SETTINGS_FILE
from peer.home.storage import paths, state_keys
from peer.service.migration.steps import Step
from peer.service.migration.steps.stored_peer import StoredPeer
from peer.service.migration.upgrade import decode_upgrade

WAY_BACK_FILE = "README.txt"
SET_ASIDE_FILE = "unusable.db"  # In the directory of a copy.
_WAY_BACK = """\
Each peer, agent and copy of an agent has its own backup-{release}. Erasures do not
reach these, so delete them when you are satisfied.

Going back to {release} loses all changes since the upgrade. Agents can then repeat the
work of that time, including calls, and may need a new login to remote MCP servers.
1. Remove any agent or link that you have added since. Run `peer uninstall`, and
   close your sessions. Skip this step if the upgrade has not finished.
2. Copy the home.db of each backup-{release} into its parent directory, with any
   identity.json and settings.toml, and delete any home.db-wal there. Skip a
   backup that has no home.db. Copy any agent.toml into that agent's own directory.
3. Install the commit {commit}. Run `peer member repair --as NAME` for each
   directory in `peers`, then `peer setup`.
"""


def locate_backup(folder: str | Path, release: str) -> Path:
    """Return the backup's place in a peer's directory, which is closed to agents."""
    return Path(folder, f"backup-{release}")


def find_way_back(home: str) -> Path | None:
    """Return the instructions in the newest backup of a home, or None if it has none."""
    guides = Path(home).glob(f"peers/*/backup-*/{WAY_BACK_FILE}")
    return max(guides, key=lambda guide: guide.stat().st_mtime, default=None)


def save_backup(peer: StoredPeer, step: Step) -> None:
    """Back up a peer or a copy, whose transaction is still open. Others see the old rows."""
    backup = locate_backup(peer.folder, step.release)
    paths.make_private_folder(str(backup))
    guide = _WAY_BACK.format(release=step.release, commit=step.commit)
    paths.write_private(str(backup / WAY_BACK_FILE), guide.encode())
    for name in () if peer.is_copy else ("identity.json", SETTINGS_FILE):
        file = peer.folder / name
        paths.write_private(str(backup / name), file.read_bytes() if file.exists() else b"")
    draft = str(backup / f"{paths.DATABASE_FILE}.new")
    paths.delete_database(draft)
    paths.make_private_file(draft)
    try:
        with (
            closing(sqlite3.connect(peer.folder / paths.DATABASE_FILE)) as source,
            closing(sqlite3.connect(draft)) as target,
        ):
            target.execute("PRAGMA fullfsync = ON")
            source.backup(target)
            sql = "SELECT CAST(value AS BLOB) FROM key_value WHERE name = ?"
            for (definition,) in target.execute(sql, [state_keys.AGENT_DEFINITION.name]):
                paths.write_private(str(backup / DEFINITION_FILE), definition)
        paths.replace_durably(draft, str(backup / paths.DATABASE_FILE))
    finally:
        paths.delete_database(draft)  # A part of it may have filled the disk.


def set_aside_copy(folder: Path) -> None:
    """Move an unusable copy of an agent out of the way. Its machine then sends it again."""
    for suffix in ("-wal", ""):
        if (file := folder / f"{paths.DATABASE_FILE}{suffix}").exists():
            paths.replace_durably(str(file), str(folder / f"{SET_ASIDE_FILE}{suffix}"))
    paths.delete_database(str(folder / paths.DATABASE_FILE))


def restore_database(agent: StoredPeer) -> None:
    """Take back the commit of an agent whose machine has not committed, if it has a backup."""
    if upgrade := decode_upgrade(agent.get_state(state_keys.UPGRADE.name)):
        path = locate_backup(agent.folder, upgrade.release) / paths.DATABASE_FILE
        if path.exists():
            with closing(sqlite3.connect(path)) as source:
                source.backup(agent.db)
