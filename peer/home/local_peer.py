"""The `LocalPeer` of a running peer, which is passed to every phase of a tick.

`open_peer` assembles it from a peer's directory. `peer.home.shared_folder` selects the
backend.
"""

from __future__ import annotations

import operator
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import field
from functools import partial
from typing import TYPE_CHECKING, Any

from peer.home import keys
from peer.home.agent_facts import find_host_folder
from peer.home.caller import Caller, get_agent_name
from peer.home.clock import Clock, Entropy, SystemClock, SystemEntropy
from peer.home.config.settings import SETTINGS_FILE, Settings, load_settings
from peer.home.encryption.file_keys import PeerKeys
from peer.home.marks import compute_jitter_ms
from peer.home.shared_folder import (
    DeadlineShare,
    call_with_timeout,
    get_extra_time_ms,
    open_absent_share,
    open_share,
    start_watchdog,
)
from peer.home.storage import Home, open_home_in, state_keys
from peer.home.storage.paths import DATABASE_FILE, Identity, get_home_root
from soma_protocol import DAY_MS, HOUR_MS, canonical
from soma_protocol.names import to_full_address, to_short_name
from soma_protocol.records import record, replace
from soma_protocol.signing import Signer, compute_fingerprint, format_fingerprint
from soma_registry.encrypted import EncryptedShare
from soma_registry.interface import Share

if TYPE_CHECKING:
    from peer.home.action_item import ActionItem
    from peer.home.schedule import Schedule
    from peer.home.storage.mail.blobs import BlobStore
    from peer.home.turn_journal import TurnJournal
    from soma_protocol.handler import Handler
    from soma_protocol.health_issues import HealthIssue

HealthCheck = Callable[[], Iterable["HealthIssue"]]
POLL_THROTTLE_MS = 1_000
MAX_OFFLINE_AGING_MS = 7 * DAY_MS  # The most that a home ages while its machine is off.
_TICK_TOLERANCE_MS = 60_000
_IDENTITY_FILES = (DATABASE_FILE, "key", "identity.json", SETTINGS_FILE)


def _ignore_progress(done: int, total: int, label: str) -> None:
    """Discard a progress update."""


def _always_continue() -> bool:
    return True


def _ignore_stall_hint(text: str) -> None:
    """Discard a stall hint, because no watchdog is running."""


@record(frozen=False)
class LocalPeer:
    """The identity, storage, shared folder and settings of the local peer.

    Attributes:
        identity: The peer's name, cluster, network and public key.
        home: The peer's local database.
        raw_share: The shared folder as its host sees it. Read and write through `share`.
        signer: The current signing key.
        clock: The source of time.
        entropy: The source of random bytes.
        folder: The peer's directory, or None for an in-memory peer.
        identity_files: The state of the peer's files before `open_peer` read them.
        next_signer: The key that awaits a steward's approval; see `peer.bus.delivery.key_state`.
        next_tick_ms: The interval until the next tick, as announced in heartbeats.
        is_resident: Whether this process is the peer's daemon.
        is_ticking: Whether a tick is running on this object, and will write all queued items.
        settings: The peer's settings.
        caller: The user or session on whose behalf messages are sent.
        turn_journal: The journal of an agent that may send for its turns, or else None.
        cached_blobs: The attachment store, once `blobs` has opened it.
        handlers: The simulator's item handlers by kind. None selects the built-in ones, which are
            imported on first use.
        open_peers: The agents that a chat keeps open for reading, by their directories.
        load_simulated_agent: In a simulation, returns one of the owner's agents by its name.
        checks: Custom health checks that run at each tick, by name.
        last_check_ms: The monotonic time at which the health checks last ran.
        last_polled_ms: The monotonic time of the last poll of each shared-folder resource.
        environment_files: By directory, the period and the result of the last search for them.
        lookup_times_ms: The monotonic times of the last hour's knowledge searches for each remote
            address, for rate limiting.
        progress: Receives (done, total, label) during long operations.
        should_continue: Called between two items. The tick stops early once it returns False.
        call_with_timeout: Wraps the first shared-folder access of a command that would rather queue
            a message than hang.
        start_warm: `WarmStarter.start` if a daemon has opened this agent, or else None.
        set_stall_hint: Sets the advice that is printed if the watchdog ends the process.
        share_findings: The action items of an earlier look at the shared folder, which views use
            instead of looking again, or None. See `without_share`.
    """

    identity: Identity
    home: Home
    raw_share: Share
    signer: Signer
    clock: Clock
    entropy: Entropy
    folder: str | None = None
    identity_files: list[Any] | None = None
    next_signer: Signer | None = None
    next_tick_ms: int = 6 * HOUR_MS
    is_resident: bool = False
    is_ticking: bool = False
    settings: Settings = field(default_factory=Settings)
    caller: Caller = field(default_factory=Caller)
    turn_journal: TurnJournal[LocalPeer] | None = None
    cached_blobs: BlobStore | None = None
    handlers: Mapping[str, Handler] | None = None
    linked: dict[str, LocalPeer] = field(default_factory=dict)
    open_peers: dict[str, LocalPeer] = field(default_factory=dict)
    load_simulated_agent: Callable[[str], LocalPeer] | None = None
    checks: Mapping[str, HealthCheck] = field(default_factory=dict)
    last_check_ms: int | None = None
    last_polled_ms: dict[str, int] = field(default_factory=dict)
    environment_files: dict[str, tuple[int, Sequence[str]]] = field(default_factory=dict)
    lookup_times_ms: dict[str, list[int]] = field(default_factory=dict)
    progress: Callable[[int, int, str], None] = _ignore_progress
    should_continue: Callable[[], bool] = _always_continue
    call_with_timeout: Callable[[Callable[[], Any]], Any] = operator.call
    start_warm: Callable[[Sequence[str], str, str], bool] | None = None
    set_stall_hint: Callable[[str], None] = _ignore_stall_hint
    share_findings: Sequence[ActionItem] | None = None

    @property
    def schedule(self) -> Schedule:
        """The times of the peer's ticks."""
        from peer.home.schedule import Schedule

        settings = self.settings.schedule
        return Schedule(settings.cron, settings.zone, compute_jitter_ms(self.identity))

    def is_outdated(self) -> bool:
        """Return whether the peer must be reopened, because its files have been replaced."""
        return self.identity_files not in (None, stat_identity_files(self.folder))

    def should_skip_poll(self, resource: str) -> bool:
        """Return True if `resource` was polled within the last second; else record a poll now.

        This throttles shared-folder reads in a process that sends many messages per second.
        """
        if not self.is_poll_due(resource):
            return True
        self.last_polled_ms[resource] = self.clock.monotonic_ms()
        return False

    def is_poll_due(self, resource: str) -> bool:
        """Return whether `resource` was not polled within the last second."""
        last_poll_ms = self.last_polled_ms.get(resource)
        return last_poll_ms is None or self.clock.monotonic_ms() - last_poll_ms >= POLL_THROTTLE_MS

    def with_deadline(self, deadline_ms: int) -> LocalPeer:
        """Return a copy whose shared-folder operations fail after a monotonic deadline."""
        deadline_ms += get_extra_time_ms(self.share)
        share = DeadlineShare(self.raw_share, self.clock, deadline_ms)
        return replace(
            self, raw_share=share, should_continue=lambda: self.clock.monotonic_ms() < deadline_ms
        )

    def without_share(self, findings: Sequence[ActionItem]) -> LocalPeer:
        """Return a copy that cannot reach the shared folder, for a view that must not wait."""
        return replace(self, raw_share=open_absent_share(), share_findings=findings)

    @property
    def share(self) -> EncryptedShare:
        """The shared folder in plaintext. Its private files need the database's thread."""
        return EncryptedShare(self.raw_share, PeerKeys(self))

    @property
    def share_stamp(self) -> str:
        """A text that changes daily, and with the shared folder's location or cluster key."""
        key = PeerKeys(self).select_key(None) if self.is_encrypted else None
        return f"{self.home.state.age_days} {key.id.hex() if key else ''} {self.identity.share}"

    @property
    def is_encrypted(self) -> bool:
        """Whether the first root asks for encryption. True while the home lacks it (CRYPT-1)."""
        return self.home.documents.is_encrypted(self.identity.network)

    @property
    def home_root(self) -> str | None:
        """The `PEER_HOME` directory that contains this peer, or None for an in-memory peer."""
        return None if self.folder is None else get_home_root(self.folder)

    @property
    def blobs(self) -> BlobStore:
        """The store for attachment contents, opened on first use because few commands need it."""
        if self.cached_blobs is None:
            from peer.home.storage.mail.blobs import BLOB_FOLDER, FolderBlobStore, MemoryBlobStore

            folder = self.folder
            self.cached_blobs = (
                MemoryBlobStore()
                if folder is None
                else FolderBlobStore(os.path.join(folder, BLOB_FOLDER))
            )
        return self.cached_blobs

    @property
    def since_last_tick_ms(self) -> int:
        """The time since the last tick, or 0 before the first one.

        Across a reboot only the wall clock is available. It may be wrong by years, so the result is
        then capped at `MAX_OFFLINE_AGING_MS`.
        """
        state = self.home.state
        clock = self.clock
        if clock.boot_id() == state.get(state_keys.LAST_BOOT_ID):
            return clock.monotonic_ms() - state.get(state_keys.LAST_MONOTONIC_MS)
        elapsed_ms = max(clock.wall_ms() - state.get(state_keys.LAST_WALL_MS), 0)
        return min(elapsed_ms, MAX_OFFLINE_AGING_MS) if state.get(state_keys.LAST_BOOT_ID) else 0

    def record_return(self) -> int:
        """Return when the peer's latest absence ended, or 0. Requires a transaction.

        It was absent if it has missed two ticks, whether it was off, asleep or restored.
        """
        state = self.home.state
        now_ms = self.clock.wall_ms()
        active_at = max(state.get(state_keys.TICK_STARTED_AT), state.get(state_keys.RETURNED_AT))
        if active_at and now_ms - active_at > 2 * self.next_tick_ms + _TICK_TOLERANCE_MS:
            state.put(state_keys.RETURNED_AT, now_ms)
        return state.get(state_keys.RETURNED_AT)

    @property
    def age_ms(self) -> int:
        """The age of this home, which a wrong system date cannot inflate (AGE-1)."""
        return self.home.state.get(state_keys.AGE_MS) + self.since_last_tick_ms

    @property
    def name(self) -> str:
        """The local peer's short name, which is unique within its cluster."""
        return self.identity.name

    @property
    def address(self) -> str:
        """The local peer's full address, `name@cluster`."""
        return self.identity.address

    @property
    def fingerprint(self) -> str:
        """The fingerprint of the local peer's signing key, formatted for display."""
        return format_fingerprint(compute_fingerprint(self.signer.public))

    def full_address(self, name: str) -> str:
        """Expand a short name to `name@cluster` in the local cluster; keep a full address as is."""
        return to_full_address(name, self.identity.cluster)

    def short_name(self, address: str) -> str:
        """Strip the local cluster from an address; keep the address of another cluster in full.

        This keeps a remote peer from being confused with a local peer of the same name.
        """
        return to_short_name(address, self.identity.cluster)


def stat_identity_files(folder: str | None) -> list[Any]:
    """Return a snapshot that changes when the database, key or settings are replaced.

    A long-running process compares snapshots to know when to reopen the peer. The first one must
    precede the reading of the files, or a change in between is never noticed.
    """
    signatures = list[Any]()
    for name in _IDENTITY_FILES if folder is not None else ():
        try:
            status = os.stat(os.path.join(folder or "", name))
        except OSError:
            signatures.append(None)
            continue
        modification = () if name == DATABASE_FILE else (status.st_mtime_ns, status.st_size)
        signatures.append((status.st_dev, status.st_ino, *modification))
    return signatures


def open_peer(
    folder: str,
    identity: Identity,
    *,
    clock: Clock | None = None,
    entropy: Entropy | None = None,
    watchdog: bool = False,
    home: Home | None = None,
    defer_key: bool = False,
    settings: Settings | None = None,
    host_settings: Settings | None = None,
    share: Share | None = None,
) -> LocalPeer:
    """Open the peer that is stored in a directory.

    Args:
        folder: The peer's directory.
        identity: The identity stored in that directory.
        clock: The source of time. The default is the system clock.
        entropy: The source of randomness. The default is the operating system.
        watchdog: Whether to end the process if the shared folder hangs.
        home: The directory's database, if it is already open.
        defer_key: Whether to load the signing key, and report damage to it, only on first use.
        settings: The settings to use instead of the directory's.
        host_settings: For an agent, the settings of its host, if they are already loaded.
        share: The shared folder's backend, if it is already open.
    """
    identity_files = stat_identity_files(folder)
    clock = clock or SystemClock()
    entropy = entropy or SystemEntropy()
    share = share or open_share(identity.share, identity.name, entropy, home=get_home_root(folder))
    settings = settings or _load_peer_settings(folder, host_settings)
    home = home or open_home_in(folder)
    # During key rotation the key files can lag behind the database, which decides the signing key
    # (see `peer.bus.delivery.key_state`).
    key = home.state.get(state_keys.SIGNING_KEY)

    def load_signer() -> Signer:
        return keys.load_key(folder) if key is None else keys.find_key(folder, key)

    # An agent's sandbox may hide the key, and commands that only read must still work there.
    defer_key = defer_key or (bool(get_agent_name(Caller())) and keys.is_key_hidden(folder))
    watchdog_share = start_watchdog(share, clock) if watchdog else None
    peer = LocalPeer(
        identity=identity if key is None else replace(identity, key=key),
        home=home,
        raw_share=watchdog_share or share,
        signer=keys.DeferredSigner(key or identity.key, load_signer)
        if defer_key
        else load_signer(),
        clock=clock,
        entropy=entropy,
        folder=folder,
        identity_files=identity_files,
        settings=settings,
        next_tick_ms=load_announced_interval_ms(home),
        call_with_timeout=partial(call_with_timeout, share=share),
    )
    if watchdog_share is not None:
        peer.set_stall_hint = watchdog_share.set_stall_hint
    return peer


def _load_peer_settings(folder: str, host_settings: Settings | None) -> Settings:
    """Return a peer's settings. An agent's host ticks it, runs its tasks and tells the user."""
    settings = load_settings(folder, os.environ)
    host_folder = find_host_folder(folder)
    if host_folder is None:
        return settings
    return replace(
        settings,
        schedule=(host_settings or load_settings(host_folder, os.environ)).schedule,
        is_hosted=True,
    )


def load_announced_interval_ms(home: Home, default_ms: int = 6 * HOUR_MS) -> int:
    """Return the tick interval that the last heartbeat announced, or the default without one.

    Heartbeats written outside a tick repeat it, so sending a message next to a running daemon or
    with different settings does not change the announced interval.
    """
    data = home.state.get(state_keys.HEARTBEAT)
    return default_ms if data is None else int(canonical.decode(data)["signed"]["next_tick_ms"])
