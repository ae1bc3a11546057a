"""Fetching attachments: what messages wait for, a part at a time, into the home.

Rules: nothing is read whose size is not what the message says, and nothing is kept whose SHA-256
differs; such a file is named `damaged`, so that its author writes it anew. What is begun goes on at
the next tick where this one ended, and has its room. Every author has the same share of a tick's
bytes, and of the room that a person gives to attachments half of what the others leave: who floods,
floods itself. Where room is short, what no message names any more goes first.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import field

from peer.core.context import Context
from peer.core.tick_report import TickReport
from peer.delivery.verify_pages import PendingPage
from peer.storage.blobs import PARTIAL_SUFFIX, TEMP_SUFFIX, get_partial_name
from soma_protocol.errors import HomeError, MissingError, ShareError
from soma_protocol.records import record
from soma_registry import blobs

MAX_TICK_BYTES = 256 * 1024 * 1024
MAX_TICK_MS = 120_000
MAX_TICK_FILES = 1_000
CHUNK_BYTES = 4 * 1024 * 1024
GRACE_TICKS = 3  # a sync tool may bring a message before its files
_MIB = 1024 * 1024


@record(frozen=False)
class _AuthorBudget:
    """What one author may still have in this tick, and what lies in its folder.

    `room`: bytes that it may still bring into this home, beside what is `begun`.
    """

    remaining_bytes: int
    free_bytes: int
    remote_sizes: dict[str, int | None]
    started: set[str] = field(default_factory=set)
    remaining_files: int = MAX_TICK_FILES
    blocked_reason: str | None = None

    def reserve(self, name: str, size: int) -> bool:
        """Whether there is room for a file, which is its own from now on."""
        if name not in self.started:
            if size > self.free_bytes:
                return False
            self.free_bytes -= size
            self.started.add(name)
        return True


@record(frozen=False)
class DownloadResult:
    """`complete` messages can be journalled now; `stuck`: files that cannot be had, by author."""

    complete: list[PendingPage] = field(default_factory=list)
    blocked: dict[str, str] = field(default_factory=dict)


def download_attachments(
    peer: Context, pending: list[PendingPage], report: TickReport
) -> list[PendingPage]:
    """Fetch what messages wait for; returns the messages of which everything is here now."""
    found = DownloadResult()
    if pending:
        _download_by_author(peer, pending, report, found)
    report.fetching = len(pending) - len(found.complete)
    if peer.should_continue():  # else not all of them had their turn
        _update_blocked_notices(peer, found.blocked)
    return found.complete


def download_attachment(peer: Context, author: str, name: str, size: int) -> bool:
    """Fetch a file of `author` (a bare name) at once: whether it is what it is said to be.

    ShareError where it cannot be had.
    """
    there = blobs.get_blob_sizes(peer.share, author, {name})
    if there.get(name) != size:
        raise MissingError(
            f"{blobs.blob_path(author, name)} is not there as it should be; ask {author}"
        )
    return bool(_download_file(peer, author, name, size, _AuthorBudget(size, size, there)))


def _download_by_author(
    peer: Context, pending: list[PendingPage], report: TickReport, result: DownloadResult
) -> None:
    by_author: dict[str, list[PendingPage]] = {}
    for one in pending:
        by_author.setdefault(one.stream.author, []).append(one)
    began = peer.clock.monotonic_ms()
    authors = sorted(by_author)
    first = peer.home.state.get_int("tick") % len(authors)
    rooms = _DiskQuotas(peer, by_author)
    for author in authors[first:] + authors[:first]:
        messages = by_author[author]
        room = rooms.get_free_bytes(author)
        try:
            there = blobs.get_blob_sizes(
                peer.share, peer.short_name(author), _collect_file_sizes(messages).keys()
            )
        except ShareError as error:
            report.problems.append(f"attachments of {peer.short_name(author)}: {error}")
            continue
        turn = _AuthorBudget(MAX_TICK_BYTES // len(authors), room, there, rooms.started[author])
        for message in messages:
            if peer.clock.monotonic_ms() - began >= MAX_TICK_MS or not peer.should_continue():
                break
            left = turn.remaining_bytes
            why = _download_message_files(peer, message, turn)
            if turn.blocked_reason is None:
                report.fetched += left - turn.remaining_bytes
            if why is None:
                result.complete.append(message)
            else:
                report.problems.append(f"{message.page_file.path} waits for its attachments: {why}")
        rooms.reserve(room - turn.free_bytes)
        if turn.blocked_reason is not None:
            result.blocked[author] = turn.blocked_reason


class _DiskQuotas:
    """How much of a home each author has, and may still have: half of what the others leave it.

    What is begun counts as whole, as its message says; what is whole as it is, whatever others say.
    """

    def __init__(self, peer: Context, messages: Mapping[str, Iterable[PendingPage]]) -> None:
        self._limit = peer.settings.messages.attachments_mb * _MIB
        self._files = {author: _collect_file_sizes(some) for author, some in messages.items()}
        self._partial_names = {
            author: {get_partial_name(name, peer.short_name(author)): name for name in files}
            for author, files in self._files.items()
        }
        here = peer.blobs.list_sizes()
        self._measure_usage(peer, here)
        if any(self._lacks_space(author) for author in messages):
            parts = [part for some in self._partial_names.values() for part in some]
            names = [name for files in self._files.values() for name in files]
            with peer.home.transaction(durable=False):
                delete_orphaned_blobs(peer, here, {*parts, *names})
            self._measure_usage(peer, peer.blobs.list_sizes())

    def _measure_usage(self, peer: Context, local_sizes: Mapping[str, int]) -> None:
        mine = peer.home.attachments.filter_local(local_sizes)
        theirs = {name: size for name, size in local_sizes.items() if name not in mine}
        received = peer.home.attachments.sum_received_bytes()
        self.started: dict[str, set[str]] = {}
        self._used: dict[str, int] = {}
        self._total_bytes = sum(theirs.values())
        for author, parts in self._partial_names.items():
            files = self._files[author]
            begun = {name for part, name in parts.items() if part in local_sizes}
            to_come = sum(files[name] for name in begun)
            self._total_bytes += to_come - sum(local_sizes.get(part, 0) for part in parts)
            whole = sum(theirs.get(name, 0) for name in files)
            self.started[author] = begun
            self._used[author] = received.get(author, 0) + whole + to_come

    def _lacks_space(self, author: str) -> bool:
        files = self._files[author]
        begun = self.started[author]
        return sum(size for name, size in files.items() if name not in begun) > self.get_free_bytes(
            author
        )

    def get_free_bytes(self, author: str) -> int:
        """What an author may still bring."""
        mine = self._used[author]
        return (self._limit - max(self._total_bytes - mine, 0)) // 2 - mine

    def reserve(self, size: int) -> None:
        """So many bytes are promised to somebody."""
        self._total_bytes += size


def _collect_file_sizes(messages: Iterable[PendingPage]) -> dict[str, int]:
    return {name: size for message in messages for name, size in message.files}


def delete_orphaned_blobs(
    peer: Context, local_names: Iterable[str], expected: Container[str] = (), min_age_days: int = 0
) -> None:
    """Of the files `here`, let go of what no message names, of those `awaited` neither.

    They were noted so many days ago (`orphan:`), at an earlier look at least: a command that sends
    one has it here first. It looks for it in its own transaction, so that a file cannot go in
    between. Inside a transaction.
    """
    state = peer.home.state
    day = state.age_days
    known = set(state.list_suffixes("orphan:"))
    orphans = {name for name in local_names if name not in expected}
    orphans -= peer.home.attachments.list_needed() if orphans else set()
    for name in known - orphans:
        state.delete(f"orphan:{name}")
    state.put_all({f"orphan:{name}": day for name in orphans - known})
    for name in sorted(orphans):
        if min_age_days == 0 and name.endswith(TEMP_SUFFIX):
            continue  # a command may just write it
        at_once = min_age_days == 0 and name.endswith(
            PARTIAL_SUFFIX
        )  # nobody sends what is not whole
        if at_once or (name in known and day - state.get_int(f"orphan:{name}") >= min_age_days):
            with suppress(HomeError):  # it stays, and is tried again
                peer.blobs.delete(name)


def _download_message_files(
    peer: Context, message: PendingPage, budget: _AuthorBudget
) -> str | None:
    """Fetch the files of one message, up to the first that cannot be had; why it waits on."""
    author = peer.short_name(message.stream.author)
    for name, size in message.files:
        here = peer.blobs.get_size(name)
        if here == size:
            continue
        found = budget.remote_sizes.get(name) if here is None else here
        if found is None or budget.remaining_files <= 0:
            budget.blocked_reason = budget.blocked_reason or "they are not in the shared folder"
            return f"{name[:8]} is not in the shared folder yet"
        if found != size:
            budget.blocked_reason = f"{name[:8]} has another size than the message says"
            return budget.blocked_reason
        if not budget.reserve(name, size):
            limit = peer.settings.messages.attachments_mb
            budget.blocked_reason = (
                f"this home has room for {limit} MiB of attachments, and an author has"
                " half of what the others leave"
            )
            return budget.blocked_reason
        budget.remaining_files -= 1
        try:
            whole = _download_file(peer, author, name, size, budget)
        except ShareError as error:
            return str(error)
        except HomeError as error:
            budget.blocked_reason = str(error)
            return budget.blocked_reason
        if whole is None:
            return f"{name[:8]} goes on at the next tick"
        if not whole:
            _report_damaged_files(peer, message)
            budget.blocked_reason = (
                f"{name[:8]} is damaged in the shared folder; its author is told"
            )
            return budget.blocked_reason
    return None


def _download_file(
    peer: Context, author: str, name: str, size: int, budget: _AuthorBudget
) -> bool | None:
    """Go on with one file: whether it is sound; None: there is more to come."""
    part = peer.blobs.open_partial(name, author)
    try:
        if part.size <= size:
            for data in _read_chunks(peer, author, name, range(part.size, size), budget):
                part.append(data)
        if part.size < size:
            return (
                None if budget.remaining_bytes <= 0 or not peer.should_continue() else part.finish()
            )
        return part.finish()
    finally:
        part.close()


def _read_chunks(
    peer: Context, author: str, name: str, byte_range: range, budget: _AuthorBudget
) -> Iterator[bytes]:
    at = byte_range.start
    while at < byte_range.stop and budget.remaining_bytes > 0 and peer.should_continue():
        count = min(CHUNK_BYTES, byte_range.stop - at)
        data = peer.share.read_range(blobs.blob_path(author, name), at, count)
        if not data:
            return  # replaced meanwhile: what is here is judged by its hash
        at += len(data)
        budget.remaining_bytes -= len(data)
        peer.progress(at // _MIB, byte_range.stop // _MIB, "MiB of an attachment read")
        yield data


def _report_damaged_files(peer: Context, message: PendingPage) -> None:
    """My receipt tells the author that files of this page are not what the page says."""
    name = message.page_file.name
    journal = peer.home.received
    author = message.stream.author
    with peer.home.transaction():
        journal.ensure_stream(message.stream, epoch_ended=message.epoch_ended)
        journal.set_damaged(author, name.epoch8, message.stream.audience, name.seq, True)
        journal.schedule_receipt(author)  # also again: the author writes anew only what it hears of


def _update_blocked_notices(peer: Context, blocked: dict[str, str]) -> None:
    """Who waits for long is told to a person, until it comes."""
    state = peer.home.state
    now = peer.clock.wall_ms()
    known = state.list_suffixes("stuck:")
    if not blocked and not known:
        return
    tick = state.get_int("tick")
    with peer.home.transaction(durable=False):
        for author in known:
            if author not in blocked:
                state.delete(f"stuck:{author}")
                peer.home.notices.resolve(f"stuck:{author}", now)
        for author, why in sorted(blocked.items()):
            since = state.get_int(f"stuck:{author}") or tick
            state.put(f"stuck:{author}", since)
            if tick - since >= GRACE_TICKS:
                text = f"a message of {author} waits for its attachments: {why}"
                peer.home.notices.open(
                    f"stuck:{author}", "warn", text, _describe_fix(peer, author), now
                )


def _describe_fix(peer: Context, author: str) -> str:
    return (
        f"ask {peer.short_name(author)} whether the files are still there; where this home lacks room,"
        " raise messages.attachments_mb (`peer config set`)"
    )
