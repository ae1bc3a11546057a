"""A stage: five peers of one steward in a fresh folder, with a clock that can skip the night.

Rules: everything goes through the doors that people and agents use (found, join, admit, send,
tick, halt); clock, chance and keys are handed in, so that the same play can run on the machine's
own or come out the same everywhere.
Not here: what is played (`peer.demo.script`), and for whom (`peer.demo`, `peer.demo.sample`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from peer.core import keys
from peer.core.clock import Clock, Entropy
from peer.core.context import Context, open_peer
from peer.core.shared_folder import open_share
from peer.core.tick_report import TickReport
from peer.governance.pinning import format_root_fingerprint
from peer.knowledge.mentoring import relations
from peer.mail.send import send_items
from peer.membership.join import join_network
from peer.stewards import halts
from peer.stewards.admission import admit_peer
from peer.stewards.charters import add_goal
from peer.stewards.create_network import create_network
from peer.stewards.signing import SigningSession
from peer.stewards.store import FolderArchive
from peer.storage.paths import select_identity
from peer.tick.phases import run_tick
from soma_protocol import canonical
from soma_protocol.messages import Body, ItemHead, Note, build_item
from soma_protocol.page import PageHeader, build_page
from soma_protocol.signing import Signer
from soma_registry import inbox
from soma_registry.layout import PageName

CLUSTER = "lab"
STEWARD = "kay"
PEERS = ("core", "librarian", "scout", "smith", "warden")
NEWCOMER = "smith"  # joins when the others know something already
INTRUDER = "intruder"


class OffsetClock:
    """Another clock, shown `behind_ms` late: a day passes in a moment, and ends on time."""

    def __init__(self, base: Clock, behind_ms: int) -> None:
        self._base = base
        self.behind_ms = behind_ms

    def wall_ms(self) -> int:
        """See `Clock.wall_ms`."""
        return self._base.wall_ms() - self.behind_ms

    def monotonic_ms(self) -> int:
        """See `Clock.monotonic_ms`."""
        return self._base.monotonic_ms() - self.behind_ms

    def boot_id(self) -> str:
        """See `Clock.boot`."""
        return self._base.boot_id()


class DemoNetwork:
    """The network, founded, and its peers, open until `close`: four at first, then five."""

    def __init__(
        self,
        home: str,
        share: str,
        clock: OffsetClock,
        make_entropy: Callable[[str], Entropy],
        make_seed: Callable[[str], bytes | None],
        cluster: str = CLUSTER,
        names: tuple[str, ...] = PEERS,
    ) -> None:
        """`chance` and `seed` are asked once for each name; a seed of None is drawn."""
        self.home = home
        self.share = share
        self.clock = clock
        self.cluster = cluster
        self._entropies = {name: make_entropy(name) for name in (STEWARD, INTRUDER, *names)}
        self._make_seed = make_seed
        founded = create_network(
            home, share, cluster, STEWARD, None, clock, self._entropies[STEWARD], make_seed(STEWARD)
        )
        self.network = founded.network
        self.root = format_root_fingerprint(founded.network)
        self.signing = self._open_signing(self._entropies[STEWARD])
        self.peers: dict[str, Context] = {}
        for name in names:
            if name != NEWCOMER:
                self.add_peer(name)
        self._intruder_entropy = self._entropies[INTRUDER]
        self._intruder = Signer(make_seed(INTRUDER) or self._intruder_entropy.random_bytes(32))

    def add_peer(self, name: str, *, steward: bool = False) -> None:
        """A peer joins, and the steward admits it; `steward`: as the steward's own mailbox."""
        chance = self._entropies[name]
        # The fingerprint that the owner reads out to the steward, as on two machines.
        told = join_network(
            self.home, self.share, name, self.root, self.clock, chance, self._make_seed(name)
        ).fingerprint
        admit_peer(
            self.signing, name, told, reuse=False, confirm=_decline_confirmation, steward=steward
        )
        self.peers[name] = self._open_peer(name, chance)

    def close(self) -> None:
        """Let go of the databases."""
        for peer in self.peers.values():
            peer.home.close()

    def send(self, author: str, to: str, body: Body, re: str | None = None) -> str:
        """Send a body to a peer or to `all`; returns the item's id."""
        return send_items(self.peers[author], [to], [body], re=re).ids[0]

    def reply(self, author: str, id: str, body: Body) -> str:
        """Read a message and answer it, as a person or an agent does; returns the answer's id."""
        peer = self.peers[author]
        message = peer.home.messages.get(id)
        with peer.home.transaction():
            peer.home.messages.mark_read([message.row_id], self.clock.wall_ms())
        to = peer.short_name(message.author)
        return send_items(peer, [to], [body], re=message.id, thread=message.thread).ids[0]

    def tick(self, names: Iterable[str]) -> list[TickReport]:
        """One tick of each of these peers, in this order."""
        return [run_tick(self.peers[name]) for name in names]

    def ask_mentor(self, name: str) -> str:
        """A newcomer asks whoever seems best to guide it; returns the message's id."""
        return relations.request_mentor(self.peers[name], None).ids[0]

    def set_goal(self, id: str, text: str) -> None:
        """The steward says what the network is for."""
        add_goal(self.signing, "*", id, text)

    def halt(self, name: str, reason: str) -> None:
        """The steward orders a peer to stop acting and sending."""
        halts.sign_halt(self.signing, halts.resolve_scope(self.signing, name), reason)

    def resume(self, name: str) -> None:
        """The steward lifts that order."""
        halts.sign_resume(self.signing, halts.resolve_scope(self.signing, name))

    def forge_message(self, claimed_author: str, to: str, text: str) -> str:
        """Somebody who can write the drive puts a message under another's name into an inbox.

        Returns its path in the shared folder. It is signed well, with a key that nobody admitted.
        """
        now = self.clock.wall_ms()
        address = f"{claimed_author}@{self.cluster}"
        head = ItemHead(author=address, kind=Note.kind, salt=self._make_random_id(), at=now)
        header = PageHeader(
            network=self.network,
            author=address,
            key=self._intruder.key,
            epoch=self._make_random_id(),
            audience=f"{to}@{self.cluster}",
            seq=1,
            at=now,
        )
        page = build_page(header, [build_item(head, Note(text=text)).data], self._intruder)
        name = PageName(claimed_author, header.epoch[:8], header.seq)
        inbox.deliver_page(
            open_share(self.share, INTRUDER, self._intruder_entropy), to, name, page.data
        )
        return inbox.page_path(to, name)

    def _make_random_id(self) -> str:
        return canonical.encode_base32(self._intruder_entropy.random_bytes(16))

    def _open_signing(self, entropy: Entropy) -> SigningSession:
        folder, identity = select_identity(self.home, "stewards", STEWARD, self.share)
        share = open_share(self.share, STEWARD, entropy)
        archive = FolderArchive(folder)
        return SigningSession(
            self.home, identity, archive, share, self.clock, lambda: keys.load_key(folder), entropy
        )

    def _open_peer(self, name: str, entropy: Entropy) -> Context:
        folder, identity = select_identity(self.home, "peers", name, self.share)
        return open_peer(folder, identity, clock=self.clock, entropy=entropy)


def _decline_confirmation(prompt: str) -> bool:
    return False
