"""Test networks, either in memory with a fake clock and seeded randomness, or in a real folder.

`Network` has admitted peers with in-memory homes, one `EditableShare` and a steward.
`FolderNetwork` uses real homes and a real folder, made by the product. Faults can be put into a
single tick or send. Nothing here asserts on behaviour; the tests do that.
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

from peer.bus.delivery.local_epochs import load_epoch_history, start_new_epoch
from peer.bus.mail.send import Sent, send_items
from peer.home import keys
from peer.home.item_kinds import list_item_kinds
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.shared_folder import open_share
from peer.home.storage import Home
from peer.home.storage.database import Database
from peer.home.storage.mail.messages import StoredMessage
from peer.home.storage.paths import Identity, select_identity
from peer.home.tick_report import TickReport
from peer.membership.join import join_network
from peer.membership.stewards.admission import admit_peer
from peer.membership.stewards.catalog import DocumentCatalog, build_catalog
from peer.membership.stewards.create_network import create_network
from peer.membership.stewards.halts import sign_halt, sign_resume
from peer.membership.stewards.known_admissions import KnownAdmissions
from peer.membership.stewards.roster_keys import attach_cluster_key, derive_steward_keys
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.store import FolderArchive
from peer.membership.stewards.texts import TextKeys
from peer.service.tick import routing
from peer.service.tick.phases import run_tick
from peer.trust.governance.verify_documents import verify_network_marker
from soma_protocol import HOUR_MS, canonical, peer_documents
from soma_protocol.effect import Effect
from soma_protocol.errors import NotFoundError
from soma_protocol.file_encryption import FileKey, derive_decryption_key
from soma_protocol.governance import verify
from soma_protocol.governance.cluster_keys import open_all_keys
from soma_protocol.governance.documents import (
    ROSTER,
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
from soma_protocol.messages import Body, Insight, ItemHead, Note, build_item
from soma_protocol.page import ALL, PageHeader, build_page
from soma_protocol.peer_documents import Card
from soma_protocol.signing import Signer
from soma_registry import layout, peer_folder, steward_documents
from soma_registry.encrypted import EncryptedShare
from soma_registry.interface import Share
from soma_registry.layout import PageName
from tests.simulation.simulator.drive import Killed
from tests.support import heartbeats, homes
from tests.support.editable_share import EditableShare
from tests.support.faulty_share import Fault, FaultyShare
from tests.support.plaintext import AllKeys

CLUSTER = "lab.eu"
FIVE_PEERS = ("core", "librarian", "scout", "smith", "warden")
SIX_HOURS_MS = 6 * HOUR_MS
DAY_MS = 24 * HOUR_MS
START_MS = 1_790_000_000_000
WRITE_OPERATIONS = ("place", "remove", "make_folder")


def load_cluster_keys(
    catalog: DocumentCatalog, cluster: str, signers: Iterable[Signer]
) -> dict[str, FileKey]:
    """Return all current and former keys of a cluster that a steward can open, by id."""
    summaries = catalog.documents.select_type(ROSTER).list_summaries()
    bodies = (entry.load_body() for entry in summaries if entry.scope == cluster)
    rosters = (body for body in bodies if isinstance(body, Roster))
    return open_all_keys(rosters, derive_steward_keys(signers))


class FakeClock:
    """A clock that advances only when a test moves it."""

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
        """Advance both the wall clock and the monotonic clock."""
        self.wall += ms
        self.monotonic += ms

    def shift_wall_clock(self, ms: int) -> None:
        """Change the wall clock without advancing the monotonic clock."""
        self.wall += ms

    def reboot(self, down_ms: int = 0) -> None:
        """Simulate a reboot after `down_ms` of downtime, which resets the monotonic clock."""
        self.wall += down_ms
        self.monotonic = 5_000
        self.boots += 1


class SeededEntropy:
    """A deterministic source of random bytes."""

    def __init__(self, *seed: object) -> None:
        self._random = random.Random(repr(seed))

    def random_bytes(self, size: int) -> bytes:
        return self._random.randbytes(size)

    def __deepcopy__(self, memo: object) -> SeededEntropy:
        """Copy the generator's state in one step, which is much faster than the default."""
        clone = copy.copy(self)
        clone._random = copy.copy(self._random)
        return clone


class DocumentList(list[StewardDocument]):
    """An in-memory archive of steward documents."""

    def store(self, document: StewardDocument) -> None:
        self.append(document)

    def read_all(self) -> list[bytes]:
        return [document.data for document in self]


class MemorySigning(SigningSession):
    """A steward's signing session with an in-memory archive."""

    archive: DocumentList

    def load_catalog(self) -> DocumentCatalog:
        """Load the catalog from the archive alone, because tests tamper with the shared folder."""
        empty_share = EditableShare()
        steward_documents.create_network_folders(empty_share)
        _, first_root = verify_network_marker(
            steward_documents.fetch_marker(self.share), self.identity.network
        )
        catalog = build_catalog(
            self.archive.read_all(), empty_share, first_root, self.clock.wall_ms()
        )
        TextKeys(catalog, "", None, [self.unlock()]).decrypt_catalog()
        return replace(catalog, admissions=KnownAdmissions(self.share, ""))

    def sign_unpublished(self, body: StewardBody) -> StewardDocument:
        """Sign and archive a document without writing it to the shared folder."""
        if isinstance(body, Roster):
            body = attach_cluster_key(body, self.load_catalog(), [self.unlock()], self.entropy)
        data = verify.sign_document(body, self.identity.network, self.unlock())
        document = verify.verify_document(data, self.load_catalog().trust)
        self.archive.append(document)
        return document

    def place(self, document: StewardDocument) -> None:
        """Write a signed document to the shared folder."""
        steward_documents.publish_document(self.share, document)


class Network:
    """An in-memory network of admitted peers, fully determined by its names and its seed."""

    def __init__(
        self,
        names: Sequence[str] = ("core", "scout"),
        *,
        seed: int = 0,
        cluster: str = CLUSTER,
        encrypted: bool = True,
    ) -> None:
        self.seed = seed
        self.encrypted = encrypted
        self.cluster = cluster
        self.memory = EditableShare()
        self.clock = FakeClock()
        self.entropy = SeededEntropy("network", seed)
        self.steward = Signer(self.entropy.random_bytes(32))
        self.peers: dict[str, LocalPeer] = {}
        self.encryption: dict[str, str] = {}  # Encryption keys by signing key.
        self.roles: dict[str, tuple[str, ...]] = {}
        self.linked: dict[str, str] = {}  # Root fingerprints by linked cluster.
        self.mailboxes: set[str] = set()  # Members that are stewards' mailboxes.
        self.holders: dict[str, int] = {}  # How often each name has been reused.
        self.next_tick_ms = SIX_HOURS_MS
        self._cluster_keys: tuple[int, list[FileKey]] = (0, [])  # With the archive's size.
        self._create_network()
        for name in names:
            self.add_peer(name)
        if names:
            self.sign_roster({name: {self.peers[name].signer.key: "active"} for name in names})

    def _create_network(self) -> None:
        now_ms = self.clock.wall_ms()
        root = Root(
            version=1,
            at=now_ms,
            stewards=(Steward(name="kay", key=self.steward.key),),
            roles=tuple(Role(role=role, keys=(self.steward.key,)) for role in ROLES),
            encrypted=self.encrypted or None,
        )
        self.root = verify.verify_first_root(verify.sign_document(root, "", self.steward))
        self.network = self.root.hash
        self.signing = self._make_signing()
        steward_documents.create_network_folders(self.memory)
        self.marker = canonical.encode(
            {"cluster": self.cluster, "root": canonical.decode(self.root.data)}
        )
        self.memory.write(layout.MARKER, self.marker)
        self.signing.place(self.root)
        self.signing.sign(Charter(network=self.network, version=1, at=now_ms))
        self.signing.sign(Roster(network=self.network, cluster=self.cluster, version=1, at=now_ms))

    @property
    def files(self) -> EncryptedShare:
        """The shared folder in plaintext, with every key. `memory` is the host's view of it."""
        catalog_size = len(self.signing.archive)

        def list_cluster_keys() -> list[FileKey]:
            if self._cluster_keys[0] != catalog_size:
                known = load_cluster_keys(self.signing.load_catalog(), self.cluster, [self.steward])
                self._cluster_keys = catalog_size, list(known.values())
            return self._cluster_keys[1]

        source = list_cluster_keys if self.encrypted else None
        return EncryptedShare(self.memory, AllKeys(self.signing.identity, self.peers, source))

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
        """Return an independent copy of the network, as if all its processes had restarted."""
        clone: Network = object.__new__(Network)
        clone.__dict__.update(self.__dict__)
        clone.memory = copy.deepcopy(self.memory)
        clone.clock = copy.deepcopy(self.clock)
        clone.entropy = copy.deepcopy(self.entropy)
        clone.encryption = self.encryption.copy()
        clone.mailboxes = self.mailboxes.copy()
        clone.roles = self.roles.copy()
        clone.linked = self.linked.copy()
        clone.holders = self.holders.copy()
        clone.signing = clone._make_signing(self.signing.archive)
        clone.peers = {
            name: LocalPeer(
                identity=peer.identity,
                home=homes.copy_home(peer.home, database),
                raw_share=clone.memory,
                signer=peer.signer,
                clock=clone.clock,
                entropy=copy.deepcopy(peer.entropy),
                next_tick_ms=peer.next_tick_ms,
                next_signer=peer.next_signer,
                cached_blobs=copy.deepcopy(peer.blobs),
            )
            for name, peer in self.peers.items()
        }
        return clone

    # Membership

    def add_peer(self, name: str) -> LocalPeer:
        """Create a peer with its folders and card in the shared folder, without admitting it."""
        entropy = SeededEntropy(name, self.seed, len(self.peers), self.holders.get(name, 0))
        signer = Signer(entropy.random_bytes(32))
        home = homes.make_home(entropy.random_bytes, self.root, self.marker, self.clock.wall_ms())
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
        self.peers[name] = LocalPeer(
            identity=self._make_identity(name, signer),
            home=home,
            raw_share=self.memory,
            signer=signer,
            clock=self.clock,
            entropy=entropy,
            next_tick_ms=self.next_tick_ms,
        )
        return self.peers[name]

    def sign_roster(
        self, members: dict[str, dict[str, KeyState]], *, publish: bool = True
    ) -> StewardDocument:
        """Sign the next roster from the key states of each member, and optionally publish it."""
        current = max(
            self.signing.list_documents("soma/roster/1"), key=lambda document: document.number
        )
        entries = tuple(
            Member(
                name=name,
                keys=tuple(
                    MemberKey(key=key, state=state, encryption=self.encryption.get(key))
                    for key, state in key_states.items()
                ),
                roles=(STEWARD_ROLE,) * (name in self.mailboxes) + self.roles.get(name, ()),
                reuse_count=self.holders.get(name, 0),
            )
            for name, key_states in sorted(members.items())
        )
        document = self.signing.sign_unpublished(
            Roster(
                network=self.network,
                cluster=self.cluster,
                version=current.number + 1,
                prev=current.hash,
                at=self.clock.wall_ms(),
                members=entries,
                tickets=(isinstance(current.body, Roster) and current.body.pools) or None,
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

    def form_squad(self) -> None:
        """Put all peers into the squad `team`, so that they trust each other."""
        self.roles = {
            name: tuple(dict.fromkeys((*self.roles.get(name, ()), "squad/team")))
            for name in self.peers
        }
        self.sign_roster(self.members())

    def add_mailboxes(self, *names: str) -> None:
        """Add and admit members that are stewards' mailboxes."""
        members = self.members()
        for name in names:
            members[name] = {self.add_peer(name).signer.key: "active"}
            self.mailboxes.add(name)
        self.sign_roster(members)

    def sign_charter(self, *rules: Rule, budgets: tuple[Budget, ...] = ()) -> StewardDocument:
        """Sign and publish the next network charter with these policy rules and budgets."""
        current = max(
            self.signing.list_documents("soma/charter/1"), key=lambda document: document.number
        )
        return self.signing.sign(
            Charter(
                network=self.network,
                version=current.number + 1,
                prev=current.hash,
                at=self.clock.wall_ms(),
                policy=rules,
                budgets=budgets,
            )
        )

    def members(self) -> dict[str, dict[str, KeyState]]:
        """Return the key states of each member of the newest roster, for `sign_roster`."""
        body = max(
            self.signing.list_documents("soma/roster/1"), key=lambda document: document.number
        ).body
        assert isinstance(body, Roster)
        return {member.name: {key.key: key.state for key in member.keys} for member in body.members}

    def rekey(self, name: str, old_key_state: KeyState = "retired") -> StewardDocument:
        """Give a peer a new key and a new epoch, and publish the updated roster."""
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
        """Give a name to a new holder with a new home and key, as `admit --reuse` does."""
        members = {
            other_name: keys for other_name, keys in self.members().items() if other_name != name
        }
        old_keys = self.members()[name]
        self.holders[name] = self.holders.get(name, 0) + 1
        peer = self.add_peer(name)
        compromised: dict[str, KeyState] = dict.fromkeys(old_keys, "compromised")
        members[name] = compromised | {peer.signer.key: "active"}
        return self.sign_roster(members)

    def admit_next_key(self, name: str, old_key_state: KeyState = "retired") -> StewardDocument:
        """Create a peer's next key and admit it, without making the peer switch to it."""
        peer = self.peers[name]
        members = self.members()
        peer.next_signer = Signer(peer.entropy.random_bytes(32))
        self.encryption[peer.next_signer.key] = derive_decryption_key(peer.next_signer).key
        members[name] = dict.fromkeys(members[name], old_key_state) | {
            peer.next_signer.key: "active"
        }
        return self.sign_roster(members)

    def repair(self, name: str) -> int:
        """Start a new epoch as `peer member repair` does; return the number of requeued items."""
        peer = self.peers[name]
        history = load_epoch_history(self.files, peer.identity)
        return start_new_epoch(peer.home, history, peer.clock, peer.entropy)[1]

    # Actions

    def tick(self, name: str, *faults: Fault) -> TickReport:
        """Run one tick of a peer, injecting the faults into this tick only."""
        with self.inject_faults(name, *faults):
            return run_tick(self.peers[name])

    def tick_alone(self, name: str) -> TickReport:
        """Run one tick of a bridge's identity without its identity in the other cluster."""
        return run_tick(self.peers[name], tick_linked=None)

    def tick_on_current_share(self, name: str) -> TickReport:
        """Run one tick with the shared folder object that the peer currently has."""
        return run_tick(self.peers[name])

    def tick_on_share(self, name: str, share: Share) -> TickReport:
        """Run one tick with another shared folder, as if a different drive were mounted."""
        peer = self.peers[name]
        original = peer.raw_share
        peer.raw_share = share
        peer.last_polled_ms.clear()
        try:
            return run_tick(peer)
        finally:
            peer.raw_share = original

    def send(
        self,
        author: str,
        to: str | Sequence[str],
        content: str | Body,
        *faults: Fault,
        **options: Any,
    ) -> Sent:
        """Send a note or an item body from one peer.

        Args:
            author: The sender's name.
            to: One or more recipients, or `all`.
            content: A body, or the text of a note.
            *faults: Faults to inject into this call only.
            **options: Passed to `send_items`.
        """
        body = Note(text=content) if isinstance(content, str) else content
        with self.inject_faults(author, *faults):
            return send_items(
                self.peers[author], [to] if isinstance(to, str) else to, [body], **options
            )

    def send_on_current_share(
        self, author: str, to: str | Sequence[str], content: str | Body
    ) -> Sent:
        """Like `send`, but with the shared folder object that the peer currently has."""
        body = Note(text=content) if isinstance(content, str) else content
        return send_items(self.peers[author], [to] if isinstance(to, str) else to, [body])

    def run_rounds(
        self, times: int = 1, *, hours: float = 6, only: Iterable[str] = ()
    ) -> list[TickReport]:
        """Advance the clock and tick the peers, repeatedly.

        Args:
            times: The number of rounds.
            hours: The time that passes before each round.
            only: The peers to tick. Defaults to all of them, in alphabetical order.
        """
        reports = []
        for _ in range(times):
            self.clock.advance(round(hours * HOUR_MS))
            reports += [self.tick(name) for name in only or sorted(self.peers)]
        return reports

    @contextmanager
    def inject_faults(self, name: str, *faults: Fault) -> Iterator[FaultyShare]:
        """Wrap a peer's shared folder so that it injects these faults and records its calls."""
        peer = self.peers[name]
        original = peer.raw_share
        share = FaultyShare(self.memory, faults)
        peer.raw_share = share
        try:
            yield share
        finally:
            peer.raw_share = original

    def record_calls(self, name: str, action: Callable[[], object]) -> list[tuple[str, str]]:
        """Return the (operation, path) of each shared folder call that a peer makes in `action`."""
        with self.inject_faults(name) as share:
            action()
        return [(call.op, call.path) for call in share.calls]

    def record_round_writes(self, names: Iterable[str] = ()) -> list[tuple[str, str]]:
        """Run one round and return its writes, excluding heartbeats and write probes."""
        writes: list[tuple[str, str]] = []
        self.clock.advance(SIX_HOURS_MS)
        for name in names or sorted(self.peers):
            with self.inject_faults(name) as share:
                run_tick(self.peers[name])
            writes += [
                (op, path)
                for op, path in share.calls
                if op in WRITE_OPERATIONS and not path.endswith(("/heartbeat.json", "/canary"))
            ]
        return writes

    def resume_all(self) -> None:
        """Lift all halts, if there are any."""
        with suppress(NotFoundError):
            sign_resume(self.signing, "*")

    def run_until_idle(self, max_rounds: int = 8) -> bool:
        """Run rounds until only heartbeats are written; return False if that never happens."""
        return any(self.record_round_writes() == [] for _ in range(max_rounds))

    def restart(self, name: str, home: Home | None = None) -> LocalPeer:
        """Simulate a process restart, optionally with another home such as a restored backup."""
        old = self.peers[name]
        self.peers[name] = LocalPeer(
            identity=old.identity,
            home=home or old.home,
            raw_share=self.memory,
            signer=old.signer,
            clock=old.clock,
            entropy=SeededEntropy("restarted", name, old.entropy.random_bytes(8)),
            next_tick_ms=old.next_tick_ms,
            next_signer=old.next_signer,
            cached_blobs=old.blobs,
        )
        return self.peers[name]

    def record_state_if_new(self, seen: set[bytes]) -> bool:
        """Add a hash of all files and homes to `seen`, and return whether it is new.

        Crash tests use this to skip crash points that leave the same state as an earlier one.
        """
        digest = hashlib.sha256(repr(self.memory.get_folder_nodes("")).encode())
        for _, peer in sorted(self.peers.items()):
            digest.update(homes.serialize_database(peer))
        count = len(seen)
        seen.add(digest.digest())
        return len(seen) > count

    def backup(self, name: str) -> Home:
        """Return a copy of a peer's home."""
        return homes.copy_home(self.peers[name].home)

    # Inspection

    def messages(self, name: str) -> list[StoredMessage]:
        """Return the stored messages in a peer's inbox."""
        return homes.list_inbox(self.peers[name])

    def processed(self, name: str) -> list[str]:
        """Return `author: text` for each received item that a peer has processed, sorted."""
        return homes.list_processed_texts(self.peers[name])

    def problem_keys(self, name: str) -> list[str]:
        """Return the keys of a peer's open problems."""
        return [problem.key for problem in homes.list_problems(self.peers[name])]

    def quarantined(self, name: str) -> list[tuple[str, str]]:
        """Return the (rule, path) of each entry in a peer's quarantine, oldest first."""
        return [(entry.rule, entry.file) for entry in homes.list_quarantined(self.peers[name])]

    def quarantine_rules(self, name: str) -> set[str]:
        """Return the ids of the rules that the entries in a peer's quarantine broke."""
        return {rule for rule, _ in self.quarantined(name)}

    def neighbour_states(self, name: str) -> dict[str, str]:
        """Return each neighbour's liveness state as of a peer's last tick."""
        return {
            neighbour: row.state
            for neighbour, row in homes.get_neighbours(self.peers[name]).items()
        }

    def list_files(self, folder: str = "") -> list[str]:
        """Return the sorted paths of all files below a folder of the shared folder."""
        paths: list[str] = []
        queue = [(folder, self.memory.get_folder_nodes(folder))]
        for parent, nodes in queue:
            for name, node in nodes.items():
                path = f"{parent}/{name}" if parent else name
                if isinstance(node, dict):
                    queue.append((path, node))
                else:
                    paths.append(path)
        return sorted(paths)

    def read_file(self, path: str) -> bytes:
        """Return the plaintext of a file in the shared folder."""
        return self.files.read(path, 1 << 30)

    def plant_files(self, folder: str, contents: dict[str, bytes]) -> None:
        """Write files with these names and plaintexts into a folder."""
        for name, data in contents.items():
            self.files.write(f"{folder}/{name}", data)

    def count_open_pages(self, author: str, to: str) -> int:
        """Count the pages from an author to a recipient that no receipt has acknowledged."""
        peer = self.peers[author]
        return homes.count_open_pages(peer, peer.full_address(to))

    def count_queued_items(self, author: str, to: str) -> int:
        """Count the items from an author to a recipient that are not in a page yet."""
        peer = self.peers[author]
        return homes.count_waiting(peer, ALL if to == ALL else peer.full_address(to))

    def read_receipt(self, recipient: str, author: str) -> dict[str, Any]:
        """Return the signed fields of a receipt in the shared folder."""
        data = self.read_file(layout.receipt_path(recipient, self.cluster, author))
        signed: dict[str, Any] = canonical.decode(data)["signed"]
        return signed

    def read_heartbeat(self, name: str) -> dict[str, Any]:
        """Return the signed fields of a peer's heartbeat in the shared folder, decrypted."""
        return heartbeats.read_fields(self.peers[name], self.read_file(layout.heartbeat_path(name)))

    # Forgery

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
        """Sign an arbitrary page without recording it in the author's home.

        Args:
            author: The author's name.
            to: The recipient's name, or `all`.
            texts: Encoded items, or the texts of notes.
            signer: The signing key. Defaults to the author's.
            **header: Header fields to override.

        Returns:
            The page's name, bytes and digest.
        """
        peer = self.peers[author]
        signer = signer or peer.signer
        items = [
            text if isinstance(text, bytes) else self.forge_item(author, text) for text in texts
        ]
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
        """Write a page file into the inbox of `owner` and return its path."""
        path = f"{layout.inbox_folder(owner)}/{layout.inbox_file_name(name)}"
        self.files.write(path, data)
        return path

    def forge_item(self, author: str, content: str | Body, /, **head: Any) -> bytes:
        """Encode an item without storing it. A string becomes a note; `head` overrides fields."""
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
    """Count the handler calls for each (recipient address, item id) inside a `with` block."""
    seen: Counter[tuple[str, str]] = Counter()

    def wrap(handler: routing.Handler | None) -> routing.Handler:
        def counted(received: routing.Received, view: routing.HandlerView) -> list[Effect]:
            seen[(view.address, received.item.id)] += 1
            return [] if handler is None else handler(received, view)

        return counted

    original_handlers = dict(routing.HANDLERS)
    routing.HANDLERS.update(
        {kind: wrap(original_handlers.get(kind)) for kind in sorted(list_item_kinds())}
    )
    try:
        yield seen
    finally:
        routing.HANDLERS.clear()
        routing.HANDLERS.update(original_handlers)


def make_insight(text: str, *topics: str) -> Insight:
    """Build an insight with confidence 0.9, on the topic `metal` unless others are given."""
    return Insight(text=text, topics=topics or ("metal",), confidence=900)


def get_document_path(document: StewardDocument) -> str:
    """Return the path of a steward document in the shared folder."""
    return layout.document_path(document.type, document.number, document.hash)


def deny_access(path: str, op: str | None = None) -> Fault:
    """Return a fault that permanently denies access to a path."""
    return Fault(name="denied", op=op, path=path, times=-1)


def hide_path(path: str) -> Fault:
    """Return a fault that permanently hides a path."""
    return Fault(name="hidden", path=path, times=-1)


def fail_always(name: str, op: str | None = None, path: str | None = None) -> Fault:
    """Return a fault of the given type that affects every call matching `op` and `path`."""
    return Fault(name=name, op=op, path=path, times=-1)


@dataclass(frozen=True)
class FolderTemplate:
    """The files of a closed `FolderNetwork`, the directory that it had, and its time."""

    directory: Path
    base: Path
    clock: FakeClock | None = None


@dataclass(slots=True)
class FolderNetwork:
    """A network with real databases and a real shared folder, created by the production code."""

    base: Path
    names: Sequence[str] = ("core", "scout")
    clock: FakeClock = field(default_factory=FakeClock)
    peers: dict[str, LocalPeer] = field(default_factory=dict)
    template: FolderTemplate | None = None

    def __post_init__(self) -> None:
        if not self.names:
            entropy = SeededEntropy("founder")
            create_network(self.home, self.share, CLUSTER, "kay", None, self.clock, entropy)
            return
        template = self.template or _build_template_folder(tuple(self.names))
        self.clock = copy.copy(template.clock) or self.clock
        shutil.copytree(template.directory, self.base, dirs_exist_ok=True)
        for file in (self.base / "home").glob("*/*/identity.json"):
            file.write_bytes(file.read_bytes().replace(bytes(template.base), bytes(self.base)))
        for name in self.names:
            self.open(name)

    @property
    def home(self) -> str:
        """The `PEER_HOME` that all peers share."""
        return str(self.base / "home")

    @property
    def share(self) -> str:
        """The path of the shared folder."""
        return str(self.base / "share")

    def signing(self) -> SigningSession:
        """Open a signing session for the steward."""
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

    def open(self, name: str) -> LocalPeer:
        """Open or reopen a peer, as a new process would."""
        folder, identity = select_identity(self.home, "peers", name, None)
        if name in self.peers:
            self.peers[name].home.close()
        self.peers[name] = open_peer(folder, identity, clock=self.clock)
        return self.peers[name]

    def folder(self, name: str) -> str:
        """Return the directory of a peer's identity."""
        return select_identity(self.home, "peers", name, None)[0]

    def tick(self, name: str) -> TickReport:
        """Run one tick of an open peer."""
        return run_tick(self.peers[name])

    def run_rounds(self, times: int = 1) -> None:
        """Advance the clock by six hours and tick every peer, `times` times."""
        for _ in range(times):
            self.clock.advance(SIX_HOURS_MS)
            for name in self.names:
                self.tick(name)

    def close(self) -> None:
        """Close all homes."""
        for peer in self.peers.values():
            peer.home.close()
        self.peers.clear()


@lru_cache
def _build_template_folder(names: tuple[str, ...]) -> FolderTemplate:
    """Create a network folder once per process, for tests to copy."""
    base = Path(tempfile.mkdtemp(prefix="network-"))
    atexit.register(shutil.rmtree, base, ignore_errors=True)
    network = FolderNetwork(base, ())
    for name in names:
        join_network(network.home, network.share, name, None, network.clock, SeededEntropy(name))
    for name in names:
        admit_peer(network.signing(), name, None, reuse=False, confirm=lambda summary: False)
    return FolderTemplate(base, base)


def send_note(peer: LocalPeer, to: str, text: str) -> Sent:
    """Send a note with this text from any open peer to the recipient `to`."""
    return send_items(peer, [to], [Note(text=text)])


def open_folder_peer(base: Path, name: str) -> LocalPeer:
    """Open a peer of the `FolderNetwork` at `base` with the real clock, like a new process."""
    return open_peer(*select_identity(str(base / "home"), "peers", name, None))


@lru_cache
def _build_template_network(names: tuple[str, ...], seed: int) -> Network:
    network = Network(names, seed=seed)
    network.run_rounds(2)
    return network


def make_network(*names: str, seed: int = 0) -> Network:
    """Return a network whose peers have exchanged heartbeats; by default `core` and `scout`."""
    return _build_template_network(names or ("core", "scout"), seed).copy()


@lru_cache
def _build_template_team(names: tuple[str, ...], seed: int) -> Network:
    network = Network(names, seed=seed)
    network.form_squad()
    network.run_rounds(2)
    return network


def make_trusting_network(*names: str, seed: int = 0) -> Network:
    """Return the same as `make_network`, with all peers in the squad `team`."""
    return _build_template_team(names or ("core", "scout"), seed).copy()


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
    "get_document_path",
    "hide_path",
    "make_insight",
    "make_network",
    "make_trusting_network",
    "open_folder_peer",
    "run_tick",
    "send_items",
    "send_note",
    "sign_halt",
    "sign_resume",
]
