"""One direction of a gossip link, between a bridge's identities in two clusters."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from peer.core.context import Context, open_peer
from peer.governance import policy
from peer.governance.authorization import get_authorization
from peer.governance.remote_members import fetch_missing_roster
from peer.storage import ingest
from peer.storage.knowledge import KnowledgeNode
from peer.storage.paths import get_home_root, list_identities
from peer.storage.relays import ItemSource
from soma_protocol import canonical, limits
from soma_protocol.messages import Body, Item, ItemHead, build_item, item_hash
from soma_protocol.page import ALL
from soma_protocol.relay import build_relay, cluster_of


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
    """

    def __init__(self, peer: Context, remote: Context) -> None:
        self.peer = peer
        self.remote = remote
        self.source = remote.identity.cluster

    def build_relays(self, nodes: Iterable[KnowledgeNode]) -> tuple[list[RelayBundle], list[str]]:
        """Wrap items for forwarding to another cluster, in one relay per signed page.

        Returns:
            The relays, and the ids of the items that are not in a signed page yet.
        """
        pages: dict[ItemSource, list[KnowledgeNode]] = defaultdict(list)
        unpaged_ids = []
        for node in nodes:
            item_source = self.remote.home.relays.get_source(node.id)
            if item_source is None:
                unpaged_ids.append(node.id)
            else:
                pages[item_source].append(node)
        bundles = []
        for source, page_nodes in pages.items():
            page = canonical.decode(source.page)
            path = tuple[str, ...]()
            if source.bridge is not None:
                path = (*page["body"].get("path", ()), source.bridge)
                page = page["body"]["page"]
            items = {item_hash(node.data): node.data for node in page_nodes}
            relay = self.compose(build_relay(page, items, path[-limits.path_max :]))
            if relay is not None:
                key = page["signed"]["key"]
                bundles.append(RelayBundle(relay, key, [node.item for node in page_nodes]))
        return bundles, unpaged_ids

    def compose(self, body: Body, re: str | None = None, thread: str | None = None) -> Item | None:
        """Build an automatic item authored by the bridge.

        Args:
            body: The body of the item.
            re: The id of the item that it replies to.
            thread: The id of its thread.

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
        )
        try:
            return build_item(head, body)
        except ValueError:
            return None

    def may_publish(self, kind: str) -> bool:
        """Return whether the destination's charter allows publishing this kind without approval."""
        return policy.evaluate_policy(self.peer, [kind], ALL).verdict in ("free", "notice")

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
            home.relays.record_forwarded(ids, key, relay.id, bridge, self.source, day)
            for item in items:
                ingest.ingest_knowledge(self.peer, item, ALL)
            if items:  # The bridge verifies the author like any other member (LINK-20).
                fetch_missing_roster(self.peer, cluster_of(items[0].head.author), bridge)


@contextmanager
def open_linked_identity(peer: Context, cluster: str) -> Iterator[Context | None]:
    """Open the bridge's identity in another cluster for the duration of a `with` block.

    Yields:
        The identity, or None if the home has none that the other cluster's roster links to the
        cluster of `peer`.
    """
    if peer.folder is None:
        remote = peer.linked.get(cluster)
        yield remote if remote is not None and _is_linked(remote, peer) else None
        return
    for folder, identity in list_identities(get_home_root(peer.folder), "peers", errors=[]):
        if identity.cluster == cluster:
            remote = open_peer(folder, identity, clock=peer.clock, entropy=peer.entropy)
            try:
                if _is_linked(remote, peer):
                    yield remote
                    return
            finally:
                remote.home.close()
    yield None


def _is_linked(remote: Context, peer: Context) -> bool:
    return peer.identity.cluster in get_authorization(remote).linked_clusters


def has_body(node: KnowledgeNode) -> bool:
    """Return whether a stored item still has its body.

    An erased endorsement or dispute stays in the knowledge graph without one.
    """
    return "body" in canonical.decode(node.data)


def get_target_id(node: KnowledgeNode) -> str:
    """Return the id of the item that this one replies to, or an empty string."""
    return str(canonical.decode(node.data).get("re") or "")
