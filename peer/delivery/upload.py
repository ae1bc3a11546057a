"""Offering my attachments: placed before the page that names them, kept while it is open.

Rules: what counts is what a listing shows. A file that is missing, has another size or was found
damaged by a reader is written again from the home; one that no open page names goes. What another
life of this home may have put there stays for a while: its messages may still be on their way.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from peer.core.context import Context
from soma_protocol import limits
from soma_protocol.errors import HomeError, ShareError, ShareUnavailableError
from soma_registry import blobs

if TYPE_CHECKING:
    from peer.core.tick_report import TickReport
    from peer.storage.attachments import OfferedFile

MAX_STRAY_FILES = 256
MAX_REUPLOAD_BYTES = 256 << 20  # written again in one tick; whoever deletes may do so at every one
STRAY_RETENTION_DAYS = 30
LOST_FILE_GRACE_DAYS = 2  # until what this home has lost is given up; a disk may come back


def upload_attachments(peer: Context, page_ids: Collection[int]) -> None:
    """Place the files of these pages (rows of `own_page`), if they are not there.

    ShareError where that cannot be done: then the pages must not be placed either.
    """
    needed = [one for one in _list_required_files(peer) if one.page_id in page_ids]
    if not needed:
        return
    there = blobs.get_blob_sizes(peer.share, peer.name, {one.sha256 for one in needed})
    _upload_missing(peer, needed, there, None)
    if not peer.home.state.get_int("blobs"):
        with peer.home.transaction(durable=False):
            peer.home.state.put("blobs", 1)


def reconcile_attachments(peer: Context, report: TickReport) -> None:
    """Compare the own folder with what open pages name; no look where there never was a file."""
    home = peer.home
    done = home.attachments.list_finished()
    needed = _list_required_files(peer)
    if done:
        with home.transaction(durable=False):
            home.attachments.mark_finished(done)
    if not needed and not home.state.get_int("blobs"):
        return
    there = blobs.scan_own_blobs(peer.share, peer.name)
    gone, problems = _upload_missing(peer, needed, there, MAX_REUPLOAD_BYTES)
    report.problems += problems
    _track_lost_files(peer, gone)
    left = _remove_unneeded(peer, there, {one.sha256 for one in needed}, report)
    flag = int(bool(needed) or left)
    if flag != home.state.get_int("blobs"):
        with home.transaction(durable=False):
            home.state.put("blobs", flag)


def _list_required_files(peer: Context) -> list[OfferedFile]:
    return peer.home.attachments.list_offered(limits.stream_pages_unreceipted_max)


def _upload_missing(
    peer: Context,
    needed: list[OfferedFile],
    remote_sizes: dict[str, int | None],
    max_bytes: int | None,
) -> tuple[set[str], list[str]]:
    """Write what is not there as it should be; returns what this home has lost itself, and why not.

    No more than `room` bytes are written, where that is given; some always are.
    """
    gone = set[str]()
    problems = list[str]()
    anew = [one for one in needed if one.needs_reupload]
    suspect = {one.sha256 for one in anew}
    written = set[str]()
    left = max_bytes
    for sha256, size in sorted({(one.sha256, one.size) for one in needed}):
        if remote_sizes.get(sha256) == size and sha256 not in suspect:
            continue
        if peer.blobs.get_size(sha256) != size:
            gone.add(sha256)
            problems.append(
                f"an attachment is gone from this home ({sha256[:8]}); send its message anew"
            )
            continue
        if not peer.should_continue() or (left is not None and left <= 0):
            continue
        try:
            _upload_file(peer, sha256)
        except HomeError as error:
            problems.append(str(error))
            continue
        if sha256 in suspect:
            written.add(sha256)
        if left is not None:
            left -= size
    if written:
        with peer.home.transaction(durable=False):
            peer.home.attachments.mark_reuploaded(sorted(written))
            pages = sorted({one.page_id for one in anew if one.sha256 in written})
            peer.home.sent.mark_written(pages, peer.clock.wall_ms())
    return gone, problems


def _track_lost_files(peer: Context, lost: set[str]) -> None:
    """Whatever names a file that nobody has any more ends after some days, and is told.

    It would hold back all that was written after it.
    """
    state = peer.home.state
    day = peer.home.state.age_days
    known = set(state.list_suffixes("gone:"))
    if not lost and not known:
        return
    with peer.home.transaction():
        for sha256 in known - lost:
            state.delete(f"gone:{sha256}")
        state.put_all({f"gone:{sha256}": day for sha256 in lost - known})
        for sha256 in sorted(lost & known):
            if day - state.get_int(f"gone:{sha256}") >= LOST_FILE_GRACE_DAYS:
                peer.home.expiry.expire_with_attachment(sha256, peer.age_ms)


def _upload_file(peer: Context, sha256: str) -> None:
    blobs.publish_blob(peer.share, peer.name, sha256, lambda: peer.blobs.read_chunks(sha256))


def _remove_unneeded(
    peer: Context, remote_sizes: dict[str, int | None], needed: set[str], report: TickReport
) -> bool:
    """Remove what nobody waits for; whether something stays that has to be looked at again."""
    state = peer.home.state
    day = peer.home.state.age_days
    rest = sorted(remote_sizes.keys() - needed)
    mine = peer.home.attachments.filter_local(rest)
    strays = set(state.list_suffixes("stray:"))
    kept = set[str]()
    stays = False
    for sha256 in rest:
        size = remote_sizes[sha256]
        since = state.get_int(f"stray:{sha256}") or day + 1
        strange = sha256 not in mine and size is not None and size <= limits.blob_bytes_max
        if strange and len(kept) < MAX_STRAY_FILES and day + 1 - since < STRAY_RETENTION_DAYS:
            kept.add(sha256)
            continue
        try:
            blobs.remove_blob(peer.share, peer.name, sha256)
        except ShareUnavailableError:
            raise
        except ShareError as error:  # and the others go all the same
            report.problems.append(
                f"{blobs.blob_path(peer.name, sha256)} cannot be removed: {error}"
            )
            stays = True
    if kept != strays:
        with peer.home.transaction(durable=False):
            for sha256 in strays - kept:
                state.delete(f"stray:{sha256}")
            state.put_all({f"stray:{sha256}": day + 1 for sha256 in kept - strays})
    return bool(kept) or stays
