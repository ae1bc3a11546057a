"""A network in one process with an adjustable clock, for the sample.

Every action uses the same functions as real commands do (create, join, admit, send, tick, halt).
The clock, entropy and key seeds are injected, so the same script can run live or deterministically.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from peer.bus.mail.send import send_items
from peer.home import keys
from peer.home.clock import Clock, Entropy
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.shared_folder import open_share
from peer.home.storage.paths import select_identity
from peer.home.tick_report import TickReport
from peer.membership.join import join_network
from peer.membership.stewards import halts
from peer.membership.stewards.admission import admit_peer
from peer.membership.stewards.charters import add_goal
from peer.membership.stewards.create_network import create_network
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.store import FolderArchive
from peer.membership.stewards.tickets import issue_ticket
from peer.service.tick.phases import run_tick
from peer.trust.governance.pinning import format_root_fingerprint
from soma_protocol import canonical
from soma_protocol.messages import Body, ItemHead, Note, build_item
from soma_protocol.page import PageHeader, build_page
from soma_protocol.records import replace
from soma_protocol.signing import Signer
from soma_registry import inbox
from soma_registry.layout import PageName
from tests.support import homes

CLUSTER = "lab"
STEWARD = "kay"
PEERS = ("core", "librarian", "scout", "smith", "warden")
NEWCOMER = "smith"  # Joins after the other peers have gained some knowledge.
INTRUDER = "intruder"


class OffsetClock:
    """A clock that runs `behind_ms` behind another; reducing the offset fast-forwards time."""

    def __init__(self, base: Clock, behind_ms: int) -> None:
        self._base = base
        self.behind_ms = behind_ms

    def wall_ms(self) -> int:
        """Return the base clock's Unix time minus the offset."""
        return self._base.wall_ms() - self.behind_ms

    def monotonic_ms(self) -> int:
        """Return the base clock's monotonic time minus the offset."""
        return self._base.monotonic_ms() - self.behind_ms

    def boot_id(self) -> str:
        """Return the base clock's identifier of the current system boot."""
        return self._base.boot_id()


class KeyEntropy:
    """A random source whose first draw of a key's size is a given seed, if there is one."""

    def __init__(self, base: Entropy, seed: bytes | None) -> None:
        self._base = base
        self._seed = seed

    def random_bytes(self, size: int) -> bytes:
        if self._seed is None or size != len(self._seed):
            return self._base.random_bytes(size)
        seed, self._seed = self._seed, None
        return seed


class DemoNetwork:
    """A newly created network with a steward and demo peers, open until `close` is called."""

    def __init__(
        self,
        home: str,
        share: str,
        clock: OffsetClock,
        make_entropy: Callable[[str], Entropy],
        make_seed: Callable[[str], bytes | None],
        cluster: str = CLUSTER,
        names: tuple[str, ...] = PEERS,
        encrypted: bool = True,
    ) -> None:
        """Create the network and admit every peer except `NEWCOMER`.

        Args:
            home: The home directory for all identities.
            share: The path or URL of the shared folder.
            clock: The clock that all peers use.
            make_entropy: Returns the random source for a name. It is called once per name.
            make_seed: Returns the key seed for a name, or None for a random key.
            cluster: The cluster's name.
            names: The peers' names.
            encrypted: Whether the network encrypts its files.
        """
        self.home = home
        self.share = share
        self.clock = clock
        self.cluster = cluster
        self._entropies = {name: make_entropy(name) for name in (STEWARD, INTRUDER, *names)}
        self._make_seed = make_seed
        created = create_network(
            home,
            share,
            cluster,
            STEWARD,
            None,
            clock,
            KeyEntropy(self._entropies[STEWARD], make_seed(STEWARD)),
            encrypted=encrypted,
        )
        self.network = created.network
        self.root = format_root_fingerprint(created.network)
        self.signing = self._open_signing(self._entropies[STEWARD])
        self.peers: dict[str, LocalPeer] = {}
        for name in names:
            if name != NEWCOMER:
                self.add_peer(name)
        self._intruder_entropy = self._entropies[INTRUDER]
        self._intruder = Signer(make_seed(INTRUDER) or self._intruder_entropy.random_bytes(32))

    def add_peer(self, name: str, *, steward: bool = False) -> None:
        """Create and admit a demo peer; with `steward`, it is the steward's personal peer."""
        entropy = KeyEntropy(self._entropies[name], self._make_seed(name))
        # On separate machines, the owner would read this fingerprint out to the steward.
        fingerprint = join_network(
            self.home, self.share, name, self.root, self.clock, entropy
        ).fingerprint
        admit_peer(
            self.signing,
            name,
            fingerprint,
            reuse=False,
            confirm=_decline_confirmation,
            steward=steward,
        )
        self.peers[name] = self._open_peer(name, entropy)

    def invite(self, name: str, ttl_ms: int, squad: str) -> str:
        """Have the steward invite a peer to a squad, and return the invitation code."""
        code = issue_ticket(self.signing, name, ttl_ms, squad=squad)
        return str(code)

    def close(self) -> None:
        """Close the databases of all peers."""
        for peer in self.peers.values():
            peer.home.close()

    def send(self, author: str, to: str, body: Body, re: str | None = None) -> str:
        """Send an item from a demo peer and return its id.

        Args:
            author: The sender's name.
            to: The recipient's name, or `all`.
            body: The content.
            re: The id of the item that this one refers to.
        """
        return send_items(self.peers[author], [to], [body], re=re).ids[0]

    def reply(self, author: str, id: str, body: Body) -> str:
        """Mark message `id` as read by `author`, reply with `body`, and return the reply's id."""
        peer = self.peers[author]
        message = homes.get_message(peer, id)
        homes.mark_read(peer, [message.row_id], self.clock.wall_ms())
        to = peer.short_name(message.author)
        return send_items(peer, [to], [body], re=message.id, thread=message.thread).ids[0]

    def tick(self, names: Iterable[str]) -> list[TickReport]:
        """Run one tick for each named peer, in order, and return the reports."""
        return [run_tick(self.peers[name]) for name in names]

    def set_goal(self, id: str, text: str) -> None:
        """Have the steward add a network-wide goal to the charter."""
        add_goal(self.signing, "*", id, text)

    def halt(self, name: str, reason: str) -> None:
        """Have the steward sign an order that halts a peer."""
        halts.sign_halt(self.signing, halts.resolve_scope(self.signing, name), reason)

    def resume(self, name: str) -> None:
        """Have the steward sign an order that resumes a halted peer."""
        halts.sign_resume(self.signing, halts.resolve_scope(self.signing, name))

    def forge_message(self, claimed_author: str, to: str, text: str) -> str:
        """Write a message with a false author into an inbox, as an intruder on the drive could.

        The signature is valid, but its key was never admitted.

        Args:
            claimed_author: The name of the impersonated peer.
            to: The recipient's name.
            text: The message text.

        Returns:
            The file's path in the shared folder.
        """
        now_ms = self.clock.wall_ms()
        address = f"{claimed_author}@{self.cluster}"
        head = ItemHead(author=address, kind=Note.kind, salt=self._make_random_id(), at=now_ms)
        header = PageHeader(
            network=self.network,
            author=address,
            key=self._intruder.key,
            epoch=self._make_random_id(),
            audience=f"{to}@{self.cluster}",
            seq=1,
            at=now_ms,
        )
        page = build_page(header, [build_item(head, Note(text=text)).data], self._intruder)
        name = PageName(claimed_author, header.epoch[:8], header.seq)
        intruder = replace(self.peers[to], signer=self._intruder)  # The roster's keys are public.
        data = intruder.share.encode(inbox.page_path(to, name), page.data)
        inbox.deliver_page(open_share(self.share, INTRUDER, self._intruder_entropy), to, name, data)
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

    def _open_peer(self, name: str, entropy: Entropy) -> LocalPeer:
        folder, identity = select_identity(self.home, "peers", name, self.share)
        return open_peer(folder, identity, clock=self.clock, entropy=entropy)


def _decline_confirmation(prompt: str) -> bool:
    return False
