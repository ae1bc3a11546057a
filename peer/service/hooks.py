"""The places at which the service and the commands that manage a machine call extensions."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple

from peer.home.findings import Finding
from peer.home.storage.paths import Identity

if TYPE_CHECKING:  # The supervisor must not load the peer's modules.
    from peer.home.local_peer import LocalPeer

Identities = Sequence[tuple[str, Identity]]  # Each with its directory.


class Pace(NamedTuple):
    """An extension's demands on the daemon, from one tick to the next.

    Attributes:
        reason: The trigger that the next tick reports.
        interval_ms: The longest time until that tick, or 0 for no limit.
        is_busy: Whether other peers wait for the ticks, which caps the pause after a slow one.
        expects_work: Whether the shared folder is to be scanned often.
    """

    reason: str = ""
    interval_ms: int = 0
    is_busy: bool = False
    expects_work: bool = False


class ServiceHooks:
    """An extension's part in the service, and in the setup, diagnosis and removal of a machine.

    The steps of `peer setup` have a point of their own
    (`peer.interfaces.installation.setup_steps`).

    Attributes:
        background_commands: The commands that run in the background as `peer NAME --home HOME`,
            and the modules that do so as `python -m NAME FOLDER ARGUMENT`.
        home_files: Patterns for the extension's files in a home, apart from those of identities.
        foreign_folders: The folders in an identity's directory whose files other programs create.
    """

    background_commands: Sequence[str] = ()
    home_files: Sequence[str] = ()
    foreign_folders: Sequence[str] = ()

    def needs_service(self, peer: LocalPeer) -> bool:
        """Return whether a service that runs only on demand must run now."""
        return False

    def get_pace(self, peer: LocalPeer) -> Pace:
        """Return the demands on a daemon that has just ticked."""
        return Pace()

    def find_tick_reason(self, peer: LocalPeer, elapsed_ms: int, ticked_at: int) -> str:
        """Return the trigger for a tick that a waiting daemon must run now, or "".

        Args:
            peer: The local peer.
            elapsed_ms: The monotonic time since the start of the last tick.
            ticked_at: The wall-clock time of that start.
        """
        return ""

    def diagnose(self, home: str, identities: Identities) -> Iterable[Finding]:
        """Run the checks of `peer doctor` for a home's selected peers, which may be damaged."""
        return ()

    def apply_setting(
        self, open_peer: Callable[[], LocalPeer], name: str, value: str
    ) -> Iterable[str]:
        """Do the part of a setting's change that cannot wait for a tick, and return any notes."""
        return ()

    def describe_trusted_member(self, *, is_coordinator: bool) -> Iterable[str]:
        """Return sentences on what else an invited machine or colleague will be able to do."""
        return ()

    def prepare_departure(self, peer: LocalPeer) -> None:
        """Pass unfinished work to other peers, before this one shuts down, leaves or is removed."""

    def list_departure_warnings(self, peer: LocalPeer) -> Iterable[str]:
        """Return a warning for each duty that no other member takes over if the peer leaves."""
        return ()

    def list_purge_warnings(self, peer: LocalPeer) -> Iterable[str]:
        """Return a warning for each thing that is lost if the peer's data is deleted."""
        return ()

    def clean_up(self, folder: str, peer: LocalPeer | None) -> None:
        """Remove what a peer's killed processes have left. `peer` is None if it is damaged."""

    def is_in_use(self, folder: str) -> bool:
        """Return whether a program that only the user can close uses the peer in a directory."""
        return False
