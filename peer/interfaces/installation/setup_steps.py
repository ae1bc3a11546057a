"""The result of `peer setup`, and the point at which extensions add steps to it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field

from peer.home.extension_points import ExtensionPoint
from peer.home.findings import Finding, finding_critical
from peer.home.storage.paths import Identity
from peer.membership.pending_join import PendingJoin
from soma_protocol.errors import SomaError


@dataclass
class SetupResult:
    """The outcome of a setup.

    Attributes:
        identity: This machine's peer.
        fingerprint: The fingerprint of its key, or None if the first sync failed.
        has_service: Whether the service has completed a tick, or stands by for `peer run`.
        cron: The schedule of the watchdog, or None if it does not work.
        has_own_machines: Whether the peer is one of several machines of its owner.
        pending: Set while the admitter of its invitation has not decided.
        failures: The steps that were attempted and failed.
        todo: The problems that are left for the user.
        fields: The JSON fields that the extensions add.
        working: A label and a description for each of their parts that works.
        notes: Their remarks, which are shown like problems.
        is_blocked: Whether the setup must be repeated once the user has solved the problems.
    """

    identity: Identity
    fingerprint: str | None = None
    has_service: bool = False
    cron: str | None = None
    has_own_machines: bool = False
    pending: PendingJoin | None = None
    failures: list[Finding] = field(default_factory=list)
    todo: list[Finding] = field(default_factory=list)
    fields: dict[str, object] = field(default_factory=dict)
    working: list[tuple[str, str]] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    is_blocked: bool = False

    @contextmanager
    def attempt(self, check: str, failure: str) -> Iterator[None]:
        """Record an error in the block as a failure of `check`, after the words `failure`."""
        try:
            yield
        except (SomaError, OSError) as error:
            self.failures.append(finding_critical(check, f"{failure}: {error}", ""))


class SetupStep:
    """One part of a setup. The methods are called in the order of their definition.

    An extension's step is shown and applied before that of the engines, and checked after it.

    Attributes:
        home: The home directory.
        options: The values of the options that extensions have added to the command.
        changes: A description of each change that the step will make.
        missing: The prerequisites that only the user can provide, each with its remedy.
    """

    def __init__(self, home: str, options: Mapping[str, object]) -> None:
        self.home = home
        self.options = options
        self.changes: list[str] = []
        self.missing: list[str] = []

    def plan(self, folder: str | None, *, may_ask: bool) -> None:
        """Fill `changes` and `missing`, without changing anything.

        Args:
            folder: The directory of the machine's peer, or None if it has none yet.
            may_ask: Whether `ask` will be called.
        """

    def ask(self) -> list[str]:
        """Ask questions after the user has confirmed, and return the further changes agreed to."""
        return []

    def apply(self, folder: str, result: SetupResult) -> None:
        """Make the changes for the peer in a directory, before its first tick."""

    def check(self, folder: str, result: SetupResult) -> None:
        """Complete the result, after the service has started."""


SETUP_STEPS = ExtensionPoint[type[SetupStep]]("setup_steps")
