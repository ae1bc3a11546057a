"""Migrate a home of an earlier release, when a command or the Python API first uses it (FORMAT-2).

1. Lock every peer, including agents and the identities of links.
2. Take each database through the chain of steps, in one transaction. Once all have succeeded, back
   them up and commit. A machine commits after its agents and its copies of other agents.
3. Write the changed files, and rebuild the derived values. All of this can be repeated.
4. Write each `identity.json`, which marks its peer as migrated.

A step may read the other databases of a machine, and needs them in its own format. So after a kill
between the commits, the agents return to their backups, and the machine begins again. Keys, jobs
and the shared folder are never changed, and in an agent's directory only `agent.toml` is.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import cache
from pathlib import Path

from peer.agents.replication.copies import MALFORMED_ROW_ERRORS, list_copy_folders
from peer.home import lock
from peer.home.agent_facts import find_host_folder
from peer.home.clock import SystemClock, SystemEntropy
from peer.home.storage import paths
from peer.home.storage.database import BUSY_TIMEOUT_S, SCHEMA_VERSION, classify_error
from peer.service.migration import backups, derived, files, report, schema
from peer.service.migration.old_work import lock_peer
from peer.service.migration.steps import STEPS, Step
from peer.service.migration.steps.stored_peer import ObstacleError, StoredPeer, System
from peer.service.scheduling.install import list_jobs
from soma_protocol.errors import DamagedHomeError, HomeError, HumanNeededError

# Another machine has written a copy, so a malformed one must not block the upgrade.
_COPY_ERRORS = (HomeError, sqlite3.IntegrityError, *MALFORMED_ROW_ERRORS)


def migrate_home(
    home: str, *, final_home: str | None = None, directories: Mapping[str, str] | None = None
) -> list[str]:
    """Migrate the peers that earlier releases have left in a home, and report on each machine.

    Args:
        home: The `PEER_HOME` directory.
        final_home: For a home that is being restored, its later place.
        directories: For such a home, the place of each agent's directory, by the name of its
            identity directory.

    Raises:
        HumanNeededError: The earlier version is still at work, or the user must first act with it.
        HomeError: The home cannot be written, or has the format of no release.
    """
    try:
        with lock.wait_for_lock(home, lock.SETUP_LOCK, lambda: None), ExitStack() as locks:
            folders = paths.list_outdated_peers(home)  # Another command may have been faster.
            folders.sort(key=lambda folder: not find_host_folder(folder))  # Machines come last.
            used = [each for each in folders if Path(each, paths.DATABASE_FILE).exists()]
            _convert_databases(home, used, locks)
            for folder in used:
                directory = None if directories is None else directories.get(Path(folder).name, "")
                files.write_files(folder, directory)
                derived.rebuild_derived(folder)
            reports = [report.publish_report(folder, final_home or home) for folder in used]
            for folder in folders:
                identity = paths.encode_identity(paths.read_identity(folder))
                paths.write_private(os.path.join(folder, "identity.json"), identity)
            return [*filter(None, reports)]
    except DamagedHomeError as error:
        raise HumanNeededError(
            f"the home cannot be upgraded, because {error.problem}",
            "run `peer member repair` with the version that wrote it, and then install this one "
            f"again; the releases are the commits {', '.join(map(_name_release, STEPS))}",
        ) from error
    except OSError as error:
        raise _explain_stop(home, paths.make_write_error(error.filename or home, error)) from error
    except HomeError as error:
        raise _explain_stop(home, error) from error


def _name_release(step: Step) -> str:
    return f"{step.commit} ({step.release})"


def _explain_stop(home: str, error: HomeError) -> HomeError:
    """Return an error with the way back, if there is a backup by now."""
    steps = [error.remedy, "the next command then finishes the upgrade"]
    if guide := backups.find_way_back(home):
        steps.append(f"to go back instead, see {guide}")
    return HomeError(error.problem, "; ".join(filter(None, steps)))


@contextmanager
def _translate_errors(peer: StoredPeer) -> Iterator[None]:
    """Raise `HomeError` for a fault of a peer's disk or database."""
    try:
        yield
    except sqlite3.IntegrityError:
        raise
    except sqlite3.DatabaseError as error:
        code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_CORRUPT)
        raise classify_error(str(peer.folder / paths.DATABASE_FILE), str(error), code) from error


def _convert_databases(home: str, folders: Sequence[str], locks: ExitStack) -> None:
    """Check, back up and convert the old databases, while no other process can write them."""
    with ExitStack() as connections:  # Closing a connection rolls its transaction back.
        peers = [*_open_peers(home, folders, connections)]
        first_steps = {peer: _find_first_step(peer) for peer in peers}
        for peer in peers:
            if not first_steps[peer] and peer.host and first_steps[peer.host]:
                with _translate_errors(peer):
                    backups.restore_database(peer)
                first_steps[peer] = _find_first_step(peer)
        old_peers = {peer: step for peer, step in first_steps.items() if step}
        for peer, step in old_peers.items():
            lock_peer(str(peer.folder), step.release, locks)
        old_peers |= _open_copies([*old_peers], connections)
        malformed = _take_steps(old_peers)
        for peer, step in old_peers.items():
            with _isolate_failure(peer, malformed):
                backups.save_backup(peer, step)
        for peer in sorted(old_peers, key=lambda peer: peer.host is None):
            if peer in malformed:
                peer.db.close()
                backups.set_aside_copy(peer.folder)
                continue
            with _translate_errors(peer):
                peer.db.execute("COMMIT")


def _open_peers(home: str, folders: Sequence[str], connections: ExitStack) -> Iterator[StoredPeer]:
    list_commands = cache(lambda: [job.command for job in list_jobs() if job.belongs_to(home)])
    system = System(SystemClock().wall_ms(), SystemEntropy().random_bytes, list_commands)
    peers = {}
    for folder in folders:
        identity, db = paths.read_identity(folder), _connect(folder, connections)
        peers[folder] = StoredPeer(db, Path(folder), identity.name, identity.cluster, system)
    for folder, peer in peers.items():
        peer.host = peers.get(find_host_folder(folder) or "")
        yield peer


def _open_copies(hosts: Sequence[StoredPeer], connections: ExitStack) -> dict[StoredPeer, Step]:
    """Return the machines' old copies of agents. A copy may be all that is left of an agent."""
    copies = {}
    for host in hosts:
        for folder in map(Path, list_copy_folders(str(host.folder))):
            if not (folder / paths.DATABASE_FILE).exists():
                continue
            db = _connect(str(folder), connections)
            copy = StoredPeer(
                db, folder, folder.name, host.cluster, host.system, is_copy=True, host=host
            )
            try:
                if step := _find_first_step(copy):
                    copies[copy] = step
            except DamagedHomeError:
                db.close()
                backups.set_aside_copy(folder)
    return copies


def _connect(folder: str, connections: ExitStack) -> sqlite3.Connection:
    path = os.path.join(folder, paths.DATABASE_FILE)
    try:
        db = sqlite3.connect(path, timeout=BUSY_TIMEOUT_S, isolation_level=None)
    except sqlite3.DatabaseError as error:
        raise classify_error(path, str(error), error.sqlite_errorcode) from error
    db.row_factory = sqlite3.Row
    return connections.enter_context(closing(db))


def _find_first_step(peer: StoredPeer) -> Step | None:
    """Return the step that a database needs next, or None if it has the current format."""
    path = peer.folder / paths.DATABASE_FILE
    with _translate_errors(peer):
        for pragma in ("secure_delete = ON", "fullfsync = ON", "synchronous = FULL"):
            peer.db.execute(f"PRAGMA {pragma}")  # An erasure would miss a dropped table's text.
        (version,) = peer.db.execute("PRAGMA user_version").fetchone()
    step = next((step for step in STEPS if step.schema_version == version), None)
    if version == 0:
        raise DamagedHomeError(f"{path} is empty")
    if step is None and version != SCHEMA_VERSION:
        raise HomeError(
            f"{path} is from an unreleased or newer version, and was left unchanged",
            "use the version that wrote it, or move the home away and run `peer setup`",
        )
    return step


def _take_steps(first_steps: Mapping[StoredPeer, Step]) -> set[StoredPeer]:
    """Convert all peers in open transactions, and return the copies that are malformed."""
    malformed: set[StoredPeer] = set()
    hosts = {peer: peer.host for peer in first_steps}
    triggers = {}
    for peer in first_steps:
        with _isolate_failure(peer, malformed):
            peer.db.execute("BEGIN IMMEDIATE")
            files.read_files(peer)
            triggers[peer] = schema.drop_triggers(peer.db)
    for step in STEPS:
        peers = [
            peer
            for peer, first in first_steps.items()
            if first.schema_version <= step.schema_version
        ]
        for peer in peers:
            peer.host = hosts[peer] if hosts[peer] in peers else None
            peer.agents = [each for each in peers if hosts[each] is peer and not each.is_copy]
        for phase in step.phases:
            for peer in (peer for peer in peers if peer not in malformed):
                try:
                    with _isolate_failure(peer, malformed):
                        phase(peer)
                except ObstacleError as error:
                    raise HumanNeededError(
                        f"{peer.name} cannot be upgraded yet, and its home was left unchanged",
                        f"install the commit {_name_release(step)} again, and with it {error}",
                    ) from error
    for peer in (peer for peer in first_steps if peer not in malformed):
        with _isolate_failure(peer, malformed):
            schema.apply_current_schema(peer.db, triggers[peer])
            files.store_changes(peer, first_steps[peer].release)
    return malformed


@contextmanager
def _isolate_failure(peer: StoredPeer, malformed: set[StoredPeer]) -> Iterator[None]:
    """Add a copy to `malformed` if its content fails the block. Any other failure is raised."""
    try:
        with _translate_errors(peer):
            yield
    except _COPY_ERRORS as error:
        is_disk_fault = isinstance(error, HomeError) and not isinstance(error, DamagedHomeError)
        if is_disk_fault or not peer.is_copy:
            raise
        malformed.add(peer)
