"""A link in one direction: from my identity in one cluster to the one that publishes here."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from peer.core.context import Context, open_peer
from peer.governance import policy
from peer.governance.in_force import authorization
from peer.storage import remember
from peer.storage.knowledge import Node
from peer.storage.paths import home_of, identities
from peer.storage.relays import Source
from protocol import canonical, limits
from protocol.messages import Body, Head, Item, compose, item_hash
from protocol.page import ALL
from protocol.relay import form_relay


class Bundle(NamedTuple):
    """A relay, the key that signed the page in it, and the items that go along."""

    relay: Item
    key: str
    items: list[Item]


class Link:
    """From `other`, my identity in the cluster `source`, to `peer`, for the length of a tick."""

    def __init__(self, peer: Context, other: Context) -> None:
        self.peer, self.other = peer, other
        self.source = other.identity.cluster

    def relays(self, nodes: Iterable[Node]) -> tuple[list[Bundle], list[str]]:
        """A relay for each page, and the ids of what stands in no page so far."""
        pages: dict[Source, list[Node]] = defaultdict(list)
        unready = []
        for node in nodes:
            found = self.other.home.relays.source(node.id)
            if found is None:
                unready.append(node.id)
            else:
                pages[found].append(node)
        made = []
        for source, inside in pages.items():
            page, path = canonical.decode(source.page), tuple[str, ...]()
            if source.by is not None:
                page, path = page["body"]["page"], (*page["body"].get("path", ()), source.by)
            items = {item_hash(n.data): n.data for n in inside}
            relay = self.compose(form_relay(page, items, path[-limits.path_max :]))
            if relay is not None:
                key = page["signed"]["key"]
                made.append(Bundle(relay, key, [node.item for node in inside]))
        return made, unready

    def compose(self, body: Body, re: str | None = None, thread: str | None = None) -> Item | None:
        """An item of mine; None where it would be too large, as a relay of a large page is."""
        head = Head(
            author=self.peer.address,
            kind=body.kind,
            salt=canonical.b32(self.peer.entropy.draw(16)),
            at=self.peer.clock.wall_ms(),
            auto=True,
            re=re,
            thread=thread,
        )
        try:
            return compose(head, body)
        except ValueError:
            return None

    def may_publish(self, kind: str) -> bool:
        """Whether the charter of my cluster lets me; nobody is asked for what carries itself."""
        return policy.judge(self.peer, [kind], ALL).verdict in ("free", "notice")

    def publish(self, bundles: Iterable[Bundle], more: Iterable[Item] = ()) -> None:
        """Put relays, and what else there is to say, into my feed; inside a transaction."""
        home = self.peer.home
        relays = [bundle.relay for bundle in bundles]
        home.sent.add([*relays, *more], ALL, self.peer.clock.wall_ms())
        for relay, key, items in bundles:
            ids = [item.id for item in items]
            by, day = self.peer.address, home.state.days_lived
            home.relays.note(ids, key, relay.id, by, self.source, day)
            for item in items:
                remember.keep_knowledge(self.peer, item, ALL)


@contextmanager
def other_identity(peer: Context, cluster: str) -> Iterator[Context | None]:
    """My identity in another cluster whose steward lets it carry, too; None: there is none.

    It is open for as long as the block runs.
    """
    if peer.folder is None:
        other = peer.linked.get(cluster)
        yield other if other is not None and _is_linked(other, peer) else None
        return
    for folder, identity in identities(home_of(peer.folder), "peers", faults=[]):
        if identity.cluster == cluster:
            other = open_peer(folder, identity, clock=peer.clock, entropy=peer.entropy)
            try:
                if _is_linked(other, peer):
                    yield other
                    return
            finally:
                other.home.close()
    yield None


def _is_linked(other: Context, peer: Context) -> bool:
    return peer.identity.cluster in authorization(other).carries


def is_whole(node: Node) -> bool:
    """Whether an item says what it said: an opinion that was erased has lost its words."""
    return "body" in canonical.decode(node.data)


def about(node: Node) -> str:
    """The id of what an item speaks of; empty where it speaks of none."""
    return str(canonical.decode(node.data).get("re") or "")
