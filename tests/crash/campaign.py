"""A campaign: trials by name, and the table of what came of them.

A trial's name is a path, `means/scene/act/point` or `instant/life`. With the seed it says
everything that can be said again: `--only NAME` plays that trial alone.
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
MAX_FAILURE_LINES = 12  # of each failure


@dataclass
class TrialCounts:
    """One cell of the table."""

    trials: int = 0
    injected: int = 0
    lost: int = 0
    duplicated: int = 0
    corrupt: int = 0
    unhealthy: int = 0

    def add(self, other: TrialCounts) -> None:
        """Sum up."""
        for name, value in vars(other).items():
            setattr(self, name, getattr(self, name) + value)


@dataclass
class Campaign:
    """What is asked for, where it happens, and what was found so far."""

    base: Path
    seed: int = 1
    only: str = ""
    stride: int = 1  # of the points of an act every so manieth is struck
    keep: Path | None = None  # where the worlds of failures are copied
    table: dict[tuple[str, str], TrialCounts] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)
    _snapshots: dict[str, Path] = field(default_factory=dict)
    _last_progress_s: float = 0.0

    def __post_init__(self) -> None:
        self.world = World(self.base / "now")

    @property
    def injected_count(self) -> int:
        """How many processes were killed, or calls struck, so far."""
        return sum(tally.injected for tally in self.table.values())

    def is_selected(self, name: str) -> bool:
        """Whether a trial is among those asked for; also for the beginning of its name."""
        return name.startswith(self.only) or self.only.startswith(name)

    def derive_seed(self, name: str) -> int:
        """A number that belongs to this name and seed."""
        return zlib.crc32(f"{self.seed} {name}".encode())

    def iter_operations(self, method: str) -> Iterator[tuple[str, Operation]]:
        """Every act of every scene that is asked for; its stage is set when it is handed out."""
        for scene, parts in SCENES.items():
            for part, (setting, acts) in enumerate(parts):
                for act in acts:
                    name = f"{method}/{scene}/{setting.__name__.strip('_')}: {act.kind} {act.peer_name}"
                    if self.is_selected(name):
                        self.load_scene(scene, part)
                        yield name, act

    def load_scene(self, scene: str, part: int = 0) -> None:
        """Set the stage of a scene; it is made once."""
        name = f"{scene}-{part}"
        if name not in self._snapshots:
            shutil.rmtree(self.world.base, ignore_errors=True)
            SCENES[scene][part].set_up(self.world)
            self._snapshots[name] = self.base / f"stage {name}"
            self.world.copy_to(self._snapshots[name])
        self._snapshot = World(self._snapshots[name])
        self.reset()

    def reset(self) -> None:
        """The stage at hand, untouched."""
        self._snapshot.copy_to(self.world.base)
        self._retry_counter = itertools.count()

    def make_job(
        self, operation: Operation, seed: object, wrap_share: ShareWrapper = unwrapped_share
    ) -> Job:
        """An act as the work of a process."""
        return lambda say: self.world.run(operation, seed=seed, report=say, wrap_share=wrap_share)

    def finish_operation(
        self, operation: Operation, result: ProcessResult, seed: int, *, force_retry: bool = False
    ) -> list[str]:
        """What a person does next; the faults in how it went.

        `again`: he sees that it came to nothing, though it was said to be done.
        """
        if result.output is not None:
            self.world.record_success(operation, result.output)
        odd = [f"{operation}: {result.trace}"] if result.code == TRACEBACK_EXIT_CODE else []
        if (force_retry and operation.is_retried) or self._should_retry(operation, result, seed):
            once_more = run_in_fork(
                self.make_job(operation, f"again {seed} {next(self._retry_counter)}")
            )
            if once_more.output is not None:
                self.world.record_success(operation, once_more.output)
            else:
                odd.append(f"{operation} again ended with {once_more.code}: {once_more.trace}")
        return odd

    def _should_retry(self, operation: Operation, result: ProcessResult, seed: int) -> bool:
        """A person does again what did not end well; of a repair he may see that it was done."""
        if not operation.is_retried or result.output is not None:
            return False
        return (
            operation.kind != "repair"
            or seed % 2 == 0
            or needs_repair(self.world.home, operation.peer_name)
        )

    def recover_and_verify(self, problems: Sequence[str], *, strict: bool = True) -> Findings:
        """Some calm rounds in a process of their own, and the verdict."""

        def after(report):
            self.world.run_recovery_rounds()
            report(unwell=self.world.list_doctor_problems())

        healed = run_in_fork(after)
        verdict = self.world.verify(strict=strict)
        verdict.unhealthy += problems
        if healed.output is None:
            verdict.unhealthy.append(f"calm rounds ended with {healed.code}: {healed.trace}")
        else:
            verdict.unhealthy += healed.output["unwell"]
        return verdict

    def record_trial(
        self, method: str, name: str, counts: dict[str, int], verdict: Findings
    ) -> None:
        """Enter a trial in the table; `counts` is how often what scene was struck."""
        first = True
        for scene, struck in counts.items():
            found = TrialCounts(trials=1, injected=struck)
            if first:
                found.lost = len(verdict.lost)
                found.duplicated = len(verdict.duplicated)
                found.corrupt = len(verdict.corrupt)
                found.unhealthy = len(verdict.unhealthy)
            first = False
            self.table.setdefault((method, scene), TrialCounts()).add(found)
        if verdict:
            self._record_failure(name, verdict)
        self._print_progress(name)

    def _record_failure(self, name: str, verdict: Findings) -> None:
        kept = ""
        if self.keep and len(self.failures) < MAX_SAVED_FAILURES and self.world.base.exists():
            aside = self.keep / f"failure-{len(self.failures) + 1}"
            self.world.copy_to(aside)
            kept = f"\n  kept in {aside}"
        lines = "\n  ".join(verdict.lines()[:MAX_FAILURE_LINES])
        replay = f"replay: python -m tests.crash --seed {self.seed} --only '{name}'"
        self.failures.append(f"{name}\n  {lines}{kept}\n  {replay}")
        print(f"\nFAILED {self.failures[-1]}", flush=True)

    def _print_progress(self, name: str) -> None:
        if sys.stderr.isatty() and time.monotonic() - self._last_progress_s > 0.2:
            self._last_progress_s = time.monotonic()
            print(
                f"\r{self.injected_count:7} struck  {name[:80]:80}",
                end="",
                file=sys.stderr,
                flush=True,
            )

    def format_table(self) -> str:
        """The table, in words."""
        head = f"{'means':<12}{'scene':<12}" + "".join(f"{w:>10}" for w in vars(TrialCounts()))
        lines = [head, "-" * len(head)]
        total = TrialCounts()
        for (means, scene), tally in sorted(self.table.items()):
            total.add(tally)
            lines.append(_format_row(means, scene, tally))
        lines += ["-" * len(head), _format_row("all", "", total)]
        lines += [f"skipped: {why}" for why in self.skipped]
        return "\n".join(lines)


def _format_row(method: str, scene: str, counts: TrialCounts) -> str:
    return f"{method:<12}{scene:<12}" + "".join(f"{n:>10,}" for n in vars(counts).values())


@contextmanager
def temporary_workspace() -> Iterator[Path]:
    """A folder in memory where there is one: the death of a process needs no disk."""
    memory = Path("/dev/shm")
    where = memory if os.access(memory, os.W_OK) else None
    with tempfile.TemporaryDirectory(prefix="crash-", dir=where) as folder:
        yield Path(folder)
