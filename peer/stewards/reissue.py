"""What has to be signed again, because those who signed it may not any more: by that newcomers go.

Rules: only what somebody follows still. Of the halts of one scope one is enough, since who lets go
lifts all that are known. Nobody makes others sign without end: of each delegated steward no more is
signed again than the quota. What fell with a stolen key is not: that would finish the thief's work.
Not here: signing (`delegation`).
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

MAX_VERSION = 2**32  # no steward counts that far: a thief has leapt, so that none can follow


def may_sign(document: StewardDocument, trust: Trust, key: str) -> bool:
    """Whether a key may be one of those who sign a document; of a root, by either root."""
    act = get_document_action(document.body)
    if trust.may_sign(act, document.scope, key):
        return True
    own = isinstance(document.body, Root) and build_root_trust(trust.network, document.body, "")
    return bool(own and own.may_sign(act, document.scope, key))


def predict_next_trust(catalog: DocumentCatalog, now_ms: int) -> Trust:
    """Who may sign what once the root that waits for signatures is there; else the present one.

    Of several that wait nobody can tell which will come, and one may be a thief's.
    """
    waiting = [part for part in catalog.incomplete if part.type == ROOT]
    return compute_trust_after(catalog, waiting[0], now_ms) if len(waiting) == 1 else catalog.trust


def compute_trust_after(catalog: DocumentCatalog, part: StewardDocument, now_ms: int) -> Trust:
    """Who may sign what once all have signed this root or delegation."""
    every = {key for grant in catalog.trust.grants for key in grant.keys}
    keys = frozenset(key for key in every if may_sign(part, catalog.trust, key))
    whole = StoredDocument(part.type, part.scope, part.number, part.digest, keys, lambda: part.body)
    ruling = compute_effective_documents(
        catalog.trust.network, [*catalog.documents.list_summaries(), whole], now_ms
    )
    assert ruling is not None  # the first root is known
    return ruling.trust


def list_documents_to_reissue(
    catalog: DocumentCatalog,
    trust: Trust,
    now_ms: int,
    done: Collection[str] = (),
) -> list[StewardDocument]:
    """What holds and would not be accepted from its present signers under `trust`.

    What is in force, and what votes rest on, though something newer may be in force. `done`: what
    was signed again already.
    """
    disowned = frozenset(trust.root.disowned or ())
    kept = [
        one
        for one in catalog.documents.list_summaries()
        if one.digest not in disowned or one.type == ROOT
    ]
    ruling = compute_effective_documents(catalog.trust.network, kept, now_ms)
    assert ruling is not None
    fallen, _ = _find_invalidated(catalog, ruling, disowned)
    newest = [ruling.newest[place] for place in sorted(ruling.newest) if place[0] != ROOT]
    votes = sorted(find_voting_dependencies(kept, ruling) - set(newest))
    sure = [
        one
        for one in kept
        if one.digest not in catalog.unconfirmed_halts and one.digest not in fallen
    ]
    chosen = (
        *(digest for digest in (*newest, *votes) if digest not in fallen),
        *_select_orders(catalog, [one.digest for one in sure if one.type == ORDER], trust),
        *(one.digest for one in sure if one.type in (REVOCATION, DECISION)),
    )
    documents = (catalog.documents[digest] for digest in chosen if digest not in done)
    lost = (
        one
        for one in documents
        if one.number < MAX_VERSION and not _is_approval(one) and has_lost_validity(one, trust)
    )
    quota = StewardQuota(trust)
    return [one for one in lost if one.number or quota.try_charge(one.keys, len(one.data))]


def _find_invalidated(
    catalog: DocumentCatalog, effective: EffectiveDocuments, disowned: frozenset[str]
) -> tuple[set[str], set[str]]:
    """What counts no more since a key was stolen, and would count with another's signature.

    That is what is disowned, what a revoked key signed, and what those signed whom either made
    stewards, whose keys are returned, too. `ruling`: what is in force without the disowned.
    """
    trust = effective.trust
    named = set[str]()
    fallen = set[str]()
    held = list(catalog.documents.list_summaries()) if trust.revoked or disowned else []

    def falls(summary: StoredDocument) -> bool:
        is_stolen = any(
            key in named or trust.is_revoked(key, summary.scope) for key in summary.keys
        )
        return summary.digest in disowned or (
            is_stolen and not _remains_effective(summary, catalog, effective)
        )

    while found := [one for one in held if one.digest not in fallen and falls(one)]:
        fallen.update(one.digest for one in found)
        given = (one.load_body() for one in found if one.type == DELEGATION)
        named.update(s.key for body in given if isinstance(body, Delegation) for s in body.stewards)
    return fallen, named


def _remains_effective(
    summary: StoredDocument, catalog: DocumentCatalog, effective: EffectiveDocuments
) -> bool:
    """Whether signing it again would change nothing for the peers that hold it."""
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
    return True  # a halt and a no stay, whoever signed them


def _select_orders(catalog: DocumentCatalog, digests: Iterable[str], trust: Trust) -> list[str]:
    """Of the halts of one scope the longest, and of resumes that lift the same one: no more matter.

    Of equal ones one that still holds, so that it need not be signed again.
    """
    bodies = {
        one: body for one in digests if isinstance(body := catalog.documents[one].body, Order)
    }
    halts = find_active_halts(bodies)
    chosen = dict[object, str]()
    lost = {digest for digest in bodies if has_lost_validity(catalog.documents[digest], trust)}
    ends = {digest: inf if body.ms is None else body.ms for digest, body in bodies.items()}
    for digest in sorted(bodies, key=lambda one: (ends[one], one not in lost, one)):
        body = bodies[digest]
        if body.order == "resume":
            chosen[body.scope, body.lifts] = digest
        elif digest in halts:
            chosen[body.scope] = digest
    return list(chosen.values())


def is_restrictive(document: StewardDocument) -> bool:
    """Whether it halts, pauses or denies: that gives nobody a right, whoever signed it."""
    return get_document_action(document.body) in (*STOP_ACTIONS, "deny")


def is_signed_by_stolen_key(document: StewardDocument, catalog: DocumentCatalog) -> bool:
    """Whether a revoked key signed it, or a steward whom a thief has named."""
    _, named = _find_invalidated(
        catalog, catalog.effective, frozenset(catalog.trust.root.disowned or ())
    )
    return any(
        key in named or catalog.trust.is_revoked(key, document.scope) for key in document.keys
    )


def _is_approval(document: StewardDocument) -> bool:
    """A no stays with those who know it, so newcomers must learn it, too; a yes ends."""
    return isinstance(document.body, Decision) and document.body.decision == "approve"


def has_lost_validity(document: StewardDocument, trust: Trust) -> bool:
    """Whether somebody who sees it for the first time would refuse it."""
    if any(not may_sign(document, trust, key) for key in document.keys):
        return True
    return find_authorization_error(document.body, document.scope, document.keys, trust) is not None
