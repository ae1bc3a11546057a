"""The network that the fuzzer attacks, with every kind of file and a record of genuine content.

Content is genuine at a path if a peer or steward wrote it there. Every read is recorded, so the
campaign knows which peer saw which mutated file.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from hashlib import sha256
from random import Random
from typing import Any

from peer.bus.mail.attachments import AttachmentSource
from peer.bus.mail.send import send_items
from peer.home.tick_report import TickReport
from peer.service.tick.routing import HANDLERS, Handler, HandlerView, Received
from soma_protocol.effect import Effect
from soma_protocol.errors import OversizedError, ShareError, SpecialFileError, UndecryptableError
from soma_protocol.messages import Alert, Body, Insight, Note, Question
from soma_protocol.signing import Signer
from soma_registry import layout
from soma_registry.interface import Entry, read_sequentially
from soma_registry.memory import Node
from tests.fuzz import stewards
from tests.fuzz.signature_mutations import INSIDER, AttackerKeys
from tests.support.editable_share import EditableShare
from tests.support.faulty_share import FaultyShare
from tests.support.network import CLUSTER, Network, deny_access, sign_halt

NAMES = ("core", "scout", "smith", "warden")
APPLICANT = "joiner"  # A peer that has joined but is never admitted.
BASE_WORLD_COUNT = 5
UNREADABLE = "unreadable"  # The digest recorded for a special file, folder or oversized file.


class RecordingShare:
    """One peer's view of the shared folder, which records every read and write in the world."""

    def __init__(self, memory: EditableShare, world: World, name: str) -> None:
        self._memory = memory
        self._world = world
        self._name = name

    def _record_read(self, path: str, digest: str) -> None:
        self._world.reads[path, digest].add((self._name, self._world.tick_counts[self._name]))

    def read(self, path: str, bytes_max: int) -> bytes:
        try:
            data = self._memory.read(path, bytes_max)
        except OversizedError, SpecialFileError:
            self._record_read(path, UNREADABLE)
            raise
        self._record_read(path, sha256(data).hexdigest())
        return data

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        return read_sequentially(self.read, paths, bytes_max, known)

    def list_entries(self, folder: str, *args: Any, **kwargs: Any) -> list[Entry]:
        return self._memory.list_entries(folder, *args, **kwargs)

    def list_names(self, folder: str, *args: Any, **kwargs: Any) -> list[str]:
        return self._memory.list_names(folder, *args, **kwargs)

    def write(self, path: str, data: bytes) -> None:
        self._memory.write(path, data)
        self._world.genuine[path].append(data)

    def read_range(self, path: str, offset: int, bytes_max: int) -> bytes:
        data = self._memory.read_range(path, offset, bytes_max)
        content = self._world.get_node(path)
        if isinstance(content, bytes):
            self._record_read(path, sha256(content).hexdigest())
        return data

    def write_chunks(self, path: str, parts: Iterable[bytes]) -> None:
        self.write(path, b"".join(parts))

    def remove(self, path: str) -> None:
        self._memory.remove(path)

    def remove_many(self, folder: str, names: Sequence[str]) -> int:
        return self._memory.remove_many(folder, names)

    def make_folder(self, path: str, shared: bool = False) -> None:
        self._memory.make_folder(path, shared)


class CountingHandlers(dict[str, Handler]):
    """A handler table that counts how often each item is handled."""

    def __init__(self) -> None:
        super().__init__()
        self.counts: dict[str, int] = defaultdict(int)

    def get(self, kind: str, default: Any = None) -> Handler:
        handler = HANDLERS.get(kind)

        def counted(received: Received, view: HandlerView) -> list[Effect]:
            self.counts[received.item.id] += 1
            return [] if handler is None else handler(received, view)

        return counted


@dataclass(slots=True)
class World:
    """A network under test, with its genuine contents, reads and expected deliveries.

    Attributes:
        other_network: An unrelated network with the same peer names.
        genuine: Every genuine version of each path, as the host sees it.
        reads: For each (path, content digest), the readers with their own tick counts.
        expected: The messages that each peer must process.
    """

    network: Network
    other_network: Network
    attacker_keys: AttackerKeys
    genuine: dict[str, list[bytes]]
    reads: dict[tuple[str, str], set[tuple[str, int]]] = field(
        default_factory=lambda: defaultdict(set)
    )
    problems: list[tuple[str, str]] = field(default_factory=list)
    handled: dict[str, CountingHandlers] = field(default_factory=dict)
    expected: dict[str, list[str]] = field(default_factory=lambda: defaultdict(list))
    tick_counts: Counter[str] = field(default_factory=Counter)

    def install_recorders(self) -> None:
        """Record the shared-folder calls and handled items of every peer."""
        for name, peer in self.network.peers.items():
            peer.raw_share = RecordingShare(self.network.memory, self, name)
            self.handled[name] = CountingHandlers()
            peer.handlers = self.handled[name]

    def tick(self, name: str) -> TickReport:
        """Advance the clock by a minute and tick one peer."""
        self.tick_counts[name] += 1
        self.network.clock.advance(60_000)
        report = self.network.tick_on_current_share(name)
        self.problems += [(name, problem) for problem in report.problems]
        return report

    def send_random_message(self, rng: Random, number: int) -> None:
        """Send a random kind of message between random peers and expect its delivery."""
        author, recipient = rng.sample(NAMES, 2)
        kind = rng.choice(
            ["note", "note", "file", "pull", "insight", "question", "alert", "asked", "other"]
        )
        if kind == "other":
            stewards.act_for_extensions(self, author)
            return
        text = f"{kind} {number} ä€ {'x' * rng.choice([0, 10, 2_000])}"
        bodies: dict[str, Body] = {
            "insight": Insight(text=text, topics=("metal",), confidence=rng.choice([0, 900])),
            "question": Question(text=text, topics=("wood",)),
            "alert": Alert(text=text, severity=rng.choice(["info", "warn", "critical"])),
        }
        body = bodies.get(kind, Note(text=text))
        to = "all" if kind in ("insight", "question", "asked") else recipient
        peer = self.network.peers[author]
        peer.last_polled_ms.clear()
        share = peer.raw_share
        if kind == "pull":  # Force pull delivery by making the inbox unwritable.
            peer.raw_share = FaultyShare(
                share, [deny_access(f"{layout.inbox_folder(recipient)}/*", "place")]
            )
        data = rng.randbytes(rng.choice([1, 300, 20_000]))
        send_items(
            peer,
            [to],
            [body],
            files=[AttachmentSource("data", lambda: [data])] if kind == "file" else [],
        )
        peer.raw_share = share
        self.expect_delivery(author, to, text)

    def expect_delivery(self, author: str, to: str, text: str) -> None:
        """Record that a message must be processed exactly once by each of its recipients."""
        for recipient in NAMES if to == "all" else [to]:
            if recipient != author:
                self.expected[recipient].append(f"{author}: {text}")

    def decrypt(self, path: str, data: bytes) -> bytes | None:
        """Return the content of a file, or None if it does not decrypt at this path."""
        if not _is_utf8(path):
            return None
        with suppress(UndecryptableError):
            return self.network.files.decode(path, data)
        return None

    def reencrypt(self, path: str, node: Node) -> Node:
        """Return a genuine file from any path as an insider would write it to `path`."""
        if not _is_utf8(path):
            return node
        source = next((source for source, files in self.genuine.items() if node in files), None)
        content = self.decrypt(source, node) if source and isinstance(node, bytes) else None
        return node if content is None else self.network.files.encode(path, content)

    def get_node(self, path: str) -> Node:
        """Return the node at a path, or an empty dict if there is none."""
        folder, _, name = path.rpartition("/")
        try:
            return self.network.memory.get_folder_nodes(folder).get(name, {})
        except ShareError:
            return {}

    def set_node(self, path: str, node: Node) -> None:
        """Replace the node at a path; an empty dict removes it."""
        folder, _, name = path.rpartition("/")
        nodes = self.network.memory.get_folder_nodes("")
        for part in filter(None, folder.split("/")):
            child = nodes.setdefault(part, {})
            if not isinstance(child, dict):
                return  # An earlier mutation replaced a parent folder.
            nodes = child
        if node == {}:
            nodes.pop(name, None)
        else:
            nodes[name] = node


def _is_utf8(path: str) -> bool:
    """Return whether a ciphertext can be bound to a path. Backends never read other paths."""
    return path.encode(errors="replace").decode() == path


_FLAT_FOLDERS: dict[str, tuple[str, Callable[[str], object]]] = {
    "inbox": ("message", layout.parse_inbox_file_name),
    "blobs": ("attachment", layout.is_blob_file),
}


def classify_path(path: str) -> str:
    """Return the kind of protocol file that a path names, or "other"."""
    parts = path.split("/")
    if path == layout.MARKER:
        return "marker"
    if parts[0] in (layout.CHARTER, layout.ORDERS):
        return _classify_steward_file(*parts[:2])
    if len(parts) == 3:
        return {"card.json": "card", "heartbeat.json": "heartbeat"}.get(parts[2], "other")
    if parts[2] in ("inbox", "blobs"):
        kind, is_valid_name = _FLAT_FOLDERS[parts[2]]
        return kind if is_valid_name(parts[3]) else "other"
    if parts[2] == "receipts" and len(parts) == 5:
        is_known = parts[4].removesuffix(".json") in NAMES and parts[4].endswith(".json")
        return "receipt" if is_known else "other"
    if parts[2] == "outbox" and layout.parse_outbox_file_name(parts[-1], parts[1]):
        return {4 + 1: "feed", 5 + 1: "mail"}.get(len(parts), "other")
    return "other"


def _classify_steward_file(folder: str, name: str) -> str:
    """Return the type of a steward document; decisions are named like orders."""
    if folder == layout.ORDERS:
        return "order" if layout.is_order_file(name) else "other"
    if not layout.is_document_file(name):
        return "other"
    first, second, *_ = name.split(".")
    return first if first == "revocation" else second


@lru_cache(maxsize=BASE_WORLD_COUNT)
def _build_base_world(number: int) -> World:
    rng = Random(number)
    network = Network(NAMES, seed=100 + number)
    other_network = Network(NAMES, seed=900 + number)
    for each in (network, other_network):
        each.run_rounds(2)
    network.mailboxes.add(stewards.MAILBOX)  # This takes effect with the next roster.
    compromised = network.peers["warden"].signer
    network.rekey("warden", "compromised")
    network.rekey("smith", "retired")
    network.add_peer(APPLICANT)
    stewards.set_up_governance(network, compromised)
    sign_halt(network.signing, f"smith@{CLUSTER}", "to be lifted")
    network.run_rounds(1, only=NAMES)
    network.resume_all()
    sign_halt(network.signing, f"{APPLICANT}@{CLUSTER}", "stays")
    world = World(
        network, other_network, _make_attacker_keys(network, compromised, rng), defaultdict(list)
    )
    for phase in range(4):
        for path in network.list_files():
            if (data := network.memory.read(path, 1 << 30)) not in world.genuine[path]:
                world.genuine[path].append(data)
        if not phase:
            world.install_recorders()
        for count in range(4):
            world.send_random_message(rng, phase * 10 + count)
        for name in NAMES:
            world.tick(name)
        stewards.act_for_extensions(world, NAMES[phase % 3])
        stewards.approve_requests(world, phase % 2)
    for author in NAMES:
        other_network.send(
            author, rng.choice([name for name in NAMES if name != author]), "strange"
        )
        other_network.send(author, "all", Insight(text="strange", topics=("metal",), confidence=1))
    other_network.run_rounds(1)
    return world


def _make_attacker_keys(network: Network, compromised: Signer, rng: Random) -> AttackerKeys:
    return AttackerKeys(
        stranger=Signer(rng.randbytes(32)),
        insider=network.peers[INSIDER].signer,
        compromised=compromised,
        documents=[
            network.read_file(path) for path in network.list_files() if path != layout.MARKER
        ],
    )


def make_world(seed: int) -> World:
    """Return a fresh copy of the base world that a seed selects."""
    base = _build_base_world(seed % BASE_WORLD_COUNT)
    world = World(
        network=base.network.copy(),
        other_network=base.other_network,
        attacker_keys=base.attacker_keys,
        genuine=defaultdict(list, {path: list(data) for path, data in base.genuine.items()}),
        expected=defaultdict(list, {name: list(texts) for name, texts in base.expected.items()}),
    )
    world.install_recorders()
    return world
