"""Publish the attachments of outgoing pages, and keep them available until acknowledged.

A file is uploaded before the page that references it. Only a listing of the shared folder counts: a
file that is missing, has the wrong size or was reported damaged is uploaded again, and a file that
no open page references is removed. *Stray* files, which this home does not know, are kept for a
while, because a lost epoch's messages may still need them.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from soma_protocol import limits
from soma_protocol.errors import HomeError, ShareError, ShareUnavailableError
from soma_registry import blobs
from soma_registry.batch import get_batching

if TYPE_CHECKING:
    from peer.home.storage.mail.attachments import RequiredFile
    from peer.home.tick_report import TickReport

MAX_STRAY_FILES = 256
# The limit applies per tick, because an attacker can delete the files repeatedly.
MAX_REUPLOAD_BYTES = 256 << 20
STRAY_RETENTION_DAYS = 30
LOST_FILE_GRACE_DAYS = 2  # The wait before giving up on a lost file, since a disk may come back.


def upload_attachments(peer: LocalPeer, page_ids: Collection[int]) -> None:
    """Upload the attachments of some outgoing pages, unless they are already present.

    Args:
        peer: The local peer.
        page_ids: The row ids of the pages.

    Raises:
        ShareError: An upload failed, so the pages must not be written either.
    """
    needed = [file for file in _list_required_files(peer) if file.page_id in page_ids]
    if not needed:
        return
    remote_sizes = blobs.get_blob_sizes(peer.share, peer.name, {file.sha256 for file in needed})
    _upload_missing(peer, needed, remote_sizes, None)
    if not peer.home.state.get(state_keys.HAS_PUBLISHED_BLOBS):
        with peer.home.transaction(durable=False):
            peer.home.state.put(state_keys.HAS_PUBLISHED_BLOBS, 1)


def reconcile_attachments(peer: LocalPeer, report: TickReport, *, may_remove: bool = True) -> None:
    """Upload missing attachments. With `may_remove`, delete those that no open page needs.

    The shared folder is not accessed if the local peer has no attachments in it.
    """
    home = peer.home
    finished = home.attachments.list_finished()
    needed = _list_required_files(peer)
    if finished:
        with home.transaction(durable=False):
            home.attachments.mark_finished(finished)
    if not needed and not home.state.get(state_keys.HAS_PUBLISHED_BLOBS):
        return
    remote_sizes = blobs.scan_own_blobs(peer.share, peer.name)
    lost, problems = _upload_missing(peer, needed, remote_sizes, MAX_REUPLOAD_BYTES)
    report.problems += problems
    _track_lost_files(peer, lost)
    has_leftovers = not may_remove or _remove_unneeded(
        peer, remote_sizes, {file.sha256 for file in needed}, report
    )
    has_blobs = int(bool(needed) or has_leftovers)

    def record_outcome(is_durable: bool) -> None:
        with home.transaction(durable=False):
            home.state.put(state_keys.HAS_PUBLISHED_BLOBS, has_blobs if is_durable else 1)

    if has_blobs != home.state.get(state_keys.HAS_PUBLISHED_BLOBS):
        get_batching(peer.share).after_batch(record_outcome)


def _list_required_files(peer: LocalPeer) -> list[RequiredFile]:
    return peer.home.attachments.list_required(limits.stream_pages_unreceipted_max)


def _upload_missing(
    peer: LocalPeer,
    needed: list[RequiredFile],
    remote_sizes: dict[str, int | None],
    max_bytes: int | None,
) -> tuple[set[str], list[str]]:
    """Upload missing or damaged files, and return the hashes lost from the home and the problems.

    Uploading stops once `max_bytes` is reached, so at least one file is always written.
    """
    lost = set[str]()
    problems = list[str]()
    damaged = [file for file in needed if file.needs_reupload]
    damaged_hashes = {file.sha256 for file in damaged}
    reuploaded = set[str]()
    remaining_bytes = max_bytes
    for sha256, size in sorted({(file.sha256, file.size) for file in needed}):
        if remote_sizes.get(sha256) == size and sha256 not in damaged_hashes:
            continue
        if peer.blobs.get_size(sha256) != size:
            lost.add(sha256)
            problems.append(
                f"attachment {sha256[:8]} is missing from this home; send its message again"
            )
            continue
        if not peer.should_continue() or (remaining_bytes is not None and remaining_bytes <= 0):
            continue
        try:
            _upload_file(peer, sha256)
        except HomeError as error:
            problems.append(str(error))
            continue
        if sha256 in damaged_hashes:
            reuploaded.add(sha256)
        if remaining_bytes is not None:
            remaining_bytes -= size

    def record_outcome(is_durable: bool) -> None:
        if not (is_durable and reuploaded):
            return
        with peer.home.transaction(durable=False):
            peer.home.attachments.mark_reuploaded(sorted(reuploaded))
            page_ids = sorted({file.page_id for file in damaged if file.sha256 in reuploaded})
            peer.home.sent.mark_written(page_ids, peer.clock.wall_ms())

    get_batching(peer.share).after_batch(record_outcome)
    return lost, problems


def _track_lost_files(peer: LocalPeer, lost: set[str]) -> None:
    """Expire the messages whose attachment has been missing from the home for several days.

    Such a message would otherwise block all later messages to its recipient.
    """
    state = peer.home.state
    day = peer.home.state.age_days
    previously_lost = set(state.list_suffixes(state_keys.LOST_BLOB_DAY))
    if not lost and not previously_lost:
        return
    with peer.home.transaction():
        for sha256 in previously_lost - lost:
            state.delete(state_keys.LOST_BLOB_DAY[sha256])
        state.put_all({state_keys.LOST_BLOB_DAY[sha256]: day for sha256 in lost - previously_lost})
        for sha256 in sorted(lost & previously_lost):
            if day - state.get(state_keys.LOST_BLOB_DAY[sha256]) >= LOST_FILE_GRACE_DAYS:
                peer.home.expiry.expire_with_attachment(sha256, peer.age_ms)


def _upload_file(peer: LocalPeer, sha256: str) -> None:
    blobs.publish_blob(peer.share, peer.name, sha256, lambda: peer.blobs.read_chunks(sha256))


def _remove_unneeded(
    peer: LocalPeer, remote_sizes: dict[str, int | None], needed: set[str], report: TickReport
) -> bool:
    """Remove files that no recipient needs, and return whether any must be checked again."""
    state = peer.home.state
    day = peer.home.state.age_days
    unneeded = sorted(remote_sizes.keys() - needed)
    local = peer.home.attachments.filter_local(unneeded)
    strays = set(state.list_suffixes(state_keys.STRAY_BLOB_DAY))
    retained = set[str]()
    removal_failed = False
    for sha256 in unneeded:
        size = remote_sizes[sha256]
        since_day = state.get(state_keys.STRAY_BLOB_DAY[sha256]) or day + 1
        is_stray = sha256 not in local and size is not None and size <= limits.blob_bytes_max
        if (
            is_stray
            and len(retained) < MAX_STRAY_FILES
            and day + 1 - since_day < STRAY_RETENTION_DAYS
        ):
            retained.add(sha256)
            continue
        try:
            blobs.remove_blob(peer.share, peer.name, sha256)
        except ShareUnavailableError:
            raise
        except ShareError as error:  # One failure must not stop the other removals.
            report.problems.append(f"cannot remove {blobs.blob_path(peer.name, sha256)}: {error}")
            removal_failed = True
    if retained != strays:
        with peer.home.transaction(durable=False):
            for sha256 in strays - retained:
                state.delete(state_keys.STRAY_BLOB_DAY[sha256])
            state.put_all(
                {state_keys.STRAY_BLOB_DAY[sha256]: day + 1 for sha256 in retained - strays}
            )
    return bool(retained) or removal_failed
