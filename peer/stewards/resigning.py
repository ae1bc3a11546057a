"""What has to be signed again, because those who signed it may not any more: by that newcomers go.

Rules: only what somebody follows still. Of the halts of one scope one is enough, since who lets go
lifts all that are known. Nobody makes others sign without end: of each delegated steward no more is
signed again than the quota. What fell with a stolen key is not: that would finish the thief's work.
Not here: signing (`delegation`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from math import inf

from peer.governance.quotas import Quota
from peer.stewards.known import Known
from protocol.governance.authority import StewardDocument
from protocol.governance.documents import (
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
    halts_in_force,
)
from protocol.governance.in_force import Held, Ruling, holds, ruling_of, votes_rest_on
from protocol.governance.trust import STOPS, Trust, act_of, fault_under, trust_of

version_max = 2**32  # no steward counts that far: a thief has leapt, so that none can follow


def may_sign(document: StewardDocument, trust: Trust, key: str) -> bool:
    """Whether a key may be one of those who sign a document; of a root, by either root."""
    act = act_of(document.body)
    if trust.has_right(act, document.scope, key):
        return True
    own = isinstance(document.body, Root) and trust_of(trust.network, document.body, "")
    return bool(own and own.has_right(act, document.scope, key))


def upcoming(known: Known, now_ms: int) -> Trust:
    """Who may sign what once the root that waits for signatures is there; else the present one.

    Of several that wait nobody can tell which will come, and one may be a thief's.
    """
    waiting = [part for part in known.parts if part.type == ROOT]
    return trust_after(known, waiting[0], now_ms) if len(waiting) == 1 else known.trust


def trust_after(known: Known, part: StewardDocument, now_ms: int) -> Trust:
    """Who may sign what once all have signed this root or delegation."""
    every = {key for grant in known.trust.grants for key in grant.keys}
    keys = frozenset(key for key in every if may_sign(part, known.trust, key))
    whole = Held(part.type, part.scope, part.number, part.digest, keys, lambda: part.body)
    ruling = ruling_of(known.trust.network, [*known.documents.held(), whole], now_ms)
    assert ruling is not None  # the first root is known
    return ruling.trust


def to_sign_again(
    known: Known,
    trust: Trust,
    now_ms: int,
    done: Collection[str] = (),
) -> list[StewardDocument]:
    """What holds and would not be accepted from its present signers under `trust`.

    What is in force, and what votes rest on, though something newer may be in force. `done`: what
    was signed again already.
    """
    disowned = frozenset(trust.root.disowned or ())
    kept = [one for one in known.documents.held() if one.digest not in disowned or one.type == ROOT]
    ruling = ruling_of(known.trust.network, kept, now_ms)
    assert ruling is not None
    fallen, _ = _fallen(known, ruling, disowned)
    newest = [ruling.newest[place] for place in sorted(ruling.newest) if place[0] != ROOT]
    votes = sorted(votes_rest_on(kept, ruling) - set(newest))
    sure = [one for one in kept if one.digest not in known.hearsay and one.digest not in fallen]
    chosen = (
        *(digest for digest in (*newest, *votes) if digest not in fallen),
        *_orders(known, [one.digest for one in sure if one.type == ORDER], trust),
        *(one.digest for one in sure if one.type in (REVOCATION, DECISION)),
    )
    documents = (known.documents[digest] for digest in chosen if digest not in done)
    lost = (
        one
        for one in documents
        if one.number < version_max and not _is_yes(one) and is_lost(one, trust)
    )
    quota = Quota(trust)
    return [one for one in lost if one.number or quota.takes(one.keys, len(one.data))]


def _fallen(known: Known, ruling: Ruling, disowned: frozenset[str]) -> tuple[set[str], set[str]]:
    """What counts no more since a key was stolen, and would count with another's signature.

    That is what is disowned, what a revoked key signed, and what those signed whom either made
    stewards, whose keys are returned, too. `ruling`: what is in force without the disowned.
    """
    trust, named, fallen = ruling.trust, set[str](), set[str]()
    held = list(known.documents.held()) if trust.void or disowned else []

    def falls(one: Held) -> bool:
        is_stolen = any(key in named or trust.is_void(key, one.scope) for key in one.keys)
        return one.digest in disowned or (is_stolen and not _stands(one, known, ruling))

    while found := [one for one in held if one.digest not in fallen and falls(one)]:
        fallen.update(one.digest for one in found)
        given = (one.read() for one in found if one.type == DELEGATION)
        named.update(s.key for body in given if isinstance(body, Delegation) for s in body.stewards)
    return fallen, named


def _stands(one: Held, known: Known, ruling: Ruling) -> bool:
    """Whether signing it again would change nothing for the peers that hold it."""
    body, trust = one.read(), ruling.trust
    match body:
        case Revocation():
            return (body.key, body.scope) in trust.void
        case Order(order="resume"):
            return any(trust.has_right("resume", one.scope, key) for key in one.keys)
        case Delegation():
            return holds(one, trust)
        case Charter() | Roster() if newest := ruling.newest.get((one.type, one.scope)):
            return newest == one.digest or one.number < known.documents.entry(newest).held.number
    return True  # a halt and a no stay, whoever signed them


def _orders(known: Known, digests: Iterable[str], trust: Trust) -> list[str]:
    """Of the halts of one scope the longest, and of resumes that lift the same one: no more matter.

    Of equal ones one that still holds, so that it need not be signed again.
    """
    bodies = {one: body for one in digests if isinstance(body := known.documents[one].body, Order)}
    halts, chosen = halts_in_force(bodies), dict[object, str]()
    lost = {digest for digest in bodies if is_lost(known.documents[digest], trust)}
    ends = {digest: inf if body.ms is None else body.ms for digest, body in bodies.items()}
    for digest in sorted(bodies, key=lambda one: (ends[one], one not in lost, one)):
        body = bodies[digest]
        if body.order == "resume":
            chosen[body.scope, body.lifts] = digest
        elif digest in halts:
            chosen[body.scope] = digest
    return list(chosen.values())


def is_stop(document: StewardDocument) -> bool:
    """Whether it halts, pauses or denies: that gives nobody a right, whoever signed it."""
    return act_of(document.body) in (*STOPS, "deny")


def is_stolen(document: StewardDocument, known: Known) -> bool:
    """Whether a revoked key signed it, or a steward whom a thief has named."""
    _, named = _fallen(known, known.ruling, frozenset(known.trust.root.disowned or ()))
    return any(key in named or known.trust.is_void(key, document.scope) for key in document.keys)


def _is_yes(document: StewardDocument) -> bool:
    """A no stays with those who know it, so newcomers must learn it, too; a yes ends."""
    return isinstance(document.body, Decision) and document.body.decision == "approve"


def is_lost(document: StewardDocument, trust: Trust) -> bool:
    """Whether somebody who sees it for the first time would refuse it."""
    if any(not may_sign(document, trust, key) for key in document.keys):
        return True
    return fault_under(document.body, document.scope, document.keys, trust) is not None
