"""Import a path at the user's request, list the imported paths, and stop following one.

Agents may do none of this, because they could publish any Markdown file that the user can read.
"""

from __future__ import annotations

import os

from peer.core.caller import require_user
from peer.core.local_peer import LocalPeer
from peer.core.text import JsonModel
from peer.delivery import key_state
from peer.governance.refresh import read_local_documents
from peer.knowledge.markdown import files
from peer.knowledge.markdown.branches import list_repositories
from peer.knowledge.markdown.following import record_import, report_problems
from peer.knowledge.markdown.importing import (
    ImportResult,
    PathImport,
    collect_branches,
    list_overlapping,
    select_options,
)
from peer.mail.publication import flush_feed
from peer.mail.send import check_may_send
from peer.storage.knowledge.imports import ImportedPath, ImportOptions
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.records import record, replace


@record
class ImportSummary(JsonModel):
    """An imported file or directory.

    Attributes:
        path: Its absolute path.
        following: Whether every tick imports it again.
        insights: The number of insights that state its sections.
        squad: The squad to which they apply, or None for all peers.
    """

    path: str
    following: bool
    insights: int
    squad: str | None


def import_path(
    peer: LocalPeer, path: str, options: ImportOptions | None, *, follow: bool, is_dry_run: bool
) -> ImportResult:
    """Publish what has changed in a Markdown file or a directory since its last import.

    Args:
        peer: The author of the insights.
        path: The file or directory.
        options: The scope and topics, or None for those that the path was last imported with.
        follow: Whether ticks import the path from now on, from the branch that is checked out now.
            False does not end that.
        is_dry_run: Whether to count the changes without making them.

    Raises:
        NotFoundError: The path does not exist and was never imported.
        UsageError: It is a link, or not Markdown.
        HumanNeededError: The caller is an agent, or the peer may not publish.
    """
    require_user(peer.caller, "import files")
    store = peer.home.imports
    root = files.resolve_import_path(path)
    known = {entry.path: entry for entry in store.list_paths()}
    if root not in known and not os.path.exists(root):
        raise NotFoundError(f"{path} does not exist; name a Markdown file or a directory")
    options_by_path = {entry.path: entry.options for entry in known.values()}
    options = options or select_options(root, options_by_path)
    listing = files.list_markdown_files(root)
    entry = known.get(root, ImportedPath(root, options, is_followed=False, fingerprint=""))
    overlapping = list_overlapping(root, list(known.values()))
    preferred = {} if follow else collect_branches(overlapping)
    if follow:
        branches = dict.fromkeys(list_repositories(root, listing), "")
    else:
        branches = {**dict.fromkeys(preferred, ""), **(entry.branches if entry.is_followed else {})}
    entry = entry._replace(
        options=options,
        is_followed=follow or entry.is_followed,
        fingerprint=listing.fingerprint,
        branches=branches,
    )
    run = PathImport(peer, root)
    entry = run.read_files(entry, listing, preferred)
    if is_dry_run:
        return replace(run.publish_changes(is_dry_run=True), following=entry.is_followed)
    _check_may_publish(peer)
    with peer.home.transaction():
        result = run.publish_changes()
        chosen = collect_branches([entry])
        for other in overlapping if follow else ():
            moved = {top: name and chosen.get(top, name) for top, name in other.branches.items()}
            store.put_path(other._replace(branches=moved))
        record_import(peer, entry, is_complete=not result.interrupted)
        report_problems(peer, root, None)  # The user sees them in the result.
    flush_feed(peer)
    return replace(result, following=entry.is_followed)


def list_imports(peer: LocalPeer) -> list[ImportSummary]:
    """Return the imported paths, in alphabetical order."""
    parts = peer.home.imports.list_parts()
    return [
        ImportSummary(
            entry.path,
            entry.is_followed,
            len(
                {
                    part.insight_id
                    for part in parts
                    if files.is_within(part.file, entry.path) or part.file in entry.references
                }
            ),
            entry.options.squad,
        )
        for entry in peer.home.imports.list_paths()
    ]


def unfollow_path(peer: LocalPeer, path: str, *, retract: bool) -> ImportResult:
    """Stop importing a path in ticks.

    Args:
        peer: The local peer.
        path: An imported file or directory, which need not exist any more.
        retract: Whether to retract its insights and forget its options as well.

    Raises:
        NotFoundError: The path has not been imported.
        UsageError: It lies in another directory that is followed.
        HumanNeededError: The caller is an agent, or the peer may not publish the retractions.
    """
    require_user(peer.caller, "import files")
    store = peer.home.imports
    known = {entry.path: entry for entry in store.list_paths()}
    entry = known.get(os.path.abspath(path)) or known.get(os.path.realpath(path))
    if entry is None:
        raise NotFoundError(
            f"{path} has not been imported by that name; `peer knowledge imports` lists the paths"
        )
    outer_paths = [
        other.path
        for other in known.values()
        if other.is_followed and other != entry and files.is_within(entry.path, other.path)
    ]
    if outer_paths:
        raise UsageError(
            f"{path} is part of the followed directory {outer_paths[0]}; unfollow that one first"
        )
    with peer.home.transaction():
        store.put_path(entry._replace(is_followed=False))
        report_problems(peer, entry.path, None)
    result = ImportResult(path=entry.path)
    if retract:
        _check_may_publish(peer)
        with peer.home.transaction():
            result = PathImport(peer, entry.path).publish_changes()
            if not result.interrupted:
                store.delete_path(entry.path)
        flush_feed(peer)
    return result


def _check_may_publish(peer: LocalPeer) -> None:
    key_state.require_not_paused(peer)
    read_local_documents(peer)  # A halt that was signed on this machine applies at once.
    check_may_send(peer)
