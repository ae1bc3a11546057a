"""The result of a simulation run, as plain values and as JSON.

A result depends only on the plan. It contains no elapsed time or local path, and its collections
have a stable order. Equal digests mean equal runs.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict, replace
from hashlib import blake2b
from typing import Any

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
        description: Its description.
        names: All peers that took part.
        ticks: The number of rounds with faults.
        quiet: The number of fault-free rounds after them.
        every_ms: The length of a round.
        injected_faults: The injected faults.
        reactions: For each fault type, how often each peer reaction was observed in the round of an
            injection and the next.
        totals: Event counts over the whole run.
        digest: A hex BLAKE2b hash of everything that happened.
    """

    scenario: str
    description: str
    seed: int
    names: tuple[str, ...]
    ticks: int
    quiet: int
    every_ms: int
    violations: tuple[Violation, ...]
    injected_faults: tuple[InjectedFault, ...]
    reactions: dict[str, dict[str, int]]
    rounds: tuple[RoundStats, ...]
    totals: dict[str, int]
    digest: str

    @property
    def ok(self) -> bool:
        """Whether the run ended without an invariant violation."""
        return not self.violations

    def to_json(self) -> dict[str, Any]:
        """Return all fields and `ok` as a dict for `--json` output."""
        return {"ok": self.ok, **asdict(self)}


def merge_results(results: Sequence[RunResult]) -> RunResult:
    """Combine the results of linked clusters. `rounds` describes the first cluster."""
    reactions: dict[str, Counter[str]] = {}
    for result in results:
        for fault, counts in result.reactions.items():
            reactions.setdefault(fault, Counter()).update(counts)
    digests = "".join(result.digest for result in results)
    return replace(
        results[0],
        names=tuple(name for result in results for name in result.names),
        injected_faults=tuple(
            sorted(
                (fault for result in results for fault in result.injected_faults),
                key=lambda fault: fault.round,
            )
        ),
        reactions={
            fault: dict(sorted(counts.items())) for fault, counts in sorted(reactions.items())
        },
        totals=dict(sorted(sum((Counter(result.totals) for result in results), Counter()).items())),
        digest=blake2b(digests.encode(), digest_size=32).hexdigest(),
    )
