"""Who belongs to another cluster, as its own stewards signed it.

A chain leads there, as certificates do: for each cluster on the way the documents by which its
list of members holds, the first root first. Which root that is says the list of the reader's own
cluster, else the list before it. So nobody who carries messages can make up a member.

Values in, values out. Not here: how a chain gets from one cluster to the next (`peer.gossip`).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Annotated, Any

from soma_protocol import canonical, limits, wire
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import (
    REVOCATION,
    ROSTER,
    Delegation,
    Roster,
    scope_contains,
)
from soma_protocol.governance.effective import (
    EffectiveDocuments,
    StoredDocument,
    compute_effective_documents,
    is_authorized,
)
from soma_protocol.governance.trust import SignedDelegation, Trust, build_historical_trust
from soma_protocol.governance.verify import StewardDocument, verify_document, verify_first_root
from soma_protocol.records import record
from soma_protocol.signing import root_fingerprint
from soma_protocol.wire import AtMost, ClusterName


@record(kw_only=True)
class ClusterProof:
    """The documents by which the members' list of `cluster` holds."""

    cluster: ClusterName
    documents: Annotated[tuple[dict[str, Any], ...], AtMost(limits.members_max)]


@record(kw_only=True)
class RosterChain:
    """The clusters on the way to the last one, the nearest first."""

    clusters: Annotated[tuple[ClusterProof, ...], AtMost(limits.path_max)]


def build_roster_chain(
    cluster: str, documents: Iterable[bytes], rest: bytes | None = None
) -> bytes:
    """The chain that begins with a cluster; `rest` leads on from there."""
    first = ClusterProof(cluster=cluster, documents=tuple(map(canonical.decode, documents)))
    after = canonical.decode(rest)["clusters"] if rest else []
    return canonical.encode({"clusters": [wire.dump(first), *after]})


def verify_roster_chain(
    data: bytes, cluster: str, local_roster: Roster, now_ms: int
) -> tuple[Roster, Trust]:
    """The members of `cluster`, and by what their keys are weighed.

    `own` are those of the reader's cluster. RuleError LINK-18 where the chain does not lead there.
    """
    canonical.decode(data)
    roster = local_roster
    trust: Trust | None = None
    for one in wire.validate(RosterChain, data, "LINK-18").clusters:
        root = local_roster.get_linked_root(one.cluster) or roster.get_linked_root(one.cluster)
        if root is None:
            raise RuleError("LINK-18", f"no steward named the root of {one.cluster}")
        first = verify_first_root(canonical.encode(one.documents[0]) if one.documents else b"")
        if root_fingerprint(first.digest) != root:
            raise RuleError("LINK-18", f"{one.cluster} has another root than a steward named")
        document, trust = _find_effective_roster(one, now_ms)
        assert isinstance(document.body, Roster)
        roster = document.body
    if trust is None or roster.cluster != cluster:
        raise RuleError("LINK-18", f"it does not lead to {cluster}")
    return roster, trust


def can_replace_chain(
    data: bytes, stored: bytes, local_roster: Roster, now_ms: int, latest_roster_ms: int
) -> bool:
    """Whether a chain that opens now is no step back from one that did, and may have expired.

    `known_ms` is the latest date of a roster that the reader ever kept of that cluster, and no
    later than its own clock said then: a steward can write any date.
    """
    new, old = (wire.validate(RosterChain, one, "LINK-18").clusters[-1] for one in (data, stored))
    (roster, trust) = _find_effective_roster(new)
    (before, trusted) = _find_effective_roster(old)
    if trust.network != trusted.network:
        return local_roster.get_linked_root(new.cluster) is not None
    # By both: to leave out a document takes back nothing that it gave, ended or revoked.
    both = _compute_effective(*_verify_documents((*new.documents, *old.documents)), now_ms).trust
    is_newer = trust.root.version >= trusted.root.version and roster.number >= before.number
    if not is_authorized(
        _to_stored_document(before), both
    ):  # the versions that a former steward used are free again
        is_newer |= (trust.root.version, roster.body.at) > (trusted.root.version, latest_roster_ms)
    left_out = (trusted.revoked & both.revoked) - trust.revoked
    takes_back = any(scope_overlaps(scope, new.cluster) for _, scope in left_out)
    return is_newer and is_authorized(_to_stored_document(roster), both) and not takes_back


def scope_overlaps(scope: str, cluster: str) -> bool:
    """Whether a scope covers a cluster, or somebody in it."""
    return scope_contains(scope, cluster) or scope_contains(cluster, scope)


def _verify_documents(
    documents: Iterable[dict[str, Any]],
) -> tuple[str, dict[str, StewardDocument]]:
    """The digest of the first root, and all that verifies from there."""
    files = [canonical.encode(one) for one in documents]
    first = verify_first_root(files[0])
    known = {first.digest: first}
    while True:  # what one says may make others valid
        ruling = _compute_effective(first.digest, known)
        before = len(known)
        delegations = [
            SignedDelegation(one.body, one.keys, one.digest)
            for one in known.values()
            if isinstance(one.body, Delegation)
        ]
        once = build_historical_trust(
            ruling.trust, delegations
        )  # a revocation outlasts its signer's office
        for data in files:
            with suppress(RuleError):
                try:
                    document = verify_document(data, ruling.trust)
                except RuleError:
                    if (document := verify_document(data, once)).type != REVOCATION:
                        continue
                known.setdefault(document.digest, document)
        if len(known) == before:
            return first.digest, known


def _find_effective_roster(proof: ClusterProof, now_ms: int = 0) -> tuple[StewardDocument, Trust]:
    """The newest list, while it holds: no older one takes its place when a term ends."""
    network, known = _verify_documents(proof.documents)
    timeless = _compute_effective(network, known)
    ruling = _compute_effective(network, known, now_ms)
    place = (ROSTER, proof.cluster)
    newest = known.get(timeless.newest.get(place, ""))
    if (
        newest is None
        or place in timeless.unauthorized
        or not is_authorized(_to_stored_document(newest), ruling.trust)
    ):
        raise RuleError("LINK-18", f"no steward of {proof.cluster} signed its members")
    return newest, ruling.trust


def _compute_effective(
    network: str, documents: Mapping[str, StewardDocument], now_ms: int = 0
) -> EffectiveDocuments:
    found = compute_effective_documents(
        network, [_to_stored_document(one) for one in documents.values()], now_ms
    )
    assert found is not None
    return found


def _to_stored_document(document: StewardDocument) -> StoredDocument:
    return StoredDocument(
        document.type,
        document.scope,
        document.number,
        document.digest,
        document.keys,
        lambda: document.body,
    )
