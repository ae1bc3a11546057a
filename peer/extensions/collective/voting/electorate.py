"""Read the keys on which a region votes, and the stewards' vetoes, from the stored documents."""

from __future__ import annotations

from peer.extensions.collective.wire.voting import Electorate, compute_region_digest
from peer.kernel.base.effective_documents import parse_readable_body
from peer.kernel.base.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from soma_protocol.governance.documents import DECISION, Decision, scope_contains


def get_regional_keys(peer: LocalPeer) -> dict[str, Electorate]:
    """Return the keys that the local cluster may put to its region, each with its electorate.

    An electorate only identifies the key's slots. It is empty, because the voters are clusters.
    """
    cluster = peer.identity.cluster
    digest = compute_region_digest(peer.identity.network, cluster)
    return {
        votable.key: Electorate(votable.roster, digest, (), {})
        for votable in get_authorization(peer).policy.list_votable_keys(cluster)
    }


def get_vetoes(peer: LocalPeer) -> dict[str, int]:
    """Return the time of each veto for the whole cluster, by the hash of its proposal."""
    return peer.home.documents.get_derived("vetoed", lambda: _load_vetoes(peer))


def _load_vetoes(peer: LocalPeer) -> dict[str, int]:
    """Compute the result of `get_vetoes` without using the cache."""
    decisions = [
        parse_readable_body(Decision, stored)
        for stored in peer.home.documents.list_by_type(DECISION)
    ]
    return {
        decision.subject: decision.at
        for decision in decisions
        if decision.decision == "deny" and scope_contains(decision.scope, peer.identity.cluster)
    }
