"""Select the documents that must be re-signed because their signers lost their authority.

Newcomers accept only documents with currently valid signatures. Only documents that still matter
are selected; one halt per scope is enough, because a resume lifts all known halts. The quota limits
how much one delegated steward can make the others sign. Documents invalidated by a key theft are
never selected, since that would finish the thief's work. The signing is in `delegation`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from math import inf

from peer.governance.quotas import StewardQuota
from peer.stewards.catalog import DocumentCatalog
from soma_protocol.governance.documents import (
    DECISION,
    DELEGATION,
    ORDER,
    REVOCATION,
    ROOT,
    Charter,
    Decision,
    Delegation,
    Order,
    Revocation,
    Root,
    Roster,
    find_active_halts,
)
from soma_protocol.governance.effective import (
    EffectiveDocuments,
    StoredDocument,
    compute_effective_documents,
    find_voting_dependencies,
    is_authorized,
)
from soma_protocol.governance.trust import (
    STOP_ACTIONS,
    Trust,
    build_root_trust,
    find_authorization_error,
    get_document_action,
)
from soma_protocol.governance.verify import StewardDocument

# Only a thief jumps to such a version, to keep others from signing a later one.
MAX_VERSION = 2**32


def may_sign(document: StewardDocument, trust: Trust, key: str) -> bool:
    """Return whether a key may sign a document.

    Args:
        document: The document to sign. A root may also be signed by the keys that it introduces.
        trust: The current trust.
        key: The steward's public key.
    """
    action = get_document_action(document.body)
    if trust.may_sign(action, document.scope, key):
        return True
    new_trust = isinstance(document.body, Root) and build_root_trust(
        trust.network, document.body, ""
    )
    return bool(new_trust and new_trust.may_sign(action, document.scope, key))


def predict_next_trust(catalog: DocumentCatalog, now_ms: int) -> Trust:
    """Return who may sign what once the root that awaits signatures takes effect.

    Unless exactly one root is pending, the current permissions are returned. With several pending
    roots the outcome is unknown, and one may be a thief's.
    """
    pending_roots = [part for part in catalog.incomplete if part.type == ROOT]
    return (
        compute_trust_after(catalog, pending_roots[0], now_ms)
        if len(pending_roots) == 1
        else catalog.trust
    )


def compute_trust_after(catalog: DocumentCatalog, part: StewardDocument, now_ms: int) -> Trust:
    """Return who may sign what once a pending root or delegation is fully signed.

    Args:
        catalog: The known steward documents.
        part: The partially signed root or delegation.
        now_ms: The current wall-clock time.
    """
    all_keys = {key for grant in catalog.trust.grants for key in grant.keys}
    keys = frozenset(key for key in all_keys if may_sign(part, catalog.trust, key))
    completed = StoredDocument(
        part.type, part.scope, part.number, part.digest, keys, lambda: part.body
    )
    effective = compute_effective_documents(
        catalog.trust.network, [*catalog.documents.list_summaries(), completed], now_ms
    )
    assert effective is not None  # The catalog has the first root.
    return effective.trust


def list_documents_to_reissue(
    catalog: DocumentCatalog,
    trust: Trust,
    now_ms: int,
    done: Collection[str] = (),
) -> list[StewardDocument]:
    """Return the documents that are still needed but whose signatures are invalid under `trust`.

    These are the effective documents and those that votes depend on.

    Args:
        catalog: The known steward documents.
        trust: The trust that applies after the change of root or delegation.
        now_ms: The current wall-clock time.
        done: The digests of documents to leave out because they are already reissued.
    """
    disowned = frozenset(trust.root.disowned or ())
    remaining = [
        entry
        for entry in catalog.documents.list_summaries()
        if entry.digest not in disowned or entry.type == ROOT
    ]
    effective = compute_effective_documents(catalog.trust.network, remaining, now_ms)
    assert effective is not None
    invalidated, _ = _find_invalidated(catalog, effective, disowned)
    newest = [effective.newest[slot] for slot in sorted(effective.newest) if slot[0] != ROOT]
    votes = sorted(find_voting_dependencies(remaining, effective) - set(newest))
    confirmed = [
        entry
        for entry in remaining
        if entry.digest not in catalog.unconfirmed_halts and entry.digest not in invalidated
    ]
    chosen = (
        *(digest for digest in (*newest, *votes) if digest not in invalidated),
        *_select_orders(
            catalog, [entry.digest for entry in confirmed if entry.type == ORDER], trust
        ),
        *(entry.digest for entry in confirmed if entry.type in (REVOCATION, DECISION)),
    )
    documents = (catalog.documents[digest] for digest in chosen if digest not in done)
    unauthorized = (
        entry
        for entry in documents
        if entry.number < MAX_VERSION
        and not _is_approval(entry)
        and has_lost_validity(entry, trust)
    )
    quota = StewardQuota(trust)
    return [
        entry
        for entry in unauthorized
        if entry.number or quota.try_charge(entry.keys, len(entry.data))
    ]


def _find_invalidated(
    catalog: DocumentCatalog, effective: EffectiveDocuments, disowned: frozenset[str]
) -> tuple[set[str], set[str]]:
    """Return the digests invalidated by a key theft, and the keys that the thief appointed.

    They cover disowned documents, those signed by revoked keys, and those signed by stewards whom
    such documents appointed. `effective` must exclude the disowned documents.
    """
    trust = effective.trust
    tainted_keys = set[str]()
    invalidated = set[str]()
    summaries = list(catalog.documents.list_summaries()) if trust.revoked or disowned else []

    def is_invalidated(summary: StoredDocument) -> bool:
        is_stolen = any(
            key in tainted_keys or trust.is_revoked(key, summary.scope) for key in summary.keys
        )
        return summary.digest in disowned or (
            is_stolen and not _remains_effective(summary, catalog, effective)
        )

    while batch := [
        entry for entry in summaries if entry.digest not in invalidated and is_invalidated(entry)
    ]:
        invalidated.update(entry.digest for entry in batch)
        bodies = (entry.load_body() for entry in batch if entry.type == DELEGATION)
        tainted_keys.update(
            steward.key
            for body in bodies
            if isinstance(body, Delegation)
            for steward in body.stewards
        )
    return invalidated, tainted_keys


def _remains_effective(
    summary: StoredDocument, catalog: DocumentCatalog, effective: EffectiveDocuments
) -> bool:
    """Return whether re-signing a document would change nothing for the peers that have it."""
    body = summary.load_body()
    trust = effective.trust
    match body:
        case Revocation():
            return (body.key, body.scope) in trust.revoked
        case Order(order="resume"):
            return any(trust.may_sign("resume", summary.scope, key) for key in summary.keys)
        case Delegation():
            return is_authorized(summary, trust)
        case Charter() | Roster() if newest := effective.newest.get((summary.type, summary.scope)):
            return (
                newest == summary.digest
                or summary.number < catalog.documents.get_entry(newest).summary.number
            )
    return True  # Halts and denials stay in effect regardless of their signer.


def _select_orders(catalog: DocumentCatalog, digests: Iterable[str], trust: Trust) -> list[str]:
    """Choose the longest halt per scope and one resume per set of halts, preferring valid ones."""
    bodies = {
        digest: body
        for digest in digests
        if isinstance(body := catalog.documents[digest].body, Order)
    }
    halts = find_active_halts(bodies)
    chosen = dict[object, str]()
    unauthorized = {
        digest for digest in bodies if has_lost_validity(catalog.documents[digest], trust)
    }
    durations = {digest: inf if body.ms is None else body.ms for digest, body in bodies.items()}
    for digest in sorted(
        bodies, key=lambda digest: (durations[digest], digest not in unauthorized, digest)
    ):
        body = bodies[digest]
        if body.order == "resume":
            chosen[body.scope, body.lifts] = digest
        elif digest in halts:
            chosen[body.scope] = digest
    return list(chosen.values())


def is_restrictive(document: StewardDocument) -> bool:
    """Return whether a document halts, pauses or denies, and so grants nothing to anyone."""
    return get_document_action(document.body) in (*STOP_ACTIONS, "deny")


def is_signed_by_stolen_key(document: StewardDocument, catalog: DocumentCatalog) -> bool:
    """Return whether a revoked key, or a steward appointed by a thief, signed a document."""
    _, tainted_keys = _find_invalidated(
        catalog, catalog.effective, frozenset(catalog.trust.root.disowned or ())
    )
    return any(
        key in tainted_keys or catalog.trust.is_revoked(key, document.scope)
        for key in document.keys
    )


def _is_approval(document: StewardDocument) -> bool:
    """Return whether a document is an approval, which unlike a denial is never re-signed."""
    return isinstance(document.body, Decision) and document.body.decision == "approve"


def has_lost_validity(document: StewardDocument, trust: Trust) -> bool:
    """Return whether a peer that sees a document for the first time would reject its signatures."""
    if any(not may_sign(document, trust, key) for key in document.keys):
        return True
    return find_authorization_error(document.body, document.scope, document.keys, trust) is not None
