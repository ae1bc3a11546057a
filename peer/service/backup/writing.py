"""Write a backup of a home and of its agents' directories, while they are in use.

The peers' databases are taken first, at one moment at which no tick runs, so none has a receipt for
mail that another lacks (BACKUP-3). The files follow. The new backup replaces the earlier one only
when it is complete. None is written if it would lack a database, a steward's key or an agent's
directory.
"""

from __future__ import annotations

import glob
import json
import os
import re
import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import asdict
from functools import cache, partial
from pathlib import Path

from peer.agents.definition.config import AgentConfig, load_agent_config
from peer.engines.environment import load_account
from peer.engines.providers import list_key_sources
from peer.engines.sandbox.paths import identify_files
from peer.engines.sandbox.policy import list_private_paths
from peer.home import keychain, keys, lock
from peer.home.agent_access import HOME_ENTRIES, STAGING
from peer.home.agent_facts import (
    describe_absent_directory,
    find_host_folder,
    is_agent_home,
    list_agent_folders,
)
from peer.home.clock import Clock, Entropy
from peer.home.config.channel_settings import list_token_sources
from peer.home.config.settings import resolve_settings
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.secret_files import read_secret
from peer.home.storage import paths
from peer.platform.drives import is_inside
from peer.platform.files import sync_file
from peer.platform.temporary import open_temporary_directory
from peer.service.backup import manifest as layout
from peer.service.backup.envelope import is_envelope, write_envelope
from peer.service.backup.manifest import Manifest, NamedSecret
from peer.service.backup.trees import END_OF_ARCHIVE, Omissions, TreePacker, pack_bytes
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import may_inherit_agent
from soma_protocol.errors import HomeError, NotFoundError, SomaError, UsageError
from soma_protocol.records import record

_DRAFT_PREFIX = ".peer-backup-"  # Beside the backup, until that is whole.
# These describe this machine's installation and running processes, or only reserve disk space.
_TRANSIENT_PATHS = (
    rf"{STAGING}|loopback|linger|schedule\.log|service\.status|setup\.json|[^/]+\.lock"
    r"|peers/[^/]+/(reserve|process-groups|running-servers|departing|service\.requested|[^/]+\.sock)"
    r"|peers/[^/]+/repository-copies|(git|peers/[^/]+/(.+/)?snapshots)/.+\.lock"
)


@record
class BackupReport:
    """The outcome of a backup.

    Attributes:
        agents: The names of the agents whose directories it holds.
        size_bytes: The size of its file.
        omissions: A sentence for each kind of thing that it lacks.
        is_complete: False if it lacks a file that could not be stored. It has then replaced none.
    """

    agents: list[str]
    size_bytes: int
    omissions: list[str]
    is_complete: bool


def write_backup(
    home: str, path: str, passphrase: str, clock: Clock, entropy: Entropy
) -> BackupReport:
    """Write a backup, and atomically replace any earlier one at its path.

    Args:
        home: The `PEER_HOME` directory.
        path: The file to write.
        passphrase: Encrypts the file, and any steward's key that the keychain protects here.
        clock: The source of time.
        entropy: The source of randomness.

    Raises:
        NotFoundError: The home has no peer.
        UsageError: Another kind of file is at the path.
        SomaError: An essential part cannot be read, an incomplete backup would replace another, or
            the file cannot be written. An earlier backup is unchanged.
    """
    path = os.path.realpath(path)
    if not paths.list_identities(home, "peers"):
        raise NotFoundError(f"there is nothing to back up in {home}", "run `peer setup` first")
    stewards = paths.list_identities(home, "stewards")
    paths.make_private_folder(staging := os.path.join(home, STAGING))
    try:
        _require_replaceable(path)
        with (
            open_temporary_directory("backup-", staging) as scratch,
            open_temporary_directory(_DRAFT_PREFIX, os.path.dirname(path)) as draft_folder,
        ):
            draft = os.path.join(draft_folder, "backup")
            contents = _Contents(home, scratch, path, clock)
            with open(paths.open_private(draft, os.O_WRONLY), "wb") as file:
                write_envelope(file, contents.pack(passphrase, entropy), passphrase, entropy)
                file.flush()
                sync_file(file.fileno())
            failures = contents.omissions.describe_failures()
            if failures and os.path.exists(path) and os.path.getsize(path):
                raise SomaError(
                    f"{path} was kept, since a new backup is incomplete: {'; '.join(failures)}",
                    "fix or move those files, or name a new file to save all the rest",
                )
            size_bytes = os.path.getsize(draft)
            paths.replace_durably(draft, path)
    except OSError as error:
        raise SomaError(
            f"cannot write the backup {path} ({error.strerror})",
            "check that its directory exists, and that its disk and the home's have room",
        ) from error
    for folder, steward in stewards:
        keys.record_backup(folder, steward.key)
    names = [folder.partition(".")[0] for folder in contents.directories]
    return BackupReport(names, size_bytes, contents.notes, not failures)


def list_absent_agents(host: LocalPeer) -> dict[str, str]:
    """Return the machine of each agent of this machine's user that its home lacks, by name."""
    if (roster := get_authorization(host).roster) is None:
        return {}
    present = {os.path.basename(each).partition(".")[0] for each in list_agent_folders(host.folder)}
    return {
        member.name: member.host
        for member in roster.members
        if member.active and member.host and member.name not in present
        if may_inherit_agent(roster, member.host, host.name)
    }


def _require_replaceable(path: str) -> None:
    if os.path.isfile(path):
        with open(path, "rb") as file:
            if not file.read(1) or is_envelope(file):
                return
    if os.path.lexists(path):
        raise UsageError(f"{path} exists and is not a backup", "name a new file")


class _Contents:
    """Collects the parts of one backup, and the notes on those that it cannot hold."""

    def __init__(self, home: str, scratch: str, target: str, clock: Clock) -> None:
        self._home, self._scratch, self._clock = home, scratch, clock
        self._earlier = os.stat(target) if os.path.exists(target) else None
        self._substitutes: dict[str, str] = {}
        self._secrets: list[NamedSecret] = []
        self.directories: dict[str, str] = {}
        self.omissions = Omissions()
        self.notes: list[str] = []

    def pack(self, passphrase: str, entropy: Entropy) -> Iterator[bytes]:
        """Yield the archive."""
        for folder, steward in paths.list_identities(self._home, "stewards"):
            self._add_steward(folder, steward.name, passphrase.encode(), entropy)
        identities = paths.list_identities(self._home, "peers")
        self._add_databases([folder for folder, _ in identities])
        for folder, identity in identities:
            peer = open_peer(folder, identity, clock=self._clock)
            with closing(peer.home):
                self._add_named_secrets(peer, folder)
                if is_agent_home(peer.home):
                    config = load_agent_config(peer.home)
                    is_absent = bool(describe_absent_directory(peer.home))
                    self._add_agent(peer.name, folder, config, is_absent=is_absent)
                elif find_host_folder(folder) is None:
                    self.notes += (
                        f"left out, except for any copy here: {name}, an agent of {machine}"
                        for name, machine in list_absent_agents(peer).items()
                    )
        manifest = Manifest(
            format=1,
            created_at=self._clock.wall_ms(),
            user_directory=os.path.realpath(os.path.expanduser("~")),
            home=self._home,
            directories=self.directories,
            secrets=self._secrets,
        )
        yield pack_bytes(layout.MANIFEST, json.dumps(asdict(manifest)).encode())
        packer = self._make_packer(os.path.realpath(self._home), layout.HOME)
        packer.substitutes, packer.is_excluded = self._substitutes, self._is_excluded_from_home
        packer.min_link_depth = layout.MIN_HOME_LINK_DEPTH
        yield from packer.pack()
        for folder, directory in self.directories.items():
            packer = self._make_packer(directory, f"{layout.AGENTS}/{folder}")
            packer.list_secrets = cache(partial(self._identify_secrets, directory))
            yield from packer.pack()
        self.notes = [*dict.fromkeys(self.notes), *self.omissions.describe()]
        yield pack_bytes(layout.OMISSIONS, json.dumps(self.notes).encode())
        yield END_OF_ARCHIVE

    def _identify_secrets(self, directory: str, device: int) -> set[int]:
        """Return the inodes of the keys and logins outside an agent's directory."""
        private = set[str]()
        for folder, identity in paths.list_identities(self._home, "peers"):
            peer = open_peer(folder, identity, clock=self._clock)
            with closing(peer.home):
                private.update(list_private_paths(peer))
        return identify_files((path for path in private if not is_inside(path, directory)), device)

    def _make_packer(self, root: str, prefix: str) -> TreePacker:
        packer = TreePacker(root, prefix, self._scratch, self.omissions)
        packer.is_excluded = self._is_backup
        return packer

    def _is_backup(self, path: str, status: os.stat_result) -> bool:
        is_draft = path.rpartition("/")[2].startswith(_DRAFT_PREFIX)
        return is_draft or bool(self._earlier and os.path.samestat(status, self._earlier))

    def _is_excluded_from_home(self, path: str, status: os.stat_result) -> bool:
        is_foreign = path.partition("/")[0] not in HOME_ENTRIES
        is_transient = re.fullmatch(_TRANSIENT_PATHS, path) is not None
        return is_foreign or is_transient or self._is_backup(path, status)

    def _substitute(self, original: str, copy: str) -> None:
        self._substitutes[Path(original).relative_to(self._home).as_posix()] = copy

    def _add_steward(self, folder: str, name: str, passphrase: bytes, entropy: Entropy) -> None:
        """Make a steward's keys independent of this machine's keychain (BACKUP-1)."""
        for key_file in keys.list_key_files(folder):
            protection = keys.read_protection(folder, key_file)
            if protection.keychain_entry:
                try:
                    secret = keys.load_keychain_secret(folder, key_file, keychain.read_secret)
                except keychain.KeychainError as error:
                    if not protection.has_passphrase:
                        raise keychain.KeychainError(
                            f"cannot back up the key of {name}: {error.problem}",
                            "in your desktop session, run `peer steward backup DIR` once; it sets "
                            "a passphrase that works without the keychain",
                        ) from error
                else:
                    seed = keys.load_steward_seed(folder, secret, key_file)
                    copy = f"key-{len(self._substitutes)}"
                    keys.store_steward_key(self._scratch, seed, passphrase, entropy, copy)
                    self._substitute(
                        os.path.join(folder, key_file), os.path.join(self._scratch, copy)
                    )
                    continue
            if protection.has_passphrase:
                self.notes.append(f"the key of {name} also needs its own passphrase; keep both")

    def _add_databases(self, folders: list[str]) -> None:
        with ExitStack() as readers:
            with ExitStack() as locks:
                for folder in folders:
                    locks.enter_context(lock.wait_for_lock(folder, lock.TICK_LOCK, lambda: None))
                databases = [os.path.join(folder, paths.DATABASE_FILE) for folder in folders]
                sources = {path: readers.enter_context(_begin_read(path)) for path in databases}
            for path, source in sources.items():
                self._copy_database(path, source)
        pattern = os.path.join(glob.escape(self._home), "peers/*/copies/*", paths.DATABASE_FILE)
        for path in glob.glob(pattern):
            # A copy may be damaged or deleted meanwhile. Its files are then treated as any others.
            with suppress(HomeError), _begin_read(path) as source:
                self._copy_database(path, source)

    def _copy_database(self, path: str, source: sqlite3.Connection) -> None:
        copy = os.path.join(self._scratch, f"database-{len(self._substitutes)}")
        paths.delete_database(copy)
        paths.make_private_file(copy)
        with _explain_database_error(path), closing(sqlite3.connect(copy)) as target:
            target.execute("PRAGMA synchronous = OFF")
            source.backup(target)
            if target.execute("PRAGMA quick_check(1)").fetchone() != ("ok",):
                raise sqlite3.DatabaseError("it is damaged")
        self._substitute(path, copy)

    def _add_named_secrets(self, peer: LocalPeer, folder: str) -> None:
        sources = {*list_token_sources(peer.settings), *list_key_sources(peer.settings)}
        variables = set(load_account(peer, "").secrets)
        for setting in resolve_settings(folder, {}):
            source = str(setting.value)
            if source not in sources or setting.origin == "default":
                continue
            if re.fullmatch(r"\w+", source) and not os.path.isfile(source):
                variables.add(source)
            elif value := read_secret(source):
                self._secrets.append(NamedSecret(os.path.basename(folder), setting.name, value))
            else:
                self.omissions.add(f"left out, as the unreadable file of {setting.name}", source)
        variables |= sources & os.environ.keys()
        self.notes += (f"left out: the environment variable {name}" for name in sorted(variables))

    def _add_agent(self, name: str, folder: str, config: AgentConfig, *, is_absent: bool) -> None:
        directory = config.directory
        is_usable = os.access(os.path.join(directory, "."), os.R_OK) and not is_absent
        if os.path.islink(directory) or not is_usable:
            raise SomaError(
                f"cannot read {directory}, the directory of {name}, so no backup was written",
                f"bring it back, or run `peer agent remove {name}`",
            )
        self.directories[os.path.basename(folder)] = directory
        granted = (*config.read_folders, *config.write_folders, *config.watched_folders)
        self.notes += (
            f"left out: {path}, which {name} uses"
            for path in (*granted, *config.repositories)
            if not is_inside(path, directory)
        )


@contextmanager
def _begin_read(path: str) -> Iterator[sqlite3.Connection]:
    """Yield a connection that goes on seeing a database as it is now."""
    with _explain_database_error(path):
        uri = f"{Path(path).as_uri()}?mode=rw"
        with closing(sqlite3.connect(uri, timeout=60, uri=True)) as connection:
            connection.execute("BEGIN")
            connection.execute("SELECT count(*) FROM sqlite_master").fetchall()
            yield connection


@contextmanager
def _explain_database_error(path: str) -> Iterator[None]:
    try:
        yield
    except sqlite3.Error as error:
        raise HomeError(
            f"cannot copy {path} ({error}), so no backup was written", "run `peer doctor`"
        ) from error
