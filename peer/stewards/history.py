"""Move superseded rosters into packs, so that commands do not slow down as the history grows.

Every roster lists all members, so a history of single admissions grows quadratically. After
signing, a steward replaces old rosters with packs (`soma_protocol.governance.history_pack`), both
in the shared folder and in the steward's archive. Peers never read packs; `peer steward audit`
reads all.

Three invariants make this safe:

- A roster is pruned only if a later one has the same signers, or if it can never apply again.
  Whichever keys lose their authority, the roster that peers fall back to (AUTH-17) is still there.
- A file is removed only after its replacement is durable in both places, so an interrupted run
  leaves duplicates, which the next run removes.
- A steward extends only the packs in their own archive. Stewards therefore need no common lock,
  and nothing that an attacker puts into the shared folder's packs is copied to the archive.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, MutableMapping
from contextlib import suppress
from itertools import groupby
from typing import Final

from peer.stewards.catalog import DocumentCatalog, add_if_formerly_valid
from peer.stewards.document_cache import VerifiedDocuments
from peer.stewards.store import DocumentArchive
from soma_protocol import limits
from soma_protocol.errors import (
    HomeError,
    MissingError,
    OversizedError,
    RuleError,
    SpecialFileError,
)
from soma_protocol.governance.documents import CHARTER, DELEGATION, ROSTER, Roster
from soma_protocol.governance.effective import (
    DocumentSummary,
    is_authorized,
    is_void,
)
from soma_protocol.governance.history_pack import HistoryPack, decode_pack, encode_pack
from soma_protocol.governance.verify import StewardDocument
from soma_registry import layout, steward_documents
from soma_registry.batch import get_batching
from soma_registry.interface import Share

# Recent rosters stay as plain files while they fit both limits.
MAX_RECENT_ROSTERS: Final = 16
MAX_RECENT_BYTES: Final = 128 * 1024
# This keeps a steward who floods the folder with rosters from filling other stewards' disks.
MAX_ARCHIVED_PACK_BYTES = 256 * 1024 * 1024

_UNUSABLE_PACK: Final = (RuleError, MissingError, OversizedError, SpecialFileError)


def has_long_history(catalog: DocumentCatalog) -> bool:
    """Return whether there are enough roster files for compaction to be worth trying."""
    sizes = [file.size for file in set(catalog.files) if file.type == ROSTER]
    return len(sizes) >= MAX_RECENT_ROSTERS or 2 * sum(sizes) > MAX_RECENT_BYTES


def compact_rosters(
    catalog: DocumentCatalog, archive: DocumentArchive, share: Share, cluster: str
) -> None:
    """Pack the superseded rosters, then remove their files (HIST-2 and HIST-3). Idempotent.

    Args:
        catalog: The verified documents. Its superseded rosters may be unreadable afterwards.
        archive: The steward's archive.
        share: The shared folder.
        cluster: The cluster that uses the shared folder.

    Raises:
        ShareError: A pack cannot be published. Its rosters are left in place.
        HomeError: The archive cannot be written.
    """
    rosters = _collect_versions(catalog, share, ROSTER)
    superseded = sorted(_select_superseded(catalog, rosters), key=lambda roster: roster.number)
    if superseded:
        # The roster that supersedes another may have been deleted from the shared folder.
        pruned = {roster.hash for roster in superseded}
        remaining = (
            rosters[roster.hash]
            for roster in rosters.list_summaries()
            if roster.hash not in pruned
            and roster.scope == cluster
            and is_authorized(roster, catalog.trust)
        )
        steward_documents.publish_missing_documents(share, remaining)
    for start, group in groupby(superseded, lambda roster: layout.get_pack_start(roster.number)):
        paths = {_get_path(roster): roster.hash for roster in group}
        files = (rosters.read_file(digest) for digest in paths.values())
        stored = archive.open_packs(cluster)
        current, outdated = _extend_packs(stored, start, files)
        with get_batching(share).batch():
            for path in current:
                steward_documents.publish_pack(share, path, stored[path])
            share.remove_many(
                layout.CHARTER, [path.rpartition("/")[2] for path in (*outdated, *paths)]
            )
        for path in outdated:
            del stored[path]
        for path in paths:
            archive.discard(path)


def _get_path(roster: DocumentSummary) -> str:
    return layout.document_path(ROSTER, roster.number, roster.hash)


def _collect_versions(catalog: DocumentCatalog, share: Share, type_: str) -> VerifiedDocuments:
    """Return the catalog's documents of a type, and the published ones that were once valid."""
    documents = catalog.documents.select_type(type_)
    others = [file for file in catalog.files if file.type == type_ and file.hash not in documents]
    if others:
        trusts = catalog.list_former_trusts()
        paths = set(steward_documents.iter_document_paths(share))
        for file in others:
            # A part that awaits signatures could meet the lower threshold of an earlier root.
            if layout.document_path(type_, file.version, file.hash) in paths:
                add_if_formerly_valid(documents, file, trusts)
    return documents


def iter_former_versions(catalog: DocumentCatalog, share: Share) -> Iterator[StewardDocument]:
    """Yield the published versions that are no longer valid, without which an audit has gaps."""
    for type_ in (DELEGATION, CHARTER, ROSTER):
        documents = _collect_versions(catalog, share, type_)
        yield from (documents[digest] for digest in documents if digest not in catalog.documents)


def _select_superseded(
    catalog: DocumentCatalog, rosters: VerifiedDocuments
) -> Iterator[DocumentSummary]:
    """Yield the rosters that are neither recent nor needed by any peer."""
    summaries = sorted(
        rosters.list_summaries(), key=lambda roster: (roster.scope, -roster.number, roster.hash)
    )
    for scope, group in groupby(summaries, lambda roster: roster.scope):
        effective = catalog.get_effective(ROSTER, scope)
        if effective is None:
            continue
        history = list(group)
        # The previous version covers a drive that syncs a deletion before the new file.
        needed = {effective.number, effective.number - 1}
        needed |= _find_move_versions(
            roster for roster in history if roster.number <= effective.number
        )
        # Peers never fall back beyond a roster that the root keeps.
        kept = (roster.number for roster in history if roster.hash in catalog.trust.kept)
        kept_version = next(kept, 0)
        newest_by_signers: dict[tuple[frozenset[str], bool], int] = {}
        size = 0
        for count, roster in enumerate(history, 1):
            size += rosters.get_entry(roster.hash).file.size
            is_valid = is_authorized(roster, catalog.trust)
            is_fallback = (
                not is_void(roster, catalog.trust)
                and (is_valid or roster.number >= kept_version)
                and roster.number
                == newest_by_signers.setdefault((roster.keys, is_valid), roster.number)
            )
            if (
                not is_fallback
                and roster.hash not in catalog.trust.kept
                and (count > MAX_RECENT_ROSTERS or size > MAX_RECENT_BYTES)
                and roster.number not in needed
            ):
                yield roster


def _find_move_versions(history: Iterable[DocumentSummary]) -> set[int]:
    """Return the versions on both sides of the latest move, given the rosters newest first."""
    later: Roster | None = None
    for summary in history:
        roster = summary.load_body()
        assert isinstance(roster, Roster)
        if later is not None and roster.share != later.share:
            return {later.version, roster.version}
        if roster.share is None:
            break
        later = roster
    return set()


def _extend_packs(
    stored: MutableMapping[str, bytes], start: int, files: Iterable[bytes]
) -> tuple[list[str], list[str]]:
    """Add files to the archive's packs for one range of versions.

    Returns:
        The paths of the packs to publish, and of the older packs that they replace.
    """
    existing: dict[str, HistoryPack] = {}
    for path in stored:
        if layout.parse_pack_start(path) == start:
            with suppress(RuleError):  # A damaged pack's shared copy must not be replaced.
                existing[path] = decode_pack_at(stored[path], path)
    packs = [
        pack
        for pack in existing.values()
        if not any(other.extends(pack) for other in existing.values())
    ]
    for data in files:
        extended = [pack.add_file(data) for pack in packs]
        if any(new is old for new, old in zip(extended, packs, strict=True)):
            continue
        index = next((index for index, pack in enumerate(packs) if not pack.is_full), None)
        if index is None:
            _check_space(stored, len(packs))
            packs.append(HistoryPack().add_file(data))
        else:
            packs[index] = extended[index]
    encoded = {layout.pack_path(start, data): data for data in map(encode_pack, packs)}
    stored.update({path: data for path, data in encoded.items() if path not in existing})
    return list(encoded), [path for path in existing if path not in encoded]


def _check_space(stored: MutableMapping[str, bytes], open_packs: int) -> None:
    """Raise HomeError if the archive has no room for another pack."""
    size = sum(map(len, stored.values())) + open_packs * limits.pack_bytes_max
    if size >= MAX_ARCHIVED_PACK_BYTES:
        raise HomeError(
            "the steward's archive has no room for more roster history",
            "find out who signed so many rosters",
        )


def decode_pack_at(data: bytes, path: str) -> HistoryPack:
    """Decode a pack and check it against the hash in its path.

    Raises:
        RuleError: The pack is malformed or has been altered (HIST-1).
    """
    if path != layout.pack_path(layout.parse_pack_start(path) or 0, data):
        raise RuleError("HIST-1", "the pack does not match the hash in its name")
    return decode_pack(data)


def _iter_packs(
    archive: DocumentArchive, share: Share | None, cluster: str, version: int | None = None
) -> Iterator[tuple[str, bytes, HistoryPack]]:
    """Yield each well-formed pack once, with its path and bytes, the archive's first."""
    stored = archive.open_packs(cluster)
    start = None if version is None else layout.get_pack_start(version)
    seen = set[str]()
    for path in stored:
        if start in (None, layout.parse_pack_start(path)):
            with suppress(RuleError):
                data = stored[path]
                yield path, data, decode_pack_at(data, path)
                seen.add(path)
    if share is None:
        return
    for path in steward_documents.iter_pack_paths(share):
        if path not in seen and start in (None, layout.parse_pack_start(path)):
            with suppress(*_UNUSABLE_PACK):  # `peer steward audit` reports these.
                data = steward_documents.fetch_pack(share, path)
                yield path, data, decode_pack_at(data, path)


def iter_packed_rosters(
    archive: DocumentArchive, share: Share | None, cluster: str, version: int | None = None
) -> Iterator[bytes]:
    """Yield the unverified files in a cluster's packs, those of the steward's archive first.

    Args:
        archive: The steward's archive.
        share: The shared folder, or None to read only the archive.
        cluster: The cluster that uses the shared folder.
        version: If given, yield only the files that claim this version.
    """
    field = b"" if version is None else b'"version":%d}' % version
    for _, _, pack in _iter_packs(archive, share, cluster, version):
        for index in range(len(pack.files)):
            with suppress(RuleError):
                if field in (data := pack.extract_file(index)):
                    yield data


def copy_packs(
    archive: DocumentArchive, source: Share | None, cluster: str, destination: Share
) -> None:
    """Write a cluster's packs to a shared folder in which they are missing or altered.

    Args:
        archive: The steward's archive.
        source: Another shared folder whose packs to copy as well, if any.
        cluster: The cluster's name.
        destination: The folder to write to.
    """
    with get_batching(destination).batch():
        for path, data, _ in _iter_packs(archive, source, cluster):
            steward_documents.publish_pack(destination, path, data)
