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
from peer.core.report import Report
from peer.core.share import open_share
from peer.delivery.card import CARD
from peer.delivery.own_epochs import begin_epoch, known_epochs
from peer.governance.verify import open_marker
from peer.mail.send import Sent, send
from peer.membership.join import join
from peer.stewards.admission import admit
from peer.stewards.create_network import create_network
from peer.stewards.halts import halt, resume
from peer.stewards.known import Known, gather_documents
from peer.stewards.signed_documents import DocumentFolder
from peer.stewards.signing import Signing
from peer.storage import Home
from peer.storage.database import Database
from peer.storage.messages import Message
from peer.storage.paths import Identity, choose
from peer.tick import dispatch
from peer.tick.session import tick
from protocol import HOUR_MS, canonical, self_signed
from protocol.effect import Effect
from protocol.encryption import opener_of
from protocol.errors import NotFoundError
from protocol.governance import authority
from protocol.governance.authority import StewardDocument
from protocol.governance.documents import (
    STEWARD,
    Budget,
    Charter,
    KeyState,
    Linked,
    Member,
    MemberKey,
    Role,
    Root,
    Roster,
    Rule,
    Steward,
)
from protocol.governance.trust import ROLES, StewardBody
from protocol.messages import KINDS, Body, Head, Insight, Note, compose
from protocol.page import ALL, Header, form_page
from protocol.self_signed import Card
from protocol.signing import Signer
from registry import layout, peer_folder, steward_documents
from registry.faulty import Fault, FaultyShare, Killed
from registry.layout import PageName
from registry.memory import MemoryShare
from registry.share import Share
from tests import homes

CLUSTER = "lab.eu"
FIVE = ("core", "librarian", "scout", "smith", "warden")
SIX_HOURS_MS = 6 * HOUR_MS
DAY_MS = 24 * HOUR_MS
START_MS = 1_790_000_000_000
WRITES = ("place", "remove", "make_folder")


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

    def boot(self) -> str:
        return f"boot-{self.boots}"

    def go(self, ms: int) -> None:
        """Time goes by."""
        self.wall += ms
        self.monotonic += ms

    def jump(self, ms: int) -> None:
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

    def draw(self, size: int) -> bytes:
        return self._random.randbytes(size)

    def __deepcopy__(self, memo: object) -> SeededEntropy:
        """The same chance from here on; its 625 numbers are copied at once, not one by one."""
        other = copy.copy(self)
        other._random = copy.copy(self._random)
        return other


class DocumentList(list[StewardDocument]):
    """A steward's shelf in memory."""

    def keep(self, document: StewardDocument) -> None:
        self.append(document)

    def everything(self) -> list[bytes]:
        return [document.data for document in self]


class MemorySigning(Signing):
    """A steward whose shelf is a list, so that founding a network touches no disk."""

    archive: DocumentList

    def known(self) -> Known:
        """As his shelf alone says it: tests do to the share what they like."""
        nothing = MemoryShare()
        steward_documents.make_folders(nothing)
        _, first = open_marker(steward_documents.fetch_marker(self.share), self.identity.network)
        return gather_documents(self.archive.everything(), nothing, first, self.clock.wall_ms())

    def signed(self, body: StewardBody) -> StewardDocument:
        """A signed document that only this desk knows."""
        data = authority.sign_document(body, self.identity.network, self.unlock())
        document = authority.open_steward_document(data, self.known().trust)
        self.archive.append(document)
        return document

    def place(self, document: StewardDocument) -> None:
        """Put a document where everybody looks for it."""
        steward_documents.place_document(self.share, document)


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
        self.steward = Signer(self.entropy.draw(32))
        self.peers: dict[str, Context] = {}
        self.encryption: dict[str, str] = {}  # by the key that signs
        self.roles: dict[str, tuple[str, ...]] = {}
        self.linked: dict[str, str] = {}  # other clusters → the fingerprints of their roots
        self.mailboxes: set[str] = set()  # members that are mailboxes of stewards
        self.holders: dict[str, int] = {}  # how often a name was given to another holder
        self.next_beat_ms = SIX_HOURS_MS
        self._found()
        for name in names:
            self.add(name)
        if names:
            self.roster({name: {self.peers[name].signer.key: "active"} for name in names})

    def _found(self) -> None:
        now = self.clock.wall_ms()
        root = Root(
            version=1,
            at=now,
            stewards=(Steward(name="kay", key=self.steward.key),),
            roles=tuple(Role(role=role, keys=(self.steward.key,)) for role in ROLES),
        )
        self.root = authority.open_root(authority.sign_document(root, "", self.steward))
        self.network = self.root.digest
        self.signing = self._signing()
        steward_documents.make_folders(self.memory)
        self.marker = canonical.encode(
            {"cluster": self.cluster, "root": canonical.decode(self.root.data)}
        )
        self.memory.place(layout.MARKER, self.marker)
        self.signing.place(self.root)
        self.signing.sign(Charter(network=self.network, version=1, at=now))
        self.signing.sign(Roster(network=self.network, cluster=self.cluster, version=1, at=now))

    def _signing(self, archive: Iterable[StewardDocument] = ()) -> MemorySigning:
        return MemorySigning(
            home="",
            identity=self._identity("kay", self.steward),
            archive=DocumentList(archive),
            share=self.memory,
            clock=self.clock,
            entropy=SeededEntropy("desk", self.seed),
            unlock=lambda: self.steward,
        )

    def _identity(self, name: str, signer: Signer) -> Identity:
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
        other.mailboxes, other.holders = self.mailboxes.copy(), self.holders.copy()
        other.signing = other._signing(self.signing.archive)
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
                opened_blobs=copy.deepcopy(peer.blobs),
            )
            for name, peer in self.peers.items()
        }
        return other

    # ------------------------------------------------------------------------------ membership

    def add(self, name: str) -> Context:
        """A peer with its folders and its card on the share; not admitted yet."""
        entropy = SeededEntropy(name, self.seed, len(self.peers), self.holders.get(name, 0))
        signer = Signer(entropy.draw(32))
        home = homes.new_home(entropy.draw, self.root, self.marker, self.clock.wall_ms())
        homes.note(home, "card", CARD)
        peer_folder.make_folders(self.memory, name)
        self.encryption[signer.key] = opener_of(signer).key
        card = Card(
            network=self.network,
            name=name,
            cluster=self.cluster,
            key=signer.key,
            at=self.clock.wall_ms(),
            encryption=opener_of(signer).key,
        )
        peer_folder.place_card(self.memory, name, self_signed.sign(card, signer))
        self.peers[name] = Context(
            identity=self._identity(name, signer),
            home=home,
            share=self.memory,
            signer=signer,
            clock=self.clock,
            entropy=entropy,
            next_beat_ms=self.next_beat_ms,
        )
        return self.peers[name]

    def roster(
        self, members: dict[str, dict[str, KeyState]], *, place: bool = True
    ) -> StewardDocument:
        """The next roster: names, and for each its keys and what they are."""
        current = max(self.signing.documents("soma/roster/1"), key=lambda d: d.number)
        listed = tuple(
            Member(
                name=name,
                keys=tuple(
                    MemberKey(key=key, state=how, encryption=self.encryption.get(key))
                    for key, how in known.items()
                ),
                roles=(STEWARD,) if name in self.mailboxes else self.roles.get(name, ()),
                reused=self.holders.get(name, 0),
            )
            for name, known in sorted(members.items())
        )
        document = self.signing.signed(
            Roster(
                network=self.network,
                cluster=self.cluster,
                version=current.number + 1,
                prev=current.digest,
                at=self.clock.wall_ms(),
                members=listed,
                linked=tuple(
                    Linked(cluster=cluster, root=root) for cluster, root in self.linked.items()
                )
                or None,
            )
        )
        if place:
            self.signing.place(document)
        return document

    def mailbox(self, *names: str) -> None:
        """These become members that are mailboxes of stewards."""
        members = self.members()
        for name in names:
            members[name] = {self.add(name).signer.key: "active"}
            self.mailboxes.add(name)
        self.roster(members)

    def charter(self, *rules: Rule, budgets: tuple[Budget, ...] = ()) -> StewardDocument:
        """The next charter of the network, with this policy."""
        current = max(self.signing.documents("soma/charter/1"), key=lambda d: d.number)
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
        body = max(self.signing.documents("soma/roster/1"), key=lambda d: d.number).body
        assert isinstance(body, Roster)
        return {m.name: {key.key: key.state for key in m.keys} for m in body.members}

    def rekey(self, name: str, old: KeyState = "retired") -> StewardDocument:
        """Give a peer another key in a new epoch, and say so in the roster."""
        peer, members = self.peers[name], self.members()
        signer = Signer(peer.entropy.draw(32))
        self.encryption[signer.key] = opener_of(signer).key
        members[name] = dict.fromkeys(members[name], old) | {signer.key: "active"}
        self.repair(name)
        peer = self.restart(name)
        peer.signer, peer.identity = signer, replace(peer.identity, key=signer.key)
        return self.roster(members)

    def reuse(self, name: str) -> StewardDocument:
        """Give a name to another holder: a new home and key, and `admit --reuse`."""
        members = {known: keys for known, keys in self.members().items() if known != name}
        old = self.members()[name]
        self.holders[name] = self.holders.get(name, 0) + 1
        peer = self.add(name)
        lost: dict[str, KeyState] = dict.fromkeys(old, "compromised")
        members[name] = lost | {peer.signer.key: "active"}
        return self.roster(members)

    def admit_next(self, name: str, old: KeyState = "retired") -> StewardDocument:
        """A peer has asked for another key, and a steward has admitted it."""
        peer, members = self.peers[name], self.members()
        peer.next_signer = Signer(peer.entropy.draw(32))
        self.encryption[peer.next_signer.key] = opener_of(peer.next_signer).key
        members[name] = dict.fromkeys(members[name], old) | {peer.next_signer.key: "active"}
        return self.roster(members)

    def repair(self, name: str) -> int:
        """What `repair.repair` does to a sound home; how many items wait again."""
        peer = self.peers[name]
        lives = known_epochs(self.memory, peer.identity)
        return begin_epoch(peer.home, lives, peer.clock, peer.entropy)[1]

    # ------------------------------------------------------------------------------ doing

    def tick(self, name: str, *faults: Fault) -> Report:
        """One tick; faults happen to this one only."""
        with self.faulty(name, *faults):
            return tick(self.peers[name])

    def tick_here(self, name: str) -> Report:
        """One tick over whatever share the peer has at the moment."""
        return tick(self.peers[name])

    def tick_on(self, name: str, share: Share) -> Report:
        """One tick over another share, for instance another drive at the same path."""
        peer = self.peers[name]
        before, peer.share = peer.share, share
        peer.looked.clear()
        try:
            return tick(peer)
        finally:
            peer.share = before

    def send(
        self, author: str, to: str | Sequence[str], what: str | Body, *faults: Fault, **more: Any
    ) -> Sent:
        """Send a note, or a body; faults happen to this call only."""
        body = Note(text=what) if isinstance(what, str) else what
        with self.faulty(author, *faults):
            return send(self.peers[author], [to] if isinstance(to, str) else to, [body], **more)

    def send_here(self, author: str, to: str | Sequence[str], what: str | Body) -> Sent:
        """The same over whatever share the peer has at the moment."""
        body = Note(text=what) if isinstance(what, str) else what
        return send(self.peers[author], [to] if isinstance(to, str) else to, [body])

    def round(self, times: int = 1, *, hours: float = 6, only: Iterable[str] = ()) -> list[Report]:
        """Time goes by and everybody ticks, in the order of names, `times` times."""
        reports = []
        for _ in range(times):
            self.clock.go(round(hours * HOUR_MS))
            reports += [self.tick(name) for name in only or sorted(self.peers)]
        return reports

    @contextmanager
    def faulty(self, name: str, *faults: Fault) -> Iterator[FaultyShare]:
        """The peer sees the share through these faults, and its calls are counted from zero."""
        peer = self.peers[name]
        before, share = peer.share, FaultyShare(self.memory, faults)
        peer.share = share
        try:
            yield share
        finally:
            peer.share = before

    def calls(self, name: str, action: Callable[[], object]) -> list[tuple[str, str]]:
        """The calls of the share that an action of a peer makes, (operation, path)."""
        with self.faulty(name) as share:
            action()
        return [(call.op, call.path) for call in share.calls]

    def writes(self, names: Iterable[str] = ()) -> list[tuple[str, str]]:
        """What a round of ticks writes to the share, heartbeats and canaries left out."""
        found: list[tuple[str, str]] = []
        self.clock.go(SIX_HOURS_MS)
        for name in names or sorted(self.peers):
            with self.faulty(name) as share:
                tick(self.peers[name])
            found += [
                (op, path)
                for op, path in share.calls
                if op in WRITES and not path.endswith(("/heartbeat.json", "/canary"))
            ]
        return found

    def resume_all(self) -> None:
        """Lift every halt, if there is one."""
        with suppress(NotFoundError):
            resume(self.signing, "*")

    def rest(self, rounds_max: int = 8) -> bool:
        """Rounds of everybody until nothing is written but heartbeats; False: that never comes."""
        return any(self.writes() == [] for _ in range(rounds_max))

    def restart(self, name: str, home: Home | None = None) -> Context:
        """A new process over the same home, or over another one (a restored backup)."""
        old = self.peers[name]
        self.peers[name] = Context(
            identity=old.identity,
            home=home or old.home,
            share=self.memory,
            signer=old.signer,
            clock=old.clock,
            entropy=SeededEntropy("restarted", name, old.entropy.draw(8)),
            next_beat_ms=old.next_beat_ms,
            next_signer=old.next_signer,
            opened_blobs=old.blobs,
        )
        return self.peers[name]

    def is_new(self, seen: set[bytes]) -> bool:
        """Whether processes that begin now find other files or homes than those in `seen`.

        Who dies before a call that only reads leaves the same as who died one call earlier.
        """
        found = hashlib.sha256(repr(self.memory.nodes("")).encode())
        for _, peer in sorted(self.peers.items()):
            found.update(homes.image(peer))
        before = len(seen)
        seen.add(found.digest())
        return len(seen) > before

    def backup(self, name: str) -> Home:
        """A copy of a home."""
        return homes.copy_home(self.peers[name].home)

    # ------------------------------------------------------------------------------ looking

    def messages(self, name: str) -> list[Message]:
        """Everything that came to a peer and that a person would see."""
        return homes.inbox(self.peers[name])

    def processed(self, name: str) -> list[str]:
        """What others wrote and this peer processed, messages and published items, sorted."""
        return homes.processed(self.peers[name])

    def concerns(self, name: str) -> list[str]:
        """The keys of what a person should know."""
        return [concern.key for concern in homes.concerns(self.peers[name])]

    def caught(self, name: str) -> list[tuple[str, str]]:
        """(rule, path) of everything in a peer's quarantine, oldest first."""
        return [(c.rule, c.file) for c in homes.quarantined(self.peers[name])]

    def rules(self, name: str) -> set[str]:
        """The rules in a peer's quarantine."""
        return {rule for rule, _ in self.caught(name)}

    def health(self, name: str) -> dict[str, str]:
        """The state of every neighbour, as the last tick judged."""
        return {n: row.state for n, row in homes.neighbours(self.peers[name]).items()}

    def files(self, folder: str = "") -> list[str]:
        """Every path below a folder of the share where no folder stands, ascending."""
        found: list[str] = []
        left = [(folder, self.memory.nodes(folder))]
        for where, nodes in left:
            for name, node in nodes.items():
                path = f"{where}/{name}" if where else name
                if isinstance(node, dict):
                    left.append((path, node))
                else:
                    found.append(path)
        return sorted(found)

    def data(self, path: str) -> bytes:
        """The bytes of a file."""
        return self.memory.read(path, 1 << 30)

    def open_pages(self, author: str, to: str) -> int:
        """How many pages to a reader no receipt covers."""
        peer = self.peers[author]
        return homes.open_pages(peer, peer.full(to))

    def waiting(self, author: str, to: str) -> int:
        """How many items for a reader are in no page yet."""
        peer = self.peers[author]
        return homes.waiting(peer, ALL if to == ALL else peer.full(to))

    def receipt(self, reader: str, author: str) -> dict[str, Any]:
        """The signed part of a receipt on the share."""
        data = self.data(layout.receipt(reader, self.cluster, author))
        signed: dict[str, Any] = canonical.decode(data)["signed"]
        return signed

    def heartbeat(self, name: str) -> dict[str, Any]:
        """The signed part of a heartbeat on the share."""
        signed: dict[str, Any] = canonical.decode(self.data(layout.heartbeat(name)))["signed"]
        return signed

    # ------------------------------------------------------------------------------ forging

    def page(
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
        items = [t if isinstance(t, bytes) else self.item(author, t) for t in texts]
        values = {
            "network": self.network,
            "author": peer.address,
            "key": signer.key,
            "epoch": homes.epoch(peer),
            "audience": ALL if to == ALL else peer.full(to),
            "seq": 1,
            "at": self.clock.wall_ms(),
            **header,
        }
        digest, data = form_page(Header(**values), items, signer)
        return PageName(author, values["epoch"][:8], values["seq"]), data, digest

    def drop(self, owner: str, name: PageName, data: bytes) -> str:
        """Put a file into an inbox; its path."""
        path = f"{layout.inbox(owner)}/{layout.message_file(name)}"
        self.memory.place(path, data)
        return path

    def item(self, author: str, what: str | Body, /, **head: Any) -> bytes:
        """The bytes of an item, by default a note."""
        body = Note(text=what) if isinstance(what, str) else what
        values = {
            "author": f"{author}@{self.cluster}",
            "kind": body.kind,
            "salt": canonical.b32(self.entropy.draw(16)),
            "at": self.clock.wall_ms(),
            **head,
        }
        return compose(Head(**values), body).data


@contextmanager
def counting() -> Iterator[Counter[tuple[str, str]]]:
    """How often a handler saw each item of whatever kind: (address of the reader, item) → times."""
    seen: Counter[tuple[str, str]] = Counter()

    def wrap(handler: dispatch.Handler | None) -> dispatch.Handler:
        def counted(received: dispatch.Received, view: dispatch.View) -> list[Effect]:
            seen[(view.address, received.item.id)] += 1
            return [] if handler is None else handler(received, view)

        return counted

    before = dict(dispatch.HANDLERS)
    # What newcomers and mentors write by themselves is held to its own tests.
    counted = KINDS.keys() - {"mentoring"}
    dispatch.HANDLERS.update({kind: wrap(before.get(kind)) for kind in sorted(counted)})
    try:
        yield seen
    finally:
        dispatch.HANDLERS.clear()
        dispatch.HANDLERS.update(before)


def insight(words: str, *topics: str) -> Insight:
    """A piece of knowledge."""
    return Insight(text=words, topics=topics or ("metal",), confidence=900)


def path_of(document: StewardDocument) -> str:
    """Where a steward document stands on the share."""
    return layout.document_path(document.type, document.number, document.digest)


def denied(path: str, op: str | None = None) -> Fault:
    """Whoever asks has no permission there, for ever."""
    return Fault(name="denied", op=op, path=path, times=-1)


def hidden(path: str) -> Fault:
    """Whoever asks does not see this path, for ever."""
    return Fault(name="hidden", path=path, times=-1)


def failing(name: str, op: str | None = None, path: str | None = None) -> Fault:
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
        template = _founded(tuple(self.names))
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

    def signing(self) -> Signing:
        """The steward at work."""
        folder, identity = choose(self.home, "stewards", None, None)
        return Signing(
            home=self.home,
            identity=identity,
            archive=DocumentFolder(folder),
            share=open_share(self.share, "kay"),
            clock=self.clock,
            entropy=SeededEntropy("desk", self.clock.wall),
            unlock=lambda: keys.load_key(folder),
        )

    def open(self, name: str) -> Context:
        """The peer as a new process would open it."""
        folder, identity = choose(self.home, "peers", name, None)
        if name in self.peers:
            self.peers[name].home.close()
        self.peers[name] = open_peer(folder, identity, clock=self.clock)
        return self.peers[name]

    def folder(self, name: str) -> str:
        """The directory of an identity in the home."""
        return choose(self.home, "peers", name, None)[0]

    def tick(self, name: str) -> Report:
        """One tick of an open peer."""
        return tick(self.peers[name])

    def round(self, times: int = 1) -> None:
        """Everybody ticks."""
        for _ in range(times):
            self.clock.go(SIX_HOURS_MS)
            for name in self.names:
                self.tick(name)

    def close(self) -> None:
        """Let go of every home."""
        for peer in self.peers.values():
            peer.home.close()
        self.peers.clear()


@lru_cache
def _founded(names: tuple[str, ...]) -> Path:
    """Such a network in a folder of its own, made once in this process, and copied ever since."""
    base = Path(tempfile.mkdtemp(prefix="network-"))
    atexit.register(shutil.rmtree, base, ignore_errors=True)
    network = FolderNetwork(base, ())
    for name in names:
        join(network.home, network.share, name, None, network.clock, SeededEntropy(name))
    for name in names:
        admit(network.signing(), name, None, reuse=False, confirm=lambda shown: False)
    return base


def send_note(peer: Context, to: str, words: str) -> Sent:
    """Write a note from a peer of whatever network."""
    return send(peer, [to], [Note(text=words)])


def open_folder_peer(base: Path, name: str) -> Context:
    """A peer of a `FolderNetwork` at `base`, as another process opens it; the clock is true."""
    return open_peer(*choose(str(base / "home"), "peers", name, None))


@lru_cache
def _settled(names: tuple[str, ...], seed: int) -> Network:
    network = Network(names, seed=seed)
    network.round(2)
    return network


def settled(*names: str, seed: int = 0) -> Network:
    """A network whose peers have seen each other, by default `core` and `scout`."""
    return _settled(names or ("core", "scout"), seed).copy()


__all__ = [
    "CLUSTER",
    "DAY_MS",
    "FIVE",
    "SIX_HOURS_MS",
    "FakeClock",
    "FolderNetwork",
    "Killed",
    "Network",
    "SeededEntropy",
    "counting",
    "denied",
    "failing",
    "halt",
    "hidden",
    "insight",
    "open_folder_peer",
    "path_of",
    "resume",
    "send",
    "send_note",
    "settled",
    "tick",
]
