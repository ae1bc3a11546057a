"""One direction of a gossip link, between a bridge's identities in two clusters."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cached_property
from typing import NamedTuple

from peer.home import ingest
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage import state_keys
from peer.home.storage.nodes import KnowledgeNode
from peer.home.storage.paths import Identity, get_home_root, list_identities
from peer.knowledge.storage.gossip import GossipStore, ItemSource
from peer.knowledge.storage.graph import KnowledgeStore
from peer.membership.pending_join import fetch_heartbeat
from peer.trust.governance import charter_rules
from peer.trust.governance.authorization import Authorization, get_authorization, list_ended_links
from peer.trust.governance.refresh import refresh_documents
from peer.trust.governance.remote_members import (
    ForwardedAuthors,
    fetch_author_roster,
    publish_remote_rosters,
)
from soma_protocol import canonical, limits
from soma_protocol.errors import ShareError, ShareUnavailableError
from soma_protocol.governance.documents import LINK_ROLE_PREFIX, Member, is_below, is_in_scope
from soma_protocol.messages import Answer, Body, Insight, Item, ItemHead, build_item
from soma_protocol.page import ALL
from soma_protocol.records import replace
from soma_protocol.relay import (
    build_relay,
    cluster_of,
    daily_forwarding_limit,
    daily_vertical_limit,
    is_vertical,
    linked_clusters,
)

MAX_REFRESH_MS = 30_000


class RelayBundle(NamedTuple):
    """A relay (a wrapper that carries a page to another cluster) that is ready to publish.

    Attributes:
        relay: The relay, which encloses one signed page.
        key: The public key that signed the enclosed page.
        items: The items of that page that the relay forwards.
    """

    relay: Item
    key: str
    items: list[Item]


class Link:
    """One direction of a gossip link between two clusters, open for one tick.

    Attributes:
        peer: The bridge's identity in the destination cluster, which publishes the relays.
        remote: The bridge's identity in the source cluster.
        source: The name of the source cluster.
        destination: The name of the destination cluster. If one of the identities is in a link
            folder, the cluster at the folder's other end counts as its cluster.
        is_upward: Whether the source lies in the destination.
        is_downward: Whether the destination lies in the source.
        is_vertical: Whether either is the case. If not, the clusters are equals.
    """

    def __init__(self, peer: LocalPeer, remote: LocalPeer) -> None:
        self.peer = peer
        self.remote = remote
        self.source = remote.identity.reached_cluster
        self.destination = peer.identity.reached_cluster
        self.is_upward = is_below(self.source, self.destination)
        self.is_downward = is_below(self.destination, self.source)
        self.is_vertical = self.is_upward or self.is_downward
        self._sources: dict[str, ItemSource | None] = {}
        self._pages: dict[ItemSource, ItemSource] = {}

    @cached_property
    def budget(self) -> int:
        """The number of items that this bridge may forward in a week."""
        return get_forwarding_budget(self.peer, self.source)

    def count_forwarded(self) -> int:
        """Count the items that are charged to `budget`."""
        home = self.peer.home
        return home[GossipStore].count_forwarded(
            self.peer.address, self.source, home.state.age_days - 7
        )

    def get_start_row_id(self) -> int:
        """Return the row id of the source's newest knowledge item that predates the link."""
        home = self.remote.home
        key = state_keys.LINK_START_ROW_ID[self.destination]
        return home.state.get(key) if home.state.has(key) else home.nodes.get_newest_row_id()

    def find_source(self, item_id: str) -> ItemSource | None:
        """Return the signed evidence for an item, or None if it is not in a signed page."""
        if item_id not in self._sources:
            source = self.remote.home[GossipStore].get_source(item_id)
            # Items of one page share one copy of it.
            self._sources[item_id] = source and self._pages.setdefault(source, source)
        return self._sources[item_id]

    def allot_visits(self, question: KnowledgeNode) -> int:
        """Return how many clusters a question may reach over this link, maybe none (LINK-35)."""
        relays = self.remote.home.relays.list_first_relays(question.id)
        # Each bridge's copy counts, or one could stop a question by repeating it without visits.
        visits = max(self._divide_visits(question, data) for data in relays or [b""])
        always_rises = self.is_upward and is_in_scope(question.author, self.source)
        return max(visits, int(always_rises))

    def _divide_visits(self, question: KnowledgeNode, relay_data: bytes) -> int:
        """Divide the visits in one relay, or those of a local question if `relay_data` is empty."""
        destination = self.destination
        visits = limits.question_visits_max
        visited = {cluster_of(question.author)}
        if relay_data:
            body = canonical.decode(relay_data).get("body", {})
            path = body.get("path", ())
            visits = min(body.get("visits", 0), visits - len(path) - 1)
            visited.update(map(cluster_of, path))
        if self.remote.identity.partner and destination not in visited:
            return visits + 1  # The partner's bridge has already counted the destination.
        if visits <= 0 or destination in visited:
            return 0
        linked = {*_count_bridges(get_authorization(self.remote)), destination} - visited
        branches = sorted(cluster for cluster in linked if not is_below(cluster, self.source))
        share, remainder = divmod(visits, len(branches))
        return share + (branches.index(destination) < remainder)

    def find_returning_items(self, ids: Collection[str]) -> set[str]:
        """Return the ids of the items that the source has received from the destination."""
        sources = self.remote.home[GossipStore].get_source_clusters(ids)
        return {item_id for item_id in sources if self.destination in sources[item_id]}

    def is_from_ancestor(self, node: KnowledgeNode) -> bool:
        """Return whether an item was written in a region that the destination lies in."""
        return is_below(self.destination, cluster_of(node.author))

    def find_unlinked_items(self, ids: Collection[str]) -> set[str]:
        """Return the ids of the items that reached the source only over links that have ended.

        They must not spread further, because a retraction or erasure could no longer follow them.
        A link folder is the source only of what the partner's bridge has brought.
        """
        sources = self.remote.home[GossipStore].get_source_clusters(ids)
        if self.remote.identity.partner:
            return {item_id for item_id in ids if self.source not in sources.get(item_id, ())}
        if not sources:
            return set()
        authorization = get_authorization(self.remote)
        ended = list_ended_links(self.remote.home, authorization.roster)
        links = _count_bridges(authorization).keys() - ended
        return {item_id for item_id, clusters in sources.items() if clusters.isdisjoint(links)}

    def build_relays(
        self, items: Iterable[Item], visits: Mapping[str, int] | None = None
    ) -> list[RelayBundle]:
        """Wrap items for forwarding to another cluster, in one relay per signed page.

        Items that are in no signed page, or too large for a relay, are left out.

        Args:
            items: The items.
            visits: The number of clusters beyond the destination that each question may reach, by
                id. Questions with different numbers get separate relays.
        """
        pages: dict[tuple[ItemSource, int], list[Item]] = defaultdict(list)
        for item in items:
            if item_source := self.find_source(item.id):
                pages[item_source, (visits or {}).get(item.id, 0)].append(item)
        bundles = []
        for (source, visit_count), page_items in pages.items():
            page = canonical.decode(source.page)
            path = tuple[str, ...]()
            if source.bridge is not None:
                path = self.extend_path(page["body"].get("path", ()), source.bridge)
                page = page["body"]["page"]
            included = {item.hash: item.data for item in page_items}
            body = build_relay(page, included, path[-limits.path_max :])
            relay = self.compose(replace(body, visits=visit_count))
            if relay is not None:
                key = page["signed"]["key"]
                bundles.append(RelayBundle(relay, key, page_items))
        return bundles

    def extend_path(self, path: Iterable[str], bridge: str) -> tuple[str, ...]:
        """Add a bridge of the source to a relay's path, unless the source is a link folder."""
        return (*path,) if self.remote.identity.partner else (*path, bridge)

    def compose(
        self, body: Body, re: str | None = None, thread: str | None = None, depth: int = 0
    ) -> Item | None:
        """Build an automatic item authored by the bridge.

        Args:
            body: The body of the item.
            re: The id of the item that it replies to.
            thread: The id of its thread.
            depth: The length of its chain of automatic replies.

        Returns:
            The item, or None if it would exceed the size limit, as the relay of a large page does.
        """
        head = ItemHead(
            author=self.peer.address,
            kind=body.kind,
            salt=canonical.encode_base32(self.peer.entropy.random_bytes(16)),
            at=self.peer.clock.wall_ms(),
            auto=True,
            re=re,
            thread=thread,
            depth=depth,
        )
        try:
            return build_item(head, body)
        except ValueError:
            return None

    def may_publish(self, kind: str) -> bool:
        """Return whether the destination's charter allows publishing this kind without approval."""
        return charter_rules.evaluate_policy(self.peer, kind, ALL).verdict == "allowed"

    def provide_rosters(self, clusters: Collection[str]) -> None:
        """Publish the rosters of clusters in the destination, now and whenever they change.

        Must be called outside a transaction, because it writes to the shared folder.

        Raises:
            ShareUnavailableError: The rosters cannot precede the items that they verify.
        """
        peer = self.peer
        try:
            if clusters:
                linked = get_authorization(peer).linked_clusters
                publish_remote_rosters(peer, self.remote, linked, clusters)
        except ShareUnavailableError:
            raise
        except ShareError:
            pass  # A file that was planted in place of a roster must not stop the link.
        # The bridge verifies the authors like any other member (LINK-20).
        for cluster in sorted(clusters):
            with peer.home.transaction(durable=False):
                fetch_author_roster(peer, cluster, peer.address)

    def publish(self, bundles: Iterable[RelayBundle], extra_items: Iterable[Item] = ()) -> None:
        """Publish forwarded pages (relays) and other items in the destination cluster.

        Must be called inside a transaction.
        """
        home = self.peer.home
        relays = [bundle.relay for bundle in bundles]
        home.sent.add([*relays, *extra_items], ALL, self.peer.clock.wall_ms())
        for relay, key, items in bundles:
            ids = [item.id for item in items]
            bridge = self.peer.address
            day = home.state.age_days
            discard_forged_withdrawals(self.peer, items, key)
            home.relays.record_forwarded(ids, key, relay.id, bridge, self.source, day)
            for item in items:
                deliver_answer_to_asker(self.peer, item)
                ingest.ingest_knowledge(self.peer, item, ALL)


def deliver_answer_to_asker(peer: LocalPeer, item: Item) -> None:
    """Put a forwarded item in the inbox if it answers one of this peer's questions."""
    if isinstance(item.body, Answer) and item.head.re and peer.home.sent.is_local(item.head.re):
        peer.home.received.add_direct(item, peer.address, peer.clock.wall_ms())


def get_forwarding_budget(
    peer: LocalPeer, source: str, days: int = 7, needed: int | None = None
) -> int:
    """Return how many items one bridge may forward from a cluster in a period (LINK-12).

    Equals share one budget, so that the volume of gossip does not grow with the number of links. A
    link of a hierarchy has its own, which grows with the members below it. Unused budget
    accumulates, for bridges that connect only weekly.

    Args:
        peer: A member of the destination cluster.
        source: The cluster that the items come from.
        days: The length of the period.
        needed: If even the smallest link may carry this many, its budget is returned, and the
            members are not counted.
    """
    cluster = peer.identity.cluster
    bridges = _count_bridges(get_authorization(peer))
    if not is_vertical(cluster, source):
        equal_count = sum(not is_vertical(cluster, other) for other in bridges)
        return days * daily_forwarding_limit(equal_count, bridges[source])
    is_downward = is_below(cluster, source)
    smallest = days * daily_vertical_limit(0, bridges[source], is_downward=is_downward)
    if needed is not None and needed <= smallest:
        return smallest
    members = _count_members(peer, cluster if is_downward else source)
    return days * daily_vertical_limit(members, bridges[source], is_downward=is_downward)


def _count_members(peer: LocalPeer, region: str) -> int:
    """Count the active members in the verified rosters of a cluster and of those in it."""
    state = peer.home.state
    roster = get_authorization(peer).roster
    local_members = roster.members if roster and region == peer.identity.cluster else ()
    return sum(member.active for member in local_members) + sum(
        state.get(state_keys.REMOTE_MEMBER_COUNT[cluster])
        for cluster in state.list_suffixes(state_keys.REMOTE_MEMBER_COUNT)
        if cluster == region or is_below(cluster, region)
    )


def _count_bridges(authorization: Authorization) -> Counter[str]:
    """Count a cluster's active bridges by the cluster that they forward from."""
    members = authorization.roster.members if authorization.roster else ()
    return Counter(
        cluster for member in members if member.active for cluster in linked_clusters(member.roles)
    )


def discard_forged_withdrawals(peer: LocalPeer, items: list[Item], key: str) -> None:
    """Delete the unverified withdrawals that arrived before their verified targets (LINK-27).

    Must be called inside a transaction, before the items are recorded as forwarded.

    Args:
        peer: The local peer.
        items: The items of a forwarded page.
        key: The key that signed the page.
    """
    knowledge = peer.home[KnowledgeStore]
    authors = ForwardedAuthors(peer.home, get_authorization(peer).roster, peer.clock.wall_ms())
    edges = knowledge.get_incoming_links([item.id for item in items], ("retracts", "supersedes"))
    for item in items:
        author = item.head.author
        for edge in edges.get(item.id, ()):
            if (
                edge.author == author
                and authors.is_unverified(edge.id, author)
                and authors.is_valid_signer(author, key)
                and (knowledge.get(item.id) is None or authors.is_unverified(item.id, author))
            ):
                knowledge.discard(edge.id)


@contextmanager
def open_linked_identity(peer: LocalPeer, cluster: str) -> Iterator[LocalPeer | None]:
    """Open the bridge's identity in another cluster for the duration of a `with` block.

    Yields:
        The identity, or None if the home has none that the other cluster's roster links to the
        cluster of `peer`.
    """
    if peer.folder is None:
        remote = peer.linked.get(cluster)
        yield remote if remote is not None and is_linked(remote, peer) else None
        return
    for folder, identity in list_identities(get_home_root(peer.folder), "peers", errors=[]):
        if identity.reached_cluster == cluster and _may_pair(identity, peer.identity):
            remote = open_peer(folder, identity, clock=peer.clock, entropy=peer.entropy)
            try:
                if identity.for_link and not is_linked(remote, peer):
                    with suppress(ShareError):  # It may not have ticked since it was admitted.
                        refresh_linked_documents(remote)
                if is_linked(remote, peer):
                    yield remote
                    return
            finally:
                remote.home.close()
    yield None


def refresh_linked_documents(remote: LocalPeer) -> None:
    """Load a linked identity's new steward documents, with a deadline because it has no watchdog.

    Raises:
        ShareError: Its shared folder is unavailable or hangs.
    """
    refresh_documents(remote if remote.folder is None else add_deadline(remote), fail_fast=True)


def add_deadline(peer: LocalPeer) -> LocalPeer:
    """Return an identity that gives up if its shared folder hangs."""
    return peer.with_deadline(peer.clock.monotonic_ms() + MAX_REFRESH_MS)


def _may_pair(first: Identity, second: Identity) -> bool:
    """Return False if a link folder is for another bridge, whichever roles its roster grants."""
    return first.bridge in ("", second.address) and second.bridge in ("", first.address)


def is_linked(remote: LocalPeer, peer: LocalPeer) -> bool:
    """Return whether the roster of `remote` lets it forward from the cluster of `peer`."""
    return peer.identity.reached_cluster in get_authorization(remote).linked_clusters


def find_partner_bridge(peer: LocalPeer) -> Member | None:
    """Return the other member of a link folder, or None if it has not joined."""
    roster = get_authorization(peer).roster
    members = roster.members if roster else ()
    role = LINK_ROLE_PREFIX + peer.identity.partner
    return next((member for member in members if member.active and role in member.roles), None)


def has_partner_left(peer: LocalPeer) -> bool:
    """Return whether the other end of a link folder has ended the link, by its heartbeat now.

    Raises:
        ShareError: The link folder is unavailable.
    """
    member = find_partner_bridge(peer)
    if member is None:
        return False
    heartbeat = fetch_heartbeat(peer.share, peer.identity, member.name, member.keys[-1].key)
    last_seen = heartbeat or peer.home.neighbours.all().get(member.name)
    return last_seen is not None and last_seen.lifecycle == "left"


def has_body(node: KnowledgeNode) -> bool:
    """Return whether a stored item still has its body.

    An erased endorsement or dispute stays in the knowledge graph without one.
    """
    return "body" in canonical.decode(node.data)


def list_superseded_ids(node: KnowledgeNode) -> tuple[str, ...]:
    """Return the ids of the insights that an item replaces. Most items are not decoded for it."""
    if node.kind != Insight.kind or b'"supersedes":["' not in node.data:
        return ()
    body = node.item.body
    return body.supersedes if isinstance(body, Insight) else ()


def get_target_id(node: KnowledgeNode) -> str:
    """Return the id of the item that this one replies to, or an empty string."""
    return str(canonical.decode(node.data).get("re") or "")
