"""List and co-sign documents that need signatures from several stewards.

A pending document is stored in the shared folder as separately signed parts, or is passed around as
a file. Only a document that an authorized steward has started to sign is ever pending.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any, NamedTuple

from peer.stewards.catalog import DocumentCatalog
from peer.stewards.describe import format_title
from peer.stewards.keep_list import check_pending_reset, describe_for_signing, may_sign
from peer.stewards.key_rotation import update_cluster_keys
from peer.stewards.roster_keys import has_removed_holder
from peer.stewards.signing import SigningSession
from soma_protocol.errors import HumanNeededError, UsageError, WaitingError
from soma_protocol.governance.documents import CHARTER, ROOT, ROSTER, Decision, Order, Root
from soma_protocol.governance.effective import TRUST_DOCUMENT_TYPES
from soma_protocol.governance.texts import is_unreadable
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
        trust: The signing permissions that apply.
    """

    document: StewardDocument
    missing: MissingSignatures
    trust: Trust

    def needs_signature_from(self, key: str) -> bool:
        """Return whether a key is authorized to sign this document and has not done so yet."""
        return key not in self.document.keys and may_sign(self.document.body, self.trust, key)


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
    return [
        PendingDocument(part, find_missing_signatures(part, catalog.trust), catalog.trust)
        for part in catalog.incomplete
        if not _is_stale(part, catalog, now_ms)
    ]


def is_disputed(document: StewardDocument, catalog: DocumentCatalog) -> bool:
    """Return whether a pending document may be a thief's, so that signing it must be deliberate.

    That holds for rival roots, and for a document by a key that a pending root removes or revokes.
    """
    roots = [part.body for part in catalog.incomplete if isinstance(part.body, Root)]
    if document.type == ROOT:
        return len(roots) > 1
    current = catalog.trust.root
    return any(
        key in (root.revoked or ())
        or (current.get_steward_name(key) and not root.get_steward_name(key))
        for root in roots
        for key in document.keys
    )


def _is_stale(part: StewardDocument, catalog: DocumentCatalog, now_ms: int) -> bool:
    """Return whether completing a pending document would have no effect any more."""
    body = part.body
    if part.hash in catalog.documents:
        return True
    if isinstance(body, Order):
        return body.order == "resume" and not catalog.effective.halts.keys() & set(body.lifts)
    if isinstance(body, Decision):
        return body.until is not None and body.until < now_ms
    newest = catalog.get_effective(part.type, part.scope)
    if not part.number or newest is None:
        return False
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
    signing.archive_effective(signing.load_catalog())
    while True:
        catalog = signing.load_readable_catalog()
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
        signing.preview(document.body, catalog)
        if not confirm(document):
            done[document.hash] = None
            continue
        _prepare_if_reset(signing, document, catalog)
        try:
            signers = [signing.get_signer(document.body)]
            signing.publish(signing.sign_parts(document.body, catalog.trust, signers), catalog)
        except WaitingError as error:
            waits_for = str(error)
        done[document.hash] = CosignResult(document, waits_for)
    completed = assemble_ready_documents(signing)
    results = [
        result._replace(waits_for=None) if digest in completed else result
        for digest, result in done.items()
        if result is not None
    ]
    effective_types = {result.document.type for result in results if result.waits_for is None}
    # A document that was only assembled may be a thief's, so no roster is signed on top of it.
    if not effective_types.isdisjoint((*TRUST_DOCUMENT_TYPES, ROSTER)):
        update_cluster_keys(signing)
    return results


def _prepare_if_reset(
    signing: SigningSession, document: StewardDocument, catalog: DocumentCatalog
) -> None:
    """Archive the documents that a pending reset keeps, or raise if the reset is outdated."""
    body = document.body
    if isinstance(body, Root) and (body.generation or 0) > (catalog.trust.root.generation or 0):
        for kept in check_pending_reset(body, catalog):
            signing.archive.store(kept)


def cosign_file(signing: SigningSession, data: bytes) -> tuple[StewardDocument, MissingSignatures]:
    """Add this steward's signature to a document received as a file, without publishing it.

    Returns:
        The document with all known signatures, and the signatures still missing.

    Raises:
        RuleError: The data is not a valid document.
        HumanNeededError: This steward may not sign it.
    """
    signing.files.append(data)
    catalog = signing.load_readable_catalog()
    trust = catalog.trust
    part = catalog.cache.decrypt(verify_partial_document(data, trust))
    _check_fully_understood(part)
    signing.preview(part.body, catalog)
    parts = signing.sign_parts(part.body, trust, [signing.get_signer(part.body)])
    shared_parts = [other for other in catalog.incomplete if other.hash == part.hash]
    merged = verify_partial_document(merge_partial_documents([part, *shared_parts, *parts]), trust)
    return merged, find_missing_signatures(merged, trust)


def _check_fully_understood(document: StewardDocument) -> None:
    """Raise UsageError if a document has fields that this release cannot show to the steward."""
    if has_unknown_fields(document):
        raise UsageError(
            "the pending document was written by a newer release; upgrade soma-network to sign it"
        )
    if document.type == CHARTER and is_unreadable(document.body):
        raise UsageError(
            "you have no key to the pending charter's goals, values and skills",
            "ask its signer to draft it again; select other documents with --only HASH",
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
    if document.hash in skip_digests:
        return False
    if prefixes and not any(document.hash.startswith(prefix) for prefix in prefixes):
        return False
    key = signing.root_key if document.type == ROOT else signing.identity.key
    return pending.needs_signature_from(key)


def assemble_ready_documents(signing: SigningSession) -> list[str]:
    """Merge and publish each document whose signed copies hold enough signatures.

    Returns the digests of those documents.
    """
    digests: list[str] = []
    while True:
        catalog = signing.load_catalog()
        ready = [part for part in catalog.ready if part.hash not in digests]
        if not ready:
            return digests
        for part in ready:
            signing.publish([part], catalog)
            digests.append(part.hash)
            if part.type in TRUST_DOCUMENT_TYPES:
                break  # Trust has changed, so the remaining documents must be evaluated again.


def publish_signed_file(signing: SigningSession, data: bytes) -> tuple[StewardDocument, bool]:
    """Publish a document received as a file, as one copy per signer if it needs more signatures.

    Returns:
        The document, and whether it is now complete.

    Raises:
        RuleError: Peers would reject the document.
        HumanNeededError: The document is a reset that has to be drafted again.
    """
    catalog = signing.load_catalog()
    trust = catalog.trust
    part = verify_partial_document(data, trust)
    _prepare_if_reset(signing, part, catalog)
    for single_part in split_by_signer(part, trust):
        steward_documents.publish_partial_document(signing.share, single_part)
    is_complete = part.hash in assemble_ready_documents(signing) or part.hash in catalog.documents
    if is_complete and has_removed_holder(signing.load_catalog(), signing.identity.cluster):
        update_cluster_keys(signing)
    return part, is_complete


def list_pending_rows(signing: SigningSession) -> list[dict[str, Any]]:
    """Return the documents that need signatures, as printed by `peer charter pending --json`."""
    try:
        catalog = signing.load_readable_catalog()
    except HumanNeededError:  # Without the passphrase, the rest can still be listed.
        catalog = signing.load_catalog()
    signing.archive_effective(catalog)
    rows = []
    for pending in list_pending_documents(catalog, signing.clock.wall_ms()):
        document = pending.document
        rows.append(
            {
                "document": format_title(document.body),
                "hash": document.hash,
                "signed": sorted(pending.trust.get_steward_name(key) for key in document.keys),
                "signatures_needed": pending.missing.needed,
                "missing": sorted(pending.missing.names),
                "lines": describe_for_signing(document.body, catalog),
            }
        )
    return rows
