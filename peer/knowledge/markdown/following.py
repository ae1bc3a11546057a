"""Import the followed paths again in a tick, if their files have changed.

A tick in which nothing has changed only lists the files, and starts no git. The modules that parse
and publish them are imported when they are needed.
"""

from __future__ import annotations

import hashlib
import os
from contextlib import suppress

from peer.core.local_peer import LocalPeer
from peer.core.text import one_line
from peer.governance.squads import list_own_squads
from peer.knowledge.markdown.files import FileListing, list_markdown_files
from peer.sessions.repository import list_branch_files
from peer.storage.knowledge.imports import ImportedPath


def import_followed_paths(peer: LocalPeer) -> None:
    """Queue the changes in all followed paths. The peer must be allowed to act."""
    for entry in peer.home.imports.list_paths():
        if entry.is_followed and peer.should_continue():
            listing = list_markdown_files(entry.path)
            fingerprint = _compute_fingerprint(entry, listing)
            if fingerprint != entry.fingerprint:
                _import_again(peer, entry, listing, fingerprint)


def _compute_fingerprint(entry: ImportedPath, listing: FileListing) -> str:
    """Return a text that changes with a path's files, its referenced files and its branches."""
    paths = [path for item in entry.branches.items() for path in list_branch_files(*item)]
    states = []
    for path in (*paths, *entry.references):
        with suppress(OSError):
            status = os.lstat(path)
            states.append((path, status.st_ino, status.st_size, status.st_mtime_ns))
    if not states:
        return listing.fingerprint
    return hashlib.sha256(ascii((listing.fingerprint, states)).encode()).hexdigest()


def record_import(peer: LocalPeer, entry: ImportedPath, *, is_complete: bool) -> None:
    """Store the state of a path after an import, inside the import's transaction."""
    store = peer.home.imports
    if not is_complete:  # The insights of earlier references may still have to be retracted.
        earlier = next((old for old in store.list_paths() if old.path == entry.path), entry)
        references = {**earlier.references, **entry.references}
        entry = entry._replace(fingerprint="", references=references)
    store.put_path(entry)


def _import_again(
    peer: LocalPeer, entry: ImportedPath, listing: FileListing, fingerprint: str
) -> None:
    from peer.knowledge.markdown.importing import PathImport, collect_branches, list_overlapping

    store = peer.home.imports
    squad = entry.options.squad
    if squad and squad not in list_own_squads(peer):
        with peer.home.transaction():
            report_problems(peer, entry.path, f"this peer has left the squad {squad}")
        return
    paths = store.list_paths()
    run = PathImport(peer, entry.path, is_automatic=True)
    updated = run.read_files(entry, listing, collect_branches(list_overlapping(entry.path, paths)))
    with peer.home.transaction():
        if entry not in paths or store.list_paths() != paths:
            return  # The user has changed the imports in the meantime.
        result = run.publish_changes()
        updated = updated._replace(fingerprint=fingerprint)
        record_import(peer, updated, is_complete=not result.interrupted)
        reasons = [f"{skipped.file} was skipped: {skipped.reason}" for skipped in result.skipped]
        report_problems(peer, entry.path, result.interrupted or next(iter(reasons), None))


def report_problems(peer: LocalPeer, path: str, problem: str | None) -> None:
    """Open the problem about a followed path, or resolve it if `problem` is None.

    Must be called inside a transaction.
    """
    subject = hashlib.sha256(path.encode()).hexdigest()[:16]
    now_ms = peer.clock.wall_ms()
    if problem is None:
        peer.home.problems.resolve("failed_import", now_ms, subject)
        return
    text = f"{path} was not imported completely: {one_line(problem, 300)}"
    remedy = "import it again by hand to see all problems; `peer knowledge imports` lists the paths"
    peer.home.problems.open_or_update("failed_import", "warn", text, remedy, now_ms, subject)
