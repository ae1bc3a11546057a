"""Export an agent's files for its owner's other machines, and receive and restore them there.

An *export* is a commit with the latest snapshot, without known secrets and symbolic links, and
within a size.
`folder` is an identity directory or the directory of a copy. Every function raises `SomaError` if
git is missing or fails.
"""

from __future__ import annotations

import hashlib
import os
import re
import stat
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from functools import cache, partial
from typing import Any

from peer.agents.definition.config import load_agent_config
from peer.agents.definition.directory import DEFINITION_FILE
from peer.agents.definition.paths import list_private_paths
from peer.agents.peers import open_host
from peer.agents.snapshots import scan
from peer.agents.snapshots.capture import decode_snapshot, encode_snapshot, take_snapshot
from peer.agents.snapshots.store import (
    FileVersion,
    GitError,
    Snapshot,
    SnapshotStore,
    has_record,
    open_store,
)
from peer.engines.sandbox.paths import identify_files
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import load_connection_secrets
from peer.home.secrets import is_environment_file
from peer.home.storage import state_keys
from peer.platform.files import sync_folder
from peer.platform.untrusted_trees import open_parent
from peer.trust.governance.secret_screening import KnownSecretDetector
from soma_protocol.errors import RuleError, SomaError
from soma_protocol.records import record, replace

_RULE = "SNAPSHOT-6"
_MAX_PACK_BYTES = 2 * scan.MAX_TOTAL_BYTES


@record
class FileExport:
    """The files of an agent that may go to another machine.

    Attributes:
        commit: The export's id, which depends only on its files.
        size_bytes: Their total size, without compression.
        omitted: The reason for each file or directory that it lacks, by printable path.
    """

    commit: str
    size_bytes: int
    omitted: Mapping[str, str]


def export_files(agent: LocalPeer, max_bytes: int, *, rescan: bool) -> FileExport:
    """Return the export of an agent's latest snapshot. No process starts if nothing has changed.

    Args:
        agent: The agent.
        max_bytes: The limit on the total size. The largest files go first, and Markdown last.
        rescan: Whether to take a snapshot first. None is taken during a turn, whose files have yet
            to be checked.
    """
    assert agent.folder is not None
    directory = load_agent_config(agent.home).directory
    with open_store(agent.folder) as store:
        is_due = rescan or not has_record(agent.folder, "latest")
        is_undoing = agent.home.state.has(state_keys.AGENT_UNFINISHED_UNDO)
        if is_due and not (is_undoing or has_record(agent.folder, "turn")):
            take_snapshot(store, directory)
        store.require_git()
        if not (latest := store.load_record("latest")):
            raise SomaError(f"{agent.name} has no snapshot yet", "wait until its turn has ended")
        export = store.load_record("export")
        secrets = _digest(sorted(load_connection_secrets(agent.folder).values()))
        source = [latest["commits"][-1], max_bytes, secrets]
        if export.get("source") != source:
            export = _build_export(agent, store, latest, export, max_bytes, secrets)
            store.save_record("export", export | {"source": source})
    omitted = {scan.format_path(path): reason for path, (reason, _) in export["omitted"].items()}
    return FileExport(export["commits"][0], export["size_bytes"], omitted)


def _digest(value: object) -> str:
    return hashlib.sha256(ascii(value).encode()).hexdigest()


def _build_export(
    agent: LocalPeer,
    store: SnapshotStore,
    latest: Mapping[str, Any],
    previous: Mapping[str, Any],
    max_bytes: int,
    secrets: str,
) -> dict[str, Any]:
    """Store an export and return its record. `secrets` is a digest of the connections' secrets."""
    snapshot = decode_snapshot(latest)
    exported = decode_snapshot(previous).files
    blobs = {path: version.blob for path, version in exported.items()}
    changed = [path for path, version in snapshot.files.items() if blobs.get(path) != version.blob]
    credentials = _select_credentials(agent, changed)
    reasons = dict.fromkeys(credentials, "a file for secrets")
    files = {}
    for path, (mode, blob, size_bytes) in sorted(snapshot.files.items(), key=_rank_file):
        if stat.S_ISLNK(mode):
            reasons[path] = "a link"
        elif size_bytes > max_bytes:
            reasons.setdefault(path, "over the size limit")
        elif path not in reasons:
            max_bytes -= size_bytes
            files[path] = FileVersion(0o100755 if mode & 0o100 else 0o100644, blob, size_bytes)
    # A file that has passed is checked again when there are other secrets to look for.
    checked_for = _digest([secrets, [snapshot.files[path].blob for path in credentials]])
    passed = exported if previous.get("checked_for") == checked_for else {}
    unchecked = [path for path, version in files.items() if passed.get(path) != version]
    # A tick's detector would use its earlier list of environment files.
    reader = replace(agent, is_ticking=False, is_resident=False)
    detector = KnownSecretDetector(reader, [load_agent_config(agent.home).directory])
    contents = store.read_objects([files[path].blob for path in unchecked])
    for path, content in zip(unchecked, contents, strict=True):
        # Without its zero bytes, a secret in UTF-16 is found too.
        text = content.replace(b"\0", b"") if content[:2] in (b"\xff\xfe", b"\xfe\xff") else content
        if secret := detector.find(f"{path}\n{text.decode(errors='replace')}"):
            reasons[path] = f"contains {scan.format_path(secret)}"
            del files[path]
    omitted = snapshot.omitted | {path: (reason, 0) for path, reason in reasons.items()}
    omitted = {detector.mask(path): omitted[path] for path in sorted(omitted)}
    commit, tree = latest["commits"][-1], latest["tree"]
    if Snapshot(files, {}) != snapshot:
        with store.open_spool() as spool:
            commit, tree = store.write_commit(spool, Snapshot(files, {}), tree, snapshot.files)
    fields = {"commits": [commit], "checked_for": checked_for}
    return fields | encode_snapshot(Snapshot(files, omitted))


def _rank_file(file: tuple[str, FileVersion]) -> tuple[bool, bool, int, str]:
    path, version = file
    is_memory = path.endswith(".md") or path == DEFINITION_FILE
    return not is_memory, is_memory and "/" in path, version.size_bytes, path


def _select_credentials(agent: LocalPeer, paths: Collection[str]) -> list[str]:
    """Return the paths of environment files, and of keys and logins under any of their names."""
    if not paths:
        return []
    directory = load_agent_config(agent.home).directory
    with open_host(agent) as host:
        private_paths = list_private_paths(host)
    private = tuple(
        os.path.join(path, "").replace(os.sep, "/")[len(directory) + 1 :]
        for path in private_paths
        if path.startswith(os.path.join(directory, ""))
    )
    identify = cache(partial(identify_files, private_paths))

    def is_alias(path: str) -> bool:
        with suppress(OSError):
            status = os.lstat(os.path.join(directory, path))
            return status.st_nlink > 1 and status.st_ino in identify(status.st_dev)
        return False

    return sorted(
        path
        for path in paths
        if is_environment_file(path.rpartition("/")[2])
        or f"{path}/".startswith(private)
        or is_alias(path)
    )


def pack_files(folder: str, commit: str, base: str) -> bytes:
    """Return a git pack with an export, for a store that has the export `base`, or none if ""."""
    revisions = f"{_check_id(commit)}\n" + (f"^{_check_id(base)}\n" if base else "")
    # With `--shallow`, git computes deltas against a commit that is no ancestor.
    options = ("-q", "--revs", "--thin", "--shallow", "--delta-base-offset", "--stdout")
    try:
        with (
            open_store(folder) as store,
            store.stream_git("pack-objects", *options, data=revisions.encode()) as pack,
        ):
            return pack.read()
    except GitError:
        if not base:
            raise
    return pack_files(folder, commit, "")  # The user may have deleted the store that had `base`.


def unpack_files(folder: str, pack: bytes, commit: str) -> None:
    """Durably store the export in an untrusted pack. Include it in the next `retain_exports`.

    Raises:
        RuleError: The export is incomplete, exceeds a limit, or has a link or an unsafe
            path. Nothing of it is kept.
    """
    _check_id(commit)
    if len(pack) > _MAX_PACK_BYTES or int.from_bytes(pack[8:12]) > scan.MAX_ENTRIES + 2:
        raise RuleError(_RULE, "the pack is too large")
    with open_store(folder) as store:
        earlier = store.list_pack_files()
        try:
            store.run_git("index-pack", "--stdin", "--fix-thin", data=pack)
            store.run_git("rev-list", "--objects", "--quiet", f"{commit}^{{commit}}")
            _list_safe_files(store, commit)
        except (GitError, RuleError) as error:
            store.delete_files(store.list_pack_files() - earlier)
            if isinstance(error, RuleError):
                raise
            raise RuleError(_RULE, f"the pack is unusable: {error.problem}") from error
        sync_folder(os.path.join(store.path, "objects", "pack"))


def _check_id(commit: str) -> str:
    if not re.fullmatch("[0-9a-f]{40}", commit):
        raise RuleError(_RULE, "the id of the export is malformed")
    return commit


def _list_safe_files(store: SnapshotStore, commit: str) -> dict[str, FileVersion]:
    """Return the files of an untrusted commit, or raise `RuleError`."""
    files: dict[str, FileVersion] = {}
    directories = {""}
    total_bytes = 0
    for count, (path, version) in enumerate(store.list_tree(_check_id(commit))):
        parent, _, name = path.rpartition("/")
        total_bytes += version.size_bytes
        is_large = version.size_bytes > scan.MAX_FILE_BYTES or total_bytes > scan.MAX_TOTAL_BYTES
        is_deep = len(path) > scan.MAX_PATH_CHARS or path.count("/") > scan.MAX_DEPTH
        if is_large or is_deep or count >= scan.MAX_ENTRIES:
            raise RuleError(_RULE, "the export exceeds the limits of a snapshot")
        is_misplaced = parent not in directories or path in files or path in directories
        if is_misplaced or path[0] == "/" or name in ("", ".", "..") or scan.is_git_name(name):
            raise RuleError(_RULE, "the export has an unsafe path")
        if stat.S_ISDIR(version.mode):
            directories.add(path)
        elif stat.S_ISREG(version.mode):
            files[path] = version
        else:
            raise RuleError(_RULE, "the export has a link")
    return files


def retain_exports(folder: str, commits: Collection[str]) -> None:
    """Name all exports that the store must keep, and collect its garbage if that is due."""
    retained = {"commits": sorted(map(_check_id, filter(None, commits)))}
    with open_store(folder) as store:
        if store.load_record("retained") != retained:
            store.save_record("retained", retained)
        store.collect_garbage()


def restore_files(folder: str, commit: str, directory: str) -> None:
    """Write an export's files into a directory, readable only by the user. It can be repeated.

    Files with the same paths are replaced, and others stay. No link is followed.
    """
    with open_store(folder) as store:
        files = _list_safe_files(store, commit)
        os.makedirs(directory, exist_ok=True)
        contents = store.read_objects([version.blob for version in files.values()])
        for path, content in zip(files, contents, strict=True):
            with open_parent(directory, path, creates=True) as (parent, name):
                parent.write(name, content, files[path].mode & ~0o077)


def read_files(folder: str, commit: str) -> Iterator[tuple[str, bytes]]:
    """Yield the path and the content of each file in an export."""
    with open_store(folder) as store:
        files = _list_safe_files(store, commit)
        contents = store.read_objects([version.blob for version in files.values()])
        yield from zip(files, contents, strict=True)


def list_paths(folder: str, commit: str) -> list[str]:
    """Return the sorted paths of the files in an export."""
    with open_store(folder) as store:
        return sorted(_list_safe_files(store, commit))


def has_path(folder: str, commit: str, path: str) -> bool:
    """Return whether an export has a file or a directory at a path."""
    with open_store(folder) as store:
        return path in dict(store.list_tree(_check_id(commit), path))
