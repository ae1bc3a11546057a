"""Import the followed paths again in a tick, if their files have changed.

A tick in which nothing has changed only lists the files. The modules that parse and publish them
are imported when they are needed.
"""

from __future__ import annotations

import hashlib

from peer.core.local_peer import LocalPeer
from peer.core.text import one_line
from peer.governance.squads import list_own_squads
from peer.knowledge.markdown.files import FileListing, list_markdown_files
from peer.storage.knowledge.imports import ImportedPath


def import_followed_paths(peer: LocalPeer) -> None:
    """Queue the changes in all followed paths. The peer must be allowed to act."""
    for entry in peer.home.imports.list_paths():
        if entry.is_followed and peer.should_continue():
            listing = list_markdown_files(entry.path)
            if listing.fingerprint != entry.fingerprint:
                _import_again(peer, entry, listing)


def _import_again(peer: LocalPeer, entry: ImportedPath, listing: FileListing) -> None:
    from peer.knowledge.markdown.importing import PathImport

    store = peer.home.imports
    squad = entry.options.squad
    if squad and squad not in list_own_squads(peer):
        with peer.home.transaction():
            report_problems(peer, entry.path, f"this peer has left the squad {squad}")
        return
    paths = store.list_paths()
    run = PathImport(peer, entry.path, is_automatic=True)
    run.read_files(listing, {other.path: other.options for other in paths})
    with peer.home.transaction():
        if entry not in paths or store.list_paths() != paths:
            return  # The user has changed the imports in the meantime.
        result = run.publish_changes()
        if not result.interrupted:
            store.put_path(entry._replace(fingerprint=listing.fingerprint))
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
