"""Download the attachments of incoming messages into the home, in resumable chunks.

A file is not read if its size differs from the message, and not kept if its SHA-256 differs. In
that case the receipt lists the page as damaged, so that the author uploads the file again. A
partial download resumes on the next tick and keeps its reserved space.

Every author gets an equal part of a tick's byte budget, and at most half of the attachment storage
that other authors leave free. An author that floods therefore delays only itself. When space is
short, files that no message references are deleted first.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import field

from peer.bus.delivery.store_pages import PendingPage
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.mail.blobs import PARTIAL_SUFFIX, TEMP_SUFFIX, get_partial_name
from peer.home.tick_report import TickReport
from soma_protocol.errors import HomeError, MissingError, ShareError
from soma_protocol.records import record
from soma_registry import blobs

MAX_TICK_BYTES = 256 * 1024 * 1024
MAX_TICK_MS = 120_000
MAX_TICK_FILES = 1_000
CHUNK_BYTES = 4 * 1024 * 1024
GRACE_TICKS = 3  # A sync tool may deliver a message before its files.
_MIB = 1024 * 1024


@record(frozen=False)
class _AuthorBudget:
    """The download allowance of one author in the current tick.

    Attributes:
        remaining_bytes: The bytes that may still be read in this tick.
        free_bytes: The disk space still available to the author, beyond that reserved for
            `started`.
        remote_sizes: The sizes of the files in the author's folder, by hash.
        started: The hashes of the files for which space is reserved.
        remaining_files: The number of files that may still be opened in this tick.
        blocked_reason: The reason why the author's downloads cannot finish, if any.
    """

    remaining_bytes: int
    free_bytes: int
    remote_sizes: dict[str, int | None]
    started: set[str] = field(default_factory=set)
    remaining_files: int = MAX_TICK_FILES
    blocked_reason: str | None = None

    def reserve(self, name: str, size: int) -> bool:
        """Reserve disk space for a file, and return whether there was enough."""
        if name not in self.started:
            if size > self.free_bytes:
                return False
            self.free_bytes -= size
            self.started.add(name)
        return True


@record(frozen=False)
class DownloadResult:
    """The outcome of one tick's attachment downloads.

    Attributes:
        complete: The pages whose attachments are all present, so that they can be stored.
        blocked: The reason why an author's files cannot be downloaded, by address.
    """

    complete: list[PendingPage] = field(default_factory=list)
    blocked: dict[str, str] = field(default_factory=dict)


def download_attachments(
    peer: LocalPeer, pending: list[PendingPage], report: TickReport
) -> list[PendingPage]:
    """Download the attachments of pending pages, within the limits of one tick.

    Args:
        peer: The local peer.
        pending: The pages that are waiting for attachments.
        report: Receives the download counters and any problems.

    Returns:
        The pages whose attachments are now all present.
    """
    result = DownloadResult()
    if pending:
        _download_by_author(peer, pending, report, result)
    report.fetching = len(pending) - len(result.complete)
    if peer.should_continue():  # After an interruption, some authors have not been checked.
        _update_blocked_problems(peer, result.blocked)
    return result.complete


def download_attachment(peer: LocalPeer, author: str, name: str, size: int) -> bool:
    """Download one attachment immediately, and return whether its hash matches.

    Args:
        peer: The local peer.
        author: The short name of the peer that published the file.
        name: The file's SHA-256, in hex.
        size: The expected size in bytes.

    Raises:
        ShareError: The file is missing, has another size or cannot be read.
    """
    remote_sizes = blobs.get_blob_sizes(peer.share, author, {name})
    if remote_sizes.get(name) != size:
        raise MissingError(
            f"{blobs.blob_path(author, name)} is missing or has the wrong size; ask {author} to "
            "send it again"
        )
    return bool(_download_file(peer, author, name, size, _AuthorBudget(size, size, remote_sizes)))


def _download_by_author(
    peer: LocalPeer, pending: list[PendingPage], report: TickReport, result: DownloadResult
) -> None:
    """Give each author a turn at downloading, starting with a different one on each tick."""
    by_author: dict[str, list[PendingPage]] = {}
    for page in pending:
        by_author.setdefault(page.stream.author, []).append(page)
    started_ms = peer.clock.monotonic_ms()
    authors = sorted(by_author)
    first = peer.home.state.get(state_keys.TICK) % len(authors)
    quotas = _DiskQuotas(peer, by_author)
    for author in authors[first:] + authors[:first]:
        messages = by_author[author]
        free_bytes = quotas.get_free_bytes(author)
        try:
            remote_sizes = blobs.get_blob_sizes(
                peer.share, peer.short_name(author), _collect_file_sizes(messages).keys()
            )
        except ShareError as error:
            report.problems.append(
                f"cannot list the attachments of {peer.short_name(author)}: {error}"
            )
            continue
        budget = _AuthorBudget(
            MAX_TICK_BYTES // len(authors), free_bytes, remote_sizes, quotas.started[author]
        )
        for message in messages:
            if peer.clock.monotonic_ms() - started_ms >= MAX_TICK_MS or not peer.should_continue():
                break
            bytes_before = budget.remaining_bytes
            reason = _download_message_files(peer, message, budget)
            if budget.blocked_reason is None:
                report.fetched_bytes += bytes_before - budget.remaining_bytes
            if reason is None:
                result.complete.append(message)
            else:
                report.problems.append(
                    f"{message.page_file.path} is waiting for its attachments: {reason}"
                )
        quotas.reserve(free_bytes - budget.free_bytes)
        if budget.blocked_reason is not None:
            result.blocked[author] = budget.blocked_reason


class _DiskQuotas:
    """The attachment storage of each author, limited to half of what the others leave free.

    A partial file counts with the size that its message states. A complete file counts with its
    actual size, whatever a message states.
    """

    def __init__(self, peer: LocalPeer, messages: Mapping[str, Iterable[PendingPage]]) -> None:
        self._limit = peer.settings.messages.attachments_mb * _MIB
        self._files = {author: _collect_file_sizes(group) for author, group in messages.items()}
        self._partial_names = {
            author: {get_partial_name(name, peer.short_name(author)): name for name in files}
            for author, files in self._files.items()
        }
        local_sizes = peer.blobs.list_sizes()
        self._measure_usage(peer, local_sizes)
        if any(self._lacks_space(author) for author in messages):
            partial_names = [
                partial_name for group in self._partial_names.values() for partial_name in group
            ]
            names = [name for files in self._files.values() for name in files]
            with peer.home.transaction(durable=False):
                delete_orphaned_blobs(peer, local_sizes, {*partial_names, *names})
            self._measure_usage(peer, peer.blobs.list_sizes())

    def _measure_usage(self, peer: LocalPeer, local_sizes: Mapping[str, int]) -> None:
        sent_names = peer.home.attachments.filter_local(local_sizes)
        received_sizes = {
            name: size for name, size in local_sizes.items() if name not in sent_names
        }
        received = peer.home.attachments.sum_received_bytes()
        self.started: dict[str, set[str]] = {}
        self._used: dict[str, int] = {}
        self._total_bytes = sum(received_sizes.values())
        for author, partial_names in self._partial_names.items():
            files = self._files[author]
            started = {
                name for partial_name, name in partial_names.items() if partial_name in local_sizes
            }
            reserved_bytes = sum(files[name] for name in started)
            self._total_bytes += reserved_bytes - sum(
                local_sizes.get(partial_name, 0) for partial_name in partial_names
            )
            complete_bytes = sum(received_sizes.get(name, 0) for name in files)
            self.started[author] = started
            self._used[author] = received.get(author, 0) + complete_bytes + reserved_bytes

    def _lacks_space(self, author: str) -> bool:
        files = self._files[author]
        started = self.started[author]
        needed_bytes = sum(size for name, size in files.items() if name not in started)
        return needed_bytes > self.get_free_bytes(author)

    def get_free_bytes(self, author: str) -> int:
        """Return how many more bytes of attachments an author may store here."""
        used = self._used[author]
        return (self._limit - max(self._total_bytes - used, 0)) // 2 - used

    def reserve(self, size: int) -> None:
        """Add newly reserved bytes to the total usage."""
        self._total_bytes += size


def _collect_file_sizes(messages: Iterable[PendingPage]) -> dict[str, int]:
    return {name: size for message in messages for name, size in message.files}


def delete_orphaned_blobs(
    peer: LocalPeer,
    local_names: Iterable[str],
    expected: Container[str] = (),
    min_age_days: int = 0,
) -> None:
    """Delete attachment files that no stored message references.

    A file is first marked under `orphan:` and deleted by a later call, because a sending command
    stores the file before its message. That command checks for the file in its own transaction, so
    the file cannot disappear in between. Must be called inside a transaction.

    Args:
        peer: The local peer.
        local_names: The names of the files in the home.
        expected: The files to keep because pending pages need them.
        min_age_days: How long a file must have been marked before it is deleted.
    """
    state = peer.home.state
    day = state.age_days
    marked = set(state.list_suffixes(state_keys.ORPHAN_BLOB_DAY))
    orphans = {name for name in local_names if name not in expected}
    orphans -= peer.home.attachments.list_needed() if orphans else set()
    for name in marked - orphans:
        state.delete(state_keys.ORPHAN_BLOB_DAY[name])
    state.put_all({state_keys.ORPHAN_BLOB_DAY[name]: day for name in orphans - marked})
    for name in sorted(orphans):
        if min_age_days == 0 and name.endswith(TEMP_SUFFIX):
            continue  # A command may be writing it right now.
        # A partial download cannot belong to a message that is being sent.
        is_disposable = min_age_days == 0 and name.endswith(PARTIAL_SUFFIX)
        if is_disposable or (
            name in marked and day - state.get(state_keys.ORPHAN_BLOB_DAY[name]) >= min_age_days
        ):
            with suppress(HomeError):  # The next call tries again.
                peer.blobs.delete(name)


def _download_message_files(
    peer: LocalPeer, message: PendingPage, budget: _AuthorBudget
) -> str | None:
    """Download a page's files until one fails, and return the reason, or None on success."""
    author = peer.short_name(message.stream.author)
    for name, size in message.files:
        local_size = peer.blobs.get_size(name)
        if local_size == size:
            continue
        actual_size = budget.remote_sizes.get(name) if local_size is None else local_size
        if actual_size is None or budget.remaining_files <= 0:
            budget.blocked_reason = (
                budget.blocked_reason or "the attached files are not in the shared folder"
            )
            return f"attachment {name[:8]} is not in the shared folder yet"
        if actual_size != size:
            budget.blocked_reason = (
                f"the size of attachment {name[:8]} differs from the size in the message"
            )
            return budget.blocked_reason
        if not budget.reserve(name, size):
            limit_mib = peer.settings.messages.attachments_mb
            budget.blocked_reason = (
                f"not enough space: attachments are limited to {limit_mib} MiB, and one author may "
                "use half of what the others leave free"
            )
            return budget.blocked_reason
        budget.remaining_files -= 1
        try:
            is_intact = _download_file(peer, author, name, size, budget)
        except ShareError as error:
            return str(error)
        except HomeError as error:
            budget.blocked_reason = str(error)
            return budget.blocked_reason
        if is_intact is None:
            return f"the download of {name[:8]} continues on the next tick"
        if not is_intact:
            _report_damaged_files(peer, message)
            budget.blocked_reason = (
                f"{name[:8]} is damaged in the shared folder; the author will be asked to upload "
                "it again"
            )
            return budget.blocked_reason
    return None


def _download_file(
    peer: LocalPeer, author: str, name: str, size: int, budget: _AuthorBudget
) -> bool | None:
    """Resume one download, and return whether the file is intact, or None if it is unfinished."""
    partial = peer.blobs.open_partial(name, author)
    try:
        if partial.size <= size:
            for data in _read_chunks(peer, author, name, range(partial.size, size), budget):
                partial.append(data)
        if partial.size < size and (budget.remaining_bytes <= 0 or not peer.should_continue()):
            return None
        return partial.finish()
    finally:
        partial.close()


def _read_chunks(
    peer: LocalPeer, author: str, name: str, byte_range: range, budget: _AuthorBudget
) -> Iterator[bytes]:
    """Yield a range of a remote file in chunks, while the budget lasts."""
    offset = byte_range.start
    while offset < byte_range.stop and budget.remaining_bytes > 0 and peer.should_continue():
        count = min(CHUNK_BYTES, byte_range.stop - offset)
        data = peer.share.read_range(blobs.blob_path(author, name), offset, count)
        if not data:
            return  # The file was replaced; the hash check decides about the bytes so far.
        offset += len(data)
        budget.remaining_bytes -= len(data)
        peer.progress(offset // _MIB, byte_range.stop // _MIB, "MiB of an attachment read")
        yield data


def _report_damaged_files(peer: LocalPeer, message: PendingPage) -> None:
    """List a page as damaged in the next receipt, so that its author uploads its files again."""
    name = message.page_file.name
    received = peer.home.received
    author = message.stream.author
    with peer.home.transaction():
        received.ensure_stream(message.stream, epoch_ended=message.epoch_ended)
        received.set_damaged(author, name.epoch8, message.stream.audience, name.seq, True)
        # The author uploads again only in response to a new receipt.
        received.schedule_receipt(author)


def _update_blocked_problems(peer: LocalPeer, blocked: dict[str, str]) -> None:
    """Warn the user about downloads that stay blocked, and resolve the warning when they resume."""
    state = peer.home.state
    now_ms = peer.clock.wall_ms()
    previously_blocked = state.list_suffixes(state_keys.DOWNLOAD_BLOCKED_TICK)
    if not blocked and not previously_blocked:
        return
    tick = state.get(state_keys.TICK)
    with peer.home.transaction(durable=False):
        for author in previously_blocked:
            if author not in blocked:
                state.delete(state_keys.DOWNLOAD_BLOCKED_TICK[author])
                peer.home.problems.resolve("blocked_download", now_ms, author)
        for author, reason in sorted(blocked.items()):
            since_tick = state.get(state_keys.DOWNLOAD_BLOCKED_TICK[author]) or tick
            state.put(state_keys.DOWNLOAD_BLOCKED_TICK[author], since_tick)
            if tick - since_tick >= GRACE_TICKS:
                text = f"a message from {author} is waiting for its attachments: {reason}"
                peer.home.problems.open(
                    "blocked_download", "warn", text, _describe_fix(peer, author), now_ms, author
                )


def _describe_fix(peer: LocalPeer, author: str) -> str:
    return (
        f"ask {peer.short_name(author)} whether the files still exist; if this home is out of "
        "space, raise messages.attachments_mb with `peer config set`"
    )
