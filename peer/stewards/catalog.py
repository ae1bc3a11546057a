"""What a steward knows: every document of home and share that verifies, and what waits there.

Rules: all is read, however much it is, one file after the other (`cache`), so that nobody's crowd
keeps others from signing; what says who may sign comes first, until nothing new follows from it.
Of what waits for more signatures each delegated steward has a quota (`quotas`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import field
from functools import partial
from typing import NamedTuple

from peer.governance.quotas import StewardQuota
from peer.stewards.document_cache import CachedFile, DocumentCache, VerifiedDocuments
from soma_protocol.errors import RuleError, ShareError, ShareUnavailableError
from soma_protocol.governance.documents import (
    DECISION,
    DELEGATION,
    ORDER,
    ROOT,
    Delegation,
    Root,
    scope_contains,
)
from soma_protocol.governance.effective import (
    TRUST_DOCUMENT_TYPES,
    EffectiveDocuments,
    compute_effective_documents,
)
from soma_protocol.governance.trust import (
    SignedDelegation,
    Trust,
    build_historical_trust,
    build_root_trust,
)
from soma_protocol.governance.verify import (
    StewardDocument,
    merge_partial_documents,
    verify_document,
    verify_next_root,
    verify_partial_document,
)
from soma_protocol.records import record
from soma_registry import steward_documents
from soma_registry.interface import Share


class _MergedParts(NamedTuple):
    """What is signed by some who may and is not known as it is, put together."""

    incomplete: list[StewardDocument]
    ready: list[StewardDocument]


@record
class DocumentCatalog:
    """What a steward knows: every document that verified, and what is in force of them.

    `files`: everything that can be read, documents and parts of them. `hearsay`: halts and pauses
    that only former rights bear out, and that this steward never saw while they did: maybe peers
    obey them, so that they can be lifted, but nobody may sign them again for that.
    """

    documents: VerifiedDocuments
    effective: EffectiveDocuments
    files: tuple[CachedFile, ...]
    cache: DocumentCache
    unconfirmed_halts: frozenset[str] = frozenset()
    _merged_by_trust: dict[Trust, _MergedParts] = field(
        init=False, default_factory=dict, compare=False
    )

    @property
    def trust(self) -> Trust:
        """Who may sign what now."""
        return self.effective.trust

    @property
    def incomplete(self) -> list[StewardDocument]:
        """Documents that too few have signed yet, each as far as it is signed."""
        return self.list_incomplete_under(self.trust)

    def list_incomplete_under(self, trust: Trust) -> list[StewardDocument]:
        """The same as `trust` would have it, which is not in force yet.

        Whoever can write the shared folder can name any key in a root: one that nobody of the root
        before it has signed is nobody's proposal.
        """
        return self._get_merged_parts(trust).incomplete

    @property
    def ready(self) -> list[StewardDocument]:
        """Documents whose parts are enough, and which nobody has put together yet."""
        return self._get_merged_parts(self.trust).ready

    def get_effective(self, type_: str, scope: str) -> StewardDocument | None:
        """What is in force of a type and scope, or None."""
        digest = self.effective.newest.get((type_, scope))
        return None if digest is None else self.documents[digest]

    def iter_cluster_documents(self, cluster: str) -> Iterator[StewardDocument]:
        """What was signed for all of a cluster."""
        held = self.documents.list_summaries()
        return (self.documents[one.digest] for one in held if scope_contains(one.scope, cluster))

    def _get_merged_parts(self, trust: Trust) -> _MergedParts:
        found = self._merged_by_trust.get(trust)
        if found is None:
            found = self._merged_by_trust[trust] = _classify_parts(self, trust)
        return found


def _classify_parts(catalog: DocumentCatalog, trust: Trust) -> _MergedParts:
    found = _MergedParts([], [])
    quota = StewardQuota(trust)
    signed = {one.digest: one.keys for one in catalog.documents.list_summaries()}
    for part in _merge_parts(catalog, trust):
        lacks = not _is_complete(part, trust)
        if lacks:
            of_interest = part.type != ROOT or any(
                trust.may_sign("root", "*", key) for key in part.keys
            )
        else:
            of_interest = part.keys != signed.get(part.digest)
        if of_interest and quota.try_charge(part.keys, len(part.data)):
            (found.incomplete if lacks else found.ready).append(part)
    found.incomplete.sort(key=signing_order_key)
    found.ready.sort(key=signing_order_key)
    return found


def _merge_parts(catalog: DocumentCatalog, trust: Trust) -> Iterator[StewardDocument]:
    """What is signed by some who may; also what was enough under a former root."""
    sure = catalog.documents.get_files_verified_under(trust)
    by_digest: dict[str, dict[bytes, None]] = {}
    for file in catalog.files:
        if file.key not in sure and (part := _try_open_part(catalog, file.key, trust)) is not None:
            by_digest.setdefault(part.digest, {})[file.key] = None
    for file in catalog.files:
        if file.key in sure and file.digest in by_digest:
            by_digest[file.digest][file.key] = None
    for files in by_digest.values():
        parts = [part for key in files if (part := _try_open_part(catalog, key, trust)) is not None]
        if len(parts) == 1:
            yield parts[0]
        elif parts:
            yield verify_partial_document(merge_partial_documents(parts), trust)


def _try_open_part(
    catalog: DocumentCatalog, file_key: bytes, trust: Trust
) -> StewardDocument | None:
    try:
        return verify_partial_document(catalog.cache.read(file_key), trust)
    except (RuleError, ShareUnavailableError):  # a part that is complete meanwhile goes
        return None


def build_catalog(
    archived: Iterable[bytes],
    share: Share | None,
    first_root: StewardDocument,
    now_ms: int,
    files: Iterable[bytes] = (),
) -> DocumentCatalog:
    """Every valid document of home, shared folder and `files`; `first`: root version 1.

    None: the shared folder is out of reach. What a steward's home keeps was verified when it came
    there, maybe under a root that is over.
    """
    cache = DocumentCache()
    paths = iter(()) if share is None else steward_documents.iter_document_paths(share)
    own = cache.add(first_root.data)
    assert own is not None
    mine = {file.key: file for data in archived if (file := cache.add(data)) is not None}
    others = {
        file.key: file
        for file in (*_cache_shared_files(share, paths, cache), *_cache_files(files, cache))
    }
    found = VerifiedDocuments(cache)
    found.put(
        first_root,
        own,
        build_root_trust(first_root.digest, _get_root_body(first_root), first_root.digest),
    )
    left = sorted(
        (file for file in {**mine, **others}.values() if file.changes_trust),
        key=lambda file: (file.rank, file.version, file.digest, file.key),
    )
    while True:  # once for each root, and for each delegation that hangs on another
        ruling = _compute_effective(found, first_root.digest, now_ms)
        fresh = _add_next_trust_documents(found, left, ruling.trust)
        if not fresh:
            break
        left = [file for file in left if file.key not in fresh]
    new = sorted((file for file in others.values() if file.key not in mine), key=_file_sort_key)
    for file in new:
        _add_if_valid(found, file, ruling.trust)
    former = list_former_trusts(found, ruling)
    # All that hold come first: of what was signed again both forms may be kept.
    for file in [file for file in mine.values() if not _add_if_valid(found, file, ruling.trust)]:
        _add_if_formerly_valid(found, file, former)
    sure = found.keys() | set()
    for file in new:
        if file.is_halt:  # peers that saw it obey it, whatever became of who signed it
            _add_if_formerly_valid(found, file, former)
    ruling = _compute_effective(found, first_root.digest, now_ms)
    waiting = (
        ()
        if share is None
        else _cache_shared_files(share, steward_documents.iter_partial_document_paths(share), cache)
    )
    every = (*others.values(), *mine.values(), *waiting)
    return DocumentCatalog(found, ruling, every, cache, frozenset(found.keys() - sure))


def _file_sort_key(file: CachedFile) -> tuple[str, bytes]:
    return file.digest, file.key


def _cache_shared_files(
    share: Share | None, paths: Iterable[str], cache: DocumentCache
) -> Iterator[CachedFile]:
    """What can be read of these files and is of a known type, valid or not."""
    for path in paths:
        assert share is not None
        again: Callable[[], bytes] = partial(steward_documents.fetch_document, share, path)
        with suppress(ShareError):
            file = cache.add(again(), again)
            if file is not None:
                yield file


def _cache_files(files: Iterable[bytes], cache: DocumentCache) -> Iterator[CachedFile]:
    return (file for data in files if (file := cache.add(data)) is not None)


def _compute_effective(
    documents: VerifiedDocuments, network: str, now_ms: int
) -> EffectiveDocuments:
    ruling = compute_effective_documents(network, documents.list_summaries(), now_ms)
    assert ruling is not None
    return ruling


def _add_next_trust_documents(
    documents: VerifiedDocuments, remaining: Iterable[CachedFile], trust: Trust
) -> set[bytes]:
    """The next root; else the delegations that hold; else revocations, those of the root's first.

    Those of one kind are weighed together: neither is worth less because another was read first.
    Returns the files that are known now.
    """
    of_root = {key for one in trust.grants if not one.depth for key in one.keys}
    opened: dict[bytes, CachedFile] = {}
    firm: set[bytes] = set()
    rank = None
    for file in remaining:
        if opened and file.rank != rank:
            break
        try:
            document = verify_document(documents.cache.read(file.key), trust)
        except RuleError:
            continue  # peers quarantine and report it; a steward only must not build on it
        rank = file.rank
        opened[file.key] = file
        if of_root.issuperset(document.keys):
            firm.add(file.key)
        if document.type == ROOT:
            break
    chosen = firm or opened.keys()
    for key in chosen:
        document = verify_document(documents.cache.read(key), trust)
        if document.digest not in documents:
            documents.put(document, opened[key], trust)
    return set(chosen)


def _add_if_valid(documents: VerifiedDocuments, file: CachedFile, trust: Trust) -> bool:
    """Whether a document verifies under `trust`; the form with more signatures is known."""
    try:
        document = verify_document(documents.cache.read(file.key), trust)
    except RuleError:
        return False
    known = documents.get_entry(document.digest) if document.digest in documents else None
    if known is None or len(document.keys) > len(known.summary.keys) or file == known.file:
        documents.put(document, file, trust)
    return True


def _add_if_formerly_valid(
    documents: VerifiedDocuments, file: CachedFile, former_trusts: Iterable[Trust]
) -> None:
    """Know a document by what stewards could sign once, unless one is known that holds now."""
    if file.digest in documents:
        return
    for trust in former_trusts:
        with suppress(RuleError):
            document = verify_document(documents.cache.read(file.key), trust)
            documents.put(document, file, trust)
            return


def _is_complete(part: StewardDocument, trust: Trust) -> bool:
    try:
        if part.type == ROOT:
            verify_next_root(part.data, trust)
        else:
            verify_document(part.data, trust)
    except RuleError:
        return False
    return True


def signing_order_key(document: StewardDocument) -> tuple[int, str, int, str]:
    """Roots first, then what says who may sign, then the rest."""
    rank = {type_: place for place, type_ in enumerate(TRUST_DOCUMENT_TYPES)}
    last = len(rank) + (document.type in (ORDER, DECISION))
    place = rank.get(document.type, last)
    return (place, document.scope, document.number, document.digest)


def list_former_trusts(documents: VerifiedDocuments, effective: EffectiveDocuments) -> list[Trust]:
    """What each root of the chain let its stewards do at any time, the last root first."""
    signed = [
        SignedDelegation(one.body, one.keys, one.digest)
        for one in documents.iter_by_type(DELEGATION)
        if isinstance(one.body, Delegation)
    ]
    network = effective.roots[0]
    trusts = [
        build_root_trust(network, _get_root_body(documents[digest]), digest)
        for digest in effective.roots
    ]
    return [build_historical_trust(trust, signed) for trust in reversed(trusts)]


def _get_root_body(document: StewardDocument) -> Root:
    assert isinstance(document.body, Root)
    return document.body
