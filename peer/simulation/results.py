"""What a run says when it is over: plain values, and the same as JSON.

Everything in it follows from the plan, nothing from the machine: no elapsed time, no path, and
orders that do not change. Equal digests mean equal runs.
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
    """A promise that was not kept, as a checker saw it from outside."""

    checker: str
    at_ms: int
    round: int
    who: str
    text: str


@record
class InjectedFault:
    """One fault that happened. `until_ms` is when it ended, None where it took no time."""

    key: str  # instance, slot and fault, such as "core:12:kill"
    fault: str
    round: int
    at_ms: int
    who: str
    text: str
    until_ms: int | None


@record
class RoundStats:
    """The world at the end of one interval of the schedule, in true time.

    `health` has one letter for each name in the order of `Outcome.names`, by observer: a(live)
    l(ate) s(uspect) d(ead) h(alted) u(nknown), `.` for itself and `-` where the observer was not
    there or did not tick.
    """

    number: int
    at_ms: int
    quiet: bool
    promised: int  # messages written so far; one to all counts once for each reader
    under_way: int  # of these, not yet processed by their readers
    ticks: int  # this and the three below: of all peers, in this round
    calls: int
    read_bytes: int
    written_bytes: int
    files: int  # this and the two below: now
    share_bytes: int
    home_bytes: int
    quarantined: int  # this and the two below: what the ticks of this round reported
    problems: int
    paused: int
    health: dict[str, str]


@record
class RunResult:
    """One run from its first tick to the end of its quiet phase."""

    scenario: str
    about: str
    seed: int
    names: tuple[str, ...]
    ticks: int  # rounds in which faults might strike
    quiet: int  # rounds without faults after these
    every_ms: int  # how long a round is
    violations: tuple[Violation, ...]
    strikes: tuple[InjectedFault, ...]
    # Fault → what was seen at peers in its round and the next → how often.
    answers: dict[str, dict[str, int]]
    rounds: tuple[RoundStats, ...]
    waits: tuple[int, ...]  # rounds from promise to act of every message processed, ascending
    totals: dict[str, int]
    digest: str  # BLAKE2b over everything that happened, hex

    @property
    def ok(self) -> bool:
        """Whether every checker was content."""
        return not self.violations

    def to_json(self) -> dict[str, Any]:
        """Everything, for `--json`."""
        return {"ok": self.ok, **asdict(self)}


_SUMMED_FIELDS = (
    "promised",
    "under_way",
    "ticks",
    "calls",
    "read_bytes",
    "written_bytes",
    "files",
    "share_bytes",
    "home_bytes",
    "quarantined",
    "problems",
    "paused",
)


def merge_rounds(rounds: Sequence[RoundStats]) -> RoundStats:
    """One round of several clusters; nobody sees who is alive in another one."""
    everybody = sum(len(one.health) for one in rounds)
    health = dict[str, str]()
    before = 0
    for one in rounds:
        for who, seen in one.health.items():
            health[who] = ("-" * before + seen).ljust(everybody, "-")
        before += len(one.health)
    sums = {name: sum(getattr(one, name) for one in rounds) for name in _SUMMED_FIELDS}
    return replace(rounds[0], at_ms=max(one.at_ms for one in rounds), health=health, **sums)


def merge_results(results: Sequence[RunResult]) -> RunResult:
    """The outcome of a run of several clusters, from theirs."""
    longest = max(len(one.rounds) for one in results)
    answers: dict[str, Counter[str]] = {}
    for one in results:
        for fault, seen in one.answers.items():
            answers.setdefault(fault, Counter()).update(seen)
    digests = "".join(one.digest for one in results)
    return replace(
        results[0],
        names=tuple(name for one in results for name in one.names),
        strikes=tuple(sorted((s for one in results for s in one.strikes), key=lambda s: s.round)),
        answers={fault: dict(sorted(seen.items())) for fault, seen in sorted(answers.items())},
        # The run may have ended before all had played its last round.
        rounds=tuple(
            merge_rounds([one.rounds[min(number, len(one.rounds) - 1)] for one in results])
            for number in range(longest)
        ),
        waits=tuple(sorted(wait for one in results for wait in one.waits)),
        totals=dict(sorted(sum((Counter(one.totals) for one in results), Counter()).items())),
        digest=blake2b(digests.encode(), digest_size=32).hexdigest(),
    )
