"""The ends of this home's links: who brings what where, what is missing, and what waits.

A link is two peers of one private folder, each a member of another cluster. Each remembers who is
its other end; whether it may carry the members' list of its cluster says, and nothing else.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress

from peer.core.clock import SystemClock, SystemEntropy
from peer.core.context import Context, open_peer
from peer.core.rows import Row, Shown, moment
from peer.core.share import fetch_marker
from peer.delivery.own_key import LINKED, asked_key
from peer.governance.in_force import authorization
from peer.governance.pinning import root_fingerprint
from peer.governance.refresh import refresh_documents
from peer.governance.verify import open_marker
from peer.links.budget import weekly
from peer.links.judging import worth_judging
from peer.membership.join import Joined, join
from peer.stewards.admission import link_role
from peer.storage import outages
from peer.storage.paths import Identity, directory, identities
from peer.storage.relays import Crossing
from protocol.errors import ShareError, UsageError
from protocol.records import record, replace
from protocol.relay import linked_clusters

waiting_max = 20  # items that are listed


@record
class End(Shown):
    """What `carrier`, a peer of this home, brings into its `cluster` from the cluster `source`.

    `admit` is what a steward of `cluster` has to run first, None where it may carry. `last`: when
    it brought something last. `left`: how many items it may bring yet, after those of the last
    week. `waiting`: what may follow, each with its `id`, `text`, `until` and `because`; `more` are
    left out. `others` carry from there, too. `fault`: why the shared folder cannot be looked at;
    `away`: since when, as far as ticks have seen it.
    `carries`: its other end may carry, too, so that something crosses (LINK-8). `judge` is the
    command that vouches for the claim on which a word of mine tells most, so that it goes sooner.
    `here`: else `carrier` is of another home, of which no more is known than that it may. `prove`
    is what a steward of `cluster` has to run before messages and receipts from `source` count.
    """

    source: str
    cluster: str
    carrier: str
    admit: str | None
    last: str | None
    left: int
    waiting: tuple[Row, ...]
    more: int
    others: tuple[str, ...]
    fault: str | None
    carries: bool = False
    judge: str | None = None
    here: bool = True
    prove: str | None = None
    away: str | None = None


def begin(home: str, mine: tuple[str, Identity], path: str, name: str | None) -> Joined:
    """Join the network in `path` as the other end of the peer `mine`; again is harmless.

    It is called `name`, else by the first word of my cluster's name. No charter binds a steward's
    mailbox, so it carries nothing: a peer beside it does, which is made here. UsageError where
    the two clusters cannot be linked, and whatever `join` raises.
    """
    me = mine[1]
    cluster, _ = open_marker(fetch_marker(path), None)
    if cluster == me.cluster:
        raise UsageError(
            f"the cluster in {path} is called {cluster}, as that of {me.name} is, and a link needs"
            " two names; one of the two has to begin anew: `peer network create DIR --cluster NAME`"
        )
    for source, own in ((cluster, me.cluster), (me.cluster, cluster)):
        link_role(source, own)
    if _is_mailbox(*mine):
        beside = _name_there(home, cluster, me.cluster) or cluster.partition(".")[0]
        me = _join(home, me.share, beside, me.network).identity
        mine = _folder(home, me), me
    name = name or _name_there(home, me.cluster, cluster) or me.cluster.partition(".")[0]
    joined = _join(home, path, name)
    there = _folder(home, joined.identity), joined.identity
    for (folder, identity), other in ((mine, joined.identity), (there, me)):
        with _opened(folder, identity) as peer, peer.home.transaction():
            peer.home.state.put(LINKED + other.cluster, root_fingerprint(other.network))
    return joined


def _join(home: str, path: str, name: str, root: str | None = None) -> Joined:
    return join(home, path, name, root, SystemClock(), SystemEntropy(), for_link=True)


def _folder(home: str, identity: Identity) -> str:
    return directory(home, "peers", identity.address, identity.network)


def _is_mailbox(folder: str, identity: Identity) -> bool:
    with _opened(folder, identity) as peer:
        with suppress(ShareError):
            refresh_documents(peer, hasty=True)  # it may never have looked so far
        return authorization(peer).is_mailbox


def _name_there(home: str, cluster: str, there: str) -> str | None:
    """The name in the cluster `there` of who is linked with `cluster` already; None: nobody."""
    for folder, identity in identities(home, "peers", faults=[]):
        if identity.cluster == there:
            with _opened(folder, identity) as peer:
                if cluster in _sources(peer):
                    return identity.name
    return None


def ends(home: str) -> list[End]:
    """Every end of the links of a home; then who else may carry into its clusters."""
    found, elsewhere = [], dict[tuple[str, str], list[str]]()
    with ExitStack() as stack:
        mine = identities(home, "peers", faults=[])
        opened = [stack.enter_context(_opened(*one)) for one in mine]
        peers = [peer for peer in opened if not peer.home.state.number("left")]
        for peer in peers:
            fault = None
            try:
                refresh_documents(peer, hasty=True)  # a steward may have said yes just now
            except ShareError as error:
                fault = str(error)
            _hear_yes(peer)
            roster = authorization(peer).roster
            for member in roster.members if roster else ():
                for source in linked_clusters(member.roles) if member.active else ():
                    elsewhere[source, peer.identity.cluster] = _carriers(peer, source)
            for source in _sources(peer):
                there = [one for one in peers if one.identity.cluster == source]
                found.append(_end(peer, source, there, fault))
    may = {(end.source, end.cluster) for end in found if end.admit is None}
    for end in found:
        elsewhere.pop((end.source, end.cluster), None)
    return [
        replace(end, carries={(end.source, end.cluster), (end.cluster, end.source)} <= may)
        for end in found
    ] + [
        End(
            source=source, cluster=cluster, carrier=names[0], admit=None, last=None, left=0,
            waiting=(), more=0, others=tuple(names[1:]), fault=None, here=False,
        )
        for (source, cluster), names in sorted(elsewhere.items())
    ]  # fmt: skip


def forget(home: str, one: str, other: str) -> bool:
    """No peer of a home waits to carry between two clusters any more; False: none did."""
    found = False
    for folder, identity in identities(home, "peers", faults=[]):
        if identity.cluster in (one, other):
            source = other if identity.cluster == one else one
            with _opened(folder, identity) as peer:
                if source in peer.home.state.flags(LINKED):
                    found = True
                    with peer.home.transaction():
                        peer.home.state.forget(LINKED + source)
    return found


def spare(home: str) -> list[str]:
    """The addresses of the peers of a home that joined for links which are no more."""
    found = []
    for folder, identity in identities(home, "peers", faults=[]):
        if identity.for_link:
            with _opened(folder, identity) as peer:
                is_needed = _sources(peer) or _is_mailbox(folder, identity)
                if not is_needed and not peer.home.state.number("left"):
                    found.append(identity.address)
    return found


@contextmanager
def _opened(folder: str, identity: Identity) -> Iterator[Context]:
    peer = open_peer(folder, identity)
    with closing(peer.home):
        yield peer


def _sources(peer: Context) -> list[str]:
    """The clusters from which a peer may carry, or waits to."""
    return sorted({*authorization(peer).carries, *peer.home.state.flags(LINKED)})


def _hear_yes(peer: Context) -> None:
    """What a steward said yes to is waited for no more: should it be taken back, it is over."""
    heard = {*authorization(peer).carries}.intersection(peer.home.state.flags(LINKED))
    if heard:
        with peer.home.transaction():
            for source in heard:
                peer.home.state.forget(LINKED + source)


def _carriers(peer: Context, source: str) -> list[str]:
    """The members of a peer's cluster who may carry from another one."""
    roster = authorization(peer).roster
    return [
        one.name
        for one in (roster.members if roster else ())
        if one.active and source in linked_clusters(one.roles)
    ]


def _end(peer: Context, source: str, there: list[Context], fault: str | None) -> End:
    holds, home = authorization(peer), peer.home
    carriers = _carriers(peer, source)
    command = f"peer admit {peer.name} --link {source}"
    if there:
        command += f" --root {root_fingerprint(there[0].identity.network)}"
    may = holds.member is not None and peer.name in carriers
    known = "" if holds.member else f" --fingerprint {peer.fingerprint}"
    is_proved = holds.roster is not None and holds.roster.root_of(source) is not None
    last, outage = home.relays.last(peer.address), outages.current(home.state)
    brought = home.relays.count(peer.address, source, home.state.days_lived - 7)
    waiting = [one for from_, one in home.relays.crossings() if from_ == source]
    listed = [one.id for one in waiting[:waiting_max]]
    nodes = [node for one in there for node in one.home.knowledge.many(listed).values()]
    said = {node.id: node.said for node in nodes}
    kinds = {node.id: node.kind for node in nodes}
    return End(
        source=source,
        cluster=peer.identity.cluster,
        carrier=peer.name,
        admit=None if may else command + known,
        prove=command + " --rekey" * (asked_key(peer) is not None)
        if may and there and not is_proved
        else None,
        last=None if last is None else moment(last),
        left=max(weekly(holds, source) - brought, 0) if may else 0,
        waiting=tuple(
            {"id": one.id, "kind": kinds.get(one.id), "text": said.get(one.id, "")}
            | _until(peer, one)
            for one in waiting[:waiting_max]
        ),
        more=max(len(waiting) - waiting_max, 0),
        others=tuple(name for name in carriers if name != peer.name),
        fault=fault,
        away=moment(outage.since_ms) if fault and outage else None,
        judge=next(
            (
                f"peer knowledge endorse {node.id[:8]} --as {one.address}"
                for one in (there if waiting else ())
                for node in worth_judging(one, 1)
            ),
            None,
        ),
    )


def _until(peer: Context, waits: Crossing) -> Row:
    """When a peer looks again at what it may bring, and what for."""
    at = peer.clock.wall_ms() - peer.lived_ms + waits.due_ms
    return {"until": moment(at), "because": waits.why or "the next tick looks at it"}


def carried_to(home: str, cluster: str, id_: str) -> tuple[Row, ...]:
    """Where peers of this home brought something of `cluster`, or may still bring it.

    Each has `to`, a cluster; of what may follow it also says `until` when it waits, and `because`.
    """
    found: list[Row] = []
    for folder, identity in identities(home, "peers", faults=[]):
        if identity.cluster != cluster:
            with _opened(folder, identity) as peer:
                to = {"to": identity.cluster, "until": None, "because": None}
                waits = [one for from_, one in peer.home.relays.crossings(id_) if from_ == cluster]
                found += [to | _until(peer, one) for one in waits]
                if peer.address in peer.home.knowledge.carriers([id_]).get(id_, ()):
                    found.append(to)
    return tuple(found)
