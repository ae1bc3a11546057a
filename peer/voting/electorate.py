"""Who decides on what in votes, by what stewards signed and this home remembers.

Rules: the charter in force names the keys, and the version of the roster whose members decide.
Pure reading: the shared folder is not touched. Not here: what was voted (`peer.voting.tally`).
"""

from __future__ import annotations

from peer.core.context import Context
from peer.governance.in_force import authorization, body_of
from protocol.governance.documents import (
    CHARTER,
    DECISION,
    ROSTER,
    Charter,
    Decision,
    Roster,
    contains,
)
from protocol.governance.trust import fault_under
from protocol.records import record
from protocol.voting import Electors, electors_of


@record
class Poll:
    """A key that the members may agree on.

    `electors` is None while the roster that decides is not known here; `rosters` are the versions
    of it that the charter named so far, the present one among them.
    """

    key: str
    roster: int
    electors: Electors | None
    rosters: frozenset[int]


def polls(peer: Context) -> dict[str, Poll]:
    """The keys that may be voted on, by the charter in force."""
    return peer.home.documents.derived("polls", lambda: _polls(peer))


def _polls(peer: Context) -> dict[str, Poll]:
    cluster, policy = peer.identity.cluster, authorization(peer).policy
    found = {}
    for votable in policy.all_votable(cluster):
        scope = next(c.scope for c in policy.charters if votable in c.votable)
        named = frozenset(
            one.roster
            for stored in peer.home.documents.all(CHARTER)
            if stored.scope == scope
            for one in body_of(Charter, stored.data).votable
            if (one.key, one.cluster) == (votable.key, cluster)
        )
        electors = electors_by(peer, votable.roster)
        found[votable.key] = Poll(votable.key, votable.roster, electors, named)
    return found


def electors_by(peer: Context, version: int) -> Electors | None:
    """Who decides by a version of my cluster's roster; None where the home does not hold it."""
    return peer.home.documents.derived(f"electors {version}", lambda: _electors(peer, version))


def _electors(peer: Context, version: int) -> Electors | None:
    """Of several of one number one by whoever may sign it now; of those the lowest digest."""
    cluster, trust = peer.identity.cluster, authorization(peer).trust
    found = [
        (body_of(Roster, stored.data), stored)
        for stored in peer.home.documents.all(ROSTER)  # of one number the lowest digest first
        if (stored.scope, stored.number) == (cluster, version)
    ]
    sound = (
        (body, stored)
        for body, stored in found
        if fault_under(body, cluster, frozenset(stored.keys.split()), trust) is None
    )
    best = next(sound, None) or next(iter(found), None)
    return None if best is None else electors_of(best[0], best[1].digest)


def lost_keys(peer: Context, electors: Electors) -> frozenset[str]:
    """Keys of theirs whose ballots count no more: compromised by the roster in force, or revoked.

    Keys that are known here only; who knows less counts them, and makes certificates that hold.
    """
    return peer.home.documents.derived(f"lost {electors.digest}", lambda: _lost(peer, electors))


def _lost(peer: Context, electors: Electors) -> frozenset[str]:
    holds = authorization(peer)
    members = holds.roster.members if holds.roster else ()
    called = {k.key for m in members for k in m.keys if k.state == "compromised"}
    return frozenset(
        key
        for key, name in electors.by_key.items()
        if key in called or holds.trust.is_void(key, peer.full(name))
    )


def denied(peer: Context) -> frozenset[str]:
    """The hashes of what stewards of my cluster denied."""
    return peer.home.documents.derived("denied", lambda: _denied(peer))


def _denied(peer: Context) -> frozenset[str]:
    every = [body_of(Decision, stored.data) for stored in peer.home.documents.all(DECISION)]
    return frozenset(
        one.of
        for one in every
        if one.decision == "deny" and contains(one.scope, peer.identity.cluster)
    )
