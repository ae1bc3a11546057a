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
from protocol.governance.in_force import Held, Ruling, ruling_of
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
        roster, trust = _members(one, root, now_ms)
    if trust is None or roster.cluster != cluster:
        raise RuleError("LINK-18", f"it does not lead to {cluster}")
    return roster, trust


def revocations(data: bytes, trust: Trust) -> set[str]:
    """The hashes of those that hold by `trust` for the last cluster of a chain that was opened."""
    last, found = canonical.decode(data)["clusters"][-1], set[str]()
    for one in last["documents"]:
        with suppress(RuleError):
            document, cluster = open_document(canonical.encode(one), trust), last["cluster"]
            is_near = contains(document.scope, cluster) or contains(cluster, document.scope)
            if document.type == REVOCATION and is_near:
                found.add(document.digest)
    return found


def _members(shown: Shown, root: str, now_ms: int) -> tuple[Roster, Trust]:
    files = [canonical.encode(one) for one in shown.documents]
    first = open_root(files[0] if files else b"")
    if root_start(first.digest) != root:
        raise RuleError("LINK-18", f"{shown.cluster} has another root than a steward named")
    known = {first.digest: first}
    while True:  # what one says may make others valid
        ruling, before = _ruling(first.digest, known), len(known)
        for data in files:
            with suppress(RuleError):
                document = open_document(data, ruling.trust)
                known.setdefault(document.digest, document)
        if len(known) == before:
            break
    ruling = _ruling(first.digest, known, now_ms)
    place = (ROSTER, shown.cluster)
    newest = known.get(ruling.newest.get(place, ""))
    if newest is None or place in ruling.unsure:
        raise RuleError("LINK-18", f"no steward of {shown.cluster} signed its members")
    assert isinstance(newest.body, Roster)
    return newest.body, ruling.trust


def _ruling(network: str, known: Mapping[str, StewardDocument], now_ms: int = 0) -> Ruling:
    found = ruling_of(network, [_held(one) for one in known.values()], now_ms)
    assert found is not None
    return found


def _held(one: StewardDocument) -> Held:
    return Held(one.type, one.scope, one.number, one.digest, one.keys, lambda: one.body)
