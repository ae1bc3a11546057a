"""Build a steward's view of all valid documents.

Every file in the steward's archive and the shared folder is read, one at a time and in bounded
memory (`document_cache`), so that a flood from one steward cannot keep others from signing.
Documents that change trust are evaluated first, until no more become valid.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial

from peer.membership.stewards.document_cache import CachedFile, DocumentCache, VerifiedDocuments
from peer.membership.stewards.known_admissions import KnownAdmissions
from soma_protocol.errors import HomeError, HumanNeededError, RuleError, ShareError
from soma_protocol.governance.documents import (
    DELEGATION,
    ROOT,
    Delegation,
    Root,
    Roster,
    scope_contains,
)
from soma_protocol.governance.effective import (
    DocumentSummary,
    EffectiveDocuments,
    compute_effective_documents,
)
from soma_protocol.governance.terms import apply_terms
from soma_protocol.governance.tickets import apply_admissions
from soma_protocol.governance.trust import (
    SignedDelegation,
    StewardBody,
    Trust,
    build_historical_trust,
    build_root_trust,
    get_document_scope,
)
from soma_protocol.governance.verify import (
    UNSUPPORTED_ROOT_RULES,
    StewardDocument,
    verify_document,
)
from soma_protocol.records import record, replace
from soma_registry import steward_documents
from soma_registry.drive.access import iter_prefetched, share_reads
from soma_registry.interface import Share


@record
class DocumentCatalog:
    """All verified steward documents available to a steward, and which of them are effective.

    Attributes:
        documents: The verified documents, by digest.
        effective: The documents that are effective now.
        cache: The bytes of every readable file, including invalid documents.
        admissions: The admissions for the rosters' tickets.
        unconfirmed_halts: The digests of halts and pauses whose signers are no longer authorized,
            and that this steward did not see while they were. Peers may be obeying them, so they
            can be lifted, but they are not signed again.
    """

    documents: VerifiedDocuments
    effective: EffectiveDocuments
    cache: DocumentCache
    admissions: KnownAdmissions
    unconfirmed_halts: frozenset[str] = frozenset()

    @property
    def trust(self) -> Trust:
        """The stewards' current signing permissions."""
        return self.effective.trust

    def list_confirmed(self) -> list[DocumentSummary]:
        """Return the summaries of all documents except the unconfirmed halts."""
        summaries = self.documents.list_summaries()
        return [entry for entry in summaries if entry.hash not in self.unconfirmed_halts]

    def get_effective(self, type_: str, scope: str) -> StewardDocument | None:
        """Return the document of a type that currently applies to a scope, or None."""
        digest = self.effective.newest.get((type_, scope))
        return None if digest is None else self.documents[digest]

    def apply_admissions(self, roster: StewardBody) -> Roster:
        """Return a roster's body with the peers that have used its tickets, and with its terms."""
        assert isinstance(roster, Roster)
        admitted = apply_admissions(roster, self.admissions.list_for(roster), self.trust)
        return apply_terms(admitted, self.admissions.list_terms(roster), self.trust)

    def iter_cluster_documents(self, cluster: str) -> Iterator[StewardDocument]:
        """Iterate over the verified documents whose scope covers a whole cluster."""
        summaries = self.documents.list_summaries()
        return (
            self.documents[summary.hash]
            for summary in summaries
            if scope_contains(summary.scope, cluster)
        )


def build_catalog(
    archived: Iterable[bytes],
    share: Share | None,
    first_root: StewardDocument,
    now_ms: int,
    *,
    previous: DocumentCache | None = None,
    home: str = "",
) -> DocumentCatalog:
    """Verify all steward documents in an archive and the shared folder.

    Args:
        archived: The steward's own copies. They were verified when they were stored, so they are
            accepted even if the root of that time has been replaced.
        share: The shared folder, or None if it is unavailable.
        first_root: Version 1 of the network's root.
        now_ms: The wall-clock time.
        previous: An earlier catalog's cache, so that unchanged rosters are not verified again.
        home: A `PEER_HOME` whose peers may know admissions that the shared folder lacks.
    """
    cache = DocumentCache(previous)
    root_file = cache.add(first_root.data)
    assert root_file is not None
    archived_files = {file.key: file for data in archived if (file := cache.add(data)) is not None}
    shared_files = {} if share is None else _cache_shared_files(share, cache)
    documents = VerifiedDocuments(cache)
    documents.put(
        first_root,
        root_file,
        build_root_trust(first_root.hash, _get_root_body(first_root), first_root.hash),
    )
    trust_files = sorted(
        (file for file in {**archived_files, **shared_files}.values() if file.changes_trust),
        # An archived root goes before its rivals, because this steward saw it first (ROOT-12).
        key=lambda file: (
            file.rank,
            file.version,
            file.key not in archived_files,
            *_file_sort_key(file),
        ),
    )
    while True:  # One round per root, then the delegations and revocations.
        effective = _compute_effective(documents, first_root.hash, now_ms)
        added = _add_next_trust_documents(documents, trust_files, effective.trust)
        if not added:
            break
        trust_files = [file for file in trust_files if file.key not in added]
    new_files = sorted(
        (file for file in shared_files.values() if file.key not in archived_files),
        key=_file_sort_key,
    )
    for file in new_files:
        _add_if_valid(documents, file, effective.trust)
    _refuse_unsupported_root(cache, archived_files.values(), effective.trust)
    former_trusts = _list_former_trusts(documents, effective, trust_files)
    # Valid copies go first, because copies of one document can have different signers.
    for file in [
        file
        for file in archived_files.values()
        if not _add_if_valid(documents, file, effective.trust)
    ]:
        _add_if_formerly_valid(documents, file, former_trusts)
    confirmed = documents.keys() | set()
    for file in new_files:
        if file.is_halt:  # Peers that saw a halt obey it even after its signer lost authority.
            _add_if_formerly_valid(documents, file, former_trusts)
    effective = _compute_effective(documents, first_root.hash, now_ms)
    admissions, unconfirmed = KnownAdmissions(share, home), frozenset(documents.keys() - confirmed)
    return DocumentCatalog(documents, effective, cache, admissions, unconfirmed)


def _refuse_unsupported_root(
    cache: DocumentCache, archived: Iterable[CachedFile], trust: Trust
) -> None:
    """Raise HomeError instead of falling back to the predecessor of a root of version 0.4."""
    for file in archived:
        if (file.type, file.version) == (ROOT, trust.root.version + 1):
            try:
                cache.verify(file.key, trust)
            except RuleError as error:
                if error.rule in UNSUPPORTED_ROOT_RULES:
                    raise HomeError(error.reason, "create a new network") from error


def _file_sort_key(file: CachedFile) -> tuple[str, bytes]:
    """Order files deterministically by their claimed digest and content hash."""
    return file.hash, file.key


def _cache_shared_files(share: Share, cache: DocumentCache) -> dict[bytes, CachedFile]:
    """Add the readable files of a known document type to the cache, without verifying them."""
    files = {}
    with share_reads(share):
        for path in iter_prefetched(share, steward_documents.iter_document_paths(share), str):
            reload: Callable[[], bytes] = partial(steward_documents.fetch_document, share, path)
            with suppress(ShareError):
                if (file := cache.add(reload(), reload)) is not None:
                    files[file.key] = file
    return files


def _compute_effective(
    documents: VerifiedDocuments, network: str, now_ms: int
) -> EffectiveDocuments:
    """Compute the effective documents among those verified so far."""
    effective = compute_effective_documents(network, documents.list_summaries(), now_ms)
    assert effective is not None
    return effective


def _add_next_trust_documents(
    documents: VerifiedDocuments, remaining: Iterable[CachedFile], trust: Trust
) -> set[bytes]:
    """Add the next root, or else all valid delegations, or else revocations; return their files.

    Documents signed by the root's stewards go before the others. Documents of one type are added
    together, so the result does not depend on the order of reading.
    """
    root_keys = {key for grant in trust.grants if not grant.is_delegated for key in grant.keys}
    valid: dict[bytes, CachedFile] = {}
    signed_by_root: set[bytes] = set()
    rank = None
    for file in remaining:
        if valid and file.rank != rank:
            break
        try:
            document = documents.cache.verify(file.key, trust)
        except RuleError as error:
            if error.rule == "AUTH-16" and file.type == ROOT:
                # Signing under the previous root would bypass the threshold.
                raise HumanNeededError(
                    f"version {file.version} of the root requires several signatures, which is no "
                    "longer supported",
                    "create a new network with `peer network create DIR`",
                ) from error
            continue  # Peers quarantine and report invalid files; a steward only skips them.
        rank = file.rank
        valid[file.key] = file
        if root_keys.issuperset(document.keys):
            signed_by_root.add(file.key)
        if document.type == ROOT:
            break
    chosen = signed_by_root or valid.keys()
    for key in chosen:
        document = verify_document(documents.cache.read(key), trust)
        if document.hash not in documents:
            documents.put(document, valid[key], trust)
    return set(chosen)


def _add_if_valid(documents: VerifiedDocuments, file: CachedFile, trust: Trust) -> bool:
    """Return whether a file verifies, and add it unless another copy is present."""
    try:
        document = documents.cache.verify(file.key, trust)
    except RuleError:
        return False
    existing = documents.get_entry(document.hash) if document.hash in documents else None
    if existing is None or file == existing.file:
        documents.put(document, file, trust)
    return True


def _add_if_formerly_valid(
    documents: VerifiedDocuments, file: CachedFile, former_trusts: Iterable[Trust]
) -> None:
    """Add a document that verifies under an earlier trust, unless a copy is already present.

    Args:
        documents: The mapping to add to.
        file: A file in its cache.
        former_trusts: The result of `_list_former_trusts`.
    """
    if file.hash in documents:
        return
    for trust in former_trusts:
        with suppress(RuleError):
            document = documents.cache.verify(file.key, trust)
            documents.put(document, file, trust)
            return


def _list_former_trusts(
    documents: VerifiedDocuments, effective: EffectiveDocuments, invalid: Iterable[CachedFile]
) -> list[Trust]:
    """Return the permissions ever granted under each root since the last reset, newest first.

    Args:
        documents: The verified documents.
        effective: Those that are in effect.
        invalid: Files in which to look for the delegations of removed stewards.
    """
    roots = [
        build_root_trust(effective.trust.network, root, digest)
        for digest in reversed(effective.roots)
        if (root := _get_root_body(documents[digest])).generation == effective.trust.root.generation
    ]
    delegations = documents.select_type(DELEGATION)
    for file in invalid:
        if file.type == DELEGATION:
            _add_if_formerly_valid(delegations, file, roots)
    signed = [
        SignedDelegation(document.body, document.keys, document.hash)
        for document in delegations.values()
        if isinstance(document.body, Delegation)
    ]
    return [build_historical_trust(root, signed) for root in roots]


def predict_trust(catalog: DocumentCatalog, drafts: Sequence[StewardBody], now_ms: int) -> Trust:
    """Return the signing authority once the root's stewards have signed some drafts.

    Args:
        catalog: The verified documents.
        drafts: The unsigned documents, at most one of each type and scope.
        now_ms: The wall-clock time.
    """
    root = next((body for body in drafts if isinstance(body, Root)), catalog.trust.root)
    keys = frozenset(steward.key for steward in root.stewards)

    def summarize(draft: StewardBody) -> DocumentSummary:
        body, scope = replace(draft, generation=root.generation), get_document_scope(draft)
        version = getattr(body, "version", 0)
        return DocumentSummary(body.type, scope, version, body.type + scope, keys, lambda: body)

    documents = [*catalog.list_confirmed(), *map(summarize, drafts)]
    effective = compute_effective_documents(catalog.trust.network, documents, now_ms)
    assert effective is not None
    return effective.trust


def _get_root_body(document: StewardDocument) -> Root:
    """Return the body of a root document."""
    assert isinstance(document.body, Root)
    return document.body
