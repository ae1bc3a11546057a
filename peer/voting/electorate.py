"""Who decides on what in votes, by what stewards signed and this home remembers.

Rules: the charter in force names the keys, and the version of the roster whose members decide.
Pure reading: the shared folder is not touched. Not here: what was voted (`peer.voting.tally`).
"""

from __future__ import annotations

from peer.core.context import Context
from peer.governance.authorization import get_authorization, parse_stored_body
from soma_protocol.governance.documents import (
    CHARTER,
    DECISION,
    ROSTER,
    Charter,
    Decision,
    Roster,
    scope_contains,
)
from soma_protocol.governance.trust import find_authorization_error
from soma_protocol.records import record
from soma_protocol.voting import Electorate, build_electorate


@record
class VotableKey:
    """A key that the members may agree on.

    `electors` is None while the roster that decides is not known here; `rosters` are the versions
    of it that the charter named so far, the present one among them.
    """

    key: str
    roster: int
    electors: Electorate | None
    rosters: frozenset[int]


def get_votable_keys(peer: Context) -> dict[str, VotableKey]:
    """The keys that may be voted on, by the charter in force."""
    return peer.home.documents.get_derived("polls", lambda: _load_votable_keys(peer))


def _load_votable_keys(peer: Context) -> dict[str, VotableKey]:
    cluster = peer.identity.cluster
    policy = get_authorization(peer).policy
    found = {}
    for votable in policy.list_votable_keys(cluster):
        scope = next(c.scope for c in policy.charters if votable in c.votable)
        named = frozenset(
            one.roster
            for stored in peer.home.documents.list_by_type(CHARTER)
            if stored.scope == scope
            for one in parse_stored_body(Charter, stored.data).votable
            if (one.key, one.cluster) == (votable.key, cluster)
        )
        electors = get_electors(peer, votable.roster)
        found[votable.key] = VotableKey(votable.key, votable.roster, electors, named)
    return found


def get_electors(peer: Context, version: int) -> Electorate | None:
    """Who decides by a version of my cluster's roster; None where the home does not hold it."""
    return peer.home.documents.get_derived(
        f"electors {version}", lambda: _load_electors(peer, version)
    )


def _load_electors(peer: Context, version: int) -> Electorate | None:
    """Of several of one number one by whoever may sign it now; of those the lowest digest."""
    cluster = peer.identity.cluster
    trust = get_authorization(peer).trust
    found = [
        (parse_stored_body(Roster, stored.data), stored)
        for stored in peer.home.documents.list_by_type(
            ROSTER
        )  # of one number the lowest digest first
        if (stored.scope, stored.number) == (cluster, version)
    ]
    sound = (
        (body, stored)
        for body, stored in found
        if find_authorization_error(body, cluster, frozenset(stored.keys.split()), trust) is None
    )
    best = next(sound, None) or next(iter(found), None)
    return None if best is None else build_electorate(best[0], best[1].digest)


def get_compromised_keys(peer: Context, electors: Electorate) -> frozenset[str]:
    """Keys of theirs whose ballots count no more: compromised by the roster in force, or revoked.

    Keys that are known here only; who knows less counts them, and makes certificates that hold.
    """
    return peer.home.documents.get_derived(
        f"lost {electors.digest}", lambda: _find_compromised_keys(peer, electors)
    )


def _find_compromised_keys(peer: Context, electors: Electorate) -> frozenset[str]:
    holds = get_authorization(peer)
    members = holds.roster.members if holds.roster else ()
    called = {k.key for m in members for k in m.keys if k.state == "compromised"}
    return frozenset(
        key
        for key, name in electors.name_by_key.items()
        if key in called or holds.trust.is_revoked(key, peer.full_address(name))
    )


def get_vetoed_hashes(peer: Context) -> frozenset[str]:
    """The hashes of what stewards of my cluster denied."""
    return peer.home.documents.get_derived("denied", lambda: _load_vetoed_hashes(peer))


def _load_vetoed_hashes(peer: Context) -> frozenset[str]:
    every = [
        parse_stored_body(Decision, stored.data)
        for stored in peer.home.documents.list_by_type(DECISION)
    ]
    return frozenset(
        one.of
        for one in every
        if one.decision == "deny" and scope_contains(one.scope, peer.identity.cluster)
    )
