"""Prove from a home's own data whether stewards signed something (`peer steward verify`).

An order, goal or approval is genuine only if it is a steward-signed document. Every signature from
the pinned root onwards is checked again. A message that claims to speak for the stewards proves
nothing, even if it comes from a steward's mailbox. The history in the shared folder is in `audit`.

Agent hooks load this module to list halts, so the verification code is imported only on demand.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from peer.core.effective_documents import parse_readable_body, parse_stored_body
from peer.core.local_peer import LocalPeer
from peer.core.text import JsonModel, Row, format_timestamp
from peer.governance.authorization import get_authorization, get_effective_documents
from peer.governance.document_texts import decrypt_body
from peer.governance.goals import list_goals
from peer.governance.pinning import format_root_fingerprint
from soma_protocol.errors import NotFoundError, RuleError, UsageError
from soma_protocol.governance.documents import (
    CHARTER,
    DECISION,
    DELEGATION,
    ROOT,
    Decision,
    Delegation,
    Order,
    Revocation,
    Root,
    is_in_scope,
)
from soma_protocol.governance.trust import (
    SignedDelegation,
    StewardBody,
    Trust,
    build_historical_trust,
    build_root_trust,
    get_document_action,
)
from soma_protocol.names import to_short_name
from soma_protocol.records import record, replace

if TYPE_CHECKING:
    from peer.storage.governance.documents import StoredDocument
    from soma_protocol.governance.verify import StewardDocument

MIN_ID_CHARS = 4


@record
class ChainLink(JsonModel):
    """One document in the chain of signatures from the pinned root to a verified document.

    Attributes:
        document: The document's type, version and scope.
        signed_by: The `name` and key `fingerprint` of each steward who signed it.
        hash: The document's digest.
    """

    document: str
    signed_by: tuple[Row, ...]
    hash: str


@record
class SignatureProof(JsonModel):
    """The result of checking whether stewards signed a goal, order, approval or other document.

    Attributes:
        id: The id that was checked.
        proven: Whether stewards signed it and it is in effect. An item that needed approval is
            proven by an approval, never by a denial.
        summary: A summary of what was signed, or the reason why it is not proven.
        root: The fingerprint of the root that this home pinned.
        chain: The documents from that root to the subject, or none if no steward signed it.
    """

    id: str
    proven: bool
    summary: str
    root: str
    chain: tuple[ChainLink, ...]


def describe_signers(peer: LocalPeer, digest: str, display_id: str = "") -> str:
    """Return one line that names a stored document's signers and the command that verifies it.

    Args:
        peer: The local peer.
        digest: The document's digest.
        display_id: The id to use in the command. Defaults to a prefix of the digest.
    """
    stored = peer.home.documents.get(digest)
    assert stored is not None
    names = _map_steward_names(
        peer.home.documents.list_by_type(ROOT), get_effective_documents(peer).trust
    )
    signers = sorted(names.get(key, f"{key[:8]}…") for key in stored.keys.split())
    root = format_root_fingerprint(get_authorization(peer).trust.hash)
    attribution = f"steward{'s' * (len(signers) > 1)} {', '.join(signers)}"
    return (
        f"signed by {attribution} under root {root}; check with `peer steward verify "
        f"{display_id or digest[:16]}`"
    )


def list_signed_goals(peer: LocalPeer) -> list[Row]:
    """Return the local peer's active goals as JSON rows, with their signers under `signed`."""
    newest = get_effective_documents(peer).newest
    return [
        row | {"signed": describe_signers(peer, newest[CHARTER, row["scope"]], row["id"])}
        for row in list_goals(get_authorization(peer).policy.charters)
    ]


def list_signed_halts(peer: LocalPeer) -> list[Row]:
    """Return the local peer's active halts as JSON rows, with their signers under `signed`."""
    auth = get_authorization(peer)
    return [
        format_halt_row(halt) | {"id": digest, "signed": describe_signers(peer, digest)}
        for digest, halt in auth.all_halts.items()
        if is_in_scope(peer.address, halt.scope)
    ]


def format_halt_row(halt: Order) -> Row:
    """Return a halt's scope, reason and signing time as a JSON row."""
    return {"scope": halt.scope, "reason": halt.reason, "at": format_timestamp(halt.at)}


def describe_decision_signers(peer: LocalPeer, request_hash: str, address: str) -> str | None:
    """Return a line naming the stewards who decided a request, or None if it is undecided.

    Args:
        peer: The local peer.
        request_hash: The hash of the request.
        address: The full address of the peer that made it.
    """
    decision = get_authorization(peer).get_decision(request_hash, address)
    return (
        None if decision is None else describe_signers(peer, _find_decision_digest(peer, decision))
    )


def verify_by_id(peer: LocalPeer, subject_id: str) -> SignatureProof:
    """Check whether stewards signed the goal, document, approval or message with this id.

    Args:
        peer: The local peer.
        subject_id: A goal id, or a prefix of a document digest or an item id.

    Raises:
        NotFoundError: The home has nothing with this id.
        UsageError: The prefix is too short or ambiguous.
    """
    for row in list_goals(get_authorization(peer).policy.charters, include_inactive=True):
        if row["id"] == subject_id:
            digest = get_effective_documents(peer).newest[CHARTER, row["scope"]]
            summary = f"goal {subject_id}: {row['text']}"
            active = row["state"] == "active"
            return _build_proof(
                peer, subject_id, digest, summary if active else f"{summary} (retired)", active
            )
    if len(subject_id) < MIN_ID_CHARS:
        raise UsageError(
            f"the id {subject_id!r} is too short; give at least {MIN_ID_CHARS} characters"
        )
    documents = sorted(
        candidate
        for candidate in peer.home.documents.get_digests()
        if candidate.startswith(subject_id)
    )
    try:
        item = peer.home.messages.get(subject_id, cancelled=True)
    except NotFoundError:
        item = None
    if len(documents) + (item is not None) > 1:
        raise UsageError(f"the id {subject_id} is ambiguous; give more characters")
    if documents:
        return _build_proof(peer, subject_id, documents[0])
    if item is None:
        raise NotFoundError(
            f"this home has nothing with the id {subject_id}, so no steward signature can be "
            "verified; fetch new documents with `peer tick`"
        )
    for approval in peer.home.approvals.list_all():
        decision = (
            get_authorization(peer).get_decision(approval.hash, peer.address)
            if approval.item == item.id
            else None
        )
        if decision is not None:
            proof = _build_proof(peer, subject_id, _find_decision_digest(peer, decision))
            return replace(proof, proven=proof.proven and decision.decision == "approve")
    author = to_short_name(item.author, peer.identity.cluster)
    return _make_negative_proof(
        peer, subject_id, f"no steward signed this: it is only a message from {author}"
    )


def _make_negative_proof(peer: LocalPeer, subject_id: str, reason: str) -> SignatureProof:
    """Return a result that says why the subject is not proven."""
    return SignatureProof(
        subject_id, False, reason, format_root_fingerprint(get_authorization(peer).trust.hash), ()
    )


def _build_proof(
    peer: LocalPeer, subject_id: str, digest: str, summary: str | None = None, active: bool = True
) -> SignatureProof:
    """Verify a stored document's chain of signatures and summarize the result."""
    from peer.stewards.audit import describe_decision_subjects
    from peer.stewards.describe import describe_document

    try:
        chain = _verify_chain(peer, digest)
        if chain[-1].hash != digest:
            raise RuleError("AUTH-13", "a different document is stored under its digest")
        body = decrypt_body(peer, digest, chain[-1].body)
        stored = peer.home.documents.get(digest)
        if stored and stored.texts and parse_readable_body(type(body), stored) != body:
            raise RuleError("PROOF-1", "its decrypted texts were changed")
    except RuleError as error:
        return _make_negative_proof(
            peer,
            subject_id,
            f"the copy in this home does not match what the stewards signed ({error})",
        )
    if summary is None:
        subjects = (
            dict(describe_decision_subjects(peer.home, peer.identity))
            if isinstance(body, Decision)
            else {}
        )
        summary = "; ".join(
            describe_document(body, None, subjects)[: 1 + isinstance(body, Decision)]
        )
        active = _is_effective(peer, chain[-1])
        summary += "" if active else " (no longer in effect)"
    trust = get_effective_documents(peer).trust
    names = _map_steward_names(peer.home.documents.list_by_type(ROOT), trust)
    root = format_root_fingerprint(get_authorization(peer).trust.hash)
    return SignatureProof(
        subject_id,
        active,
        summary,
        root,
        tuple(_make_chain_link(document, names) for document in chain),
    )


def _make_chain_link(document: StewardDocument, names: dict[str, str]) -> ChainLink:
    """Describe one document of the chain and its signers."""
    from peer.stewards.describe import format_key_fingerprint

    title = document.type.split("/")[1] + (f" {document.number}" if document.number else "")
    scope_suffix = "" if document.scope == "*" else f" of {document.scope}"
    signers = [
        {"name": names.get(key, f"{key[:8]}…"), "fingerprint": format_key_fingerprint(key)}
        for key in sorted(document.keys)
    ]
    return ChainLink(f"{title}{scope_suffix}", tuple(signers), document.hash)


def _is_effective(peer: LocalPeer, document: StewardDocument) -> bool:
    """Return whether a verified document is currently in effect."""
    body = document.body
    effective = get_effective_documents(peer)
    auth = get_authorization(peer)
    if isinstance(body, Order) and body.order != "resume":
        return document.hash in auth.all_halts
    if isinstance(body, Decision):
        is_expired = body.until is not None and peer.clock.wall_ms() >= body.until
        return not is_expired and auth.get_decision(body.subject, body.scope) == body
    if isinstance(body, Order):
        return effective.trust.authorizes(document.hash, body, document.keys)
    return (
        isinstance(body, Revocation)
        or effective.newest.get((document.type, document.scope)) == document.hash
    )


def _verify_chain(peer: LocalPeer, digest: str) -> list[StewardDocument]:
    """Verify and return the roots, the authorizing delegations and the document itself.

    Raises:
        RuleError: A stored document differs from what was signed.
    """
    from soma_protocol.governance.verify import verify_document

    roots = list(_verify_roots(peer))
    root_digests = [root.hash for root in roots]
    if digest in root_digests:
        return roots[: root_digests.index(digest) + 1]
    stored = peer.home.documents.list_by_type(DELEGATION)
    delegations = [
        SignedDelegation(
            parse_stored_body(Delegation, entry.data), frozenset(entry.keys.split()), entry.hash
        )
        for entry in stored
    ]
    network = peer.identity.network
    former_trusts = [
        build_historical_trust(
            build_root_trust(network, _as_root(root.body), root.hash), delegations
        )
        for root in roots
    ]
    trust, document = _verify_under_any_trust(
        _load_bytes(peer, digest), [get_effective_documents(peer).trust, *reversed(former_trusts)]
    )
    chain = [document]
    while (
        delegation_digest := _find_authorizing_delegation(chain[0], trust, delegations, chain)
    ) is not None:
        chain.insert(0, verify_document(_load_bytes(peer, delegation_digest), trust))
    return [*roots, *chain]


def _verify_roots(peer: LocalPeer) -> Iterator[StewardDocument]:
    """Verify and yield each root, starting from the pinned one."""
    from soma_protocol.governance.verify import verify_first_root, verify_next_root

    network = peer.identity.network
    root = verify_first_root(_load_bytes(peer, network), network)
    yield root
    for digest in get_effective_documents(peer).roots[1:]:
        root = verify_next_root(
            _load_bytes(peer, digest), build_root_trust(network, _as_root(root.body), root.hash)
        )
        yield root


def _verify_under_any_trust(data: bytes, trusts: Sequence[Trust]) -> tuple[Trust, StewardDocument]:
    """Verify a document under the first trust that accepts it, and return both."""
    from soma_protocol.governance.verify import verify_document

    for trust in trusts[:-1]:
        try:
            return trust, verify_document(data, trust)
        except RuleError:
            continue
    return trusts[-1], verify_document(data, trusts[-1])


def _find_authorizing_delegation(
    document: StewardDocument,
    trust: Trust,
    delegations: Iterable[SignedDelegation],
    chain: Sequence[StewardDocument],
) -> str | None:
    """Return the digest of the delegation that authorizes a document, or None if the root does."""
    grants = trust.list_grants(get_document_action(document.body), document.scope, document.keys)
    grant = min(grants, key=lambda grant: grant.depth, default=None)
    if grant is None or not grant.depth:
        return None
    used = {document.hash for document in chain}
    return next(
        (
            candidate.hash
            for candidate in delegations
            if candidate.hash not in used
            and candidate.delegation.scope == grant.scope
            and grant.keys == {steward.key for steward in candidate.delegation.stewards}
        ),
        None,
    )


def _find_decision_digest(peer: LocalPeer, decision: Decision) -> str:
    """Return the digest of the stored document that contains a decision."""
    return next(
        stored.hash
        for stored in peer.home.documents.list_by_type(DECISION)
        if parse_readable_body(Decision, stored) == decision
    )


def _map_steward_names(roots: Iterable[StoredDocument], trust: Trust) -> dict[str, str]:
    """Return the name of each steward key, including the keys of earlier roots."""
    pairs = [
        (steward.key, steward.name)
        for root in roots
        for steward in parse_stored_body(Root, root.data).stewards
    ]
    return dict([*trust.delegate_names, *reversed(pairs)])


def _as_root(body: StewardBody) -> Root:
    """Narrow a document body to a root."""
    assert isinstance(body, Root)
    return body


def _load_bytes(peer: LocalPeer, digest: str) -> bytes:
    """Return the bytes of a stored document."""
    stored = peer.home.documents.get(digest)
    assert stored is not None
    return stored.data
