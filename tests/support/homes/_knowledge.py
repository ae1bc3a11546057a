"""Read and modify a home's neighbours, steward documents, approvals and knowledge."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from peer.home.storage.governance.documents import StoredDocument
from peer.home.storage.neighbours import Neighbour
from peer.home.storage.nodes import KnowledgeNode
from peer.knowledge.storage.gossip import GossipStore
from peer.knowledge.storage.graph import KnowledgeStore, OpinionRecord
from peer.knowledge.storage.index import KnowledgeIndex, NodeFilter
from peer.trust.approvals.store import Approval, ApprovalStore
from soma_protocol.governance.documents import DocumentHead
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.knowledge import IncomingEdge
from soma_protocol.messages import Item
from soma_protocol.words import split_query
from tests.support.homes._base import HomeOwner, ReadableHome, _get_home, _read_records


def get_neighbours(owner: HomeOwner) -> dict[str, Neighbour]:
    """Return all neighbours that ever sent a heartbeat, by name."""
    return _get_home(owner).neighbours.all()


def get_documents(owner: ReadableHome) -> dict[str, StoredDocument]:
    """Return the stored steward documents, by digest."""
    return {
        document.hash: document
        for document in _read_records(owner, StoredDocument, "document", "ORDER BY number, hash")
    }


def list_withheld(owner: HomeOwner) -> list[StoredDocument]:
    """Return the announced documents that cannot be found."""
    return _get_home(owner).documents.list_withheld()


def list_approvals(owner: HomeOwner) -> list[Approval]:
    """Return all approval requests, oldest first."""
    return _get_home(owner)[ApprovalStore].select(decider="steward")


def get_node(owner: HomeOwner, item_id: str) -> KnowledgeNode | None:
    """Return the knowledge node for an item id, or None."""
    return _get_home(owner)[KnowledgeStore].get(item_id)


def list_nodes(owner: HomeOwner, *kinds: str) -> list[KnowledgeNode]:
    """Return the knowledge nodes of these kinds."""
    return _get_home(owner)[KnowledgeStore].list_by_author(None, kinds, 1_000)


def list_incoming_links(owner: HomeOwner, item_id: str) -> list[IncomingEdge]:
    """Return the edges that point to an item, whether or not it is known."""
    return _get_home(owner)[KnowledgeStore].get_incoming_links([item_id])[item_id]


def list_nodes_on_topic(owner: HomeOwner, topic: str, limit: int = 9) -> list[KnowledgeNode]:
    """Return up to `limit` insights on a topic."""
    home = _get_home(owner)
    row_ids = home[KnowledgeIndex].list_newest(NodeFilter(kinds=("insight",), topic=topic), limit)
    nodes = home.nodes.get_by_row_ids(row_ids)
    return [nodes[row_id] for row_id in row_ids]


def count_search_hits(owner: HomeOwner, text: str) -> int:
    """Count the nodes that a full-text search for a text finds, up to 1,000."""
    return len(_get_home(owner)[KnowledgeIndex].search(split_query(text), NodeFilter(), 1_000))


def find_most_endorsed_match(owner: HomeOwner, text: str) -> KnowledgeNode:
    """Return the most endorsed node that contains a word of a text."""
    home = _get_home(owner)
    (row_id,) = home[KnowledgeIndex].search_endorsed(split_query(text), NodeFilter(), 1)
    return home.nodes.get_by_row_ids([row_id])[row_id]


def age_knowledge(owner: HomeOwner, days: int) -> None:
    """Make all knowledge nodes older by some days."""
    with _get_home(owner).db.atomic():
        _get_home(owner).db.write("UPDATE node SET received_day = received_day - ?", days)


def add_knowledge(
    owner: HomeOwner, item: Item, audience: str = "all", topics: Iterable[str] = (), day: int = 0
) -> None:
    """Add an item to the knowledge graph directly."""
    with _get_home(owner).db.atomic():
        _get_home(owner)[KnowledgeStore].add(item, audience, topics, day)


def set_neighbour_state(owner: HomeOwner, name: str, state: str) -> None:
    """Set a neighbour's liveness, such as `alive` or `dead`."""
    with _get_home(owner).db.atomic():
        _get_home(owner).neighbours.set_states([(state, name)])


def save_document(owner: HomeOwner, document: StewardDocument, now_ms: int) -> None:
    """Store a steward document without verifying it."""
    with _get_home(owner).db.atomic():
        _get_home(owner).documents.save(document, now_ms)


def record_withheld(owner: HomeOwner, head: DocumentHead, data: bytes, now_ms: int) -> None:
    """Mark the document that a head names as withheld."""
    with _get_home(owner).db.atomic():
        _get_home(owner).documents.record_withheld(head, data, now_ms)


def list_open_approvals(owner: HomeOwner, decider: str = "steward") -> list[Approval]:
    """Return the requests that await a steward's decision, oldest first."""
    return _get_home(owner)[ApprovalStore].list_open(decider)


def get_nodes(owner: HomeOwner, ids: Sequence[str]) -> dict[str, KnowledgeNode]:
    """Return the knowledge nodes for those item ids that are known."""
    return _get_home(owner)[KnowledgeStore].get_many(ids)


def list_questions_for(owner: HomeOwner, address: str, limit: int) -> list[KnowledgeNode]:
    """Return other peers' questions for an address, newest first."""
    return _get_home(owner)[KnowledgeStore].list_questions_for(address, limit)


def list_opinions_by(owner: HomeOwner, witness: str) -> list[OpinionRecord]:
    """Return a peer's endorsements and disputes, oldest first."""
    return _get_home(owner)[KnowledgeStore].list_opinions_by(witness)


def list_outgoing_links(owner: HomeOwner, node: KnowledgeNode) -> list[tuple[str, str]]:
    """Return the (link type, target id) pairs of a node."""
    return _get_home(owner)[KnowledgeStore].get_outgoing_links(node.row_id)


def list_bridges(owner: HomeOwner, item_id: str) -> list[str]:
    """Return the bridges that forwarded an item, earliest first."""
    return _get_home(owner)[KnowledgeStore].get_bridges([item_id])[item_id]


def find_relays(owner: HomeOwner, ids: Sequence[str], bridge: str) -> list[str]:
    """Return the ids of the relays in which a bridge forwarded these items."""
    return _get_home(owner)[GossipStore].find_relays(ids, bridge)


def list_documents(owner: HomeOwner, type_: str) -> list[StoredDocument]:
    """Return the stored steward documents of one type."""
    return _get_home(owner).documents.list_by_type(type_)


def get_signing_keys(owner: HomeOwner, ids: Sequence[str]) -> dict[str, str]:
    """Return the key that vouches for each received item, by id."""
    return _get_home(owner)[KnowledgeStore].get_signing_keys(ids)
