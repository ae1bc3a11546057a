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
from peer.core.settings import SETTINGS_FILE as SETTINGS
from peer.core.settings import Settings, load_settings
from peer.core.shared_folder import DeadlineShare, call_with_timeout, open_share, start_watchdog
from peer.storage import Home, open_home_in
from peer.storage.paths import DATABASE_FILE, Identity
from soma_protocol import DAY_MS, HOUR_MS, canonical
from soma_protocol.names import to_full_address, to_short_name
from soma_protocol.records import record, replace
from soma_protocol.signing import Signer, compute_fingerprint, format_fingerprint
from soma_registry.interface import Share

if TYPE_CHECKING:
    from peer.storage.blobs import BlobStore
    from soma_protocol.handler import Handler
    from soma_protocol.health_issues import HealthIssue

HealthCheck = Callable[[], Iterable["HealthIssue"]]
POLL_THROTTLE_MS = 1_000
MAX_OFFLINE_AGING_MS = 7 * DAY_MS  # what a home ages by at most while its machine was off
_IDENTITY_FILES = (DATABASE_FILE, "key", "identity.json", SETTINGS)
DEFAULT_TTL_MS = Settings().messages.expires_days * DAY_MS  # for how long a message is offered


def _ignore_progress(done: int, total: int, label: str) -> None:
    """Nobody watches."""


def _always_continue() -> bool:
    return True


def _call_without_timeout(operation: Callable[[], Any]) -> Any:
    return operation()


def _ignore_stall_hint(text: str) -> None:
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
        None  # the key that I asked to change to; see `peer.delivery.key_state`
    )
    next_beat_ms: int = 6 * HOUR_MS
    settings: Settings = field(default_factory=Settings)
    # The bytes of attachments, once somebody asked for `blobs`.
    cached_blobs: BlobStore | None = None
    # Those of a program; None: those of the product, which not every command needs.
    handlers: Mapping[str, Handler] | None = None
    # Of a peer in memory: its identities in other clusters, by these; else they stand on the disk.
    linked: dict[str, Context] = field(default_factory=dict)
    # What it looks for in itself at each tick, by name; and when it did, by its monotonic clock.
    checks: Mapping[str, HealthCheck] = field(default_factory=dict)
    last_check_ms: int | None = None
    # What was looked at in the shared folder lately, and when, by my monotonic clock.
    last_polled_ms: dict[str, int] = field(default_factory=dict)
    # When something was looked up for whom (full address), by my monotonic clock, in this hour.
    lookup_times_ms: dict[str, list[int]] = field(default_factory=dict)
    # Told of long work: how much is done, of how much, and of what.
    progress: Callable[[int, int, str], None] = _ignore_progress
    # Asked between two items: once it is False, a tick ends where it is.
    should_continue: Callable[[], bool] = _always_continue
    # A first look at the shared folder by a command that would rather keep a message than wait.
    call_with_timeout: Callable[[Callable[[], Any]], Any] = _call_without_timeout
    # Told what is to be said, should a frozen shared folder end the process from now on.
    set_stall_hint: Callable[[str], None] = _ignore_stall_hint

    def should_skip_poll(self, resource: str) -> bool:
        """Whether this was looked at less than a second ago; if not, it counts as looked at now.

        A process that sends a hundred messages a second need not look a hundred times.
        """
        now = self.clock.monotonic_ms()
        last = self.last_polled_ms.get(resource)
        if last is not None and now - last < POLL_THROTTLE_MS:
            return True
        self.last_polled_ms[resource] = now
        return False

    def with_deadline(self, deadline_ms: int) -> Context:
        """The same peer for who waits: from then on, by its clock, the shared folder is away."""
        share = DeadlineShare(self.share, self.clock, deadline_ms)
        return replace(
            self, share=share, should_continue=lambda: self.clock.monotonic_ms() < deadline_ms
        )

    @property
    def blobs(self) -> BlobStore:
        """The bytes of attachments, which few commands touch: in the folder, or in memory."""
        if self.cached_blobs is None:
            from peer.storage.blobs import BLOB_FOLDER, FolderBlobStore, MemoryBlobStore

            folder = self.folder
            self.cached_blobs = (
                MemoryBlobStore()
                if folder is None
                else FolderBlobStore(os.path.join(folder, BLOB_FOLDER))
            )
        return self.cached_blobs

    @property
    def since_last_tick_ms(self) -> int:
        """For how long I have not looked, by my own clock; 0 before the first look.

        Between two boots only the wall clock knows, and it may be wrong by years.
        """
        state = self.home.state
        clock = self.clock
        if clock.boot_id() == state.get_text("last_boot"):
            return clock.monotonic_ms() - state.get_int("last_mono")
        passed = max(clock.wall_ms() - state.get_int("last_wall"), 0)
        return min(passed, MAX_OFFLINE_AGING_MS) if state.get_text("last_boot") else 0

    @property
    def age_ms(self) -> int:
        """How long this home has lived by now; no wrong date makes it older (AGE-1)."""
        return self.home.state.get_int("lived_ms") + self.since_last_tick_ms

    def resolve_ttl_ms(self, requested_ms: int | None = None) -> int | None:
        """For how long a message is offered, ms, where somebody chose that; None: as usual."""
        mine = self.settings.messages.expires_days * DAY_MS
        return (
            requested_ms if requested_ms is not None else None if mine == DEFAULT_TTL_MS else mine
        )

    def expiry_age_ms(self, ttl_ms: int | None) -> int | None:
        """What this home will have lived at the end of a term that begins now."""
        return None if ttl_ms is None else self.age_ms + ttl_ms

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
        return format_fingerprint(compute_fingerprint(self.signer.public))

    def full_address(self, name: str) -> str:
        """The full address of whoever is called so in my cluster."""
        return to_full_address(name, self.identity.cluster)

    def short_name(self, address: str) -> str:
        """An address as it is said here: the bare name of my cluster's, any other in full.

        So nobody of another cluster is found, or written to, as who has the same name here.
        """
        return to_short_name(address, self.identity.cluster)


def stat_identity_files(folder: str | None) -> list[Any]:
    """What changes when somebody replaces the database, key or settings: then open it anew."""
    found = list[Any]()
    for name in _IDENTITY_FILES if folder is not None else ():
        try:
            status = os.stat(os.path.join(folder or "", name))
        except OSError:
            found.append(None)
            continue
        written = () if name == DATABASE_FILE else (status.st_mtime_ns, status.st_size)
        found.append((status.st_dev, status.st_ino, *written))
    return found


def open_peer(
    folder: str,
    identity: Identity,
    *,
    clock: Clock | None = None,
    entropy: Entropy | None = None,
    watchdog: bool = False,
    home: Home | None = None,
) -> Context:
    """The peer of an identity's directory; `watched`: end the process if the shared folder freezes.

    `home` is that of the directory, where it is open already.
    """
    clock = clock or SystemClock()
    entropy = entropy or SystemEntropy()
    share = open_share(identity.share, identity.name, entropy)
    settings = load_settings(folder, os.environ)
    home = home or open_home_in(folder)
    # The files may lag behind the database, which says which key signs
    # (`peer.delivery.key_state`).
    key = home.state.get_text("key")
    guarded = start_watchdog(share, clock) if watchdog else None
    peer = Context(
        identity=identity if key is None else replace(identity, key=key),
        home=home,
        share=guarded or share,
        signer=keys.load_key(folder) if key is None else keys.find_key(folder, key),
        clock=clock,
        entropy=entropy,
        folder=folder,
        settings=settings,
        next_beat_ms=_load_announced_interval_ms(home),
        call_with_timeout=call_with_timeout,
    )
    if guarded is not None:
        peer.set_stall_hint = guarded.set_stall_hint
    return peer


def _load_announced_interval_ms(home: Home) -> int:
    """The wait that my last heartbeat announced, which the next one repeats unless a tick begins.

    So a message that is sent beside a resident, or under other settings, changes nothing of that.
    """
    data = home.state.get_bytes("beat")
    return 6 * HOUR_MS if data is None else int(canonical.decode(data)["signed"]["next_beat_ms"])
