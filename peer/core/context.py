"""One running peer: its identity, home, share, key, clock and chance, handed to every phase.

`open_peer` puts them together; which adapter of the shared folder is meant, `share` says.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from dataclasses import field
from typing import TYPE_CHECKING, Any

from peer.core import keys
from peer.core.clock import Clock, Entropy, SystemClock, SystemEntropy
from peer.core.settings import FILE as SETTINGS
from peer.core.settings import Settings, load
from peer.core.share import HurriedShare, open_share, quick_look, watch
from peer.storage import Home, home_in
from peer.storage.paths import DATABASE, Identity
from protocol import DAY_MS, HOUR_MS, canonical
from protocol.names import full, short
from protocol.records import record, replace
from protocol.signing import Signer, fingerprint, show_fingerprint
from registry.share import Share

if TYPE_CHECKING:
    from peer.storage.blobs import Blobs
    from protocol.handler import Handler
    from protocol.trouble import Trouble

Look = Callable[[], Iterable["Trouble"]]
LATELY_MS = 1_000
UNSEEN_MS_MAX = 7 * DAY_MS  # what a home ages by at most while its machine was off
_OWN = (DATABASE, "key", "identity.json", SETTINGS)
USUAL_MS = Settings().messages.expires_days * DAY_MS  # for how long a message is offered


def _silently(done: int, of: int, what: str) -> None:
    """Nobody watches."""


def _always() -> bool:
    return True


def _waiting(look: Callable[[], Any]) -> Any:
    return look()


def _ignore(text: str) -> None:
    """Nothing ends this process."""


@record(frozen=False)
class Context:
    """What the phases of a tick work with. `folder` is the identity's directory, None in memory."""

    identity: Identity
    home: Home
    share: Share
    signer: Signer
    clock: Clock
    entropy: Entropy
    folder: str | None = None
    next_signer: Signer | None = (
        None  # the key that I asked to change to; see `peer.delivery.own_key`
    )
    next_beat_ms: int = 6 * HOUR_MS
    settings: Settings = field(default_factory=Settings)
    # The bytes of attachments, once somebody asked for `blobs`.
    opened_blobs: Blobs | None = None
    # Those of a program; None: those of the product, which not every command needs.
    handlers: Mapping[str, Handler] | None = None
    # Of a peer in memory: its identities in other clusters, by these; else they stand on the disk.
    linked: dict[str, Context] = field(default_factory=dict)
    # What it looks for in itself at each tick, by name; and when it did, by its monotonic clock.
    checks: Mapping[str, Look] = field(default_factory=dict)
    checked_ms: int | None = None
    # What was looked at in the shared folder lately, and when, by my monotonic clock.
    looked: dict[str, int] = field(default_factory=dict)
    # When something was looked up for whom (full address), by my monotonic clock, in this hour.
    looked_up: dict[str, list[int]] = field(default_factory=dict)
    # Told of long work: how much is done, of how much, and of what.
    progress: Callable[[int, int, str], None] = _silently
    # Asked between two items: once it is False, a tick ends where it is.
    goes_on: Callable[[], bool] = _always
    # A first look at the shared folder by a command that would rather keep a message than wait.
    quick_look: Callable[[Callable[[], Any]], Any] = _waiting
    # Told what is to be said, should a frozen shared folder end the process from now on.
    foresee: Callable[[str], None] = _ignore

    def saw_lately(self, what: str) -> bool:
        """Whether this was looked at less than a second ago; if not, it counts as looked at now.

        A process that sends a hundred messages a second need not look a hundred times.
        """
        now, last = self.clock.monotonic_ms(), self.looked.get(what)
        if last is not None and now - last < LATELY_MS:
            return True
        self.looked[what] = now
        return False

    def in_haste(self, until_ms: int) -> Context:
        """The same peer for who waits: from then on, by its clock, the shared folder is away."""
        share = HurriedShare(self.share, self.clock, until_ms)
        return replace(self, share=share, goes_on=lambda: self.clock.monotonic_ms() < until_ms)

    @property
    def blobs(self) -> Blobs:
        """The bytes of attachments, which few commands touch: in the folder, or in memory."""
        if self.opened_blobs is None:
            from peer.storage.blobs import FOLDER, FolderBlobs, MemoryBlobs

            folder = self.folder
            self.opened_blobs = (
                MemoryBlobs() if folder is None else FolderBlobs(os.path.join(folder, FOLDER))
            )
        return self.opened_blobs

    @property
    def unseen_ms(self) -> int:
        """For how long I have not looked, by my own clock; 0 before the first look.

        Between two boots only the wall clock knows, and it may be wrong by years.
        """
        state, clock = self.home.state, self.clock
        if clock.boot() == state.text("last_boot"):
            return clock.monotonic_ms() - state.number("last_mono")
        passed = max(clock.wall_ms() - state.number("last_wall"), 0)
        return min(passed, UNSEEN_MS_MAX) if state.text("last_boot") else 0

    @property
    def lived_ms(self) -> int:
        """How long this home has lived by now; no wrong date makes it older (AGE-1)."""
        return self.home.state.number("lived_ms") + self.unseen_ms

    def term_ms(self, asked_ms: int | None = None) -> int | None:
        """For how long a message is offered, ms, where somebody chose that; None: as usual."""
        mine = self.settings.messages.expires_days * DAY_MS
        return asked_ms if asked_ms is not None else None if mine == USUAL_MS else mine

    def due_ms(self, term_ms: int | None) -> int | None:
        """What this home will have lived at the end of a term that begins now."""
        return None if term_ms is None else self.lived_ms + term_ms

    @property
    def name(self) -> str:
        """The bare name, good inside the cluster."""
        return self.identity.name

    @property
    def address(self) -> str:
        """The full address."""
        return self.identity.address

    @property
    def fingerprint(self) -> str:
        """The fingerprint of my key, as people compare it."""
        return show_fingerprint(fingerprint(self.signer.public))

    def full(self, name: str) -> str:
        """The full address of whoever is called so in my cluster."""
        return full(name, self.identity.cluster)

    def bare(self, address: str) -> str:
        """An address as it is said here: the bare name of my cluster's, any other in full.

        So nobody of another cluster is found, or written to, as who has the same name here.
        """
        return short(address, self.identity.cluster)


def own_files(folder: str | None) -> list[Any]:
    """What changes when somebody replaces the database, key or settings: then open it anew."""
    found = list[Any]()
    for name in _OWN if folder is not None else ():
        try:
            status = os.stat(os.path.join(folder or "", name))
        except OSError:
            found.append(None)
            continue
        written = () if name == DATABASE else (status.st_mtime_ns, status.st_size)
        found.append((status.st_dev, status.st_ino, *written))
    return found


def open_peer(
    folder: str,
    identity: Identity,
    *,
    clock: Clock | None = None,
    entropy: Entropy | None = None,
    watched: bool = False,
    home: Home | None = None,
) -> Context:
    """The peer of an identity's directory; `watched`: end the process if the shared folder freezes.

    `home` is that of the directory, where it is open already.
    """
    clock = clock or SystemClock()
    entropy = entropy or SystemEntropy()
    share = open_share(identity.share, identity.name, entropy)
    settings = load(folder, os.environ)
    home = home or home_in(folder)
    # The files may lag behind the database, which says which key signs
    # (`peer.delivery.own_key`).
    key = home.state.text("key")
    guarded = watch(share, clock) if watched else None
    peer = Context(
        identity=identity if key is None else replace(identity, key=key),
        home=home,
        share=guarded or share,
        signer=keys.load_key(folder) if key is None else keys.find_key(folder, key),
        clock=clock,
        entropy=entropy,
        folder=folder,
        settings=settings,
        next_beat_ms=_announced_ms(home),
        quick_look=quick_look,
    )
    if guarded is not None:
        peer.foresee = guarded.foresee
    return peer


def _announced_ms(home: Home) -> int:
    """The wait that my last heartbeat announced, which the next one repeats unless a tick begins.

    So a message that is sent beside a resident, or under other settings, changes nothing of that.
    """
    data = home.state.data("beat")
    return 6 * HOUR_MS if data is None else int(canonical.decode(data)["signed"]["next_beat_ms"])
