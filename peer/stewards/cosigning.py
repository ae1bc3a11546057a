"""List and co-sign documents that need signatures from several stewards.

A pending document is stored in the shared folder as separately signed parts, or is passed around as
a file. While a new root is pending, the documents that must be re-signed under it are pending too,
so each steward has to sign only once.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Any, NamedTuple

from peer.stewards.catalog import DocumentCatalog, signing_order_key
from peer.stewards.describe import describe_new_version, format_title
from peer.stewards.reissue import (
    has_lost_validity,
    is_restrictive,
    list_documents_to_reissue,
    may_sign,
    predict_next_trust,
)
from peer.stewards.signing import SigningSession, describe_reissue
from soma_protocol.errors import RuleError, UsageError, WaitingError
from soma_protocol.governance.documents import CHARTER, ROSTER, Decision, Order, Root
from soma_protocol.governance.effective import TRUST_DOCUMENT_TYPES
from soma_protocol.governance.trust import Trust
from soma_protocol.governance.verify import (
    MissingSignatures,
    StewardDocument,
    find_missing_signatures,
    has_unknown_fields,
    merge_partial_documents,
    split_by_signer,
    verify_partial_document,
)
from soma_registry import steward_documents


class PendingDocument(NamedTuple):
    """A steward document that still needs signatures.

    Attributes:
        document: The document with the signatures collected so far.
        missing: How many signatures are missing, and which stewards can give them.
        trust: The signing permissions that apply, which may be those of a pending root.
    """

    document: StewardDocument
    missing: MissingSignatures
    trust: Trust

    def needs_signature_from(self, key: str) -> bool:
        """Return whether a key is authorized to sign this document and has not done so yet."""
        return key not in self.document.keys and may_sign(self.document, self.trust, key)


class CosignResult(NamedTuple):
    """The outcome of adding a signature to a pending document.

    Attributes:
        document: The document that was signed.
        waits_for: A message about the signatures still missing, or None if it is now effective.
    """

    document: StewardDocument
    waits_for: str | None


def list_pending_documents(catalog: DocumentCatalog, now_ms: int) -> list[PendingDocument]:
    """Return the documents that need more signatures, in the order in which to sign them."""
    next_trust = predict_next_trust(catalog, now_ms)
    by_digest = {
        part.digest: PendingDocument(
            part, find_missing_signatures(part, catalog.trust), catalog.trust
        )
        for part in catalog.incomplete
        if not _is_stale(part, catalog, now_ms)
    }
    started = {part.digest: part for part in catalog.list_incomplete_under(next_trust)}
    for document in list_documents_to_reissue(catalog, next_trust, now_ms):
        part = started.get(document.digest)
        if part is not None or not _may_be_forged(document, catalog, next_trust):
            part = part or replace(document, keys=frozenset())
            by_digest[document.digest] = PendingDocument(
                part, find_missing_signatures(part, next_trust), next_trust
            )
    return sorted(by_digest.values(), key=lambda pending: signing_order_key(pending.document))


def _may_be_forged(document: StewardDocument, catalog: DocumentCatalog, next_trust: Trust) -> bool:
    """Return whether a document may be a thief's, and so is listed only once a steward signs it.

    A thief can keep signing while the root that disowns the key is pending. Charters and rosters
    are an exception unless another one is being re-signed, because an interrupted command must not
    leave a scope without any that newcomers accept.
    """
    previous_root = catalog.documents.get(next_trust.root.prev or "")
    previous = previous_root.body if previous_root else None
    if (
        is_restrictive(document)
        or not isinstance(previous, Root)
        or previous.disowned == next_trust.root.disowned
    ):
        return False
    if not any(
        previous.get_steward_name(key) and not next_trust.root.get_steward_name(key)
        for key in document.keys
    ):
        return False
    slot = (document.type, document.scope)
    is_started = any(
        (part.type, part.scope) == slot for part in catalog.list_incomplete_under(next_trust)
    )
    return is_started or document.type not in (CHARTER, ROSTER)


def _is_stale(part: StewardDocument, catalog: DocumentCatalog, now_ms: int) -> bool:
    """Return whether completing a pending document would have no effect any more."""
    body = part.body
    if isinstance(body, Order):
        return body.order == "resume" and not catalog.effective.halts.keys() & set(body.lifts)
    if isinstance(body, Decision):
        return body.until is not None and body.until < now_ms
    newest = catalog.get_effective(part.type, part.scope)
    if not part.number or newest is None or newest.digest == part.digest:
        return False
    if catalog.trust.root.disowned and (part.type, part.scope) in catalog.effective.unauthorized:
        return False  # The newest version may have been signed by the thief.
    return part.number <= newest.number


def cosign_pending(
    signing: SigningSession,
    prefixes: Collection[str] = (),
    confirm: Callable[[StewardDocument], bool] = lambda document: True,
) -> list[CosignResult]:
    """Sign the pending documents that this steward may sign, and publish those that are complete.

    Args:
        signing: The steward's session. Each document is previewed through it before signing.
        prefixes: If given, sign only the documents whose digest starts with one of these.
        confirm: Called for each document to ask the user whether to sign it.

    Returns:
        One result for each document that was signed.
    """
    done: dict[str, CosignResult | None] = {}  # None means that the user declined.
    initial_catalog = signing.load_catalog()
    signing.archive_effective(initial_catalog)
    while True:
        catalog = signing.load_catalog()
        now = signing.clock.wall_ms()
        pending = next(
            (
                candidate
                for candidate in list_pending_documents(catalog, now)
                if can_cosign(signing, candidate, prefixes, done)
            ),
            None,
        )
        if pending is None:
            break
        document = pending.document
        waits_for = None
        _check_fully_understood(document)
        # Earlier versions may be invalid under a new root, so the initial catalog is compared too.
        if (existing := catalog.documents.get(document.digest)) is not None:
            signing.preview_reissue(existing, catalog, initial_catalog)
        else:
            signing.preview(document.body, catalog, initial_catalog)
        if not confirm(document):
            done[document.digest] = None
            continue
        try:
            signing.publish(
                signing.sign_parts(document.body, pending.trust, [signing.unlock()]),
                catalog,
                pending.trust,
            )
        except WaitingError as error:
            waits_for = str(error)
        done[document.digest] = CosignResult(document, waits_for)
    completed = assemble_ready_documents(signing)
    return [
        result._replace(waits_for=None) if digest in completed else result
        for digest, result in done.items()
        if result is not None
    ]


def _verify_file_part(
    signing: SigningSession, catalog: DocumentCatalog, data: bytes
) -> tuple[StewardDocument, Trust]:
    """Verify a part under the current root or the pending one, and return it with that trust."""
    try:
        return verify_partial_document(data, catalog.trust), catalog.trust
    except RuleError:
        trust = predict_next_trust(catalog, signing.clock.wall_ms())
        return verify_partial_document(data, trust), trust


def cosign_file(signing: SigningSession, data: bytes) -> tuple[StewardDocument, MissingSignatures]:
    """Add this steward's signature to a document received as a file, without publishing it.

    Returns:
        The document with all known signatures, and the signatures still missing.

    Raises:
        RuleError: The data is not a valid document.
        HumanNeededError: This steward may not sign it.
    """
    signing.files.append(data)
    catalog = signing.load_catalog()
    part, trust = _verify_file_part(signing, catalog, data)
    _check_fully_understood(part)
    signing.preview(part.body, catalog)
    parts = signing.sign_parts(part.body, trust, [signing.unlock()])
    shared_parts = [
        other for other in catalog.list_incomplete_under(trust) if other.digest == part.digest
    ]
    merged = verify_partial_document(merge_partial_documents([part, *shared_parts, *parts]), trust)
    return merged, find_missing_signatures(merged, trust)


def _check_fully_understood(document: StewardDocument) -> None:
    """Raise UsageError if a document has fields that this release cannot show to the steward."""
    if has_unknown_fields(document):
        raise UsageError(
            "the pending document was written by a newer release; upgrade soma-network to sign it"
        )


def can_cosign(
    signing: SigningSession,
    pending: PendingDocument,
    prefixes: Collection[str] = (),
    skip_digests: Collection[str] = (),
) -> bool:
    """Return whether this steward may sign a pending document and has not done so yet.

    Args:
        signing: The steward's session.
        pending: The pending document.
        prefixes: If given, the document's digest must start with one of these.
        skip_digests: The documents that were already handled.
    """
    document = pending.document
    if document.digest in skip_digests:
        return False
    if prefixes and not any(document.digest.startswith(prefix) for prefix in prefixes):
        return False
    return pending.needs_signature_from(signing.identity.key)


def assemble_ready_documents(signing: SigningSession) -> list[str]:
    """Merge and publish each document whose signed copies hold enough signatures.

    Returns the digests of those documents.
    """
    digests: list[str] = []
    while True:
        catalog = signing.load_catalog()
        ready = [part for part in catalog.ready if part.digest not in digests]
        if any(part.type in TRUST_DOCUMENT_TYPES for part in catalog.incomplete):
            # Assembling a re-signed document now would keep a signature that is about to be
            # invalid.
            ready = [part for part in ready if not _is_already_valid(part, catalog)]
        if not ready:
            signing.compact_history(catalog)
            return digests
        for part in ready:
            signing.publish([part], catalog, catalog.trust)
            digests.append(part.digest)
            if part.type in TRUST_DOCUMENT_TYPES:
                break  # Trust has changed, so the remaining documents must be evaluated again.


def _is_already_valid(part: StewardDocument, catalog: DocumentCatalog) -> bool:
    """Return whether a complete and currently valid copy of this document exists."""
    existing = catalog.documents.get(part.digest)
    return existing is not None and not has_lost_validity(existing, catalog.trust)


def publish_signed_file(signing: SigningSession, data: bytes) -> tuple[StewardDocument, bool]:
    """Publish a document received as a file, as one copy per signer if it needs more signatures.

    Returns:
        The document, and whether it is now complete.

    Raises:
        RuleError: Peers would reject the document.
    """
    catalog = signing.load_catalog()
    part, trust = _verify_file_part(signing, catalog, data)
    for single_part in split_by_signer(part, trust):
        steward_documents.publish_partial_document(signing.share, single_part)
    return part, part.digest in assemble_ready_documents(
        signing
    ) or part.digest in catalog.documents


def list_pending_rows(signing: SigningSession) -> list[dict[str, Any]]:
    """Return the documents that need signatures, as printed by `peer charter waiting --json`."""
    catalog = signing.load_catalog()
    signing.archive_effective(catalog)
    rows = []
    for pending in list_pending_documents(catalog, signing.clock.wall_ms()):
        document = pending.document
        existing = catalog.documents.get(pending.document.digest)
        lines = (
            describe_new_version(document.body, catalog.documents.values())
            if existing is None
            else describe_reissue(existing, catalog, catalog)
        )
        rows.append(
            {
                "document": format_title(document.body),
                "hash": document.digest,
                "signed": sorted(pending.trust.get_steward_name(key) for key in document.keys),
                "more": pending.missing.needed,
                "missing": sorted(pending.missing.names),
                "lines": lines,
            }
        )
    return rows
