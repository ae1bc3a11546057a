"""Build a cluster of real peers whose homes and shared folder are in memory."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from peer.agents.definition.config import AgentConfig, save_agent_config
from peer.agents.turn import TurnFunction
from peer.home.clock import Clock
from peer.home.config.settings import build_settings
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home, state_keys
from peer.home.storage.database import MAX_CACHED_STATEMENTS, Database
from peer.home.storage.paths import SIMULATED_SHARE, Identity
from peer.membership.join import register_peer
from peer.membership.stewards.admission import (
    apply_card,
    fetch_applicant_card,
    sign_next_roster,
)
from peer.membership.stewards.charter_toml import CharterDraft
from peer.membership.stewards.charters import sign_draft
from peer.membership.stewards.create_network import build_first_root, initialize_share
from peer.membership.stewards.signing import SigningSession, get_roster_and_draft
from peer.membership.stewards.spare_keys import add_spare_key
from peer.simulation.rng import SeededRng
from peer.simulation.scenario import OWNER, START_MS, Cluster
from peer.simulation.shares import ClusterShare
from soma_protocol import limits
from soma_protocol.governance.documents import SQUAD_ROLE_PREFIX, Goal
from soma_protocol.governance.verify import StewardDocument, sign_document, verify_first_root
from soma_protocol.peer_documents import verify_card
from soma_protocol.records import replace
from soma_protocol.signing import Signer, normalize_fingerprint, root_fingerprint
from soma_registry import layout

MACHINE_ROLE = SQUAD_ROLE_PREFIX + OWNER  # Of the owner's machines, if there are several.
MAX_OPEN_HOMES = 128  # Each takes at least 3 MB, and at most one file descriptor.
# A simulated home has one user, and need not survive a crash.
_FILE_PRAGMAS = ("locking_mode = EXCLUSIVE", "journal_mode = MEMORY", "synchronous = OFF")
_STEWARD = "kay"
_UPTIME_MS = 600_000  # At the start of a run.
# A run must depend neither on this machine's time zone nor on its embedding model.
SETTINGS = {"schedule.zone": "UTC", "memory.inject": "words", "memory.learn": "no"}
_SETTINGS = build_settings(SETTINGS)


class SimulatedClock:
    """The `Clock` of all peers. `get_time_ms` returns the time since the start of the run."""

    def __init__(self, get_time_ms: Callable[[], int]) -> None:
        self._get_time_ms = get_time_ms

    def wall_ms(self) -> int:
        """Return the simulated Unix time in milliseconds."""
        return START_MS + self._get_time_ms()

    def monotonic_ms(self) -> int:
        """Return the simulated milliseconds since the machine started."""
        return _UPTIME_MS + self._get_time_ms()

    def boot_id(self) -> str:
        """Return a constant, because a simulated machine never restarts."""
        return "boot-1"


class _SimulatedDatabase(Database):
    """A home's database, which starts in memory and moves to a file when it is first suspended.

    It is then used in place, so that the cost of resuming does not depend on its size.
    """

    def __init__(self) -> None:
        super().__init__(":memory:", create=True)

    def suspend(self, file: Path) -> None:
        if not file.exists():
            file.write_bytes(self._connection.serialize())
        self._connection.close()
        del self._connection  # This frees its prepared statements.
        self._query_cache.clear()

    def resume(self, file: Path) -> None:
        self._connection = sqlite3.connect(
            file, isolation_level=None, cached_statements=MAX_CACHED_STATEMENTS
        )
        for pragma in _FILE_PRAGMAS:
            self._connection.execute(f"PRAGMA {pragma}")


class _MemoryArchive:
    """A steward's `DocumentArchive` in memory."""

    def __init__(self) -> None:
        self._documents: dict[str, bytes] = {}

    def store(self, document: StewardDocument) -> None:
        self._documents[document.hash] = document.data

    def read_all(self) -> list[bytes]:
        return list(self._documents.values())


@dataclass(eq=False)
class Node:
    """A simulated peer: an owner, a further machine, an agent, or one identity of a bridge.

    Attributes:
        roles: Its roles in the roster.
        function: An agent's function.
        partner: The other identity of a bridge.
        due_ms: The simulated time of its next tick, or None if none is scheduled.
        machine: For an agent with a standby and for its two machines, the machine's address.
    """

    peer: LocalPeer
    roles: tuple[str, ...]
    function: TurnFunction | None = None
    partner: Node | None = None
    due_ms: int | None = None
    machine: str = ""

    @property
    def kind(self) -> str:
        """`agent`, `machine`, `bridge` or `owner`."""
        if self.function is not None:
            return "agent"
        if self.machine:
            return "machine"
        return "bridge" if self.partner else "owner"


def store_agent(home: Home, config: AgentConfig, clock: Clock) -> None:
    """Make a new peer an agent."""
    with home.transaction():
        save_agent_config(home, config)
        home.state.put(state_keys.AGENT_ADDED_AT, clock.wall_ms())


class HomePool:
    """Keeps the databases of the latest active peers open, and the others in files."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self._folder = folder
        # The least recently used one comes first.
        self._open: dict[str, _SimulatedDatabase] = {}
        self._suspended: set[str] = set()

    def load(self, node: Node) -> None:
        """Make a peer's home usable until the next call, and that of its partner."""
        for member in filter(None, (node, node.partner)):
            address = member.peer.address
            db = member.peer.home.db
            if not isinstance(db, _SimulatedDatabase):
                continue
            if address in self._suspended:
                self._suspended.remove(address)
                db.resume(self._folder / address)
            self._open.pop(address, None)
            self._open[address] = db
        while len(self._open) > MAX_OPEN_HOMES:
            address = next(iter(self._open))
            self._open.pop(address).suspend(self._folder / address)
            self._suspended.add(address)

    def close(self) -> None:
        """Close the open databases."""
        for db in self._open.values():
            db.close()


class SimulatedCluster:
    """A new network with one cluster, its steward and its charter.

    Attributes:
        share: The shared folder.
        nodes: The peers, by short name.
    """

    def __init__(self, cluster: Cluster, clock: SimulatedClock, seed: int) -> None:
        self.name = cluster.name
        self.nodes: dict[str, Node] = {}
        self.clock = clock
        self._rng = SeededRng(seed, "cluster", cluster.name)
        self.share = ClusterShare()
        self._signing = self._create_network()
        if cluster.goals or cluster.values:
            goals = tuple(Goal(id=key, text=text) for key, text in cluster.goals.items())
            sign_draft(self._signing, "*", CharterDraft(goals=goals, values=tuple(cluster.values)))

    def _create_network(self) -> SigningSession:
        """Write the first documents to the shared folder, and return the steward's session."""
        entropy = SeededRng(self._rng.randrange(2**53), "steward")
        signer = Signer(entropy.random_bytes(32))
        now_ms = self.clock.wall_ms()
        root = sign_document(build_first_root(_STEWARD, signer, now_ms), "", signer)
        archive = _MemoryArchive()
        initialize_share(self.share, archive, self.name, root, signer, now_ms)
        network = verify_first_root(root).hash
        identity = Identity(
            name=_STEWARD, cluster=self.name, network=network, share=SIMULATED_SHARE, key=signer.key
        )
        return SigningSession(
            home="",
            identity=identity,
            archive=archive,
            share=self.share,
            clock=self.clock,
            unlock=lambda: signer,
            entropy=entropy,
        )

    @property
    def root(self) -> str:
        """The fingerprint of the network's root."""
        return root_fingerprint(self._signing.identity.network)

    def create_entropy(self, name: str) -> SeededRng:
        """Return the source of a new peer's keys and ids."""
        return self._rng.fork("peer", name)

    def build_identity(self, name: str, key: str) -> Identity:
        """Return the identity of a new peer."""
        return replace(self._signing.identity, name=name, key=key)

    def add_node(
        self, name: str, *roles: str, config: AgentConfig | None = None, db: Database | None = None
    ) -> Node:
        """Create a peer, which is an agent if it has a `config`, and let it ask to join.

        A `db` takes the place of its database in memory. The caller must close that.
        """
        entropy = self.create_entropy(name)
        signer = Signer(entropy.random_bytes(32))
        identity = self.build_identity(name, signer.key)
        home = Home(db or _SimulatedDatabase())
        with home.transaction():
            home.state.begin_epoch(entropy.random_bytes)
        if config is not None:
            store_agent(home, config, self.clock)
        register_peer(identity, home, self.share, signer, self.clock)
        peer = LocalPeer(identity, home, self.share, signer, self.clock, entropy)
        peer.settings = _SETTINGS
        self.nodes[name] = Node(peer, roles)
        return self.nodes[name]

    def admit(self, nodes: Sequence[Node], linked_roots: Mapping[str, str]) -> None:
        """Sign one roster that admits peers, and pins the roots of clusters, given by name."""
        current, draft = get_roster_and_draft(self._signing, self._signing.load_catalog())
        for cluster, root in linked_roots.items():
            draft = draft.with_link(cluster, normalize_fingerprint(root), None)
        members = [*draft.members]
        for node in nodes:
            card = fetch_applicant_card(self._signing, node.peer.name)
            member = apply_card(None, card, None)
            members.append(replace(member, roles=node.roles))
        members.sort(key=lambda member: member.name)
        sign_next_roster(self._signing, current, draft, members=tuple(members))

    def admit_spare(self, agent: str, standby: str) -> None:
        """Sign a roster that lists the spare key which a machine has made for an agent."""
        current, draft = get_roster_and_draft(self._signing, self._signing.load_catalog())
        member = draft.get_member(agent)
        data = self.share.read(layout.spare_card_path(standby, agent), limits.document_bytes_max)
        card = verify_card(data, draft.network, agent, self.name)
        member = add_spare_key(draft, member, card, draft.get_member(standby))
        members = tuple(member if each.name == agent else each for each in draft.members)
        sign_next_roster(self._signing, current, draft, members=members)
