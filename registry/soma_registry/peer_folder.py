"""The folder of a peer: its card, heartbeat and receipts, and how its owner keeps it in order.

Only its owner writes there, so whatever else stands there is in the way. Anybody who can write to
the drive can put a folder where a file belongs, or a file where a folder belongs; the owner clears
it away instead of failing at every tick from then on. Names that are none of the protocol's are
cleared where they are too many: a few are nobody's business. What listings leave out (hidden names:
temporaries of a write under way; unsafe ones: those of a sync tool) goes only if an earlier tick of
its owner saw it, by its name, since no file time can be trusted. What goes too early is only
written again.

Peers are walked by the roster that stewards signed, never by the listing of `peers/`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from soma_protocol import limits
from soma_protocol.errors import (
    MissingError,
    OversizedError,
    ShareDeniedError,
    ShareError,
    ShareUnavailableError,
    SpecialFileError,
)
from soma_registry import layout
from soma_registry.interface import Share, is_listed


def write_own_file(share: Share, owner: str, path: str, data: bytes) -> None:
    """Create or replace a file below the folder of `owner`, making way for it."""
    _write_with_repair(share, owner, path, lambda: share.write(path, data))


def write_own_file_chunks(
    share: Share, owner: str, path: str, read_chunks: Callable[[], Iterable[bytes]]
) -> None:
    """The same for a large file; `read` gives its parts, from the first one at each call."""
    _write_with_repair(share, owner, path, lambda: share.write_chunks(path, read_chunks()))


def _write_with_repair(share: Share, owner: str, path: str, write: Callable[[], None]) -> None:
    try:
        write()
    except (MissingError, SpecialFileError):
        _check_mounted(share)
        ensure_own_folder(share, owner, path.rpartition("/")[0])
        _remove_if_folder(share, path)
        write()


def ensure_own_folder(share: Share, owner: str, path: str, *, shared: bool = False) -> None:
    """Make sure that a folder below the folder of `owner` exists, making way for it."""
    try:
        share.make_folder(path, shared=shared)
    except SpecialFileError:
        # The topmost thing in the way is the only one that exists: nothing stands below a file.
        for part in _list_ancestors(owner, path):
            try:
                share.list_names(part, 1)
            except SpecialFileError:
                share.remove(part)
                break
            except MissingError:
                break
        share.make_folder(path, shared=shared)


def ensure_peer_folders(share: Share, owner: str) -> None:
    """All folders of a peer; others may create files in the inbox and nowhere else."""
    _check_mounted(share)
    ensure_own_folder(share, owner, layout.feed_folder(owner))
    ensure_own_folder(share, owner, f"{layout.peer_folder(owner)}/outbox/mail")
    ensure_own_folder(share, owner, f"{layout.peer_folder(owner)}/receipts")
    ensure_own_folder(share, owner, layout.inbox_folder(owner), shared=True)


def has_required_folders(share: Share, owner: str) -> bool:
    """Whether the folders that are listed at every tick exist and are folders."""
    try:
        share.list_names(layout.inbox_folder(owner), 1)
        share.list_names(layout.feed_folder(owner), 1)
    except (MissingError, SpecialFileError):
        return False
    return True


def _check_mounted(share: Share) -> None:
    """An empty mount point, where a drive was a moment ago, must not be filled."""
    try:
        share.read(layout.MARKER, layout.MARKER_BYTES_MAX)
    except MissingError as error:
        raise ShareUnavailableError(
            "NETWORK.json is gone, so the drive may be away; mount it and try again"
        ) from error


def _remove_if_folder(share: Share, path: str) -> None:
    try:
        share.list_names(path, 1)
    except (MissingError, SpecialFileError):
        return  # nothing, or something that a rename replaces
    share.remove(path)


def _list_ancestors(owner: str, path: str) -> list[str]:
    """Every folder on the way from the owner's to `path`, topmost first."""
    top = layout.peer_folder(owner)
    parts = path.removeprefix(top).strip("/").split("/")
    return [top] + ["/".join([top, *parts[: count + 1]]) for count in range(len(parts))]


JUNK_THRESHOLD = 1_000
MAX_REMOVED_PER_CALL = 5_000  # in one call
_NAME_HASH_BYTES = 8


class CleanupResult(NamedTuple):
    """How many names went, and marks of those that may go once a later tick sees them."""

    removed_count: int
    pending_hashes: bytes


def remove_junk(
    share: Share, folder: str, is_protocol_file: Callable[[str], bool], pending_hashes: bytes
) -> CleanupResult:
    """Remove some of the names that are not ours; `seen` is what waited after an earlier tick."""
    before = {
        pending_hashes[at : at + _NAME_HASH_BYTES]
        for at in range(0, len(pending_hashes), _NAME_HASH_BYTES)
    }
    some = list[str]()
    waiting = list[bytes]()

    def rank(name: str) -> None:
        if is_protocol_file(name):
            return
        if is_listed(name) or _hash_name(name) in before:
            if len(some) < MAX_REMOVED_PER_CALL:
                some.append(name)
        elif len(waiting) < MAX_REMOVED_PER_CALL:
            waiting.append(_hash_name(name))

    share.list_names(folder, 1, rank)
    return CleanupResult(share.remove_many(folder, some), b"".join(waiting))


def _hash_name(name: str) -> bytes:
    from hashlib import blake2b  # with OpenSSL, which whoever only looks at mail need not load

    return blake2b(name.encode("utf-8", "surrogatepass"), digest_size=_NAME_HASH_BYTES).digest()


PROBE_FILE = "canary"


def fetch_card(share: Share, name: str) -> bytes:
    """The card of whoever wants to be called `name`; ShareError where there is none."""
    return share.read(layout.card_path(name), limits.document_bytes_max)


def write_card(share: Share, name: str, data: bytes) -> None:
    """Write the own card."""
    write_own_file(share, name, layout.card_path(name), data)


def fetch_heartbeats(
    share: Share, names: Sequence[str], known: Sequence[bytes | None]
) -> list[bytes | ShareError | None]:
    """The heartbeats of peers, in order; None where its digest is the known one."""
    return share.read_many(
        [layout.heartbeat_path(name) for name in names], limits.document_bytes_max, known
    )


def write_heartbeat(share: Share, name: str, data: bytes) -> None:
    """Replace the own heartbeat."""
    write_own_file(share, name, layout.heartbeat_path(name), data)


def probe_write(share: Share, name: str, probe: bytes) -> bool:
    """Write, read back and remove a probe: whether the shared folder does what it says.

    ShareError where it cannot be written at all.
    """
    path = f"{layout.peer_folder(name)}/{PROBE_FILE}"
    write_own_file(share, name, path, probe)
    read_back = share.read(path, len(probe))
    share.remove(path)
    return read_back == probe


def read_receipt(share: Share, recipient: str, cluster: str, author: str) -> bytes:
    """The receipt of a reader for an author; ShareError where there is none."""
    return share.read(layout.receipt_path(recipient, cluster, author), limits.document_bytes_max)


def try_read_receipt(share: Share, recipient: str, cluster: str, author: str) -> bytes | None:
    """The receipt of a reader for an author; None where none can be read as a file."""
    try:
        return read_receipt(share, recipient, cluster, author)
    except (MissingError, OversizedError, SpecialFileError, ShareDeniedError):
        return None


def write_receipt(share: Share, recipient: str, cluster: str, author: str, data: bytes) -> None:
    """Write the own receipt for an author."""
    write_own_file(share, recipient, layout.receipt_path(recipient, cluster, author), data)


def fetch_roster_chain(share: Share, bridge: str, cluster: str) -> bytes:
    """What a carrier shows of who belongs to another cluster; ShareError where that is nothing."""
    return share.read(layout.roster_chain_path(bridge, cluster), limits.steward_bytes_max)


def write_roster_chain(share: Share, name: str, cluster: str, data: bytes) -> None:
    """Show that, as a carrier, unless it stands there."""
    try:
        if fetch_roster_chain(share, name, cluster) == data:
            return
    except (MissingError, OversizedError, SpecialFileError):
        pass
    write_own_file(share, name, layout.roster_chain_path(name, cluster), data)
