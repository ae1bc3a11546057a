"""Migrate a home of version 0.5, when a command or the Python API first uses it (FORMAT-2).

1. Lock and check every peer, including agents and the identities of links.
2. Back up each database, and convert it in one transaction. Commit only after all have succeeded.
3. Write each report, and then each `identity.json`, which marks its peer as migrated.

After a kill, the next command skips the committed databases. A host commits before its agents,
because it stores the report on all of them, and no conversion writes another peer's database. Keys,
settings, jobs, the agents' directories and the shared folder are never changed.
"""

from __future__ import annotations

import os
import re
import sqlite3
import textwrap
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing
from pathlib import Path

from peer.home import lock
from peer.home.agent_facts import find_host_folder
from peer.home.config.settings import SETTINGS_FILE
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage import Home, open_home_in, paths, state_keys
from peer.service.hooks import ServiceHooks
from peer.service.migration.agents import convert_agent, convert_config
from peer.service.migration.channels import migrate_chat
from peer.service.migration.tables import OldDatabase, convert_rows
from peer.service.scheduling.service import wait_until
from peer.trust.policy import list_own_machines
from soma_protocol.errors import DamagedHomeError, HomeError, HumanNeededError

BACKUP_FOLDER = "backup-0.5"  # In a peer's directory, which is closed to agents.
REPORT_FILE = "upgrade.txt"  # Likewise.
_OLD_SCHEMA_VERSION = 20
_STOP_TIMEOUT_MS = 10_000  # The old service stops by itself once its installation is replaced.
# The locks of the old processes that end by themselves, by the work that each stands for.
_OLD_LOCKS = {
    "lock": "a tick",
    "run.lock": "the service",
    "turn.lock": "a turn",
    "notify.lock": "a notification",
    "forge.lock": "a poll of a forge",
    "tasks/*/attempt.lock": "a task",  # An idle worker is ignored, since it may wait for an hour.
    "merge*.lock": "a merge",
}
_WAY_BACK = f"""
Each agent and link has its own {BACKUP_FOLDER}. Erasures do not reach these, so
delete them when you are satisfied. Going back loses all changes since, so
agents can repeat the work of that time:
1. Remove any agent or link that you have added since. Run `peer uninstall`, and
   close your sessions.
2. Copy the files of each {BACKUP_FOLDER} into its parent directory, and delete any
   home.db-wal there.
3. Install 0.5.0. Run `peer member repair --as NAME` for each of those
   directories, then `peer setup`.
"""


def migrate_home(home: str) -> list[str]:
    """Migrate the peers that version 0.5 has left in a home, and return a report on each host.

    Raises:
        HumanNeededError: Version 0.5 is still at work, or the user must first act with it.
        HomeError: The home cannot be written, or has the format of no earlier release.
    """
    remedy = "install 0.5.0 first, run `peer {}` with it, and then install this version again"
    if paths.list_outdated_peers(home, formats=(1,)):
        raise HumanNeededError(
            f"the home {home} is from version 0.4, and was left unchanged", remedy.format("setup")
        )
    try:
        with lock.wait_for_lock(home, lock.SETUP_LOCK, lambda: None), ExitStack() as locks:
            folders = paths.list_outdated_peers(home)  # Another command may have been faster.
            _migrate_databases(folders, locks)
            reports = [*filter(None, map(_write_report, folders))]
            for folder in folders:
                identity = paths.encode_identity(paths.read_identity(folder))
                paths.write_private(os.path.join(folder, "identity.json"), identity)
            return reports
    except OSError as error:
        raise paths.make_write_error(error.filename or home, error) from error
    except DamagedHomeError as error:
        raise HumanNeededError(
            f"the home cannot be upgraded, because {error.problem}", remedy.format("member repair")
        ) from error


def _migrate_databases(folders: list[str], locks: ExitStack) -> None:
    """Check, back up and convert the old databases, while no other process can write them."""
    with ExitStack() as stack:
        databases = {
            folder: stack.enter_context(
                closing(OldDatabase(str(Path(folder, paths.DATABASE_FILE))))
            )
            for folder in sorted(folders, key=lambda each: not find_host_folder(each))
        }
        old_folders = [folder for folder, db in databases.items() if _needs_conversion(db)]
        for folder in old_folders:
            _lock_peer(folder, locks)
        old_configs = {}
        for folder in old_folders:
            stack.enter_context(databases[folder].transaction())  # The last one commits first.
            _save_backup(folder)
            databases[folder].convert_schema()
            old_configs[folder] = convert_config(Home(databases[folder]))
        peers = {
            folder: open_peer(folder, paths.read_identity(folder), home=Home(db), defer_key=True)
            for folder, db in databases.items()
        }
        changes = {}
        for folder, old_config in old_configs.items():
            convert_rows(peer := peers[folder])
            if old_config:
                host = peers.get(find_host_folder(folder) or "")
                changes[folder] = convert_agent(peer, host, old_config)
            elif not peer.identity.for_link:
                agents = [peers[each] for each in changes if find_host_folder(each) == folder]
                _convert_host(peer, agents, changes)


def _needs_conversion(db: OldDatabase) -> bool:
    """Return whether version 0.5 has written a database, and refuse any but this one."""
    is_old = db.get_version() == _OLD_SCHEMA_VERSION
    if not (is_old or db.is_current()):
        raise HomeError(
            f"{db.path} is from an unreleased or newer version, and was left unchanged",
            "use the version that wrote it, or move the home away and run `peer setup`",
        )
    return is_old


def _lock_peer(folder: str, locks: ExitStack) -> None:
    """Wait for the work of version 0.5, and keep it from starting more until `locks` closes."""
    for pattern, work in _OLD_LOCKS.items():
        for path in sorted(Path(folder).glob(pattern)):
            if "*" in pattern and not lock.is_held(str(path.parent), path.name):
                continue  # There can be too many of these to keep them open.
            if not _take_lock(str(path.parent), path.name, locks):
                raise HumanNeededError(
                    f"version 0.5 is still running {work} for {paths.read_identity(folder).name}, "
                    "so the home cannot be upgraded yet",
                    f"try again when that has ended, or end the process that holds {path}",
                )


def _take_lock(folder: str, name: str, locks: ExitStack) -> bool:
    wait_until(lambda: not lock.is_held(folder, name), _STOP_TIMEOUT_MS)
    return locks.enter_context(lock.hold_lock(folder, name))


def _save_backup(folder: str) -> None:
    """Copy the files of a peer that version 0.5 may no longer be able to read."""
    backup = Path(folder, BACKUP_FOLDER)
    paths.make_private_folder(str(backup))
    for name in ("identity.json", SETTINGS_FILE):
        file = Path(folder, name)
        paths.write_private(str(backup / name), file.read_bytes() if file.exists() else b"")
    copy = str(backup / f"{paths.DATABASE_FILE}.new")
    paths.delete_database(copy)
    paths.make_private_file(copy)
    try:
        with (
            closing(sqlite3.connect(Path(folder, paths.DATABASE_FILE))) as source,
            closing(sqlite3.connect(copy)) as target,
        ):
            target.execute("PRAGMA fullfsync = ON")
            source.backup(target)
        paths.replace_durably(copy, str(backup / paths.DATABASE_FILE))
    finally:
        paths.delete_database(copy)  # A part of it may have filled the disk.


def _convert_host(
    peer: LocalPeer, agents: list[LocalPeer], changes: Mapping[str, list[str]]
) -> None:
    """Convert the remaining rows, and store the report. `changes` is by agent's directory."""
    lines = [*_list_changes(peer, agents, changes), *migrate_chat(peer, agents)]
    lines += [line for hooks in list_hooks(ServiceHooks) for line in hooks.migrate(peer, agents)]
    text = f"{peer.name} was upgraded from version 0.5"
    report = "\n".join([f"{text}.", *(f"- {line}" for line in lines)])
    peer.home.state.put(state_keys.UPGRADE_REPORT, report)
    # The output of a scheduled tick has no reader.
    remedy = f"read the changes in {Path(peer.folder or '', REPORT_FILE)}"
    peer.home.problems.open_or_update(
        "upgraded", "warn" if lines else "info", text, remedy, peer.clock.wall_ms()
    )


def _list_changes(
    peer: LocalPeer, agents: list[LocalPeer], changes: Mapping[str, list[str]]
) -> Iterator[str]:
    names = defaultdict(list)
    for agent in agents:
        for text in changes[agent.folder or ""]:
            names[text].append(agent.name)
    for text in sorted(names, key=lambda each: len(names[each])):
        is_general = len(names[text]) == len(agents) > 1
        yield f"{'All agents' if is_general else ', '.join(names[text])}: {text}"
    if agents and (machines := ", ".join(list_own_machines(peer))):
        yield (
            f"Your other machines ({machines}) get a copy of each agent, with its directory. "
            "They can pause it, and decide its requests."
        )
    is_used = any(hooks.is_in_use(peer.folder or "") for hooks in list_hooks(ServiceHooks))
    if is_used or lock.is_held(peer.folder, lock.WEB_LOCK):
        yield "Restart your open sessions and `peer web`, which still run version 0.5."


def _write_report(folder: str) -> str:
    """Save a host's report with the way back, and return it without. Return "" for other peers."""
    with closing(open_home_in(folder)) as home:
        report = home.state.get(state_keys.UPGRADE_REPORT)
    if report is None:
        return ""
    lines = [*map(_wrap_line, report.splitlines())]
    lines += [f"The backup ({BACKUP_FOLDER}) and the way back ({REPORT_FILE}) are in", folder]
    text = "\n".join(lines)
    paths.write_private(os.path.join(folder, REPORT_FILE), os.fsencode(f"{text}\n{_WAY_BACK}"))
    return text


def _wrap_line(line: str) -> str:
    """Fit a line into 80 columns, and keep each command in one piece."""
    line = re.sub("`.*?`", lambda match: match[0].replace(" ", "\0"), line)
    return textwrap.fill(
        line, 80, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False
    ).replace("\0", " ")
