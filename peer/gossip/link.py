"""A link in one direction: from my identity in one cluster to the one that publishes here."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from peer.core.context import Context, open_peer
from peer.governance import policy
from peer.governance.authorization import get_authorization
from peer.storage import ingest
from peer.storage.knowledge import KnowledgeNode
from peer.storage.paths import get_home_root, list_identities
from peer.storage.relays import ItemSource
from soma_protocol import canonical, limits
from soma_protocol.messages import Body, Item, ItemHead, build_item, item_hash
from soma_protocol.page import ALL
from soma_protocol.relay import build_relay


class RelayBundle(NamedTuple):
    """A relay, the key that signed the page in it, and the items that go along."""

    relay: Item
    key: str
    items: list[Item]


class Link:
    """From `other`, my identity in the cluster `source`, to `peer`, for the length of a tick."""

    def __init__(self, peer: Context, remote: Context) -> None:
        self.peer = peer
        self.remote = remote
        self.source = remote.identity.cluster

    def build_relays(self, nodes: Iterable[KnowledgeNode]) -> tuple[list[RelayBundle], list[str]]:
        """A relay for each page, and the ids of what stands in no page so far."""
        pages: dict[ItemSource, list[KnowledgeNode]] = defaultdict(list)
        unready = []
        for node in nodes:
            found = self.remote.home.relays.get_source(node.id)
            if found is None:
                unready.append(node.id)
            else:
                pages[found].append(node)
        made = []
        for source, inside in pages.items():
            page = canonical.decode(source.page)
            path = tuple[str, ...]()
            if source.bridge is not None:
                page, path = page["body"]["page"], (*page["body"].get("path", ()), source.bridge)
            items = {item_hash(n.data): n.data for n in inside}
            relay = self.compose(build_relay(page, items, path[-limits.path_max :]))
            if relay is not None:
                key = page["signed"]["key"]
                made.append(RelayBundle(relay, key, [node.item for node in inside]))
        return made, unready

    def compose(self, body: Body, re: str | None = None, thread: str | None = None) -> Item | None:
        """An item of mine; None where it would be too large, as a relay of a large page is."""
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
        """Whether the charter of my cluster lets me; nobody is asked for what carries itself."""
        return policy.evaluate_policy(self.peer, [kind], ALL).verdict in ("free", "notice")

    def publish(self, bundles: Iterable[RelayBundle], extra_items: Iterable[Item] = ()) -> None:
        """Put relays, and what else there is to say, into my feed; inside a transaction."""
        home = self.peer.home
        relays = [bundle.relay for bundle in bundles]
        home.sent.add([*relays, *extra_items], ALL, self.peer.clock.wall_ms())
        for relay, key, items in bundles:
            ids = [item.id for item in items]
            by = self.peer.address
            day = home.state.age_days
            home.relays.record_forwarded(ids, key, relay.id, by, self.source, day)
            for item in items:
                ingest.ingest_knowledge(self.peer, item, ALL)


@contextmanager
def open_linked_identity(peer: Context, cluster: str) -> Iterator[Context | None]:
    """My identity in another cluster whose steward lets it carry, too; None: there is none.

    It is open for as long as the block runs.
    """
    if peer.folder is None:
        other = peer.linked.get(cluster)
        yield other if other is not None and _is_linked(other, peer) else None
        return
    for folder, identity in list_identities(get_home_root(peer.folder), "peers", errors=[]):
        if identity.cluster == cluster:
            other = open_peer(folder, identity, clock=peer.clock, entropy=peer.entropy)
            try:
                if _is_linked(other, peer):
                    yield other
                    return
            finally:
                other.home.close()
    yield None


def _is_linked(remote: Context, peer: Context) -> bool:
    return peer.identity.cluster in get_authorization(remote).linked_clusters


def has_body(node: KnowledgeNode) -> bool:
    """Whether an item says what it said: an opinion that was erased has lost its words."""
    return "body" in canonical.decode(node.data)


def get_target_id(node: KnowledgeNode) -> str:
    """The id of what an item speaks of; empty where it speaks of none."""
    return str(canonical.decode(node.data).get("re") or "")
