"""A network of peers for tests: in memory with a time and chance of its own, or in a real folder.

`Network` is N admitted peers over one `MemoryShare`, their homes in memory, a clock that only moves
when told, seeded randomness, and a steward at a desk. `FolderNetwork` is the same with real homes
and a real folder, made by the code that people run. Faults are handed to one tick or one send.

It does *not* assert anything: tests say what must hold.
"""

from __future__ import annotations

import atexit
import copy
import hashlib
import random
import shutil
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import lru_cache
from pathlib import Path
from typing import Any

from peer.core import keys
from peer.core.context import Context, open_peer
from peer.core.shared_folder import open_share
from peer.core.tick_report import TickReport
from peer.delivery.card import CARD_VERSION
from peer.delivery.local_epochs import load_epoch_history, start_new_epoch
from peer.governance.verify_documents import open_marker
from peer.mail.send import Sent, send_items
from peer.membership.join import join_network
from peer.simulation.faulty_share import Fault, FaultyShare, Killed
from peer.stewards.admission import admit_peer
from peer.stewards.catalog import DocumentCatalog, build_catalog
from peer.stewards.create_network import create_network
from peer.stewards.halts import sign_halt, sign_resume
from peer.stewards.signing import SigningSession
from peer.stewards.store import FolderArchive
from peer.storage import Home
from peer.storage.database import Database
from peer.storage.messages import StoredMessage
from peer.storage.paths import Identity, select_identity
from peer.tick import routing
from peer.tick.phases import run_tick
from soma_protocol import HOUR_MS, canonical, peer_documents
from soma_protocol.effect import Effect
from soma_protocol.encryption import derive_decryption_key
from soma_protocol.errors import NotFoundError
from soma_protocol.governance import verify
from soma_protocol.governance.documents import (
    STEWARD_ROLE,
    Budget,
    Charter,
    KeyState,
    LinkedCluster,
    Member,
    MemberKey,
    Role,
    Root,
    Roster,
    Rule,
    Steward,
)
from soma_protocol.governance.trust import ROLES, StewardBody
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.messages import BODY_TYPES_BY_KIND, Body, Insight, ItemHead, Note, build_item
from soma_protocol.page import ALL, PageHeader, build_page
from soma_protocol.peer_documents import Card
from soma_protocol.signing import Signer
from soma_registry import layout, peer_folder, steward_documents
from soma_registry.interface import Share
from soma_registry.layout import PageName
from soma_registry.memory import MemoryShare
from tests.support import homes

CLUSTER = "lab.eu"
FIVE_PEERS = ("core", "librarian", "scout", "smith", "warden")
SIX_HOURS_MS = 6 * HOUR_MS
DAY_MS = 24 * HOUR_MS
START_MS = 1_790_000_000_000
WRITE_OPERATIONS = ("place", "remove", "make_folder")


class FakeClock:
    """A clock that stands still until it is moved."""

    def __init__(self) -> None:
        self.wall = START_MS
        self.monotonic = 10_000_000
        self.boots = 1

    def wall_ms(self) -> int:
        return self.wall

    def monotonic_ms(self) -> int:
        return self.monotonic

    def boot_id(self) -> str:
        return f"boot-{self.boots}"

    def advance(self, ms: int) -> None:
        """Time goes by."""
        self.wall += ms
        self.monotonic += ms

    def shift_wall_clock(self, ms: int) -> None:
        """The wall clock is set; no time goes by."""
        self.wall += ms

    def reboot(self, down_ms: int = 0) -> None:
        """The machine is off for a while, and its monotonic clock begins anew."""
        self.wall += down_ms
        self.monotonic = 5_000
        self.boots += 1


class SeededEntropy:
    """Chance that repeats itself."""

    def __init__(self, *seed: object) -> None:
        self._random = random.Random(repr(seed))

    def random_bytes(self, size: int) -> bytes:
        return self._random.randbytes(size)

    def __deepcopy__(self, memo: object) -> SeededEntropy:
        """The same chance from here on; its 625 numbers are copied at once, not one by one."""
        other = copy.copy(self)
        other._random = copy.copy(self._random)
        return other


class DocumentList(list[StewardDocument]):
    """A steward's shelf in memory."""

    def store(self, document: StewardDocument) -> None:
        self.append(document)

    def read_all(self) -> list[bytes]:
        return [document.data for document in self]


class MemorySigning(SigningSession):
    """A steward whose shelf is a list, so that founding a network touches no disk."""

    archive: DocumentList

    def load_catalog(self) -> DocumentCatalog:
        """As his shelf alone says it: tests do to the share what they like."""
        nothing = MemoryShare()
        steward_documents.create_network_folders(nothing)
        _, first = open_marker(steward_documents.fetch_marker(self.share), self.identity.network)
        return build_catalog(self.archive.read_all(), nothing, first, self.clock.wall_ms())

    def sign_unpublished(self, body: StewardBody) -> StewardDocument:
        """A signed document that only this desk knows."""
        data = verify.sign_document(body, self.identity.network, self.unlock())
        document = verify.verify_non_root_document(data, self.load_catalog().trust)
        self.archive.append(document)
        return document

    def place(self, document: StewardDocument) -> None:
        """Put a document where everybody looks for it."""
        steward_documents.publish_document(self.share, document)


class Network:
    """N admitted peers in memory. A network is a function of its names and its seed."""

    def __init__(
        self, names: Sequence[str] = ("core", "scout"), *, seed: int = 0, cluster: str = CLUSTER
    ) -> None:
        self.seed = seed
        self.cluster = cluster
        self.memory = MemoryShare()
        self.clock = FakeClock()
        self.entropy = SeededEntropy("network", seed)
        self.steward = Signer(self.entropy.random_bytes(32))
        self.peers: dict[str, Context] = {}
        self.encryption: dict[str, str] = {}  # by the key that signs
        self.roles: dict[str, tuple[str, ...]] = {}
        self.linked: dict[str, str] = {}  # other clusters → the fingerprints of their roots
        self.mailboxes: set[str] = set()  # members that are mailboxes of stewards
        self.holders: dict[str, int] = {}  # how often a name was given to another holder
        self.next_beat_ms = SIX_HOURS_MS
        self._create_network()
        for name in names:
            self.add_peer(name)
        if names:
            self.sign_roster({name: {self.peers[name].signer.key: "active"} for name in names})

    def _create_network(self) -> None:
        now = self.clock.wall_ms()
        root = Root(
            version=1,
            at=now,
            stewards=(Steward(name="kay", key=self.steward.key),),
            roles=tuple(Role(role=role, keys=(self.steward.key,)) for role in ROLES),
        )
        self.root = verify.verify_first_root(verify.sign_document(root, "", self.steward))
        self.network = self.root.digest
        self.signing = self._make_signing()
        steward_documents.create_network_folders(self.memory)
        self.marker = canonical.encode(
            {"cluster": self.cluster, "root": canonical.decode(self.root.data)}
        )
        self.memory.write(layout.MARKER, self.marker)
        self.signing.place(self.root)
        self.signing.sign(Charter(network=self.network, version=1, at=now))
        self.signing.sign(Roster(network=self.network, cluster=self.cluster, version=1, at=now))

    def _make_signing(self, archive: Iterable[StewardDocument] = ()) -> MemorySigning:
        return MemorySigning(
            home="",
            identity=self._make_identity("kay", self.steward),
            archive=DocumentList(archive),
            share=self.memory,
            clock=self.clock,
            entropy=SeededEntropy("desk", self.seed),
            unlock=lambda: self.steward,
        )

    def _make_identity(self, name: str, signer: Signer) -> Identity:
        return Identity(
            name=name, cluster=self.cluster, network=self.network, share="memory", key=signer.key
        )

    def copy(self, database: type[Database] = Database) -> Network:
        """The same network at the same moment in a world of its own, in new processes."""
        other: Network = object.__new__(Network)
        other.__dict__.update(self.__dict__)
        other.memory = copy.deepcopy(self.memory)
        other.clock = copy.deepcopy(self.clock)
        other.entropy = copy.deepcopy(self.entropy)
        other.encryption = self.encryption.copy()
        other.mailboxes = self.mailboxes.copy()
        other.holders = self.holders.copy()
        other.signing = other._make_signing(self.signing.archive)
        other.peers = {
            name: Context(
                identity=peer.identity,
                home=homes.copy_home(peer.home, database),
                share=other.memory,
                signer=peer.signer,
                clock=other.clock,
                entropy=copy.deepcopy(peer.entropy),
                next_beat_ms=peer.next_beat_ms,
                next_signer=peer.next_signer,
                cached_blobs=copy.deepcopy(peer.blobs),
            )
            for name, peer in self.peers.items()
        }
        return other

    # ------------------------------------------------------------------------------ membership

    def add_peer(self, name: str) -> Context:
        """A peer with its folders and its card on the share; not admitted yet."""
        entropy = SeededEntropy(name, self.seed, len(self.peers), self.holders.get(name, 0))
        signer = Signer(entropy.random_bytes(32))
        home = homes.make_home(entropy.random_bytes, self.root, self.marker, self.clock.wall_ms())
        homes.set_value(home, "card", CARD_VERSION)
        peer_folder.ensure_peer_folders(self.memory, name)
        self.encryption[signer.key] = derive_decryption_key(signer).key
        card = Card(
            network=self.network,
            name=name,
            cluster=self.cluster,
            key=signer.key,
            at=self.clock.wall_ms(),
            encryption=derive_decryption_key(signer).key,
        )
        peer_folder.write_card(self.memory, name, peer_documents.sign_peer_document(card, signer))
        self.peers[name] = Context(
            identity=self._make_identity(name, signer),
            home=home,
            share=self.memory,
            signer=signer,
            clock=self.clock,
            entropy=entropy,
            next_beat_ms=self.next_beat_ms,
        )
        return self.peers[name]

    def sign_roster(
        self, members: dict[str, dict[str, KeyState]], *, publish: bool = True
    ) -> StewardDocument:
        """The next roster: names, and for each its keys and what they are."""
        current = max(self.signing.list_documents("soma/roster/1"), key=lambda d: d.number)
        listed = tuple(
            Member(
                name=name,
                keys=tuple(
                    MemberKey(key=key, state=how, encryption=self.encryption.get(key))
                    for key, how in known.items()
                ),
                roles=(STEWARD_ROLE,) if name in self.mailboxes else self.roles.get(name, ()),
                reused=self.holders.get(name, 0),
            )
            for name, known in sorted(members.items())
        )
        document = self.signing.sign_unpublished(
            Roster(
                network=self.network,
                cluster=self.cluster,
                version=current.number + 1,
                prev=current.digest,
                at=self.clock.wall_ms(),
                members=listed,
                linked=tuple(
                    LinkedCluster(cluster=cluster, root=root)
                    for cluster, root in self.linked.items()
                )
                or None,
            )
        )
        if publish:
            self.signing.place(document)
        return document

    def add_mailboxes(self, *names: str) -> None:
        """These become members that are mailboxes of stewards."""
        members = self.members()
        for name in names:
            members[name] = {self.add_peer(name).signer.key: "active"}
            self.mailboxes.add(name)
        self.sign_roster(members)

    def sign_charter(self, *rules: Rule, budgets: tuple[Budget, ...] = ()) -> StewardDocument:
        """The next charter of the network, with this policy."""
        current = max(self.signing.list_documents("soma/charter/1"), key=lambda d: d.number)
        return self.signing.sign(
            Charter(
                network=self.network,
                version=current.number + 1,
                prev=current.digest,
                at=self.clock.wall_ms(),
                policy=rules,
                budgets=budgets,
            )
        )

    def members(self) -> dict[str, dict[str, KeyState]]:
        """What the newest roster says, in the form that `roster` takes."""
        body = max(self.signing.list_documents("soma/roster/1"), key=lambda d: d.number).body
        assert isinstance(body, Roster)
        return {m.name: {key.key: key.state for key in m.keys} for m in body.members}

    def rekey(self, name: str, old_key_state: KeyState = "retired") -> StewardDocument:
        """Give a peer another key in a new epoch, and say so in the roster."""
        peer = self.peers[name]
        members = self.members()
        signer = Signer(peer.entropy.random_bytes(32))
        self.encryption[signer.key] = derive_decryption_key(signer).key
        members[name] = dict.fromkeys(members[name], old_key_state) | {signer.key: "active"}
        self.repair(name)
        peer = self.restart(name)
        peer.signer = signer
        peer.identity = replace(peer.identity, key=signer.key)
        return self.sign_roster(members)

    def reuse_name(self, name: str) -> StewardDocument:
        """Give a name to another holder: a new home and key, and `admit --reuse`."""
        members = {known: keys for known, keys in self.members().items() if known != name}
        old = self.members()[name]
        self.holders[name] = self.holders.get(name, 0) + 1
        peer = self.add_peer(name)
        lost: dict[str, KeyState] = dict.fromkeys(old, "compromised")
        members[name] = lost | {peer.signer.key: "active"}
        return self.sign_roster(members)

    def admit_next_key(self, name: str, old_key_state: KeyState = "retired") -> StewardDocument:
        """A peer has asked for another key, and a steward has admitted it."""
        peer = self.peers[name]
        members = self.members()
        peer.next_signer = Signer(peer.entropy.random_bytes(32))
        self.encryption[peer.next_signer.key] = derive_decryption_key(peer.next_signer).key
        members[name] = dict.fromkeys(members[name], old_key_state) | {
            peer.next_signer.key: "active"
        }
        return self.sign_roster(members)

    def repair(self, name: str) -> int:
        """What `repair.repair` does to a sound home; how many items wait again."""
        peer = self.peers[name]
        lives = load_epoch_history(self.memory, peer.identity)
        return start_new_epoch(peer.home, lives, peer.clock, peer.entropy)[1]

    # ------------------------------------------------------------------------------ doing

    def tick(self, name: str, *faults: Fault) -> TickReport:
        """One tick; faults happen to this one only."""
        with self.inject_faults(name, *faults):
            return run_tick(self.peers[name])

    def tick_on_current_share(self, name: str) -> TickReport:
        """One tick over whatever share the peer has at the moment."""
        return run_tick(self.peers[name])

    def tick_on_share(self, name: str, share: Share) -> TickReport:
        """One tick over another share, for instance another drive at the same path."""
        peer = self.peers[name]
        before = peer.share
        peer.share = share
        peer.last_polled_ms.clear()
        try:
            return run_tick(peer)
        finally:
            peer.share = before

    def send(
        self, author: str, to: str | Sequence[str], content: str | Body, *faults: Fault, **more: Any
    ) -> Sent:
        """Send a note, or a body; faults happen to this call only."""
        body = Note(text=content) if isinstance(content, str) else content
        with self.inject_faults(author, *faults):
            return send_items(
                self.peers[author], [to] if isinstance(to, str) else to, [body], **more
            )

    def send_on_current_share(
        self, author: str, to: str | Sequence[str], content: str | Body
    ) -> Sent:
        """The same over whatever share the peer has at the moment."""
        body = Note(text=content) if isinstance(content, str) else content
        return send_items(self.peers[author], [to] if isinstance(to, str) else to, [body])

    def run_rounds(
        self, times: int = 1, *, hours: float = 6, only: Iterable[str] = ()
    ) -> list[TickReport]:
        """Time goes by and everybody ticks, in the order of names, `times` times."""
        reports = []
        for _ in range(times):
            self.clock.advance(round(hours * HOUR_MS))
            reports += [self.tick(name) for name in only or sorted(self.peers)]
        return reports

    @contextmanager
    def inject_faults(self, name: str, *faults: Fault) -> Iterator[FaultyShare]:
        """The peer sees the share through these faults, and its calls are counted from zero."""
        peer = self.peers[name]
        before = peer.share
        share = FaultyShare(self.memory, faults)
        peer.share = share
        try:
            yield share
        finally:
            peer.share = before

    def record_calls(self, name: str, action: Callable[[], object]) -> list[tuple[str, str]]:
        """The calls of the share that an action of a peer makes, (operation, path)."""
        with self.inject_faults(name) as share:
            action()
        return [(call.op, call.path) for call in share.calls]

    def record_round_writes(self, names: Iterable[str] = ()) -> list[tuple[str, str]]:
        """What a round of ticks writes to the share, heartbeats and canaries left out."""
        found: list[tuple[str, str]] = []
        self.clock.advance(SIX_HOURS_MS)
        for name in names or sorted(self.peers):
            with self.inject_faults(name) as share:
                run_tick(self.peers[name])
            found += [
                (op, path)
                for op, path in share.calls
                if op in WRITE_OPERATIONS and not path.endswith(("/heartbeat.json", "/canary"))
            ]
        return found

    def resume_all(self) -> None:
        """Lift every halt, if there is one."""
        with suppress(NotFoundError):
            sign_resume(self.signing, "*")

    def run_until_idle(self, max_rounds: int = 8) -> bool:
        """Rounds of everybody until nothing is written but heartbeats; False: that never comes."""
        return any(self.record_round_writes() == [] for _ in range(max_rounds))

    def restart(self, name: str, home: Home | None = None) -> Context:
        """A new process over the same home, or over another one (a restored backup)."""
        old = self.peers[name]
        self.peers[name] = Context(
            identity=old.identity,
            home=home or old.home,
            share=self.memory,
            signer=old.signer,
            clock=old.clock,
            entropy=SeededEntropy("restarted", name, old.entropy.random_bytes(8)),
            next_beat_ms=old.next_beat_ms,
            next_signer=old.next_signer,
            cached_blobs=old.blobs,
        )
        return self.peers[name]

    def record_state_if_new(self, seen: set[bytes]) -> bool:
        """Whether processes that begin now find other files or homes than those in `seen`.

        Who dies before a call that only reads leaves the same as who died one call earlier.
        """
        found = hashlib.sha256(repr(self.memory.get_folder_nodes("")).encode())
        for _, peer in sorted(self.peers.items()):
            found.update(homes.serialize_database(peer))
        before = len(seen)
        seen.add(found.digest())
        return len(seen) > before

    def backup(self, name: str) -> Home:
        """A copy of a home."""
        return homes.copy_home(self.peers[name].home)

    # ------------------------------------------------------------------------------ looking

    def messages(self, name: str) -> list[StoredMessage]:
        """Everything that came to a peer and that a person would see."""
        return homes.list_inbox(self.peers[name])

    def processed(self, name: str) -> list[str]:
        """What others wrote and this peer processed, messages and published items, sorted."""
        return homes.list_processed_texts(self.peers[name])

    def notice_keys(self, name: str) -> list[str]:
        """The keys of what a person should know."""
        return [concern.key for concern in homes.list_notices(self.peers[name])]

    def quarantined(self, name: str) -> list[tuple[str, str]]:
        """(rule, path) of everything in a peer's quarantine, oldest first."""
        return [(c.rule, c.file) for c in homes.list_quarantined(self.peers[name])]

    def quarantine_rules(self, name: str) -> set[str]:
        """The rules in a peer's quarantine."""
        return {rule for rule, _ in self.quarantined(name)}

    def neighbour_states(self, name: str) -> dict[str, str]:
        """The state of every neighbour, as the last tick judged."""
        return {n: row.state for n, row in homes.get_neighbours(self.peers[name]).items()}

    def list_files(self, folder: str = "") -> list[str]:
        """Every path below a folder of the share where no folder stands, ascending."""
        found: list[str] = []
        left = [(folder, self.memory.get_folder_nodes(folder))]
        for where, nodes in left:
            for name, node in nodes.items():
                path = f"{where}/{name}" if where else name
                if isinstance(node, dict):
                    left.append((path, node))
                else:
                    found.append(path)
        return sorted(found)

    def read_file(self, path: str) -> bytes:
        """The bytes of a file."""
        return self.memory.read(path, 1 << 30)

    def count_open_pages(self, author: str, to: str) -> int:
        """How many pages to a reader no receipt covers."""
        peer = self.peers[author]
        return homes.count_open_pages(peer, peer.full_address(to))

    def count_queued_items(self, author: str, to: str) -> int:
        """How many items for a reader are in no page yet."""
        peer = self.peers[author]
        return homes.count_waiting(peer, ALL if to == ALL else peer.full_address(to))

    def read_receipt(self, recipient: str, author: str) -> dict[str, Any]:
        """The signed part of a receipt on the share."""
        data = self.read_file(layout.receipt_path(recipient, self.cluster, author))
        signed: dict[str, Any] = canonical.decode(data)["signed"]
        return signed

    def read_heartbeat(self, name: str) -> dict[str, Any]:
        """The signed part of a heartbeat on the share."""
        signed: dict[str, Any] = canonical.decode(self.read_file(layout.heartbeat_path(name)))[
            "signed"
        ]
        return signed

    # ------------------------------------------------------------------------------ forging

    def forge_page(
        self,
        author: str,
        to: str,
        texts: Sequence[str | bytes] = ("forged",),
        /,
        *,
        signer: Signer | None = None,
        **header: Any,
    ) -> tuple[PageName, bytes, str]:
        """(name, bytes, digest) of a page signed as told, whatever its author's home says."""
        peer = self.peers[author]
        signer = signer or peer.signer
        items = [t if isinstance(t, bytes) else self.forge_item(author, t) for t in texts]
        values = {
            "network": self.network,
            "author": peer.address,
            "key": signer.key,
            "epoch": homes.get_epoch(peer),
            "audience": ALL if to == ALL else peer.full_address(to),
            "seq": 1,
            "at": self.clock.wall_ms(),
            **header,
        }
        digest, data = build_page(PageHeader(**values), items, signer)
        return PageName(author, values["epoch"][:8], values["seq"]), data, digest

    def put_in_inbox(self, owner: str, name: PageName, data: bytes) -> str:
        """Put a file into an inbox; its path."""
        path = f"{layout.inbox_folder(owner)}/{layout.inbox_file_name(name)}"
        self.memory.write(path, data)
        return path

    def forge_item(self, author: str, content: str | Body, /, **head: Any) -> bytes:
        """The bytes of an item, by default a note."""
        body = Note(text=content) if isinstance(content, str) else content
        values = {
            "author": f"{author}@{self.cluster}",
            "kind": body.kind,
            "salt": canonical.encode_base32(self.entropy.random_bytes(16)),
            "at": self.clock.wall_ms(),
            **head,
        }
        return build_item(ItemHead(**values), body).data


@contextmanager
def count_handler_calls() -> Iterator[Counter[tuple[str, str]]]:
    """How often a handler saw each item of whatever kind: (address of the reader, item) → times."""
    seen: Counter[tuple[str, str]] = Counter()

    def wrap(handler: routing.Handler | None) -> routing.Handler:
        def counted(received: routing.Received, view: routing.HandlerView) -> list[Effect]:
            seen[(view.address, received.item.id)] += 1
            return [] if handler is None else handler(received, view)

        return counted

    before = dict(routing.HANDLERS)
    # What newcomers and mentors write by themselves is held to its own tests.
    counted = BODY_TYPES_BY_KIND.keys() - {"mentoring"}
    routing.HANDLERS.update({kind: wrap(before.get(kind)) for kind in sorted(counted)})
    try:
        yield seen
    finally:
        routing.HANDLERS.clear()
        routing.HANDLERS.update(before)


def make_insight(text: str, *topics: str) -> Insight:
    """A piece of knowledge."""
    return Insight(text=text, topics=topics or ("metal",), confidence=900)


def get_document_path(document: StewardDocument) -> str:
    """Where a steward document stands on the share."""
    return layout.document_path(document.type, document.number, document.digest)


def deny_access(path: str, op: str | None = None) -> Fault:
    """Whoever asks has no permission there, for ever."""
    return Fault(name="denied", op=op, path=path, times=-1)


def hide_path(path: str) -> Fault:
    """Whoever asks does not see this path, for ever."""
    return Fault(name="hidden", path=path, times=-1)


def fail_always(name: str, op: str | None = None, path: str | None = None) -> Fault:
    """A fault that happens to every matching call."""
    return Fault(name=name, op=op, path=path, times=-1)


# ---------------------------------------------------------------------------------- a real folder


@dataclass(slots=True)
class FolderNetwork:
    """The same in a real folder, made by the code that people run; homes are real databases."""

    base: Path
    names: Sequence[str] = ("core", "scout")
    clock: FakeClock = field(default_factory=FakeClock)
    peers: dict[str, Context] = field(default_factory=dict)

    def __post_init__(self) -> None:
        if not self.names:
            chance = SeededEntropy("founder")
            create_network(self.home, self.share, CLUSTER, "kay", None, self.clock, chance)
            return
        template = _build_template_folder(tuple(self.names))
        shutil.copytree(template, self.base, dirs_exist_ok=True)
        for file in (self.base / "home").glob("*/*/identity.json"):
            file.write_bytes(file.read_bytes().replace(bytes(template), bytes(self.base)))
        for name in self.names:
            self.open(name)

    @property
    def home(self) -> str:
        """PEER_HOME of everybody."""
        return str(self.base / "home")

    @property
    def share(self) -> str:
        """The folder that they share."""
        return str(self.base / "share")

    def signing(self) -> SigningSession:
        """The steward at work."""
        folder, identity = select_identity(self.home, "stewards", None, None)
        return SigningSession(
            home=self.home,
            identity=identity,
            archive=FolderArchive(folder),
            share=open_share(self.share, "kay"),
            clock=self.clock,
            entropy=SeededEntropy("desk", self.clock.wall),
            unlock=lambda: keys.load_key(folder),
        )

    def open(self, name: str) -> Context:
        """The peer as a new process would open it."""
        folder, identity = select_identity(self.home, "peers", name, None)
        if name in self.peers:
            self.peers[name].home.close()
        self.peers[name] = open_peer(folder, identity, clock=self.clock)
        return self.peers[name]

    def folder(self, name: str) -> str:
        """The directory of an identity in the home."""
        return select_identity(self.home, "peers", name, None)[0]

    def tick(self, name: str) -> TickReport:
        """One tick of an open peer."""
        return run_tick(self.peers[name])

    def run_rounds(self, times: int = 1) -> None:
        """Everybody ticks."""
        for _ in range(times):
            self.clock.advance(SIX_HOURS_MS)
            for name in self.names:
                self.tick(name)

    def close(self) -> None:
        """Let go of every home."""
        for peer in self.peers.values():
            peer.home.close()
        self.peers.clear()


@lru_cache
def _build_template_folder(names: tuple[str, ...]) -> Path:
    """Such a network in a folder of its own, made once in this process, and copied ever since."""
    base = Path(tempfile.mkdtemp(prefix="network-"))
    atexit.register(shutil.rmtree, base, ignore_errors=True)
    network = FolderNetwork(base, ())
    for name in names:
        join_network(network.home, network.share, name, None, network.clock, SeededEntropy(name))
    for name in names:
        admit_peer(network.signing(), name, None, reuse=False, confirm=lambda shown: False)
    return base


def send_note(peer: Context, to: str, text: str) -> Sent:
    """Write a note from a peer of whatever network."""
    return send_items(peer, [to], [Note(text=text)])


def open_folder_peer(base: Path, name: str) -> Context:
    """A peer of a `FolderNetwork` at `base`, as another process opens it; the clock is true."""
    return open_peer(*select_identity(str(base / "home"), "peers", name, None))


@lru_cache
def _build_template_network(names: tuple[str, ...], seed: int) -> Network:
    network = Network(names, seed=seed)
    network.run_rounds(2)
    return network


def make_network(*names: str, seed: int = 0) -> Network:
    """A network whose peers have seen each other, by default `core` and `scout`."""
    return _build_template_network(names or ("core", "scout"), seed).copy()


__all__ = [
    "CLUSTER",
    "DAY_MS",
    "FIVE_PEERS",
    "SIX_HOURS_MS",
    "FakeClock",
    "FolderNetwork",
    "Killed",
    "Network",
    "SeededEntropy",
    "count_handler_calls",
    "deny_access",
    "fail_always",
    "sign_halt",
    "hide_path",
    "make_insight",
    "open_folder_peer",
    "get_document_path",
    "sign_resume",
    "send_items",
    "send_note",
    "make_network",
    "run_tick",
]
