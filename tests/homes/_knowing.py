"""What a home knows of: neighbours, documents, knowledge."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from peer.storage.approvals import Approval
from peer.storage.documents import Stored
from peer.storage.knowledge import Node, Opined
from peer.storage.neighbours import Neighbour
from peer.storage.relays import Crossing
from protocol.governance.authority import StewardDocument
from protocol.governance.documents import Head
from protocol.knowledge import Said
from protocol.mentoring import Tie
from protocol.messages import Item
from tests.homes._base import Readable, Whose, _home, _read, _rows


def neighbours(whose: Whose) -> dict[str, Neighbour]:
    """Everybody whose heartbeat it ever saw, by name."""
    return _home(whose).neighbours.all()


def documents(whose: Readable) -> dict[str, Stored]:
    """What stewards signed and it remembers, by hash."""
    return {one.digest: one for one in _rows(whose, Stored, "document", "ORDER BY number, digest")}


def hidden(whose: Whose) -> list[Stored]:
    """Documents that it misses, because somebody hides them."""
    return _home(whose).documents.hidden()


def asks(whose: Whose) -> list[Approval]:
    """What it asked stewards for, oldest first."""
    return _home(whose).approvals.all()


def deeds(whose: Whose) -> list[tuple[str, str, str, int]]:
    """(verdict, effect, kind, how often) of what stewards are to be told with the next digest."""
    return _home(whose).approvals.deeds()


def known(whose: Whose, id_: str) -> Node | None:
    """An item of its knowledge."""
    return _home(whose).knowledge.get(id_)


def knowledge(whose: Whose, *kinds: str) -> list[Node]:
    """All that it knows of these kinds."""
    return _home(whose).knowledge.of(None, kinds, 1_000)


def said_of(whose: Whose, id_: str) -> list[Said]:
    """What others say of an item, known or not."""
    return _home(whose).knowledge.said_of([id_])[id_]


def known_about(whose: Whose, topic: str, most: int = 9) -> list[Node]:
    """What it knows on a topic, so much of it at most."""
    return _home(whose).knowledge.about([topic], most)


def known_words(whose: Readable, *words: str) -> int:
    """In how many items that can be recalled one of these words stands."""
    sql = "SELECT count(*) FROM known_words WHERE known_words MATCH ?"
    [[count]] = _read(whose, sql, " OR ".join(words))
    return int(count)


def age_knowledge(whose: Whose, days: int) -> None:
    """It has known for so many days longer what it knows."""
    with _home(whose).db.part():
        _home(whose).db.write("UPDATE node SET seen = seen - ?", days)


def ballots(whose: Readable) -> list[tuple[str, str]]:
    """(key, signature) of every vote that it counts."""
    return _read(whose, "SELECT voter, sig FROM ballot")


def learn(
    whose: Whose, item: Item, to: str = "all", topics: Iterable[str] = (), day: int = 0
) -> None:
    """Let it know an item that was written to an address, or to all."""
    with _home(whose).db.part():
        _home(whose).knowledge.fold(item, to, topics, day)


def let_guide(whose: Whose, mentor: str, since_ms: int) -> None:
    """Let it have a mentor."""
    with _home(whose).db.part():
        _home(whose).mentoring.put(Tie(mentor, "mentor", "active", since_ms, None))


def beats(whose: Whose, at: int) -> dict[str, str]:
    """Name → a letter for each stretch of time up to then, for how that neighbour was."""
    return _home(whose).neighbours.beats(at)


def put_neighbours(whose: Whose, some: Sequence[Neighbour]) -> None:
    """Let it know this of them."""
    with _home(whose).db.part():
        _home(whose).neighbours.put(some)


def judge(whose: Whose, name: str, state: str) -> None:
    """Let it take a neighbour for alive, dead or the like."""
    with _home(whose).db.part():
        _home(whose).neighbours.judge([(state, name)])


def believe(whose: Whose, document: StewardDocument, at: int) -> None:
    """Let it remember a document, whoever signed it."""
    with _home(whose).db.part():
        _home(whose).documents.remember(document, at)


def miss(whose: Whose, head: Head, data: bytes, at: int) -> None:
    """Let it miss the document that a head names."""
    with _home(whose).db.part():
        _home(whose).documents.hide(head, data, at)


def open_asks(whose: Whose) -> list[Approval]:
    """What waits for a steward's yes, oldest first."""
    return _home(whose).approvals.open()


def known_of(whose: Whose, ids: Sequence[str]) -> dict[str, Node]:
    """Those of these items that it knows."""
    return _home(whose).knowledge.many(ids)


def asked_of(whose: Whose, address: str, most: int) -> list[Node]:
    """Questions of others for an address, the newest first."""
    return _home(whose).knowledge.asked_of(address, most)


def opinions_by(whose: Whose, witness: str) -> list[Opined]:
    """What somebody says of what others said, oldest first."""
    return _home(whose).knowledge.opinions_by(witness)


def links_of(whose: Whose, node: Node) -> list[tuple[str, str]]:
    """(link, id) of what an item says of others."""
    return _home(whose).knowledge.spoken_of(node.n)


def carriers(whose: Whose, id_: str) -> list[str]:
    """Who brought an item from another cluster, the first one first."""
    return _home(whose).knowledge.carriers([id_])[id_]


def relays(whose: Whose, ids: Sequence[str], by: str) -> list[str]:
    """The relays in which somebody brought these items."""
    return _home(whose).relays.bringing(ids, by)


def crossings(whose: Whose, id_: str) -> list[tuple[str, Crossing]]:
    """(source, crossing) of an item that it is to carry."""
    return _home(whose).relays.crossings(id_)


def documents_of(whose: Whose, type_: str) -> list[Stored]:
    """Those of one type."""
    return _home(whose).documents.all(type_)
