"""Take snapshots. Only changed files are read, and git starts only if the content is new.

The record `latest` describes the newest snapshot: its `tree`, `omitted`, `size_bytes`, its `files`,
their `stamps` and a `summary` of those. Its `commits` are the history, oldest first.
"""

from __future__ import annotations

import errno
import json
import os
import stat
from array import array
from collections.abc import Mapping
from typing import IO, Any

from peer.agents.snapshots.scan import (
    MAX_FILE_BYTES,
    UNREADABLE,
    Listing,
    find_database,
    make_stamp,
)
from peer.agents.snapshots.store import (
    FileVersion,
    GitError,
    Snapshot,
    SnapshotStore,
    add_blob,
    hash_blob,
)
from peer.platform.untrusted_trees import open_parent

MAX_KEPT_SNAPSHOTS = 1_000
_SECOND_NS = 10**9


def take_snapshot(store: SnapshotStore, directory: str) -> str:
    """Store the present state of a directory, and return the snapshot's commit.

    Raises:
        SomaError: git is missing or fails.
        OSError: The directory cannot be listed.
    """
    if store.load_record("source") != {"directory": directory}:
        store.save_record("source", {"directory": directory})
    store.require_git()
    latest = store.load_record("latest")
    try:
        return _update(store, directory, latest if store.list_pack_files() else {})
    except GitError:
        if not latest or store.select_commits(latest["commits"][-1:]):
            raise
    return _update(store, directory, {})  # The store has lost objects.


def _update(store: SnapshotStore, directory: str, latest: Mapping[str, Any]) -> str:
    os.utime(store.path)
    started_ns = os.stat(store.path).st_mtime_ns  # This is the clock that dates files.
    history: list[str] = latest.get("commits", [])
    listing = Listing(directory)
    listing.limit_size(lambda: decode_snapshot(latest).files)
    stamps = dict(zip(listing.files, map(make_stamp, listing.files.values()), strict=True))
    folders = tuple(listing.empty_folders)
    if _summarize(stamps) == latest.get("summary") and (listing.omitted, folders) == _decode_rest(
        latest
    ):
        return history[-1]
    previous = decode_snapshot(latest)
    known_stamps = dict(zip(previous.files, json.loads(latest.get("stamps", "[]")), strict=True))
    files = {}
    databases: set[str] = set()
    with store.open_spool() as spool:
        for path, status in list(listing.files.items()):
            known = previous.files.get(path)
            if known and stamps[path] == known_stamps.get(path):
                files[path] = known
            elif version := _add_file(spool, directory, path, status, known, databases):
                files[path] = version
                if _is_recent(status, started_ns):
                    stamps[path] = 0
            else:
                listing.omit(path, UNREADABLE)
                del stamps[path]
        for database in databases:
            if _has_changed(directory, database, listing):
                # SQLite rebuilds this file, so a copy on another machine loses nothing by the mark.
                mark = f"{database}-shm"
                listing.omitted[mark] = ("its database was being written", started_ns)
                files.pop(mark, None)
                stamps.pop(mark, None)
        snapshot = Snapshot(files, listing.omitted, folders)
        tree = latest.get("tree", "")
        if not history or snapshot != previous:
            commit, tree = store.write_commit(spool, snapshot, tree, previous.files)
            history = [*history, commit][-MAX_KEPT_SNAPSHOTS:]
    fields = {
        "commits": history,
        "tree": tree,
        "summary": _summarize(stamps),
        "stamps": json.dumps(list(stamps.values())).encode(),
    }
    store.save_record("latest", fields | encode_snapshot(snapshot))
    return history[-1]


def _summarize(stamps: Mapping[str, int]) -> str:
    return hash_blob(os.fsencode("\0".join(stamps)) + array("q", stamps.values()).tobytes())


def _add_file(
    spool: IO[bytes],
    directory: str,
    path: str,
    status: os.stat_result,
    known: FileVersion | None,
    databases: set[str],
) -> FileVersion | None:
    """Spool a file's content if it is new. Return its version, or None if it is unreadable.

    If it is part of a database, that is added to `databases`.
    """
    try:
        with open_parent(directory, path) as (parent, name):
            content = parent.read(name, MAX_FILE_BYTES)
    except OSError:
        return None
    if database := find_database(path, content):
        databases.add(database)
    mode = stat.S_IFLNK if stat.S_ISLNK(status.st_mode) else stat.S_IFREG | status.st_mode & 0o777
    version = FileVersion(mode, hash_blob(content), len(content))
    if version != known:
        add_blob(spool, content)
    return version


def _has_changed(directory: str, database: str, listing: Listing) -> bool:
    """Return whether a database was written since the listing, so that its files may not match."""
    for path in (database, f"{database}-wal", f"{database}-journal"):
        try:
            with open_parent(directory, path) as (parent, name):
                status = parent.find_status(name)
        except OSError as error:
            return error.errno != errno.ENAMETOOLONG
        stamps = [entry and make_stamp(entry) for entry in (status, listing.files.get(path))]
        if stamps[0] != stamps[1] and path not in listing.omitted:
            return True
    return False


def _is_recent(status: os.stat_result, started_ns: int) -> bool:
    """Return whether a file could change again within the resolution of its times."""
    resolution_ns = _SECOND_NS // 50 if status.st_ctime_ns % _SECOND_NS else 2 * _SECOND_NS
    times_ns = (status.st_ctime_ns, status.st_mtime_ns)
    return any(-resolution_ns <= time_ns - started_ns < 600 * _SECOND_NS for time_ns in times_ns)


def encode_snapshot(snapshot: Snapshot) -> dict[str, Any]:
    """Return a snapshot as fields of a record. Most readers need no `files`, so they are bytes."""
    return {
        "files": json.dumps(snapshot.files).encode(),
        "omitted": snapshot.omitted,
        "folders": snapshot.folders,
        "size_bytes": sum(version.size_bytes for version in snapshot.files.values()),
    }


def decode_snapshot(record: Mapping[str, Any]) -> Snapshot:
    """Return the snapshot in a record, or an empty one."""
    files = json.loads(record.get("files", "{}"))
    versions = map(FileVersion._make, files.values())
    return Snapshot(dict(zip(files, versions, strict=True)), *_decode_rest(record))


def _decode_rest(record: Mapping[str, Any]) -> tuple[dict[str, tuple[str, int]], tuple[str, ...]]:
    omitted = {path: (reason, stamp) for path, (reason, stamp) in record.get("omitted", {}).items()}
    return omitted, tuple(record.get("folders", ()))


def load_snapshot(store: SnapshotStore, commit: str) -> Snapshot:
    """Return a snapshot that this machine has taken, or raise `SomaError`."""
    latest = store.load_record("latest")
    if latest.get("commits", [])[-1:] == [commit]:
        return decode_snapshot(latest)
    (content,) = store.read_objects([commit])
    fields = json.loads(content.partition(b"\n\n")[2])
    files = {
        path: version._replace(mode=fields["modes"].get(path, version.mode))
        for path, version in store.list_tree(commit)
        if not stat.S_ISDIR(version.mode)
    }
    return Snapshot(files, *_decode_rest(fields))
