"""Read and write a peer's card, heartbeat and receipts, and keep its folder usable.

Only the owner is meant to write to a peer's folder, but any user of the drive can put a folder in
the place of a file or the reverse. The owner removes such obstacles instead of failing at every
tick. It removes files with foreign names only when there are too many.

Hidden and unsafe names may belong to a write or sync in progress. File times cannot be trusted, so
these are removed only if an earlier tick saw the same name. A file that is removed too early is
simply written again.

Peers are enumerated from the signed roster, never by listing `peers/`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from soma_protocol import limits
from soma_protocol.errors import (
    INVALID_FILE_ERRORS,
    MissingError,
    ShareDeniedError,
    ShareError,
    ShareUnavailableError,
    SpecialFileError,
    UndecryptableError,
)
from soma_protocol.records import NamedTuple
from soma_registry import layout
from soma_registry.encrypted import EncryptedShare
from soma_registry.interface import Share, is_listed


def write_own_file(share: Share, owner: str, path: str, data: bytes) -> None:
    """Write a file in the local peer's folder, removing anything that blocks its path.

    Args:
        share: The shared folder.
        owner: The local peer's short name.
        path: The path relative to the root of the shared folder.
        data: The content.
    """
    _write_with_repair(share, owner, path, lambda: share.write(path, data))


def write_own_file_chunks(
    share: Share, owner: str, path: str, read_chunks: Callable[[], Iterable[bytes]]
) -> None:
    """Write a large file in the local peer's folder, removing anything that blocks its path.

    Args:
        share: The shared folder.
        owner: The local peer's short name.
        path: The path relative to the root of the shared folder.
        read_chunks: Returns the content in chunks, from the start on each call.
    """
    _write_with_repair(share, owner, path, lambda: share.write_chunks(path, read_chunks()))


def _write_with_repair(share: Share, owner: str, path: str, write: Callable[[], None]) -> None:
    try:
        write()
    except MissingError, SpecialFileError:
        _check_mounted(share)
        ensure_own_folder(share, owner, path.rpartition("/")[0])
        _remove_if_folder(share, path)
        write()


def ensure_own_folder(share: Share, owner: str, path: str, *, shared: bool = False) -> None:
    """Create a folder in the local peer's folder, removing any file that blocks its path.

    Args:
        share: The shared folder.
        owner: The local peer's short name.
        path: The path relative to the root of the shared folder.
        shared: Whether other users may create files in it.
    """
    try:
        share.make_folder(path, shared=shared)
    except SpecialFileError:
        # There is at most one obstacle, because nothing exists below a file.
        for ancestor in _list_ancestors(owner, path):
            try:
                share.list_names(ancestor, 1)
            except SpecialFileError:
                share.remove(ancestor)
                break
            except MissingError:
                break
        share.make_folder(path, shared=shared)


def ensure_peer_folders(share: Share, owner: str) -> None:
    """Create all of a peer's folders. Other users may create files only in the inbox."""
    _check_mounted(share)
    ensure_own_folder(share, owner, layout.feed_folder(owner))
    ensure_own_folder(share, owner, f"{layout.peer_folder(owner)}/outbox/mail")
    ensure_own_folder(share, owner, f"{layout.peer_folder(owner)}/receipts")
    ensure_own_folder(share, owner, layout.inbox_folder(owner), shared=True)


def has_required_folders(share: Share, owner: str) -> bool:
    """Return whether a peer's folders for incoming and published pages both exist."""
    try:
        share.list_names(layout.inbox_folder(owner), 1)
        share.list_names(layout.feed_folder(owner), 1)
    except MissingError, SpecialFileError:
        return False
    return True


def _check_mounted(share: Share) -> None:
    """Raise if `NETWORK.json` is missing, so that nothing is written to an empty mount point."""
    try:
        share.read(layout.MARKER, layout.MARKER_BYTES_MAX)
    except MissingError as error:
        raise ShareUnavailableError(
            "NETWORK.json is missing, so the drive may be unmounted",
            "mount the drive and try again",
        ) from error


def _remove_if_folder(share: Share, path: str) -> None:
    try:
        share.list_names(path, 1)
    except MissingError, SpecialFileError:
        return  # Either nothing is there, or a rename can replace it.
    share.remove(path)


def _list_ancestors(owner: str, path: str) -> list[str]:
    """Return each folder from the owner's folder down to `path`."""
    top = layout.peer_folder(owner)
    parts = path.removeprefix(top).strip("/").split("/")
    return [top] + ["/".join([top, *parts[: count + 1]]) for count in range(len(parts))]


JUNK_THRESHOLD = 1_000
MAX_REMOVED_PER_CALL = 5_000
_NAME_HASH_BYTES = 8


class CleanupResult(NamedTuple):
    """The result of removing junk files.

    Attributes:
        removed_count: The number of entries removed.
        pending_hashes: The concatenated name hashes of entries that the next call may remove.
    """

    removed_count: int
    pending_hashes: bytes


def remove_junk(
    share: Share, folder: str, is_protocol_file: Callable[[str], bool], pending_hashes: bytes
) -> CleanupResult:
    """Remove a bounded number of entries with foreign names from a folder.

    Args:
        share: The shared folder.
        folder: The folder to clean.
        is_protocol_file: Returns True for the names to keep.
        pending_hashes: The previous tick's `pending_hashes`. A hidden or unsafe name is removed
            only if it is listed there.
    """
    seen_earlier = {
        pending_hashes[offset : offset + _NAME_HASH_BYTES]
        for offset in range(0, len(pending_hashes), _NAME_HASH_BYTES)
    }
    removable = list[str]()
    pending = list[bytes]()

    def rank(name: str) -> None:
        if is_protocol_file(name):
            return
        if is_listed(name) or _hash_name(name) in seen_earlier:
            if len(removable) < MAX_REMOVED_PER_CALL:
                removable.append(name)
        elif len(pending) < MAX_REMOVED_PER_CALL:
            pending.append(_hash_name(name))

    share.list_names(folder, 1, rank)
    return CleanupResult(share.remove_many(folder, removable), b"".join(pending))


def _hash_name(name: str) -> bytes:
    from hashlib import blake2b  # Deferred: it loads OpenSSL, which `peer inbox` does not need.

    return blake2b(name.encode("utf-8", "surrogatepass"), digest_size=_NAME_HASH_BYTES).digest()


def fetch_card(share: Share, name: str) -> bytes:
    """Read the unverified join request (card) of the peer `name`, or raise ShareError."""
    return share.read(layout.card_path(name), limits.document_bytes_max)


def write_card(share: Share, name: str, data: bytes) -> None:
    """Write the local peer's signed join request (card) to the shared folder.

    Args:
        share: The shared folder.
        name: The local peer's short name.
        data: The signed card.
    """
    write_own_file(share, name, layout.card_path(name), data)


def fetch_heartbeats(
    share: Share, names: Sequence[str], known: Sequence[bytes | None]
) -> list[bytes | ShareError | None]:
    """Read peers' heartbeats, giving for each its bytes, None if unchanged, or a ShareError.

    Args:
        share: The shared folder.
        names: The peers' short names.
        known: For each peer, the digest of the heartbeat last seen, or None.
    """
    return share.read_many(
        [layout.heartbeat_path(name) for name in names], limits.document_bytes_max, known
    )


def write_heartbeat(share: Share, name: str, data: bytes) -> None:
    """Write or replace the local peer's heartbeat.

    Args:
        share: The shared folder.
        name: The local peer's short name.
        data: The signed heartbeat.
    """
    write_own_file(share, name, layout.heartbeat_path(name), data)


def probe_write(share: Share, name: str, probe: bytes) -> bool:
    """Write, read back and remove a test file, and return whether its content was intact.

    Args:
        share: The shared folder.
        name: The local peer's short name.
        probe: The content to write.

    Raises:
        ShareError: The shared folder cannot be written.
    """
    path = f"{layout.peer_folder(name)}/{layout.PROBE_FILE}"
    write_own_file(share, name, path, probe)
    read_back = share.read(path, len(probe))
    share.remove(path)
    return read_back == probe


def read_receipt(share: Share, recipient: str, cluster: str, author: str) -> bytes:
    """Read the receipt that a recipient wrote for an author, or raise ShareError.

    Args:
        share: The shared folder.
        recipient: The short name of the peer that wrote the receipt.
        cluster: The author's cluster.
        author: The author's short name.
    """
    return share.read(layout.receipt_path(recipient, cluster, author), limits.document_bytes_max)


def try_read_receipt(share: Share, recipient: str, cluster: str, author: str) -> bytes | None:
    """Read a recipient's receipt for an author, or return None if it is missing or unreadable.

    A file that does not decrypt is returned as empty, so that it counts as an invalid receipt.

    Args:
        share: The shared folder.
        recipient: The short name of the peer that wrote the receipt.
        cluster: The author's cluster.
        author: The author's short name.
    """
    try:
        return read_receipt(share, recipient, cluster, author)
    except UndecryptableError:
        return b""
    except (MissingError, ShareDeniedError, *INVALID_FILE_ERRORS):
        return None


def write_receipt(share: Share, recipient: str, cluster: str, author: str, data: bytes) -> None:
    """Write or replace the local peer's receipt for an author.

    Args:
        share: The shared folder.
        recipient: The local peer's short name.
        cluster: The author's cluster.
        author: The author's short name.
        data: The signed receipt.
    """
    write_own_file(share, recipient, layout.receipt_path(recipient, cluster, author), data)


def fetch_roster_chain(share: Share, bridge: str, cluster: str) -> bytes:
    """Read the proof of a remote cluster's members that `bridge` published, or raise ShareError.

    Args:
        share: The shared folder.
        bridge: The bridge's short name.
        cluster: The remote cluster.
    """
    return share.read(layout.roster_chain_path(bridge, cluster), limits.roster_chain_bytes_max)


def write_roster_chain(share: EncryptedShare, name: str, cluster: str, data: bytes) -> None:
    """Publish the proof of a remote cluster's members in the local peer's folder, if changed.

    Args:
        share: The shared folder.
        name: The local peer's short name.
        cluster: The remote cluster.
        data: The encoded chain.
    """
    path = layout.roster_chain_path(name, cluster)
    if not share.is_current(path, data):
        write_own_file(share, name, path, data)
