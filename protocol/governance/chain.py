"""Who belongs to another cluster, as its own stewards signed it.

A chain leads there, as certificates do: for each cluster on the way the documents by which its
list of members holds, the first root first. Which root that is says the list of the reader's own
cluster, else the list before it. So nobody who carries messages can make up a member.

Values in, values out. Not here: how a chain gets from one cluster to the next (`peer.links`).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Annotated, Any

from protocol import canonical, limits, wire
from protocol.errors import RuleError
from protocol.governance.authority import StewardDocument, open_document, open_root
from protocol.governance.documents import REVOCATION, ROSTER, Delegation, Roster, contains
from protocol.governance.in_force import Held, Ruling, holds, ruling_of
from protocol.governance.trust import Signed, Trust, ever
from protocol.records import record
from protocol.signing import root_start
from protocol.wire import AtMost, ClusterName


@record(kw_only=True)
class Shown:
    """The documents by which the members' list of `cluster` holds."""

    cluster: ClusterName
    documents: Annotated[tuple[dict[str, Any], ...], AtMost(limits.members_max)]


@record(kw_only=True)
class Chain:
    """The clusters on the way to the last one, the nearest first."""

    clusters: Annotated[tuple[Shown, ...], AtMost(limits.path_max)]


def form_chain(cluster: str, documents: Iterable[bytes], rest: bytes | None = None) -> bytes:
    """The chain that begins with a cluster; `rest` leads on from there."""
    first = Shown(cluster=cluster, documents=tuple(map(canonical.decode, documents)))
    after = canonical.decode(rest)["clusters"] if rest else []
    return canonical.encode({"clusters": [wire.dump(first), *after]})


def open_chain(data: bytes, cluster: str, own: Roster, now_ms: int) -> tuple[Roster, Trust]:
    """The members of `cluster`, and by what their keys are weighed.

    `own` are those of the reader's cluster. RuleError LINK-18 where the chain does not lead there.
    """
    canonical.decode(data)
    roster = own
    trust: Trust | None = None
    for one in wire.validate(Chain, data, "LINK-18").clusters:
        root = own.root_of(one.cluster) or roster.root_of(one.cluster)
        if root is None:
            raise RuleError("LINK-18", f"no steward named the root of {one.cluster}")
        first = open_root(canonical.encode(one.documents[0]) if one.documents else b"")
        if root_start(first.digest) != root:
            raise RuleError("LINK-18", f"{one.cluster} has another root than a steward named")
        document, trust = _members(one, now_ms)
        assert isinstance(document.body, Roster)
        roster = document.body
    if trust is None or roster.cluster != cluster:
        raise RuleError("LINK-18", f"it does not lead to {cluster}")
    return roster, trust


def follows(data: bytes, kept: bytes, own: Roster, now_ms: int, known_ms: int) -> bool:
    """Whether a chain that opens now is no step back from one that did, and may have expired.

    `known_ms` is the latest date of a roster that the reader ever kept of that cluster, and no
    later than its own clock said then: a steward can write any date.
    """
    new, old = (wire.validate(Chain, one, "LINK-18").clusters[-1] for one in (data, kept))
    (roster, trust), (before, trusted) = _members(new), _members(old)
    if trust.network != trusted.network:
        return own.root_of(new.cluster) is not None
    # By both: to leave out a document takes back nothing that it gave, ended or revoked.
    both = _ruling(*_verified((*new.documents, *old.documents)), now_ms).trust
    is_newer = trust.root.version >= trusted.root.version and roster.number >= before.number
    if not holds(_held(before), both):  # the versions that a former steward used are free again
        is_newer |= (trust.root.version, roster.body.at) > (trusted.root.version, known_ms)
    left_out = (trusted.void & both.void) - trust.void
    takes_back = any(overlaps(scope, new.cluster) for _, scope in left_out)
    return is_newer and holds(_held(roster), both) and not takes_back


def overlaps(scope: str, cluster: str) -> bool:
    """Whether a scope covers a cluster, or somebody in it."""
    return contains(scope, cluster) or contains(cluster, scope)


def _verified(documents: Iterable[dict[str, Any]]) -> tuple[str, dict[str, StewardDocument]]:
    """The digest of the first root, and all that verifies from there."""
    files = [canonical.encode(one) for one in documents]
    first = open_root(files[0])
    known = {first.digest: first}
    while True:  # what one says may make others valid
        ruling, before = _ruling(first.digest, known), len(known)
        delegations = [
            Signed(one.body, one.keys, one.digest)
            for one in known.values()
            if isinstance(one.body, Delegation)
        ]
        once = ever(ruling.trust, delegations)  # a revocation outlasts its signer's office
        for data in files:
            with suppress(RuleError):
                try:
                    document = open_document(data, ruling.trust)
                except RuleError:
                    if (document := open_document(data, once)).type != REVOCATION:
                        continue
                known.setdefault(document.digest, document)
        if len(known) == before:
            return first.digest, known


def _members(shown: Shown, now_ms: int = 0) -> tuple[StewardDocument, Trust]:
    """The newest list, while it holds: no older one takes its place when a term ends."""
    network, known = _verified(shown.documents)
    timeless, ruling = _ruling(network, known), _ruling(network, known, now_ms)
    place = (ROSTER, shown.cluster)
    newest = known.get(timeless.newest.get(place, ""))
    if newest is None or place in timeless.unsure or not holds(_held(newest), ruling.trust):
        raise RuleError("LINK-18", f"no steward of {shown.cluster} signed its members")
    return newest, ruling.trust


def _ruling(network: str, known: Mapping[str, StewardDocument], now_ms: int = 0) -> Ruling:
    found = ruling_of(network, [_held(one) for one in known.values()], now_ms)
    assert found is not None
    return found


def _held(one: StewardDocument) -> Held:
    return Held(one.type, one.scope, one.number, one.digest, one.keys, lambda: one.body)
