"""Documents that wait for more signatures: which there are, who has to sign, and signing them.

A document waits in the shared folder as parts, or travels as a file. When a root waits, what has to
be signed again under it waits with it, so that each steward signs once.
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
    """A document that waits, as far as it is signed, what it lacks, and under which trust."""

    document: StewardDocument
    missing: MissingSignatures
    trust: Trust

    def needs_signature_from(self, key: str) -> bool:
        """Whether this key may sign it, and has not."""
        return key not in self.document.keys and may_sign(self.document, self.trust, key)


class CosignResult(NamedTuple):
    """What came of a signature; `waits_for`: what is still lacking, None where it holds now."""

    document: StewardDocument
    waits_for: str | None


def list_pending_documents(catalog: DocumentCatalog, now_ms: int) -> list[PendingDocument]:
    """Every document that waits, in the order of signing."""
    soon = predict_next_trust(catalog, now_ms)
    found = {
        part.digest: PendingDocument(
            part, find_missing_signatures(part, catalog.trust), catalog.trust
        )
        for part in catalog.incomplete
        if not _is_stale(part, catalog, now_ms)
    }
    begun = {part.digest: part for part in catalog.list_incomplete_under(soon)}
    for document in list_documents_to_reissue(catalog, soon, now_ms):
        part = begun.get(document.digest)
        if part is not None or not _may_be_forged(document, catalog, soon):
            part = part or replace(document, keys=frozenset())
            found[document.digest] = PendingDocument(
                part, find_missing_signatures(part, soon), soon
            )
    return sorted(found.values(), key=lambda one: signing_order_key(one.document))


def _may_be_forged(document: StewardDocument, catalog: DocumentCatalog, next_trust: Trust) -> bool:
    """Whether it may be a thief's, so that it waits only if some steward has begun to sign it.

    He goes on signing while the root waits that disowns him. Yet a command that was killed must
    not leave a scope without any charter or roster that newcomers accept.
    """
    before = catalog.documents.get(next_trust.root.prev or "")
    former = before.body if before else None
    if (
        is_restrictive(document)
        or not isinstance(former, Root)
        or former.disowned == next_trust.root.disowned
    ):
        return False
    if not any(
        former.get_steward_name(key) and not next_trust.root.get_steward_name(key)
        for key in document.keys
    ):
        return False
    place = (document.type, document.scope)
    is_begun = any(
        (part.type, part.scope) == place for part in catalog.list_incomplete_under(next_trust)
    )
    return is_begun or document.type not in (CHARTER, ROSTER)


def _is_stale(part: StewardDocument, catalog: DocumentCatalog, now_ms: int) -> bool:
    """Whether it would change nothing any more."""
    body = part.body
    if isinstance(body, Order):
        return body.order == "resume" and not catalog.effective.halts.keys() & set(body.lifts)
    if isinstance(body, Decision):
        return body.until is not None and body.until < now_ms
    newest = catalog.get_effective(part.type, part.scope)
    if not part.number or newest is None or newest.digest == part.digest:
        return False
    if catalog.trust.root.disowned and (part.type, part.scope) in catalog.effective.unauthorized:
        return False  # the newest may be the thief's
    return part.number <= newest.number


def cosign_pending(
    signing: SigningSession,
    prefixes: Collection[str] = (),
    confirm: Callable[[StewardDocument], bool] = lambda document: True,
) -> list[CosignResult]:
    """Sign what waits and this steward may sign; `only`: those whose hash begins so, if any.

    Each is told before it is signed, and `agree` is asked of it. What is enough with it is put into
    the shared folder.
    """
    done: dict[str, CosignResult | None] = {}  # None: somebody did not agree
    first = signing.load_catalog()
    signing.archive_effective(first)
    while True:
        known = signing.load_catalog()
        now = signing.clock.wall_ms()
        one = next(
            (
                w
                for w in list_pending_documents(known, now)
                if can_cosign(signing, w, prefixes, done)
            ),
            None,
        )
        if one is None:
            break
        document = one.document
        waits_for = None
        _check_fully_understood(document)
        # Under a root that came meanwhile former versions may count no more; they are compared.
        if (former := known.documents.get(document.digest)) is not None:
            signing.preview_reissue(former, known, first)
        else:
            signing.preview(document.body, known, first)
        if not confirm(document):
            done[document.digest] = None
            continue
        try:
            signing.publish(
                signing.sign_parts(document.body, one.trust, [signing.unlock()]), known, one.trust
            )
        except WaitingError as error:
            waits_for = str(error)
        done[document.digest] = CosignResult(document, waits_for)
    complete_now = assemble_ready_documents(signing)
    return [
        one._replace(waits_for=None) if digest in complete_now else one
        for digest, one in done.items()
        if one is not None
    ]


def _open_file_part(
    signing: SigningSession, catalog: DocumentCatalog, data: bytes
) -> tuple[StewardDocument, Trust]:
    """A document that came as a file, and under whom it counts: the present root or the next."""
    try:
        return verify_partial_document(data, catalog.trust), catalog.trust
    except RuleError:
        trust = predict_next_trust(catalog, signing.clock.wall_ms())
        return verify_partial_document(data, trust), trust


def cosign_file(signing: SigningSession, data: bytes) -> tuple[StewardDocument, MissingSignatures]:
    """A document that came as a file, with this steward's signature; nothing is placed.

    Raises RuleError where it is none, HumanNeededError where this steward may not sign it.
    """
    signing.files.append(data)
    known = signing.load_catalog()
    part, trust = _open_file_part(signing, known, data)
    _check_fully_understood(part)
    signing.preview(part.body, known)
    parts = signing.sign_parts(part.body, trust, [signing.unlock()])
    others = [one for one in known.list_incomplete_under(trust) if one.digest == part.digest]
    whole = verify_partial_document(merge_partial_documents([part, *others, *parts]), trust)
    return whole, find_missing_signatures(whole, trust)


def _check_fully_understood(document: StewardDocument) -> None:
    if has_unknown_fields(document):
        raise UsageError("a newer version wrote what waits; upgrade soma-network to sign it")


def can_cosign(
    signing: SigningSession,
    pending: PendingDocument,
    prefixes: Collection[str] = (),
    skip_digests: Collection[str] = (),
) -> bool:
    """Whether this steward may sign it, and has not; `only` as in `cosign`, without `done`."""
    document = pending.document
    if document.digest in skip_digests:
        return False
    if prefixes and not any(document.digest.startswith(prefix) for prefix in prefixes):
        return False
    return pending.needs_signature_from(signing.identity.key)


def assemble_ready_documents(signing: SigningSession) -> list[str]:
    """Put together in the shared folder whatever has enough parts there; returns the digests."""
    digests: list[str] = []
    while True:
        known = signing.load_catalog()
        ready = [part for part in known.ready if part.digest not in digests]
        if any(part.type in TRUST_DOCUMENT_TYPES for part in known.incomplete):
            # Joined now, what is signed again would keep the signature that is about to end.
            ready = [part for part in ready if not _is_already_valid(part, known)]
        if not ready:
            return digests
        for part in ready:
            signing.publish([part], known, known.trust)
            digests.append(part.digest)
            if part.type in TRUST_DOCUMENT_TYPES:
                break  # what is enough is another thing now


def _is_already_valid(part: StewardDocument, catalog: DocumentCatalog) -> bool:
    whole = catalog.documents.get(part.digest)
    return whole is not None and not has_lost_validity(whole, catalog.trust)


def publish_signed_file(signing: SigningSession, data: bytes) -> tuple[StewardDocument, bool]:
    """Place a document that came as a file: whole if it is enough, else its parts.

    Raises RuleError where nobody would accept it.
    """
    known = signing.load_catalog()
    part, trust = _open_file_part(signing, known, data)
    for one in split_by_signer(part, trust):
        steward_documents.publish_partial_document(signing.share, one)
    return part, part.digest in assemble_ready_documents(signing) or part.digest in known.documents


def list_pending_rows(signing: SigningSession) -> list[dict[str, Any]]:
    """What waits, as `peer charter waiting --json` has it."""
    known = signing.load_catalog()
    signing.archive_effective(known)
    rows = []
    for one in list_pending_documents(known, signing.clock.wall_ms()):
        document = one.document
        former = known.documents.get(one.document.digest)
        lines = (
            describe_new_version(document.body, known.documents.values())
            if former is None
            else describe_reissue(former, known, known)
        )
        rows.append(
            {
                "document": format_title(document.body),
                "hash": document.digest,
                "signed": sorted(one.trust.get_steward_name(key) for key in document.keys),
                "more": one.missing.more,
                "missing": sorted(one.missing.names),
                "lines": lines,
            }
        )
    return rows
