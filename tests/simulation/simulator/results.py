"""The result of a simulation run, as plain values.

A result depends only on the plan. It contains no elapsed time or local path, and its collections
have a stable order. Equal digests mean equal runs.
"""

from __future__ import annotations

from soma_protocol.records import record


@record
class Violation:
    """An invariant violation that a checker detected during a simulation run.

    Attributes:
        checker: The name of the checker, or "crash" for an unexpected exception.
        peer: The affected peer, or "" if there is none.
        text: A description of the violation.
    """

    checker: str
    at_ms: int
    round: int
    peer: str
    text: str


@record
class InjectedFault:
    """One fault that was injected during a simulation run.

    Attributes:
        key: The peer, round and fault, such as "core:12:kill".
        fault: The name of the fault.
        at_ms: The simulated time since the start of the run.
        peer: The peer in whose slot the fault was injected.
        text: A description of the details.
    """

    key: str
    fault: str
    round: int
    at_ms: int
    peer: str
    text: str


@record
class RoundStats:
    """Statistics of the simulated network at the end of one round (one tick interval).

    Attributes:
        files: The current number of files on the drive.
        share_bytes: Their total size.
        home_bytes: The current total size of all home databases.
    """

    number: int
    files: int
    share_bytes: int
    home_bytes: int


@record
class RunResult:
    """The result of one simulation run: its faults, statistics and any violated invariant.

    Attributes:
        scenario: The name of the scenario.
        names: All peers that took part.
        ticks: The number of rounds with faults.
        quiet: The number of fault-free rounds after them.
        every_ms: The length of a round.
        injected_faults: The injected faults.
        rounds: The storage of the first cluster after each round.
        totals: Event counts over the whole run.
        digest: The hex BLAKE2b hashes of everything that happened in each cluster.
    """

    scenario: str
    seed: int
    names: tuple[str, ...]
    ticks: int
    quiet: int
    every_ms: int
    violations: tuple[Violation, ...]
    injected_faults: tuple[InjectedFault, ...]
    rounds: tuple[RoundStats, ...]
    totals: dict[str, int]
    digest: str

    @property
    def ok(self) -> bool:
        """Whether the run ended without an invariant violation."""
        return not self.violations
