"""A selected identity, whose database, settings and key are loaded only when they are needed."""

from __future__ import annotations

from _thread import get_ident
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from peer.home.caller import Caller, get_agent_name
from peer.home.storage import open_home_in
from peer.home.storage.paths import get_home_root, is_url
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.home.local_peer import LocalPeer
    from peer.home.storage import Home
    from peer.home.storage.paths import Identity
    from soma_registry.drive.share import DriveShare


class PeerHandle:
    """One identity, whose database and `LocalPeer` are opened on first use. `Peer` extends it.

    Attributes:
        warning: The warning of the last call that can give one, such as that `inbox` could not
            receive new messages, or None.
    """

    def __init__(
        self,
        folder: str,
        identity: Identity,
        *,
        exit_on_hang: bool = False,
        defer_key: bool = False,
        local: LocalPeer | None = None,
    ) -> None:
        """Wrap an identity. Most callers use `Peer.open` instead.

        Args:
            folder: The identity's directory in the home.
            identity: The identity stored in that directory.
            exit_on_hang: Exit the process if the shared folder stops responding.
            defer_key: Load the signing key, and report damage to it, only on first use.
            local: The identity's open `LocalPeer`, if a simulation has given it its own clock.
        """
        self.folder = folder
        self.identity = identity
        self.warning: str | None = None
        self._exit_on_hang = exit_on_hang
        self._defers_key = defer_key
        self._thread = get_ident()
        self._home: Home | None = None if local is None else local.home
        self._local = local
        self._drive: DriveShare | None = None
        self._caller = Caller()
        if local is not None:
            _attach_journal(local)

    @property
    def caller(self) -> Caller:
        """The user or agent session on whose behalf messages are sent and read. It can be set."""
        return self._caller

    @caller.setter
    def caller(self, caller: Caller) -> None:
        self._caller = caller
        if self._local is not None:
            self._local.caller = caller

    @contextmanager
    def allow_secrets(self) -> Iterator[None]:
        """Turn off the check for keys and tokens in outgoing items, within a `with` block.

        Without this, sending such an item raises `SecretError`. It has no effect if the
        caller is an agent.
        """
        original = self.caller
        self.caller = replace(original, allows_secrets=not get_agent_name(original))
        try:
            yield
        finally:
            self.caller = original

    def close(self) -> None:
        """Close the database. This is idempotent, and committed data is safe without it."""
        if self._home is not None:
            self._home.close()
        self._home = self._local = None

    @property
    def name(self) -> str:
        """The peer's short name, without its cluster."""
        return self.identity.name

    @property
    def address(self) -> str:
        """The peer's full address, `name@cluster`."""
        return self.identity.address

    @property
    def fingerprint(self) -> str:
        """The fingerprint of the peer's key, grouped so that humans can compare it."""
        return self.local.fingerprint

    @property
    def local(self) -> LocalPeer:
        """The internal `LocalPeer` that ticks use. It is not public API and may change."""
        home = self.home
        if self._local is None:
            from peer.home.local_peer import open_peer

            self._local = open_peer(
                self.folder,
                self.identity,
                watchdog=self._exit_on_hang,
                home=home,
                defer_key=self._defers_key,
                share=self._drive,
            )
            self._local.caller = self._caller
            _attach_journal(self._local)
        return self._local

    @property
    def drive(self) -> DriveShare | None:
        """The backend of `local` if that is a network drive. It is not public API."""
        from peer.home.shared_folder import open_share
        from soma_registry.drive.access import get_drive

        if self._local is not None:
            return get_drive(self._local.raw_share)
        if self._drive is None and not is_url(self.identity.share):
            home = get_home_root(self.folder)
            self._drive = get_drive(open_share(self.identity.share, self.name, home=home))
        return self._drive

    @property
    def home(self) -> Home:
        """The peer's database stores. They are not public API and may change."""
        if get_ident() != self._thread:
            raise UsageError(
                "a Peer can only be used in the thread that created it; open another one in this "
                "thread"
            )
        if self._home is None:
            self._home = open_home_in(self.folder)
        return self._home


def _attach_journal(peer: LocalPeer) -> None:
    """Let an agent's turns send through a peer. Other peers do not load the journal."""
    from peer.home.agent_facts import is_agent_home

    if is_agent_home(peer.home):
        from peer.agents.connections.actions import attach_journal

        attach_journal(peer)
