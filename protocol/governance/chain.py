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
from protocol.governance.documents import REVOCATION, ROSTER, Roster, contains
from protocol.governance.in_force import Held, Ruling, holds, ruling_of
from protocol.governance.trust import Trust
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
        roster, trust = _members(one, now_ms)
    if trust is None or roster.cluster != cluster:
        raise RuleError("LINK-18", f"it does not lead to {cluster}")
    return roster, trust


def follows(data: bytes, kept: bytes, own: Roster, now_ms: int) -> bool:
    """Whether a chain that opens now is no step back from one that did, and may have expired."""
    new, old = (wire.validate(Chain, one, "LINK-18").clusters[-1] for one in (data, kept))
    (roster, trust), (before, trusted) = _members(new), _members(old)
    if trust.network != trusted.network:
        return own.root_of(new.cluster) is not None
    is_newer = (trust.root.version, roster.version) >= (trusted.root.version, before.version)
    try:
        _members(old, now_ms)
    except RuleError:  # the versions that a steward used up are free again when its term is over
        is_newer |= (trust.root.version, roster.at) > (trusted.root.version, before.at)
    # By both: to leave out a steward's delegation takes back nothing that it revoked.
    both = _ruling(*_verified((*new.documents, *old.documents))).trust
    return is_newer and _revocations(new, trust) >= _revocations(old, both)


def _revocations(shown: Shown, trust: Trust) -> set[str]:
    """The hashes of those that hold by `trust`."""
    found = set[str]()
    for one in shown.documents:
        with suppress(RuleError):
            document, cluster = open_document(canonical.encode(one), trust), shown.cluster
            is_near = contains(document.scope, cluster) or contains(cluster, document.scope)
            if document.type == REVOCATION and is_near:
                found.add(document.digest)
    return found


def _verified(documents: Iterable[dict[str, Any]]) -> tuple[str, dict[str, StewardDocument]]:
    """The digest of the first root, and all that verifies from there."""
    files = [canonical.encode(one) for one in documents]
    first = open_root(files[0])
    known = {first.digest: first}
    while True:  # what one says may make others valid
        ruling, before = _ruling(first.digest, known), len(known)
        for data in files:
            with suppress(RuleError):
                document = open_document(data, ruling.trust)
                known.setdefault(document.digest, document)
        if len(known) == before:
            return first.digest, known


def _members(shown: Shown, now_ms: int = 0) -> tuple[Roster, Trust]:
    """The newest list, while it holds: no older one takes its place when a term ends."""
    network, known = _verified(shown.documents)
    ever, ruling = _ruling(network, known), _ruling(network, known, now_ms)
    place = (ROSTER, shown.cluster)
    newest = known.get(ever.newest.get(place, ""))
    if newest is None or place in ever.unsure or not holds(_held(newest), ruling.trust):
        raise RuleError("LINK-18", f"no steward of {shown.cluster} signed its members")
    assert isinstance(newest.body, Roster)
    return newest.body, ruling.trust


def _ruling(network: str, known: Mapping[str, StewardDocument], now_ms: int = 0) -> Ruling:
    found = ruling_of(network, [_held(one) for one in known.values()], now_ms)
    assert found is not None
    return found


def _held(one: StewardDocument) -> Held:
    return Held(one.type, one.scope, one.number, one.digest, one.keys, lambda: one.body)
