"""Store the new and changed files of a watched folder as events (ROUTINE-5).

A file is new if no file in the folder had its content at the last check. One that had left the
folder is recognized by its content together with its modification time, so a drive that is mounted
again brings nothing, whereas a new delivery of the same content does. A tick reads no file, and a
check only those whose signatures have changed.

A file is copied into the home before its event is stored, so that it may be moved or deleted at any
time afterwards. The event and the record of its files commit together.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import suppress

from peer.agents.definition.config import load_agent_config
from peer.agents.routines.checks import get_event_folder, may_check
from peer.agents.routines.folders import (
    MAX_ENTRIES,
    FolderListing,
    SeenFile,
    format_signature,
    get_size,
    hash_file,
    list_folder,
)
from peer.agents.routines.runs import add_event
from peer.agents.routines.store import RoutineStore, StoredRoutine
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder, open_private
from peer.home.text import format_count, one_line
from peer.platform.deletion import delete_tree
from peer.platform.drives import is_inside
from peer.platform.files import sync_file, sync_folder
from peer.platform.untrusted_files import copy_untrusted_file
from soma_protocol.errors import HomeError, UsageError

SETTLE_MS = 10_000  # A file is complete if it has not changed for this long.
MAX_FILE_BYTES = 100 << 20  # It is also the limit for the files of one event.
MAX_FILES_PER_EVENT = 20
_FILES_PREFIX = "files-"
_UNREADABLE = "cannot be read, or is a link"
_MAX_NAMED_FILES = 3
_MAX_NAME_CHARS = 80


def collect_files(peer: LocalPeer, name: str, sleep: Callable[[int], object]) -> None:
    """Store the files that have stopped changing. The caller holds the check's lock.

    If a file is still changing, the folder needs another check.

    Args:
        peer: The agent.
        name: The routine.
        sleep: Waits for a number of milliseconds.
    """
    store = peer.home[RoutineStore]
    if (routine := store.find(name)) is None or not routine.watch:
        return
    # An engine could replace a parent of the folder with a link, if it can write that parent.
    config = load_agent_config(peer.home)
    roots = (config.directory, *config.write_folders)
    root = next((root for root in roots if is_inside(routine.watch, root)), routine.watch)
    first = listing = list_folder(routine.watch)
    seen = store.load_files(name)
    seen |= _hash_original_files(root, routine.watch, seen, first)
    if _find_changes(seen, first):
        sleep(SETTLE_MS)
        listing = list_folder(routine.watch)
    if not may_check(peer):
        return
    _delete_unused_copies(peer, name)
    skipped = dict(listing.skipped)
    changes = _find_changes(seen, listing)
    settled = dict(sorted(changes.items() & first.signatures.items()))
    files = _hash_files(root, routine.watch, settled, skipped)
    new_files, duplicates = _select_new_files(seen, files)
    known = {path: files[path] for path in files.keys() - new_files.keys() - duplicates.keys()}
    with peer.home.transaction():  # A new file may take the path from which one of these has moved.
        _remember_files(peer, routine, seen | known)
    for batch in _split_files(new_files):
        known |= _store_event(peer, routine, root, batch, skipped)
    hashes = {file.sha256 for file in known.values()}
    known |= {path: file for path, file in duplicates.items() if file.sha256 in hashes}
    is_complete = changes.keys() <= known.keys() | skipped.keys()
    if is_complete and not listing.error:  # Otherwise, a missing file may be on its way.
        known |= {
            path: file._replace(is_absent=True)
            for path, file in seen.items()
            if path not in listing.signatures
        }
    with peer.home.transaction():
        if current := _remember_files(peer, routine, known):
            store.update(name, folder_digest=listing.digest if is_complete else "")
            _record_problem(peer, current, listing.error, skipped)


def _find_changes(seen: Mapping[str, SeenFile], listing: FolderListing) -> dict[str, str]:
    """Return the signatures of the files that may be new."""
    return {
        path: signature
        for path, signature in listing.signatures.items()
        if path not in seen or seen[path].signature != signature or seen[path].is_absent
    }


def _hash_original_files(
    root: str, folder: str, seen: Mapping[str, SeenFile], listing: FolderListing
) -> dict[str, SeenFile]:
    """Return the files that were there when the routine was added, and have not been read since.

    Renaming a file changes only the last word of its signature. Version 0.6 stored the first two
    words, and recognized a file by those and its name. Its drive may be mounted only now.
    """
    unread = {
        (*file.signature.split(), os.path.basename(path))[:3]
        for path, file in seen.items()
        if not file.sha256
    }
    signatures = {}
    for path, signature in listing.signatures.items():
        size, modified, inode, _ = signature.split()
        is_unread = any(
            (size, modified, mark) in unread for mark in (inode, os.path.basename(path))
        )
        if is_unread and not (path in seen and seen[path].sha256):
            signatures[path] = signature
    originals = {path: SeenFile(signature) for path, signature in signatures.items()}
    return originals | _hash_files(root, folder, signatures, {})


def _hash_files(
    root: str, folder: str, signatures: Mapping[str, str], skipped: dict[str, str]
) -> dict[str, SeenFile]:
    """Return the files that still have their signatures, and add unreadable ones to `skipped`."""
    files = {}
    for path, signature in signatures.items():
        if get_size(signature) > MAX_FILE_BYTES:
            skipped[path] = f"is larger than {MAX_FILE_BYTES >> 20} MiB"
            continue
        source = os.path.join(folder, path)
        try:
            if file := hash_file(root, source, signature):
                files[path] = file
        except UsageError, OSError:
            if os.path.lexists(source):
                skipped[path] = _UNREADABLE
    return files


def _select_new_files(
    seen: Mapping[str, SeenFile], files: Mapping[str, SeenFile]
) -> tuple[dict[str, SeenFile], dict[str, SeenFile]]:
    """Return the first file with each new content, and the further files with those contents."""
    present = {file.sha256 for file in seen.values() if not file.is_absent}
    dated = {(file.sha256, _get_modified_s(file)) for file in seen.values()}
    present |= {
        file.sha256 for file in files.values() if (file.sha256, _get_modified_s(file)) in dated
    }
    first_paths: dict[str, str] = {}
    new_files: dict[str, SeenFile] = {}
    duplicates: dict[str, SeenFile] = {}
    for path, file in files.items():
        if file.sha256 not in present:
            is_first = first_paths.setdefault(file.sha256, path) == path
            (new_files if is_first else duplicates)[path] = file
    return new_files, duplicates


def _get_modified_s(file: SeenFile) -> int:
    return int(file.signature.split()[1]) // 10**9  # Synchronization programs drop the fraction.


def _remember_files(
    peer: LocalPeer, routine: StoredRoutine, files: Mapping[str, SeenFile]
) -> StoredRoutine | None:
    """Record files as seen and return the routine, or None if it has lost its folder meanwhile."""
    store = peer.home[RoutineStore]
    current = store.find(routine.name)
    if current is None or current.watch != routine.watch:
        return None
    seen = store.load_files(routine.name) | dict(files)
    for path in [path for path, file in seen.items() if file.is_absent][:-MAX_ENTRIES]:
        del seen[path]
    store.save_files(routine.name, seen)
    return current


def _split_files(files: Mapping[str, SeenFile]) -> list[dict[str, SeenFile]]:
    batches: list[dict[str, SeenFile]] = []
    total_bytes = 0
    for path, file in files.items():
        size = get_size(file.signature)
        total_bytes += size
        if not batches or len(batches[-1]) >= MAX_FILES_PER_EVENT or total_bytes > MAX_FILE_BYTES:
            batches.append({})
            total_bytes = size
        batches[-1][path] = file
    return batches


def _store_event(
    peer: LocalPeer,
    routine: StoredRoutine,
    root: str,
    batch: Mapping[str, SeenFile],
    skipped: dict[str, str],
) -> dict[str, SeenFile]:
    """Store files as one event, and return them. Those that fail are added to `skipped`."""
    assert peer.folder is not None
    token = peer.entropy.random_bytes(8).hex()
    folder = os.path.join(get_event_folder(routine.name), _FILES_PREFIX + token)
    copied = {}
    for path, file in batch.items():
        source = os.path.join(routine.watch, path)
        try:
            if _copy_file(root, source, file.signature, os.path.join(peer.folder, folder, path)):
                copied[path] = file
        except UsageError:
            skipped[path] = _UNREADABLE
    with peer.home.transaction():
        if not (copied and (current := _remember_files(peer, routine, copied))):
            return {}
        text = "\n".join([f"New or changed files in {routine.watch}:", *copied])
        add_event(peer, current, "watch", text.encode(errors="replace"), folder)
    return copied


def _copy_file(root: str, path: str, signature: str, target: str) -> bool:
    """Copy a file, and return False instead if it has changed since it had a signature.

    Raises:
        UsageError: The file cannot be read.
        HomeError: The home cannot be written.
        OSError: The copy cannot be written.
    """
    make_private_folder(os.path.dirname(target))
    is_copied = False
    try:
        with open(open_private(target, os.O_WRONLY), "wb") as file:
            copy_untrusted_file(root, path, file, MAX_FILE_BYTES)
            file.flush()
            sync_file(file.fileno())
        sync_folder(os.path.dirname(target))
        with suppress(FileNotFoundError):
            is_copied = format_signature(os.lstat(os.path.join(root, path))) == signature
    finally:
        if not is_copied:
            delete_tree(target)
    return is_copied


def _delete_unused_copies(peer: LocalPeer, name: str) -> None:
    """Delete the files that a killed check has copied."""
    assert peer.folder is not None
    used = peer.home[RoutineStore].list_event_folders()
    with suppress(FileNotFoundError):
        for entry in os.listdir(os.path.join(peer.folder, get_event_folder(name))):
            folder = os.path.join(get_event_folder(name), entry)
            if entry.startswith(_FILES_PREFIX) and folder not in used:
                delete_tree(os.path.join(peer.folder, folder))


def _record_problem(
    peer: LocalPeer, routine: StoredRoutine, error: str, skipped: Mapping[str, str]
) -> None:
    """Store the folder's problem, and tell the owner if it is a new one."""
    problem = ""
    if error:
        problem = f"its folder {error}: {routine.watch}"
    elif skipped:
        names = [f"{one_line(path, _MAX_NAME_CHARS)} {skipped[path]}" for path in sorted(skipped)]
        count = format_count(len(names), "file")
        problem = f"it leaves out {count} of its folder: {'; '.join(names[:_MAX_NAMED_FILES])}"
    peer.home[RoutineStore].update(routine.name, folder_error=problem)
    if problem and problem != routine.folder_error:
        notice = f"{peer.name}'s routine {routine.name} has a problem: {problem}"
        peer.home[RoutineStore].update(routine.name, notice=notice)


def record_copy_failure(peer: LocalPeer, name: str, error: HomeError | OSError) -> None:
    """Store that a check has failed on the home's side, for example because the disk is full."""
    with peer.home.transaction():
        peer.home[RoutineStore].update(name, folder_error=f"its files cannot be copied: {error}")
