"""A stage: five peers of one steward in a fresh folder, with a clock that can skip the night.

Rules: everything goes through the doors that people and agents use (found, join, admit, send,
tick, halt); clock, chance and keys are handed in, so that the same play can run on the machine's
own or come out the same everywhere.
Not here: what is played (`peer.demo.story`), and for whom (`peer.demo`, `peer.demo.sample`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from peer.core import keys
from peer.core.clock import Clock, Entropy
from peer.core.context import Context, open_peer
from peer.core.report import Report
from peer.core.share import open_share
from peer.governance.pinning import root_fingerprint
from peer.knowledge import mentoring
from peer.mail.send import send
from peer.membership.join import join
from peer.stewards import halts
from peer.stewards.admission import admit
from peer.stewards.charters import add_goal
from peer.stewards.create_network import create_network
from peer.stewards.signed_documents import DocumentFolder
from peer.stewards.signing import Signing
from peer.storage.paths import choose
from peer.tick.session import tick
from protocol import canonical
from protocol.messages import Body, Head, Note, compose
from protocol.page import Header, form_page
from protocol.signing import Signer
from registry import inbox
from registry.layout import PageName

CLUSTER = "lab"
STEWARD = "kay"
PEERS = ("core", "librarian", "scout", "smith", "warden")
NEWCOMER = "smith"  # joins when the others know something already
INTRUDER = "intruder"


class PlayedClock:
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

    def boot(self) -> str:
        """See `Clock.boot`."""
        return self._base.boot()


class Stage:
    """The network, founded, and its peers, open until `close`: four at first, then five."""

    def __init__(
        self,
        home: str,
        share: str,
        clock: PlayedClock,
        chance: Callable[[str], Entropy],
        seed: Callable[[str], bytes | None],
        cluster: str = CLUSTER,
        names: tuple[str, ...] = PEERS,
    ) -> None:
        """`chance` and `seed` are asked once for each name; a seed of None is drawn."""
        self.home, self.share, self.clock, self.cluster = home, share, clock, cluster
        self._chances = {name: chance(name) for name in (STEWARD, INTRUDER, *names)}
        self._seed = seed
        founded = create_network(
            home, share, cluster, STEWARD, None, clock, self._chances[STEWARD], seed(STEWARD)
        )
        self.network = founded.network
        self.root = root_fingerprint(founded.network)
        self.signing = self._open_signing(self._chances[STEWARD])
        self.peers: dict[str, Context] = {}
        for name in names:
            if name != NEWCOMER:
                self.enter(name)
        self._chance = self._chances[INTRUDER]
        self._intruder = Signer(seed(INTRUDER) or self._chance.draw(32))

    def enter(self, name: str, *, steward: bool = False) -> None:
        """A peer joins, and the steward admits it; `steward`: as the steward's own mailbox."""
        chance = self._chances[name]
        # The fingerprint that the owner reads out to the steward, as on two machines.
        told = join(
            self.home, self.share, name, self.root, self.clock, chance, self._seed(name)
        ).fingerprint
        admit(self.signing, name, told, reuse=False, confirm=_nobody_answers, steward=steward)
        self.peers[name] = self._open_peer(name, chance)

    def close(self) -> None:
        """Let go of the databases."""
        for peer in self.peers.values():
            peer.home.close()

    def say(self, author: str, to: str, body: Body, re: str | None = None) -> str:
        """Send a body to a peer or to `all`; returns the item's id."""
        return send(self.peers[author], [to], [body], re=re).ids[0]

    def reply(self, author: str, id: str, body: Body) -> str:
        """Read a message and answer it, as a person or an agent does; returns the answer's id."""
        peer = self.peers[author]
        message = peer.home.messages.get(id)
        with peer.home.transaction():
            peer.home.messages.mark_read([message.n], self.clock.wall_ms())
        to = peer.bare(message.author)
        return send(peer, [to], [body], re=message.id, thread=message.thread).ids[0]

    def tick(self, names: Iterable[str]) -> list[Report]:
        """One tick of each of these peers, in this order."""
        return [tick(self.peers[name]) for name in names]

    def ask_mentor(self, name: str) -> str:
        """A newcomer asks whoever seems best to guide it; returns the message's id."""
        return mentoring.ask(self.peers[name], None).ids[0]

    def set_goal(self, id: str, text: str) -> None:
        """The steward says what the network is for."""
        add_goal(self.signing, "*", id, text)

    def halt(self, name: str, because: str) -> None:
        """The steward orders a peer to stop acting and sending."""
        halts.halt(self.signing, halts.find_scope(self.signing, name), because)

    def resume(self, name: str) -> None:
        """The steward lifts that order."""
        halts.resume(self.signing, halts.find_scope(self.signing, name))

    def forge(self, pretended: str, to: str, text: str) -> str:
        """Somebody who can write the drive puts a message under another's name into an inbox.

        Returns its path in the shared folder. It is signed well, with a key that nobody admitted.
        """
        now, address = self.clock.wall_ms(), f"{pretended}@{self.cluster}"
        head = Head(author=address, kind=Note.kind, salt=self._draw(), at=now)
        header = Header(
            network=self.network,
            author=address,
            key=self._intruder.key,
            epoch=self._draw(),
            audience=f"{to}@{self.cluster}",
            seq=1,
            at=now,
        )
        page = form_page(header, [compose(head, Note(text=text)).data], self._intruder)
        name = PageName(pretended, header.epoch[:8], header.seq)
        inbox.deliver(open_share(self.share, INTRUDER, self._chance), to, name, page.data)
        return inbox.path(to, name)

    def _draw(self) -> str:
        return canonical.b32(self._chance.draw(16))

    def _open_signing(self, chance: Entropy) -> Signing:
        folder, identity = choose(self.home, "stewards", STEWARD, self.share)
        share = open_share(self.share, STEWARD, chance)
        archive = DocumentFolder(folder)
        return Signing(
            self.home, identity, archive, share, self.clock, lambda: keys.load_key(folder), chance
        )

    def _open_peer(self, name: str, chance: Entropy) -> Context:
        folder, identity = choose(self.home, "peers", name, self.share)
        return open_peer(folder, identity, clock=self.clock, entropy=chance)


def _nobody_answers(shown: str) -> bool:
    return False
