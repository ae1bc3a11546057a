"""What a home knows of: neighbours, documents, knowledge."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from peer.storage.approvals import ApprovalRecord
from peer.storage.documents import StoredDocument
from peer.storage.knowledge import KnowledgeNode, OpinionRecord
from peer.storage.neighbours import Neighbour
from peer.storage.relays import PendingForward
from soma_protocol.governance.documents import DocumentHead
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.knowledge import IncomingEdge
from soma_protocol.mentoring import Mentorship
from soma_protocol.messages import Item
from tests.support.homes._base import HomeOwner, ReadableHome, _get_home, _read_records, _read_rows


def get_neighbours(owner: HomeOwner) -> dict[str, Neighbour]:
    """Everybody whose heartbeat it ever saw, by name."""
    return _get_home(owner).neighbours.all()


def get_documents(owner: ReadableHome) -> dict[str, StoredDocument]:
    """What stewards signed and it remembers, by hash."""
    return {
        one.digest: one
        for one in _read_records(owner, StoredDocument, "document", "ORDER BY number, digest")
    }


def list_withheld(owner: HomeOwner) -> list[StoredDocument]:
    """Documents that it misses, because somebody hides them."""
    return _get_home(owner).documents.list_withheld()


def list_approvals(owner: HomeOwner) -> list[ApprovalRecord]:
    """What it asked stewards for, oldest first."""
    return _get_home(owner).approvals.list_all()


def list_action_counts(owner: HomeOwner) -> list[tuple[str, str, str, int]]:
    """(verdict, effect, kind, how often) of what stewards are to be told with the next digest."""
    return _get_home(owner).approvals.list_action_counts()


def get_node(owner: HomeOwner, item_id: str) -> KnowledgeNode | None:
    """An item of its knowledge."""
    return _get_home(owner).knowledge.get(item_id)


def list_nodes(owner: HomeOwner, *kinds: str) -> list[KnowledgeNode]:
    """All that it knows of these kinds."""
    return _get_home(owner).knowledge.list_by_author(None, kinds, 1_000)


def list_incoming_links(owner: HomeOwner, item_id: str) -> list[IncomingEdge]:
    """What others say of an item, known or not."""
    return _get_home(owner).knowledge.get_incoming_links([item_id])[item_id]


def list_nodes_on_topic(owner: HomeOwner, topic: str, limit: int = 9) -> list[KnowledgeNode]:
    """What it knows on a topic, so much of it at most."""
    return _get_home(owner).knowledge.list_by_topics([topic], limit)


def count_indexed_matches(owner: ReadableHome, *words: str) -> int:
    """In how many items that can be recalled one of these words stands."""
    sql = "SELECT count(*) FROM known_words WHERE known_words MATCH ?"
    [[count]] = _read_rows(owner, sql, " OR ".join(words))
    return int(count)


def age_knowledge(owner: HomeOwner, days: int) -> None:
    """It has known for so many days longer what it knows."""
    with _get_home(owner).db.atomic():
        _get_home(owner).db.write("UPDATE node SET seen = seen - ?", days)


def list_ballots(owner: ReadableHome) -> list[tuple[str, str]]:
    """(key, signature) of every vote that it counts."""
    return _read_rows(owner, "SELECT voter, sig FROM ballot")


def add_knowledge(
    owner: HomeOwner, item: Item, audience: str = "all", topics: Iterable[str] = (), day: int = 0
) -> None:
    """Let it know an item that was written to an address, or to all."""
    with _get_home(owner).db.atomic():
        _get_home(owner).knowledge.add(item, audience, topics, day)


def add_mentor(owner: HomeOwner, mentor: str, since_ms: int) -> None:
    """Let it have a mentor."""
    with _get_home(owner).db.atomic():
        _get_home(owner).mentoring.put(Mentorship(mentor, "mentor", "active", since_ms, None))


def get_liveness_history(owner: HomeOwner, now_ms: int) -> dict[str, str]:
    """Name → a letter for each stretch of time up to then, for how that neighbour was."""
    return _get_home(owner).neighbours.get_history(now_ms)


def put_neighbours(owner: HomeOwner, neighbours: Sequence[Neighbour]) -> None:
    """Let it know this of them."""
    with _get_home(owner).db.atomic():
        _get_home(owner).neighbours.put(neighbours)


def set_neighbour_state(owner: HomeOwner, name: str, state: str) -> None:
    """Let it take a neighbour for alive, dead or the like."""
    with _get_home(owner).db.atomic():
        _get_home(owner).neighbours.set_states([(state, name)])


def save_document(owner: HomeOwner, document: StewardDocument, now_ms: int) -> None:
    """Let it remember a document, whoever signed it."""
    with _get_home(owner).db.atomic():
        _get_home(owner).documents.save(document, now_ms)


def record_withheld(owner: HomeOwner, head: DocumentHead, data: bytes, now_ms: int) -> None:
    """Let it miss the document that a head names."""
    with _get_home(owner).db.atomic():
        _get_home(owner).documents.record_withheld(head, data, now_ms)


def list_open_approvals(owner: HomeOwner) -> list[ApprovalRecord]:
    """What waits for a steward's yes, oldest first."""
    return _get_home(owner).approvals.list_open()


def get_nodes(owner: HomeOwner, ids: Sequence[str]) -> dict[str, KnowledgeNode]:
    """Those of these items that it knows."""
    return _get_home(owner).knowledge.get_many(ids)


def list_questions_for(owner: HomeOwner, address: str, limit: int) -> list[KnowledgeNode]:
    """Questions of others for an address, the newest first."""
    return _get_home(owner).knowledge.list_questions_for(address, limit)


def list_opinions_by(owner: HomeOwner, witness: str) -> list[OpinionRecord]:
    """What somebody says of what others said, oldest first."""
    return _get_home(owner).knowledge.list_opinions_by(witness)


def list_outgoing_links(owner: HomeOwner, node: KnowledgeNode) -> list[tuple[str, str]]:
    """(link, id) of what an item says of others."""
    return _get_home(owner).knowledge.get_outgoing_links(node.row_id)


def list_bridges(owner: HomeOwner, item_id: str) -> list[str]:
    """Who brought an item from another cluster, the first one first."""
    return _get_home(owner).knowledge.get_bridges([item_id])[item_id]


def find_relays(owner: HomeOwner, ids: Sequence[str], bridge: str) -> list[str]:
    """The relays in which somebody brought these items."""
    return _get_home(owner).relays.find_relays(ids, bridge)


def list_pending_forwards(owner: HomeOwner, item_id: str) -> list[tuple[str, PendingForward]]:
    """(source, crossing) of an item that it is to carry."""
    return _get_home(owner).relays.list_pending(item_id)


def list_documents(owner: HomeOwner, type_: str) -> list[StoredDocument]:
    """Those of one type."""
    return _get_home(owner).documents.list_by_type(type_)
