"""Migrate a home of version 0.6, when a command or the Python API first uses it (FORMAT-2).

1. Lock and check every peer, including agents and the identities of links.
2. Back up each database, and convert it in one transaction that reads no other. Commit only after
   all have succeeded.
3. Take the steps that need several databases, or that change a file. Each can be repeated.
4. Write each `identity.json`, which marks its peer as migrated.

After a kill, the next command skips the committed databases. Keys, settings, jobs and the shared
folder are never changed, and in an agent's directory only `agent.toml` is.
"""

from __future__ import annotations

import os
import sqlite3
from contextlib import ExitStack, closing
from pathlib import Path

from peer.agents.definition.directory import DEFINITION_FILE
from peer.agents.replication.copies import (
    MALFORMED_ROW_ERRORS,
    MalformedCopyError,
    list_copy_folders,
    load_description,
    view_database,
)
from peer.home import lock
from peer.home.agent_facts import find_host_folder, is_agent_home
from peer.home.config.settings import SETTINGS_FILE
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage import Home, paths, state_keys
from peer.service.migration import approvals, definitions, report
from peer.service.migration.tables import OldDatabase, convert_rows
from peer.service.migration.turns import convert_turns
from peer.service.scheduling.service import wait_until
from soma_protocol.errors import DamagedHomeError, HomeError, HumanNeededError

_STOP_TIMEOUT_MS = 10_000  # The old service stops by itself once its installation is replaced.
# The locks of the old processes that end by themselves, by the work that each stands for.
_OLD_LOCKS = {
    "lock": "a tick",
    "run.lock": "the service",
    "turn.lock": "a turn",
    "calls.lock": "an approved call",
    "check-*.lock": "a routine's check",
    "copies.lock": "an exchange of copies",
    "notify.lock": "a notification",
    "forge.lock": "a poll of a forge",
    "tasks/*/attempt.lock": "a task",  # An idle worker is ignored, since it may wait for an hour.
    "merge*.lock": "a merge",
}


def migrate_home(home: str) -> list[str]:
    """Migrate the peers that version 0.6 has left in a home, and return a report on each host.

    Raises:
        HumanNeededError: Version 0.6 is still at work, or the user must first act with a release.
        HomeError: The home cannot be written, or has the format of no earlier release.
    """
    for number, steps in ((1, "0.5.0 and then 0.6.0"), (2, "0.6.0")):
        if paths.list_outdated_peers(home, formats=(number,)):
            raise HumanNeededError(
                f"the home {home} is from version 0.{number + 3}, and was left unchanged",
                f"install {steps} first, run `peer setup` after each installation, and then "
                "install this version again",
            )
    try:
        with lock.wait_for_lock(home, lock.SETUP_LOCK, lambda: None), ExitStack() as locks:
            folders = paths.list_outdated_peers(home)  # Another command may have been faster.
            folders.sort(key=lambda folder: not find_host_folder(folder))  # Hosts come last.
            used = [each for each in folders if Path(each, paths.DATABASE_FILE).exists()]
            _migrate_databases(used, locks)
            reports = [*filter(None, map(_finish_peer, used))]
            for folder in folders:
                identity = paths.encode_identity(paths.read_identity(folder))
                paths.write_private(os.path.join(folder, "identity.json"), identity)
            return reports
    except DamagedHomeError as error:
        raise HumanNeededError(
            f"the home cannot be upgraded, because {error.problem}",
            "install 0.6.0, run `peer member repair` with it, and then install this version again",
        ) from error
    except OSError as error:
        raise _explain_stop(home, paths.make_write_error(error.filename or home, error)) from error
    except HomeError as error:
        raise _explain_stop(home, error) from error


def _explain_stop(home: str, error: HomeError) -> HomeError:
    """Return an error with the way back, if there is a backup by now."""
    guides = sorted(Path(home).glob(f"peers/*/{report.BACKUP_FOLDER}/{report.WAY_BACK_FILE}"))
    steps = [error.remedy, "the next command then finishes the upgrade"]
    steps += [f"to go back to 0.6 instead, see {guide}" for guide in guides[:1]]
    return HomeError(error.problem, "; ".join(filter(None, steps)))


def _open_database(folder: str) -> closing[OldDatabase]:
    return closing(OldDatabase(os.path.join(folder, paths.DATABASE_FILE)))


def _open_peer(folder: str, home: Home | None = None) -> LocalPeer:
    return open_peer(folder, paths.read_identity(folder), home=home, defer_key=True)


def _migrate_databases(folders: list[str], locks: ExitStack) -> None:
    """Check, back up and convert the old databases, while no other process can write them."""
    with ExitStack() as stack:
        databases = {folder: stack.enter_context(_open_database(folder)) for folder in folders}
        databases = {folder: db for folder, db in databases.items() if db.needs_conversion()}
        for folder in databases:
            _lock_peer(folder, locks)
        for folder, db in databases.items():
            stack.enter_context(db.transaction())
            _save_backup(folder, Home(db))
        for folder, db in databases.items():
            lasting_ids = db.convert_schema()
            old_rights = definitions.convert_config(home := Home(db), lasting_ids)
            peer = _open_peer(folder, home)
            convert_rows(peer)
            if is_agent_home(home):
                _convert_agent(peer, peer, old_rights, lasting_ids)


def _convert_agent(
    agent: LocalPeer, observer: LocalPeer, old_rights: set[str], lasting_ids: list[str]
) -> None:
    """Convert an agent or a copy. `observer` has the heartbeats of the other agents."""
    convert_turns(agent)
    changes = definitions.keep_rights(agent, observer, lasting_ids, has_rights=bool(old_rights))
    approvals.convert_sender_decisions(agent, old_rights)
    agent.home.state.put(state_keys.UPGRADE_REPORT, "\n".join(changes))


def _lock_peer(folder: str, locks: ExitStack) -> None:
    """Wait for the work of version 0.6, and keep it from starting more until `locks` closes."""
    for pattern, work in _OLD_LOCKS.items():
        for path in sorted(Path(folder).glob(pattern)):
            if "*" in pattern and not lock.is_held(str(path.parent), path.name):
                continue  # There can be too many of these to keep them open.
            if not _take_lock(str(path.parent), path.name, locks):
                raise HumanNeededError(
                    f"version 0.6 is still running {work} for {paths.read_identity(folder).name}, "
                    "so the home cannot be upgraded yet",
                    f"try again when that has ended, or end the process that holds {path}",
                )


def _take_lock(folder: str, name: str, locks: ExitStack) -> bool:
    wait_until(lambda: not lock.is_held(folder, name), _STOP_TIMEOUT_MS)
    return locks.enter_context(lock.hold_lock(folder, name))


def _save_backup(folder: str, home: Home) -> None:
    """Copy the files of a peer or a copy that version 0.6 may no longer be able to read."""
    backup = Path(folder, report.BACKUP_FOLDER)
    paths.make_private_folder(str(backup))
    paths.write_private(str(backup / report.WAY_BACK_FILE), report.WAY_BACK.encode())
    if (identity := Path(folder, "identity.json")).exists():
        settings = Path(folder, SETTINGS_FILE)
        for file in (identity, settings):
            content = file.read_bytes() if file.exists() else b""
            paths.write_private(str(backup / file.name), content)
    if definition := home.state.get(state_keys.AGENT_DEFINITION):
        paths.write_private(str(backup / DEFINITION_FILE), definition)
    copy = str(backup / f"{paths.DATABASE_FILE}.new")
    paths.delete_database(copy)
    paths.make_private_file(copy)
    try:
        with (
            closing(sqlite3.connect(home.db.path)) as source,
            closing(sqlite3.connect(copy)) as target,
        ):
            target.execute("PRAGMA fullfsync = ON")
            source.backup(target)
        paths.replace_durably(copy, str(backup / paths.DATABASE_FILE))
    finally:
        paths.delete_database(copy)  # A part of it may have filled the disk.


def _finish_peer(folder: str) -> str:
    """Take the steps that follow the commits, and return the report if the peer is a host."""
    peer = _open_peer(folder)
    with closing(peer.home):
        if is_agent_home(peer.home):
            definitions.update_files(peer, Path(folder, report.BACKUP_FOLDER, DEFINITION_FILE))
        if find_host_folder(folder) or peer.identity.for_link:
            return ""
        for copy_folder in list_copy_folders(folder):
            _migrate_copy(peer, copy_folder)
        approvals.convert_host_approvals(peer)
        return report.publish_report(peer)


def _migrate_copy(host: LocalPeer, folder: str) -> None:
    """Convert a copy, which may be all that is left of an agent."""
    try:
        with _open_database(folder) as db, db.transaction():
            if not db.needs_conversion():
                return
            _save_backup(folder, home := Home(db))
            lasting_ids = db.convert_schema()
            old_rights = definitions.convert_config(home, lasting_ids)
            if copy := load_description(home):
                with view_database(host, copy, home) as agent:
                    _convert_agent(agent, host, old_rights, lasting_ids)
    except (DamagedHomeError, MalformedCopyError, sqlite3.IntegrityError, *MALFORMED_ROW_ERRORS):
        # Another machine has written it, and must not block the upgrade. It sends the copy again.
        paths.delete_database(os.path.join(folder, paths.DATABASE_FILE))
