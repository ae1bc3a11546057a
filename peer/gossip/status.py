"""The ends of this home's links: who brings what where, what is missing, and what waits.

A link is two peers of one private folder, each a member of another cluster. Each remembers who is
its other end; whether it may carry the members' list of its cluster says, and nothing else.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress

from peer.core.clock import SystemClock, SystemEntropy
from peer.core.context import Context, open_peer
from peer.core.shared_folder import fetch_marker
from peer.core.text import JsonModel, Row, format_timestamp
from peer.delivery.key_state import PENDING_LINK_PREFIX, load_pending_key
from peer.gossip.budget import get_forwarding_budget
from peer.gossip.review import select_claims_to_review
from peer.governance.authorization import get_authorization
from peer.governance.pinning import format_root_fingerprint
from peer.governance.refresh import refresh_documents
from peer.governance.verify_documents import open_marker
from peer.membership.join import JoinResult, join_network
from peer.stewards.admission import make_link_role
from peer.storage import outages
from peer.storage.paths import Identity, get_identity_dir, list_identities
from peer.storage.relays import PendingForward
from soma_protocol.errors import ShareError, UsageError
from soma_protocol.records import record, replace
from soma_protocol.relay import linked_clusters

MAX_LISTED_PENDING = 20  # items that are listed


@record
class LinkStatus(JsonModel):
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


def create_link(home: str, local: tuple[str, Identity], path: str, name: str | None) -> JoinResult:
    """Join the network in `path` as the other end of the peer `mine`; again is harmless.

    It is called `name`, else by the first word of my cluster's name. No charter binds a steward's
    mailbox, so it carries nothing: a peer beside it does, which is made here. UsageError where
    the two clusters cannot be linked, and whatever `join` raises.
    """
    me = local[1]
    cluster, _ = open_marker(fetch_marker(path), None)
    if cluster == me.cluster:
        raise UsageError(
            f"the cluster in {path} is called {cluster}, as that of {me.name} is, and a link needs"
            " two names; one of the two has to begin anew: `peer network create DIR --cluster NAME`"
        )
    for source, own in ((cluster, me.cluster), (me.cluster, cluster)):
        make_link_role(source, own)
    if _is_mailbox(*local):
        beside = _find_bridge_name(home, cluster, me.cluster) or cluster.partition(".")[0]
        me = _join_for_link(home, me.share, beside, me.network).identity
        local = _get_identity_dir(home, me), me
    name = name or _find_bridge_name(home, me.cluster, cluster) or me.cluster.partition(".")[0]
    joined = _join_for_link(home, path, name)
    there = _get_identity_dir(home, joined.identity), joined.identity
    for (folder, identity), other in ((local, joined.identity), (there, me)):
        with _open_identity(folder, identity) as peer, peer.home.transaction():
            peer.home.state.put(
                PENDING_LINK_PREFIX + other.cluster, format_root_fingerprint(other.network)
            )
    return joined


def _join_for_link(home: str, path: str, name: str, root: str | None = None) -> JoinResult:
    return join_network(home, path, name, root, SystemClock(), SystemEntropy(), for_link=True)


def _get_identity_dir(home: str, identity: Identity) -> str:
    return get_identity_dir(home, "peers", identity.address, identity.network)


def _is_mailbox(folder: str, identity: Identity) -> bool:
    with _open_identity(folder, identity) as peer:
        with suppress(ShareError):
            refresh_documents(peer, fail_fast=True)  # it may never have looked so far
        return get_authorization(peer).is_mailbox


def _find_bridge_name(home: str, linked_cluster: str, member_cluster: str) -> str | None:
    """The name in the cluster `there` of who is linked with `cluster` already; None: nobody."""
    for folder, identity in list_identities(home, "peers", errors=[]):
        if identity.cluster == member_cluster:
            with _open_identity(folder, identity) as peer:
                if linked_cluster in _list_source_clusters(peer):
                    return identity.name
    return None


def list_link_statuses(home: str) -> list[LinkStatus]:
    """Every end of the links of a home; then who else may carry into its clusters."""
    found = []
    elsewhere = dict[tuple[str, str], list[str]]()
    with ExitStack() as stack:
        mine = list_identities(home, "peers", errors=[])
        opened = [stack.enter_context(_open_identity(*one)) for one in mine]
        peers = [peer for peer in opened if not peer.home.state.get_int("left")]
        for peer in peers:
            fault = None
            try:
                refresh_documents(peer, fail_fast=True)  # a steward may have said yes just now
            except ShareError as error:
                fault = str(error)
            _clear_approved_requests(peer)
            roster = get_authorization(peer).roster
            for member in roster.members if roster else ():
                for source in linked_clusters(member.roles) if member.active else ():
                    elsewhere[source, peer.identity.cluster] = _list_bridges(peer, source)
            for source in _list_source_clusters(peer):
                there = [one for one in peers if one.identity.cluster == source]
                found.append(_build_status(peer, source, there, fault))
    may = {(end.source, end.cluster) for end in found if end.admit is None}
    for end in found:
        elsewhere.pop((end.source, end.cluster), None)
    return [
        replace(end, carries={(end.source, end.cluster), (end.cluster, end.source)} <= may)
        for end in found
    ] + [
        LinkStatus(
            source=source,
            cluster=cluster,
            carrier=names[0],
            admit=None,
            last=None,
            left=0,
            waiting=(),
            more=0,
            others=tuple(names[1:]),
            fault=None,
            here=False,
        )
        for (source, cluster), names in sorted(elsewhere.items())
    ]


def cancel_link_request(home: str, first_cluster: str, second_cluster: str) -> bool:
    """No peer of a home waits to carry between two clusters any more; False: none did."""
    found = False
    for folder, identity in list_identities(home, "peers", errors=[]):
        if identity.cluster in (first_cluster, second_cluster):
            source = second_cluster if identity.cluster == first_cluster else first_cluster
            with _open_identity(folder, identity) as peer:
                if source in peer.home.state.list_suffixes(PENDING_LINK_PREFIX):
                    found = True
                    with peer.home.transaction():
                        peer.home.state.delete(PENDING_LINK_PREFIX + source)
    return found


def list_unused_bridges(home: str) -> list[str]:
    """The addresses of the peers of a home that joined for links which are no more."""
    found = []
    for folder, identity in list_identities(home, "peers", errors=[]):
        if identity.for_link:
            with _open_identity(folder, identity) as peer:
                is_needed = _list_source_clusters(peer) or _is_mailbox(folder, identity)
                if not is_needed and not peer.home.state.get_int("left"):
                    found.append(identity.address)
    return found


@contextmanager
def _open_identity(folder: str, identity: Identity) -> Iterator[Context]:
    peer = open_peer(folder, identity)
    with closing(peer.home):
        yield peer


def _list_source_clusters(peer: Context) -> list[str]:
    """The clusters from which a peer may carry, or waits to."""
    return sorted(
        {
            *get_authorization(peer).linked_clusters,
            *peer.home.state.list_suffixes(PENDING_LINK_PREFIX),
        }
    )


def _clear_approved_requests(peer: Context) -> None:
    """What a steward said yes to is waited for no more: should it be taken back, it is over."""
    heard = {*get_authorization(peer).linked_clusters}.intersection(
        peer.home.state.list_suffixes(PENDING_LINK_PREFIX)
    )
    if heard:
        with peer.home.transaction():
            for source in heard:
                peer.home.state.delete(PENDING_LINK_PREFIX + source)


def _list_bridges(peer: Context, source: str) -> list[str]:
    """The members of a peer's cluster who may carry from another one."""
    roster = get_authorization(peer).roster
    return [
        one.name
        for one in (roster.members if roster else ())
        if one.active and source in linked_clusters(one.roles)
    ]


def _build_status(
    peer: Context, source: str, remote_identities: list[Context], folder_error: str | None
) -> LinkStatus:
    holds = get_authorization(peer)
    home = peer.home
    carriers = _list_bridges(peer, source)
    command = f"peer admit {peer.name} --link {source}"
    if remote_identities:
        command += f" --root {format_root_fingerprint(remote_identities[0].identity.network)}"
    may = holds.member is not None and peer.name in carriers
    known = "" if holds.member else f" --fingerprint {peer.fingerprint}"
    is_proved = holds.roster is not None and holds.roster.get_linked_root(source) is not None
    last = home.relays.get_last_forward_ms(peer.address)
    outage = outages.get_outage(home.state)
    brought = home.relays.count_forwarded(peer.address, source, home.state.age_days - 7)
    waiting = [one for from_, one in home.relays.list_pending() if from_ == source]
    listed = [one.id for one in waiting[:MAX_LISTED_PENDING]]
    nodes = [
        node for one in remote_identities for node in one.home.knowledge.get_many(listed).values()
    ]
    said = {node.id: node.text for node in nodes}
    kinds = {node.id: node.kind for node in nodes}
    return LinkStatus(
        source=source,
        cluster=peer.identity.cluster,
        carrier=peer.name,
        admit=None if may else command + known,
        prove=command + " --rekey" * (load_pending_key(peer) is not None)
        if may and remote_identities and not is_proved
        else None,
        last=None if last is None else format_timestamp(last),
        left=max(get_forwarding_budget(holds, source) - brought, 0) if may else 0,
        waiting=tuple(
            {"id": one.id, "kind": kinds.get(one.id), "text": said.get(one.id, "")}
            | _describe_delay(peer, one)
            for one in waiting[:MAX_LISTED_PENDING]
        ),
        more=max(len(waiting) - MAX_LISTED_PENDING, 0),
        others=tuple(name for name in carriers if name != peer.name),
        fault=folder_error,
        away=format_timestamp(outage.since_ms) if folder_error and outage else None,
        judge=next(
            (
                f"peer knowledge endorse {node.id[:8]} --as {one.address}"
                for one in (remote_identities if waiting else ())
                for node in select_claims_to_review(one, 1)
            ),
            None,
        ),
    )


def _describe_delay(peer: Context, pending: PendingForward) -> Row:
    """When a peer looks again at what it may bring, and what for."""
    at = peer.clock.wall_ms() - peer.age_ms + pending.due_ms
    return {"until": format_timestamp(at), "because": pending.reason or "the next tick looks at it"}


def list_forward_destinations(home: str, cluster: str, item_id: str) -> tuple[Row, ...]:
    """Where peers of this home brought something of `cluster`, or may still bring it.

    Each has `to`, a cluster; of what may follow it also says `until` when it waits, and `because`.
    """
    found: list[Row] = []
    for folder, identity in list_identities(home, "peers", errors=[]):
        if identity.cluster != cluster:
            with _open_identity(folder, identity) as peer:
                to = {"to": identity.cluster, "until": None, "because": None}
                waits = [
                    one for from_, one in peer.home.relays.list_pending(item_id) if from_ == cluster
                ]
                found += [to | _describe_delay(peer, one) for one in waits]
                if peer.address in peer.home.knowledge.get_bridges([item_id]).get(item_id, ()):
                    found.append(to)
    return tuple(found)
