"""Determine which keys may be voted on and which members may vote.

The effective charter names each votable key and the roster version whose members vote on it. This
module only reads the documents stored in the home. Ballots are counted in `peer.voting.tally`.
"""

from __future__ import annotations

from peer.core.effective_documents import parse_readable_body, parse_stored_body
from peer.core.local_peer import LocalPeer
from peer.governance.authorization import get_authorization
from soma_protocol.governance.documents import (
    CHARTER,
    DECISION,
    ROSTER,
    Charter,
    Decision,
    Roster,
    scope_contains,
)
from soma_protocol.records import record
from soma_protocol.voting import Electorate, build_electorate, compute_region_digest


@record
class VotableKey:
    """A setting that the charter lets the cluster's members vote on.

    Attributes:
        key: The name of the setting.
        roster: The version of the roster whose members vote.
        electors: The eligible voters, or None if that roster has not been received yet.
        rosters: Every roster version that the charter has named for this key, including the current
            one.
        is_regional: Whether the clusters of the region vote, in which case `electors` is empty.
    """

    key: str
    roster: int
    electors: Electorate | None
    rosters: frozenset[int]
    is_regional: bool = False


def get_votable_keys(peer: LocalPeer) -> dict[str, VotableKey]:
    """Return the settings that the effective charter opens to voting, by name."""
    return peer.home.documents.get_derived("votable_keys", lambda: _load_votable_keys(peer))


def _load_votable_keys(peer: LocalPeer) -> dict[str, VotableKey]:
    """Compute the result of `get_votable_keys` without using the cache."""
    cluster = peer.identity.cluster
    policy = get_authorization(peer).policy
    by_name = {}
    for votable in policy.list_votable_keys(cluster):
        scope = next(charter.scope for charter in policy.charters if votable in charter.votable)
        roster_versions = frozenset(
            entry.roster
            for stored in peer.home.documents.list_by_type(CHARTER)
            if stored.scope == scope
            for entry in parse_stored_body(Charter, stored.data).votable
            if (entry.key, entry.cluster) == (votable.key, cluster)
        )
        electors = get_electors(peer, votable.roster)
        if votable.regional:
            digest = compute_region_digest(peer.identity.network, cluster)
            electors = Electorate(votable.roster, digest, (), (), {})
        by_name[votable.key] = VotableKey(
            votable.key, votable.roster, electors, roster_versions, bool(votable.regional)
        )
    return by_name


def get_electors(peer: LocalPeer, version: int) -> Electorate | None:
    """Return the eligible voters under a roster version, or None if that roster is not stored."""
    return peer.home.documents.get_derived(
        f"electors {version}", lambda: _load_electors(peer, version)
    )


def _load_electors(peer: LocalPeer, version: int) -> Electorate | None:
    """Build the electorate, preferring a roster with authorized signers, then the lowest digest."""
    cluster = peer.identity.cluster
    trust = get_authorization(peer).trust
    # Documents with the same version are listed in order of digest.
    candidates = [
        (parse_stored_body(Roster, stored.data), stored)
        for stored in peer.home.documents.list_by_version(ROSTER, cluster, version)
    ]
    authorized = (
        (body, stored)
        for body, stored in candidates
        if trust.authorizes(stored.hash, body, frozenset(stored.keys.split()))
    )
    best = next(authorized, None) or next(iter(candidates), None)
    return None if best is None else build_electorate(best[0], best[1].hash)


def get_compromised_keys(peer: LocalPeer, electors: Electorate) -> frozenset[str]:
    """Return the voter keys whose ballots no longer count because they are compromised or revoked.

    This reflects local knowledge only. A peer that has not received a revocation still counts the
    key, and its certificates remain valid.
    """
    return peer.home.documents.get_derived(
        f"compromised {electors.hash}", lambda: _find_compromised_keys(peer, electors)
    )


def _find_compromised_keys(peer: LocalPeer, electors: Electorate) -> frozenset[str]:
    """Compute the result of `get_compromised_keys` without using the cache."""
    auth = get_authorization(peer)
    members = auth.roster.members if auth.roster else ()
    compromised = {
        entry.key for member in members for entry in member.keys if entry.state == "compromised"
    }
    return frozenset(
        key
        for key, name in electors.name_by_key.items()
        if key in compromised or auth.trust.is_revoked(key, peer.full_address(name))
    )


def get_vetoed_hashes(peer: LocalPeer) -> frozenset[str]:
    """Return the hashes of the proposals that stewards have vetoed for the whole cluster."""
    return peer.home.documents.get_derived("vetoed", lambda: _load_vetoed_hashes(peer))


def _load_vetoed_hashes(peer: LocalPeer) -> frozenset[str]:
    """Compute the result of `get_vetoed_hashes` without using the cache."""
    decisions = [
        parse_readable_body(Decision, stored)
        for stored in peer.home.documents.list_by_type(DECISION)
    ]
    return frozenset(
        decision.subject
        for decision in decisions
        if decision.decision == "deny" and scope_contains(decision.scope, peer.identity.cluster)
    )
