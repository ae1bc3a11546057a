"""Selection, execution and bookkeeping of crash trials.

A trial's name is a path: `method/scene/operation/point`, or `instant/number`. The name and the seed
determine the trial, so `--only NAME` repeats it.
"""

from __future__ import annotations

import itertools
import os
import shutil
import sys
import tempfile
import time
import zlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tests.crash.ledger import Findings, needs_repair
from tests.crash.processes import TRACEBACK_EXIT_CODE, Job, ProcessResult, run_in_fork
from tests.crash.scenes import SCENES
from tests.crash.world import Operation, ShareWrapper, World, unwrapped_share

MAX_SAVED_FAILURES = 5
MAX_FAILURE_LINES = 12  # Per failure.


@dataclass
class TrialCounts:
    """The totals of one row in the results table."""

    trials: int = 0
    injected: int = 0
    lost: int = 0
    duplicated: int = 0
    corrupt: int = 0
    unhealthy: int = 0

    def add(self, other: TrialCounts) -> None:
        """Add the counts of another row to this one."""
        for name, value in vars(other).items():
            setattr(self, name, getattr(self, name) + value)


@dataclass
class Campaign:
    """The options, working directory and results of a crash campaign.

    Attributes:
        only: A prefix of the names of the trials to run.
        stride: Use only every Nth injection point of an operation.
        keep: The folder to which the files of failed trials are copied.
    """

    base: Path
    seed: int = 1
    only: str = ""
    stride: int = 1
    keep: Path | None = None
    table: dict[tuple[str, str], TrialCounts] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)
    _snapshots: dict[str, Path] = field(default_factory=dict)
    _last_progress_s: float = 0.0

    def __post_init__(self) -> None:
        self.world = World(self.base / "now")

    @property
    def injected_count(self) -> int:
        """The number of failures injected so far."""
        return sum(counts.injected for counts in self.table.values())

    def is_selected(self, name: str) -> bool:
        """Return whether a trial name, or a prefix of one, matches `--only`."""
        return name.startswith(self.only) or self.only.startswith(name)

    def derive_seed(self, name: str) -> int:
        """Derive a seed from the campaign's seed and a trial name."""
        return zlib.crc32(f"{self.seed} {name}".encode())

    def iter_operations(self, method: str) -> Iterator[tuple[str, Operation]]:
        """Yield the name and operation of each selected trial group, after loading its scene."""
        for scene, variants in SCENES.items():
            for index, (label, _, operations) in enumerate(variants):
                for operation in operations:
                    name = f"{method}/{scene}/{label}: {operation.kind} {operation.peer_name}"
                    if self.is_selected(name):
                        self.load_scene(scene, index)
                        yield name, operation

    def load_scene(self, scene: str, variant: int = 0) -> None:
        """Reset the world to a scene, building and caching the scene on first use."""
        name = f"{scene}-{variant}"
        if name not in self._snapshots:
            shutil.rmtree(self.world.base, ignore_errors=True)
            SCENES[scene][variant].set_up(self.world)
            self._snapshots[name] = self.base / f"stage {name}"
            self.world.copy_to(self._snapshots[name])
        self._snapshot = World(self._snapshots[name])
        self.reset()

    def reset(self) -> None:
        """Restore the world to the initial state of the current scene."""
        self._snapshot.copy_to(self.world.base)
        self._retry_counter = itertools.count()

    def make_job(
        self, operation: Operation, seed: object, wrap_share: ShareWrapper = unwrapped_share
    ) -> Job:
        """Wrap an operation as a job for a forked process."""
        return lambda report: self.world.run(
            operation, seed=seed, report=report, wrap_share=wrap_share
        )

    def finish_operation(
        self, operation: Operation, result: ProcessResult, seed: int, *, force_retry: bool = False
    ) -> list[str]:
        """Record an operation's result, retry it as a user would, and return any problems.

        With `force_retry`, the user notices that an operation which reported success had no effect.
        """
        if result.output is not None:
            self.world.record_success(operation, result.output)
        problems = [f"{operation}: {result.trace}"] if result.code == TRACEBACK_EXIT_CODE else []
        if (force_retry and operation.is_retried) or self._should_retry(operation, result, seed):
            retry = run_in_fork(
                self.make_job(operation, f"again {seed} {next(self._retry_counter)}")
            )
            if retry.output is not None:
                self.world.record_success(operation, retry.output)
            else:
                problems.append(f"the retry of {operation} exited with {retry.code}: {retry.trace}")
        return problems

    def _should_retry(self, operation: Operation, result: ProcessResult, seed: int) -> bool:
        """Return whether a user would retry; a failed repair may visibly have taken effect."""
        if not operation.is_retried or result.output is not None:
            return False
        return (
            operation.kind != "repair"
            or seed % 2 == 0
            or needs_repair(self.world.home, operation.peer_name)
        )

    def recover_and_verify(self, problems: Sequence[str], *, strict: bool = True) -> Findings:
        """Run fault-free rounds in a forked process, then verify all homes."""

        def recover(report):
            self.world.run_recovery_rounds()
            report(problems=self.world.list_doctor_problems())

        recovery = run_in_fork(recover)
        findings = self.world.verify(strict=strict)
        findings.unhealthy += problems
        if recovery.output is None:
            findings.unhealthy.append(
                f"the recovery rounds exited with {recovery.code}: {recovery.trace}"
            )
        else:
            findings.unhealthy += recovery.output["problems"]
        return findings

    def record_trial(
        self, method: str, name: str, counts: dict[str, int], findings: Findings
    ) -> None:
        """Add a trial to the table; `counts` gives the injected failures per scene."""
        first = True
        for scene, injected in counts.items():
            row = TrialCounts(trials=1, injected=injected)
            if first:
                row.lost = len(findings.lost)
                row.duplicated = len(findings.duplicated)
                row.corrupt = len(findings.corrupt)
                row.unhealthy = len(findings.unhealthy)
            first = False
            self.table.setdefault((method, scene), TrialCounts()).add(row)
        if findings:
            self._record_failure(name, findings)
        self._print_progress(name)

    def _record_failure(self, name: str, findings: Findings) -> None:
        location = ""
        if self.keep and len(self.failures) < MAX_SAVED_FAILURES and self.world.base.exists():
            target = self.keep / f"failure-{len(self.failures) + 1}"
            self.world.copy_to(target)
            location = f"\n  saved in {target}"
        lines = "\n  ".join(findings.lines()[:MAX_FAILURE_LINES])
        replay = f"replay: python -m tests.crash --seed {self.seed} --only '{name}'"
        self.failures.append(f"{name}\n  {lines}{location}\n  {replay}")
        print(f"\nFAILED {self.failures[-1]}", flush=True)

    def _print_progress(self, name: str) -> None:
        if sys.stderr.isatty() and time.monotonic() - self._last_progress_s > 0.2:
            self._last_progress_s = time.monotonic()
            print(
                f"\r{self.injected_count:7} injected  {name[:80]:80}",
                end="",
                file=sys.stderr,
                flush=True,
            )

    def format_table(self) -> str:
        """Format the results as a table with one row per method and scene."""
        header = f"{'method':<12}{'scene':<12}" + "".join(
            f"{column:>11}" for column in vars(TrialCounts())
        )
        lines = [header, "-" * len(header)]
        total = TrialCounts()
        for (method, scene), counts in sorted(self.table.items()):
            total.add(counts)
            lines.append(_format_row(method, scene, counts))
        lines += ["-" * len(header), _format_row("all", "", total)]
        lines += [f"skipped: {reason}" for reason in self.skipped]
        return "\n".join(lines)


def _format_row(method: str, scene: str, counts: TrialCounts) -> str:
    return f"{method:<12}{scene:<12}" + "".join(f"{count:>11,}" for count in vars(counts).values())


@contextmanager
def temporary_workspace() -> Iterator[Path]:
    """Create a temporary folder, in memory if possible, since process kills need no disk."""
    memory = Path("/dev/shm")
    parent = memory if os.access(memory, os.W_OK) else None
    with tempfile.TemporaryDirectory(prefix="crash-", dir=parent) as folder:
        yield Path(folder)
