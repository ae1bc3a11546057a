"""The network that the campaign strikes at: every kind of file, and a record of what is genuine.

Genuine are the bytes that a peer or a steward placed, at the path where he placed them. Every
read of a peer is noted, so that the campaign knows who met which file.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from hashlib import sha256
from random import Random
from typing import Any

from peer.core.tick_report import TickReport
from peer.mail.attachments import AttachmentSource
from peer.mail.send import send_items
from peer.simulation.faulty_share import FaultyShare
from peer.tick.routing import HANDLERS, Handler, HandlerView, Received
from soma_protocol.effect import Effect
from soma_protocol.errors import OversizedError, ShareError, SpecialFileError
from soma_protocol.messages import Alert, Announcement, Body, Insight, Note, Question
from soma_protocol.signing import Signer
from soma_registry import layout
from soma_registry.interface import Entry, read_sequentially
from soma_registry.memory import MemoryShare, Node
from tests.fuzz import stewards
from tests.fuzz.signature_mutations import INSIDER, AttackerKeys
from tests.support.network import CLUSTER, Network, deny_access, sign_halt

NAMES = ("core", "scout", "smith", "warden")
APPLICANT = "joiner"  # asks to be admitted, and never is
BASE_WORLD_COUNT = 5
UNREADABLE = "unreadable"  # a device, a folder, too many bytes


class RecordingShare:
    """The share as one peer sees it: what it reads and places is written down."""

    def __init__(self, memory: MemoryShare, world: World, name: str) -> None:
        self._memory = memory
        self._world = world
        self._name = name

    def read(self, path: str, bytes_max: int) -> bytes:
        try:
            data = self._memory.read(path, bytes_max)
        except (OversizedError, SpecialFileError):
            self._world.reads[path, UNREADABLE].add((self._name, self._world.tick_count))
            raise
        self._world.reads[path, sha256(data).hexdigest()].add((self._name, self._world.tick_count))
        return data

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        return read_sequentially(self.read, paths, bytes_max, known)

    def list_entries(self, folder: str, *rest: Any, **more: Any) -> list[Entry]:
        return self._memory.list_entries(folder, *rest, **more)

    def list_names(self, folder: str, *rest: Any, **more: Any) -> list[str]:
        return self._memory.list_names(folder, *rest, **more)

    def write(self, path: str, data: bytes) -> None:
        self._memory.write(path, data)
        self._world.genuine[path].append(data)

    def read_range(self, path: str, offset: int, bytes_max: int) -> bytes:
        data = self._memory.read_range(path, offset, bytes_max)
        whole = self._world.get_node(path)
        if isinstance(whole, bytes):
            self._world.reads[path, sha256(whole).hexdigest()].add(
                (self._name, self._world.tick_count)
            )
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
    """The handlers of a peer; how often each item was handed to one is counted."""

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
    """A network, what is genuine in it, and who met which bytes at which path."""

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
    parts: set[str] = field(default_factory=set)  # what waits for more signatures
    tick_count: int = 0

    def install_recorders(self) -> None:
        """Let every peer see the share through `Watched`, and count what it acts on."""
        for name, peer in self.network.peers.items():
            peer.share = RecordingShare(self.network.memory, self, name)
            self.handled[name] = CountingHandlers()
            peer.handlers = self.handled[name]

    def tick(self, name: str) -> TickReport:
        """One tick, a minute later."""
        self.tick_count += 1
        self.network.clock.advance(60_000)
        report = self.network.tick_on_current_share(name)
        self.problems += [(name, problem) for problem in report.problems]
        return report

    def send_random_message(self, rng: Random, number: int) -> None:
        """Somebody writes something to somebody, and everybody notes what should arrive."""
        author, reader = rng.sample(NAMES, 2)
        kind = rng.choice(
            ["note", "note", "file", "pull", "insight", "question", "alert", "asked", "vote"]
        )
        if kind == "vote":
            stewards.propose_or_vote(self, author)
            return
        text = f"{kind} {number} ä€ {'x' * rng.choice([0, 10, 2_000])}"
        bodies: dict[str, Body] = {
            "insight": Insight(text=text, topics=("metal",), confidence=rng.choice([0, 900])),
            "question": Question(text=text, topics=("wood",)),
            "asked": Announcement(text=text, topics=("metal",)),
            "alert": Alert(text=text, severity=rng.choice(["info", "warn", "critical"])),
        }
        body = bodies.get(kind, Note(text=text))
        to = "all" if kind in ("insight", "question", "asked") else reader
        peer = self.network.peers[author]
        peer.last_polled_ms.clear()
        before = peer.share
        if kind == "pull":  # the inbox cannot be written just now
            peer.share = FaultyShare(
                before, [deny_access(f"{layout.inbox_folder(reader)}/*", "place")]
            )
        data = rng.randbytes(rng.choice([1, 300, 20_000]))
        send_items(
            peer,
            [to],
            [body],
            files=[AttachmentSource("data", lambda: [data])] if kind == "file" else [],
        )
        peer.share = before
        self.expect_delivery(author, to, text)

    def expect_delivery(self, author: str, to: str, text: str) -> None:
        """It is to reach its readers, exactly once."""
        for one in NAMES if to == "all" else [to]:
            if one != author:
                self.expected[one].append(f"{author}: {text}")

    def get_node(self, path: str) -> Node:
        """What stands at a path now; an empty folder where nothing does."""
        folder, _, name = path.rpartition("/")
        try:
            return self.network.memory.get_folder_nodes(folder).get(name, {})
        except ShareError:
            return {}

    def set_node(self, path: str, node: Node) -> None:
        """Let this stand at a path, whatever stood there."""
        folder, _, name = path.rpartition("/")
        nodes = self.network.memory.get_folder_nodes("")
        for part in filter(None, folder.split("/")):
            inside = nodes.setdefault(part, {})
            if not isinstance(inside, dict):
                return  # something was put in the way before
            nodes = inside
        if node == {}:
            nodes.pop(name, None)
        else:
            nodes[name] = node


_FLAT_FOLDERS: dict[str, tuple[str, Callable[[str], object]]] = {
    "inbox": ("message", layout.parse_inbox_file_name),
    "blobs": ("attachment", layout.is_blob_file),
}


def classify_path(path: str) -> str:
    """Which kind of file stands at a path, by its name."""
    parts = path.split("/")
    if path == layout.MARKER:
        return "marker"
    if parts[0] in (layout.CHARTER, layout.ORDERS):
        return _classify_steward_file(*parts[:2])
    if len(parts) == 3:
        return {"card.json": "card", "heartbeat.json": "heartbeat"}.get(parts[2], "other")
    if parts[2] in ("inbox", "blobs"):
        kind, is_one = _FLAT_FOLDERS[parts[2]]
        return kind if is_one(parts[3]) else "other"
    if parts[2] == "receipts" and len(parts) == 5:
        known = parts[4].removesuffix(".json") in NAMES and parts[4].endswith(".json")
        return "receipt" if known else "other"
    if parts[2] == "outbox" and layout.parse_outbox_file_name(parts[-1], parts[1]):
        return {4 + 1: "feed", 5 + 1: "mail"}.get(len(parts), "other")
    return "other"


def _classify_steward_file(folder: str, name: str) -> str:
    """An order and a decision look the same."""
    if layout.is_partial_document_file(name):
        return "part"
    if folder == layout.ORDERS:
        return "order" if layout.is_order_file(name) else "other"
    if not layout.is_document_file(name):
        return "other"
    first, second, *_ = name.split(".")
    return first if first == "revocation" else second


@lru_cache(maxsize=BASE_WORLD_COUNT)
def _build_base_world(number: int) -> World:
    dice = Random(number)
    network = Network(NAMES, seed=100 + number)
    stranger = Network(NAMES, seed=900 + number)  # another network of the same names
    for one in (network, stranger):
        one.run_rounds(2)
    network.mailboxes.add(stewards.MAILBOX)  # from the next roster on
    former = network.peers["warden"].signer
    network.rekey("warden", "compromised")
    network.rekey("smith", "retired")
    network.add_peer(APPLICANT)
    stewards.set_up_governance(network, former)
    sign_halt(network.signing, f"smith@{CLUSTER}", "to be lifted")
    network.run_rounds(1, only=NAMES)
    network.resume_all()
    stays = sign_halt(network.signing, f"{APPLICANT}@{CLUSTER}", "stays")
    part = stewards.sign_partial_resume(network, stays.digest)
    world = World(network, stranger, _make_attacker_keys(network, former, dice), defaultdict(list))
    world.parts.add(part.digest)
    for turn in range(4):
        for path in network.list_files():
            if network.read_file(path) not in world.genuine[path]:
                world.genuine[path].append(network.read_file(path))
        if not turn:
            world.install_recorders()
        for count in range(4):
            world.send_random_message(dice, turn * 10 + count)
        for name in NAMES:
            world.tick(name)
        stewards.propose_or_vote(world, NAMES[turn % 3])
        stewards.approve_requests(world, turn % 2)
    for author in NAMES:
        stranger.send(author, dice.choice([n for n in NAMES if n != author]), "strange")
        stranger.send(author, "all", Insight(text="strange", topics=("metal",), confidence=1))
    stranger.run_rounds(1)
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
    """The world number so and so, in a copy of its own."""
    base = _build_base_world(seed % BASE_WORLD_COUNT)
    world = World(
        network=base.network.copy(),
        other_network=base.other_network,
        attacker_keys=base.attacker_keys,
        genuine=defaultdict(list, {path: list(data) for path, data in base.genuine.items()}),
        parts=base.parts,
        expected=defaultdict(list, {name: list(texts) for name, texts in base.expected.items()}),
    )
    world.install_recorders()
    return world
