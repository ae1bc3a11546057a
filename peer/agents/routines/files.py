"""Store the new and changed files of a watched folder as events (ROUTINE-5).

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
    format_signature,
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
    first = listing = list_folder(routine.watch)
    if _find_new_files(store.load_files(name), first):
        sleep(SETTLE_MS)
        listing = list_folder(routine.watch)
    if not may_check(peer):
        return
    _delete_unused_copies(peer, name)
    new_files = _find_new_files(store.load_files(name), listing)
    settled = {
        path: signature
        for path, signature in new_files.items()
        if first.signatures.get(path) == signature
    }
    skipped = dict(listing.skipped)
    delivered: set[str] = set()
    for batch in _split_files(settled):
        delivered |= _store_event(peer, routine, batch, skipped)
    is_complete = new_files.keys() <= delivered | skipped.keys()
    with peer.home.transaction():
        current = store.find(name)
        if current is not None and current.watch == routine.watch:
            old = {
                path: signature
                for path, signature in listing.signatures.items()
                if path not in new_files
            }
            _remember_files(peer, name, old)  # These may have moved.
            store.update(name, folder_digest=listing.digest if is_complete else "")
            _record_problem(peer, current, listing.error, skipped)


def _find_new_files(known: Mapping[str, str], listing: FolderListing) -> dict[str, str]:
    """Return the signatures of the new and changed files. One that has only moved is neither."""
    moved = {
        (os.path.basename(path), signature)
        for path, signature in known.items()
        if listing.signatures.get(path) != signature
    }
    return {
        path: signature
        for path, signature in listing.signatures.items()
        if known.get(path) != signature and (os.path.basename(path), signature) not in moved
    }


def _remember_files(peer: LocalPeer, name: str, signatures: Mapping[str, str]) -> None:
    """Record files as seen. Missing ones stay, because their drive may only be unmounted."""
    known = peer.home[RoutineStore].load_files(name)
    others = [(path, signature) for path, signature in known.items() if path not in signatures]
    peer.home[RoutineStore].save_files(
        name, dict([*others, *signatures.items()][-2 * MAX_ENTRIES :])
    )


def _split_files(signatures: Mapping[str, str]) -> list[dict[str, str]]:
    batches: list[dict[str, str]] = []
    total_bytes = 0
    for path, signature in signatures.items():
        size = int(signature.split()[0])
        total_bytes += size
        if not batches or len(batches[-1]) >= MAX_FILES_PER_EVENT or total_bytes > MAX_FILE_BYTES:
            batches.append({})
            total_bytes = size
        batches[-1][path] = signature
    return batches


def _store_event(
    peer: LocalPeer, routine: StoredRoutine, batch: Mapping[str, str], skipped: dict[str, str]
) -> set[str]:
    """Store files as one event, and return their paths. Those that fail are added to `skipped`."""
    assert peer.folder is not None
    token = peer.entropy.random_bytes(8).hex()
    folder = os.path.join(get_event_folder(routine.name), _FILES_PREFIX + token)
    # An engine could replace a parent of the folder with a link, if that is in its directory.
    directory = load_agent_config(peer.home).directory
    root = directory if is_inside(routine.watch, directory) else routine.watch
    copied = {}
    for path, signature in batch.items():
        if int(signature.split()[0]) > MAX_FILE_BYTES:
            skipped[path] = f"is larger than {MAX_FILE_BYTES >> 20} MiB"
            continue
        try:
            source = os.path.join(routine.watch, path)
            if _copy_file(root, source, signature, os.path.join(peer.folder, folder, path)):
                copied[path] = signature
        except UsageError:
            skipped[path] = "cannot be read, or is a link"
    with peer.home.transaction():
        current = peer.home[RoutineStore].find(routine.name)
        if not copied or current is None or current.watch != routine.watch:
            return set()
        text = "\n".join([f"New or changed files in {routine.watch}:", *copied])
        add_event(peer, current, "watch", text.encode(errors="replace"), folder)
        _remember_files(peer, routine.name, copied)
    return set(copied)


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
