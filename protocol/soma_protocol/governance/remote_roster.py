"""Verify the membership of a remote cluster through a chain of signed rosters.

The chain works like a certificate chain. For each cluster on the route it holds the documents that
prove that cluster's roster, starting with its first root. The expected root comes from the local
roster, or else from the previous roster in the chain, so a bridge cannot invent a member.
`peer.knowledge.gossip` passes chains between clusters.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Annotated, Any

from soma_protocol import canonical, limits, wire
from soma_protocol.cache import memoized
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import (
    REVOCATION,
    ROOT,
    ROSTER,
    Delegation,
    Root,
    Roster,
    scope_contains,
)
from soma_protocol.governance.effective import (
    DocumentSummary,
    EffectiveDocuments,
    compute_effective_documents,
    is_authorized,
)
from soma_protocol.governance.terms import Term, apply_terms
from soma_protocol.governance.tickets import Admission, apply_admissions
from soma_protocol.governance.trust import (
    SignedDelegation,
    Trust,
    build_historical_trust,
    build_root_trust,
)
from soma_protocol.governance.verify import (
    StewardDocument,
    verify_document,
    verify_first_root,
    verify_next_root,
)
from soma_protocol.governance.verify_tickets import verify_admission, verify_term
from soma_protocol.records import record, replace
from soma_protocol.signing import root_fingerprint
from soma_protocol.wire import AtMost, ClusterName


@record(kw_only=True)
class ClusterProof:
    """The signed documents that prove one cluster's roster, starting with its first root."""

    cluster: ClusterName
    documents: Annotated[tuple[dict[str, Any], ...], AtMost(limits.members_max)]
    admissions: Annotated[tuple[dict[str, Any], ...], AtMost(2 * limits.tickets_max)] | None = None
    terms: Annotated[tuple[dict[str, Any], ...], AtMost(2 * limits.members_max)] | None = None


def build_roster_chain(
    cluster: str,
    documents: Iterable[bytes],
    rest: bytes | None = None,
    admissions: Iterable[bytes] = (),
    terms: Iterable[bytes] = (),
) -> bytes:
    """Encode a roster chain: the signed member lists of the clusters on a route, in order.

    Args:
        cluster: The name of the first cluster.
        documents: The signed documents that prove its roster.
        rest: An encoded chain that continues from that cluster, if any.
        admissions: The signed admissions for the roster's tickets.
        terms: The signed terms of the roster's agents.
    """
    first = ClusterProof(
        cluster=cluster,
        documents=tuple(map(canonical.decode, documents)),
        admissions=tuple(map(canonical.decode, admissions)) or None,
        terms=tuple(map(canonical.decode, terms)) or None,
    )
    following = canonical.decode(rest)["clusters"] if rest else []
    return canonical.encode({"clusters": [wire.dump(first), *following]})


@memoized
def split_roster_chain(data: bytes) -> list[bytes]:
    """Return a chain's encoded proofs, nearest first. `verify_roster_chain` validates each one.

    Raises:
        RuleError: The data has no list of proofs, or a longer one than any route.
    """
    match canonical.decode(data):
        case {"clusters": list(proofs)} if len(proofs) <= limits.path_max:
            return [canonical.encode_unchecked(proof) for proof in proofs]
    raise RuleError("LINK-18", f"a chain of rosters must list at most {limits.path_max} clusters")


def verify_roster_chain(
    proofs: Sequence[bytes], cluster: str, local_roster: Roster, now_ms: int
) -> tuple[Roster, Trust]:
    """Verify the signed member lists that lead from this cluster to a remote one.

    Returns the remote cluster's roster and signing authority.

    Args:
        proofs: The result of `split_roster_chain`.
        cluster: The cluster at which the chain must end.
        local_roster: The roster of the local cluster, which anchors the chain.
        now_ms: The current time.

    Raises:
        RuleError: The chain is invalid or does not end at `cluster` (LINK-18).
    """
    roster = local_roster
    trust: Trust | None = None
    for proof, documents, fingerprints in map(_parse_proof, proofs):
        expected_root = local_roster.get_linked_root(proof.cluster) or roster.get_linked_root(
            proof.cluster
        )
        if expected_root is None:
            raise RuleError(
                "LINK-18",
                f"cannot verify cluster {proof.cluster}: no signed roster lists its root "
                "fingerprint",
            )
        if expected_root not in fingerprints:
            raise RuleError(
                "LINK-18",
                f"the root of cluster {proof.cluster} differs from the one that a steward listed",
            )
        document, trust = _find_effective_roster(proof.cluster, documents, now_ms)
        assert isinstance(document.body, Roster)
        roster = apply_admissions(document.body, _verify_admissions(proof, document.body), trust)
        roster = apply_terms(roster, _verify_terms(proof, document.body), trust)
    if trust is None or roster.cluster != cluster:
        raise RuleError(
            "LINK-18", f"the chain of signed rosters does not end at the expected cluster {cluster}"
        )
    return roster, trust


@memoized
def _parse_proof(data: bytes) -> tuple[ClusterProof, bytes, frozenset[str]]:
    """Return a proof, its encoded documents and the fingerprints of its verified roots."""
    proof = wire.validate(ClusterProof, data, "LINK-18")
    fingerprints = frozenset(map(root_fingerprint, _list_roots(proof)))
    return proof, canonical.encode_unchecked(proof.documents), fingerprints


def can_replace_chain(
    proofs: Sequence[bytes],
    stored: Sequence[bytes],
    local_roster: Roster,
    now_ms: int,
    latest_roster_ms: int,
) -> bool:
    """Return whether a new proof of a remote cluster's roster may replace the stored one.

    It may not if that would be a rollback to older documents.

    Args:
        proofs: The new chain, which has just been verified.
        stored: The previous chain, which may have expired.
        local_roster: The roster of the local cluster.
        now_ms: The current time.
        latest_roster_ms: The latest date of any roster stored for that cluster, capped at the local
            time of storing because a steward can write any date.
    """
    new, new_documents, _ = _parse_proof(proofs[-1])
    old, old_documents, _ = _parse_proof(stored[-1])
    roster, trust = _find_effective_roster(new.cluster, new_documents)
    old_roster, old_trust = _find_effective_roster(old.cluster, old_documents)
    if trust.network != old_trust.network:
        return local_roster.get_linked_root(new.cluster) is not None
    if old_trust.hash not in (roots := _list_roots(new)):
        # Only a steward's pin can replace a root with its rival (ROOT-12).
        added = {root_fingerprint(digest) for digest in set(roots) - set(_list_roots(old))}
        return local_roster.get_linked_root(new.cluster) in added
    if trust.root.generation != old_trust.root.generation:
        return True  # A reset has replaced everything in the stored chain.
    # Evaluate both chains together, so that omitting a document cannot undo its effect.
    combined_trust = _compute_effective(
        *_verify_documents((*new.documents, *old.documents)), now_ms
    ).trust
    is_newer = trust.root.version >= old_trust.root.version and roster.number >= old_roster.number
    if not is_authorized(to_document_summary(old_roster), combined_trust):
        # The version numbers that a former steward used may be used again.
        is_newer |= (trust.root.version, roster.body.at) > (
            old_trust.root.version,
            latest_roster_ms,
        )
    omitted = (old_trust.revoked & combined_trust.revoked) - trust.revoked
    omits_revocation = any(scope_overlaps(scope, new.cluster) for _, scope in omitted)
    return (
        is_newer
        and is_authorized(to_document_summary(roster), combined_trust)
        and not omits_revocation
        and not _omits_admission(new, old, roster)
        and not _omits_term(new, old, roster, trust)
    )


def _verify_admissions(proof: ClusterProof, roster: Roster) -> list[Admission]:
    """Return those of a proof's admissions that are valid for a roster's tickets."""
    admissions = []
    for value in proof.admissions or ():
        with suppress(RuleError):
            admissions.append(verify_admission(canonical.encode(value), roster))
    return admissions


def _omits_admission(new: ClusterProof, old: ClusterProof, roster: StewardDocument) -> bool:
    """Return whether a new proof would undo the use of a ticket, or hide its second use."""

    def count_uses(proof: ClusterProof) -> Counter[str]:
        assert isinstance(roster.body, Roster)
        joiners = {admission.joiner for admission in _verify_admissions(proof, roster.body)}
        return Counter(joiner.ticket for joiner in joiners)

    both = replace(new, admissions=(*(new.admissions or ()), *(old.admissions or ())))
    uses = count_uses(new)
    return any(uses[ticket] < min(count, 2) for ticket, count in count_uses(both).items())


def _verify_terms(proof: ClusterProof, roster: Roster) -> list[Term]:
    """Return those of a proof's terms that are valid for a roster's agents."""
    terms = []
    for value in proof.terms or ():
        with suppress(RuleError):
            terms.append(verify_term(canonical.encode(value), roster))
    return terms


def _omits_term(
    new: ClusterProof, old: ClusterProof, roster: StewardDocument, trust: Trust
) -> bool:
    """Return whether a new proof would undo a takeover."""
    body = roster.body
    assert isinstance(body, Roster)
    terms = _verify_terms(new, body)
    claimed = apply_terms(body, terms, trust)
    known = apply_terms(body, [*terms, *_verify_terms(old, body)], trust)
    return any(
        left.keys[-1:] != right.keys[-1:]
        for left, right in zip(claimed.members, known.members, strict=True)
    )


def scope_overlaps(scope: str, cluster: str) -> bool:
    """Return whether a scope (such as a region) contains the cluster or is contained in it."""
    return scope_contains(scope, cluster) or scope_contains(cluster, scope)


def _list_roots(proof: ClusterProof) -> list[str]:
    """Return the digests of a proof's chain of roots, from version 1."""
    files = [canonical.encode(document) for document in proof.documents[:1]]
    roots = [verify_first_root(files[0] if files else b"")]
    for document in proof.documents[1:]:
        signed = document.get("signed")
        if isinstance(signed, dict) and signed.get("type") == ROOT:
            data = canonical.encode(document)
            if any(data == root.data for root in roots):
                continue
            previous = roots[-1]
            assert isinstance(previous.body, Root)
            trust = build_root_trust(roots[0].hash, previous.body, previous.hash)
            try:
                roots.append(verify_next_root(data, trust))
            except RuleError as error:
                raise RuleError(
                    "LINK-18", f"the roots of cluster {proof.cluster} do not form one chain"
                ) from error
    return [root.hash for root in roots]


def _verify_documents(
    documents: Iterable[dict[str, Any]],
) -> tuple[str, dict[str, StewardDocument]]:
    """Return the first root's digest and all documents that verify under it, by digest."""
    files = [canonical.encode(document) for document in documents]
    first_root = verify_first_root(files[0])
    verified = {first_root.hash: first_root}
    while True:  # Repeat, because one document can authorize others.
        effective = _compute_effective(first_root.hash, verified)
        previous_count = len(verified)
        delegations = [
            SignedDelegation(document.body, document.keys, document.hash)
            for document in verified.values()
            if isinstance(document.body, Delegation)
        ]
        # A revocation stays valid after its signer has lost the role.
        historical_trust = build_historical_trust(effective.trust, delegations)
        for data in files:
            with suppress(RuleError):
                try:
                    document = verify_document(data, effective.trust)
                except RuleError:
                    if (document := verify_document(data, historical_trust)).type != REVOCATION:
                        continue
                verified.setdefault(document.hash, document)
        if len(verified) == previous_count:
            return first_root.hash, verified


@memoized
def _evaluate_proof(documents: bytes) -> tuple[dict[str, StewardDocument], EffectiveDocuments]:
    """Verify an encoded array of documents, ignoring expiry. Many chains share their first hops."""
    network, verified = _verify_documents(canonical.decode(documents))
    return verified, _compute_effective(network, verified)


def _find_effective_roster(
    cluster: str, documents: bytes, now_ms: int = 0
) -> tuple[StewardDocument, Trust]:
    """Return the newest roster if it is authorized; never fall back to an older one."""
    verified, ignoring_expiry = _evaluate_proof(documents)
    effective = ignoring_expiry
    if effective.recompute_at_ms is not None and now_ms >= effective.recompute_at_ms:
        effective = _compute_effective(effective.trust.network, verified, now_ms)
    type_and_scope = (ROSTER, cluster)
    newest = verified.get(ignoring_expiry.newest.get(type_and_scope, ""))
    if (
        newest is None
        or type_and_scope in ignoring_expiry.unauthorized
        or not is_authorized(to_document_summary(newest), effective.trust)
    ):
        raise RuleError(
            "LINK-18",
            f"the roster of cluster {cluster} is not signed by an authorized steward",
        )
    return newest, effective.trust


def _compute_effective(
    network: str, documents: Mapping[str, StewardDocument], now_ms: int = 0
) -> EffectiveDocuments:
    effective = compute_effective_documents(
        network, [to_document_summary(document) for document in documents.values()], now_ms
    )
    assert effective is not None
    return effective


def to_document_summary(document: StewardDocument) -> DocumentSummary:
    """Return the summary by which `effective` evaluates a verified document."""
    return DocumentSummary(
        document.type,
        document.scope,
        document.number,
        document.hash,
        document.keys,
        lambda: document.body,
    )
