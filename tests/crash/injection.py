"""The failure injection methods; each function runs all trials of one method.

- share: SIGKILL before, after and during each shared-folder call, using `FaultyShare`.
- call: SIGKILL at each system call on the home and shared folder, including SQLite's.
- error: a system call fails with EIO, ENOSPC, EACCES or ESTALE, once or from then on.
- lie: a rename, write, unlink or mkdir on the shared folder reports success but does nothing.
- short: writes beyond a size limit are cut short and then fail.
- instant: SIGKILL at random times, repeatedly, with several concurrent processes.
"""

from __future__ import annotations

import os
import random
import resource
import signal
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any

from peer.home import clock
from soma_protocol import DAY_MS
from soma_protocol.page import ALL
from soma_registry.interface import Share
from tests.crash.campaign import Campaign
from tests.crash.ledger import Findings, find_databases, install_audit_triggers
from tests.crash.processes import (
    READ_SYSCALLS,
    ForkedProcess,
    Job,
    ProcessResult,
    Strace,
    Syscall,
    run_and_kill,
    run_in_fork,
)
from tests.crash.world import PEERS, QUARTER_DAY_MS, Operation
from tests.support.faulty_share import Fault, FaultyShare

RANDOM_RUN_STEPS = 40
MAX_RUN_DAYS = 110  # Problems about expired messages are kept for only 90 days.
LATE_JOINERS = ("late", "later")


def _kill_self() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


# ----------------------------------------------------------------------------shared-folder calls


def kill_at_share_calls(campaign: Campaign) -> None:
    """Kill each operation before, after and during each of its shared-folder calls."""
    for name, operation in campaign.iter_operations("share"):
        if operation.kind in ("repair", "join"):
            continue  # These open the shared folder themselves; the `call` method covers them.
        for fault in _list_kill_faults(campaign, operation, name):
            op = fault.op or "any"
            trial = f"{name}/{fault.name} {op} {fault.at}"
            if not campaign.is_selected(trial):
                continue
            campaign.reset()
            campaign.world.record_attempt(operation)

            def wrap_share(inner: Share, fault: Fault = fault) -> Share:
                return FaultyShare(inner, [fault], kill=_kill_self)

            result = run_in_fork(campaign.make_job(operation, trial, wrap_share))
            problems = campaign.finish_operation(operation, result, campaign.derive_seed(trial))
            injected = {operation.scene: int(result.killed)}
            torn = fault.name == "kill_torn"  # A torn file is expected to be quarantined.
            campaign.record_trial(
                "share", trial, injected, campaign.recover_and_verify(problems, strict=not torn)
            )


def _list_share_calls(campaign: Campaign, operation: Operation, name: str) -> list[str]:
    """Return the shared-folder calls that an operation makes without faults."""
    campaign.reset()
    shares: list[FaultyShare] = []

    def wrap_share(inner: Share) -> Share:
        shares.append(FaultyShare(inner))
        return shares[0]

    def count(report):
        campaign.world.run(operation, seed=name, wrap_share=wrap_share)
        report(ops=[call.op for call in shares[0].calls])

    output = run_in_fork(count).output
    assert output is not None, f"{operation} fails even without faults"
    operations: list[str] = output["ops"]
    return operations


def _list_kill_faults(campaign: Campaign, operation: Operation, name: str) -> list[Fault]:
    """Return a kill fault for each point in an operation's shared-folder calls."""
    operations = _list_share_calls(campaign, operation, name)
    faults = [Fault(name="kill_before", at=position) for position in range(1, len(operations) + 1)]
    for op, times in Counter(operations).items():
        if op in ("place", "remove", "make_folder"):
            kinds = ("kill_after", "kill_torn") if op == "place" else ("kill_after",)
            faults += [
                Fault(name=kind, op=op, at=position)
                for kind in kinds
                for position in range(1, times + 1)
            ]
    return faults[:: campaign.stride]


class ShortWriteShare:
    """A shared folder whose Nth write is cut off halfway by the kernel's file size limit."""

    def __init__(self, inner: Share, at: int) -> None:
        self._inner = inner
        self._writes_left = at

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def write(self, path: str, data: bytes) -> None:
        self._writes_left -= 1
        if self._writes_left:
            self._inner.write(path, data)
            return
        limits = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (len(data) // 2, limits[1]))
        try:
            self._inner.write(path, data)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        raise AssertionError("a short write went unnoticed")


# ------------------------------------------------------------------------------ system calls


def kill_at_syscalls(campaign: Campaign) -> None:
    """Kill each operation at each of its system calls that can change a file."""

    def injections(syscall: Syscall) -> list[str]:
        if syscall.name in READ_SYSCALLS:
            return []
        return [f"{syscall.name}:signal=SIGKILL:when={syscall.occurrence}"]

    _inject_at_each_syscall(campaign, "call", injections)


ERRORS = {
    "openat": ("EIO", "EACCES", "ESTALE", "EMFILE"),
    "write": ("EIO", "ENOSPC"),
    "pwrite64": ("EIO", "ENOSPC"),
    "fsync": ("EIO", "ENOSPC"),
    "fdatasync": ("EIO", "ENOSPC"),
    "ftruncate": ("EIO",),
    "read": ("EIO", "ESTALE"),
    "pread64": ("EIO",),
}


def fail_syscalls(campaign: Campaign) -> None:
    """Make each system call of each operation fail, once or from then on."""

    def injections(syscall: Syscall) -> list[str]:
        specs = []
        for errno in ERRORS.get(syscall.name, ("EIO", "EACCES", "ENOSPC")):
            once = f"{syscall.name}:error={errno}:when={syscall.occurrence}"
            # If all later reads failed, Python could not load its own modules.
            specs += [once] if syscall.name in READ_SYSCALLS else [once, once + "+"]
        return specs

    _inject_at_each_syscall(campaign, "error", injections)


def fake_syscall_success(campaign: Campaign) -> None:
    """Make each modifying system call on the shared folder report success without effect."""

    def injections(syscall: Syscall) -> list[str]:
        excluded = ("openat", "ftruncate", *READ_SYSCALLS)
        if syscall.location != "share" or syscall.name in excluded or syscall.result < 0:
            return []
        return [f"{syscall.name}:retval={syscall.result}:when={syscall.occurrence}"]

    _inject_at_each_syscall(campaign, "lie", injections)


def _inject_at_each_syscall(
    campaign: Campaign, method: str, injections: Callable[[Syscall], list[str]]
) -> None:
    world = campaign.world
    strace = Strace(campaign.base, world.home, world.share)
    if strace.unavailable_reason:
        campaign.skipped.append(f"{method}: {strace.unavailable_reason}")
        return
    for name, operation in campaign.iter_operations(method):
        job = _make_repeatable_job(campaign, operation, name.partition("/")[2])
        syscalls = strace.list_syscalls(job)
        assert syscalls, f"{operation} makes no calls"
        trials = [spec for syscall in syscalls for spec in injections(syscall)]
        offset = campaign.derive_seed(name) % campaign.stride
        # Most trials leave the same bytes as an earlier one, so skip the expensive recovery.
        verified_states: set[object] = set()
        for spec in trials[offset :: campaign.stride]:
            trial = f"{name}/{spec}"
            if not campaign.is_selected(trial):
                continue
            campaign.reset()
            world.record_attempt(operation)
            result = strace.run(job, spec)
            seed = campaign.derive_seed(trial)
            state = (
                world.digest(),
                str(result.output),
                result.trace,
                operation.kind == "repair" and seed % 2,
            )
            findings = Findings()
            if state not in verified_states:
                problems = campaign.finish_operation(
                    operation, result, seed, force_retry=method == "lie"
                )
                findings = campaign.recover_and_verify(problems, strict=method != "lie")
            if not findings:
                verified_states.add(state)
            injected = int(result.killed if method == "call" else strace.has_injected())
            campaign.record_trial(method, trial, {operation.scene: injected}, findings)


def _make_repeatable_job(campaign: Campaign, operation: Operation, seed: str) -> Job:
    """Return a job with fixed randomness and time, so that it always makes the same calls."""
    start = clock.read_clock(campaign.world.clock())

    def job(report):
        campaign.world.make_repeatable(start)
        campaign.world.run(operation, seed=seed, report=report)

    return job


def inject_short_writes(campaign: Campaign) -> None:
    """Run each operation under file size limits that cut its writes short."""
    for name, operation in campaign.iter_operations("short"):
        rng = random.Random(campaign.derive_seed(name))
        limits = sorted(
            rng.randrange(34_000, 160_000) for _ in range(max(1, 40 // campaign.stride))
        )
        for trial, limit in [(f"{name}/home {limit}", limit) for limit in limits]:
            if campaign.is_selected(trial):
                campaign.reset()
                job = campaign.make_job(campaign.world.record_attempt(operation), trial)
                result = ForkedProcess(job, max_file_bytes=limit).wait()
                _finish_short_write_trial(campaign, trial, operation, result, int(result.code != 0))
        if operation.kind in ("repair", "join"):
            continue
        for at in range(
            1, _list_share_calls(campaign, operation, name).count("place") + 1, campaign.stride
        ):
            trial = f"{name}/share {at}"
            if not campaign.is_selected(trial):
                continue
            campaign.reset()
            job = campaign.make_job(
                campaign.world.record_attempt(operation), trial, partial(ShortWriteShare, at=at)
            )
            result = run_in_fork(job)
            _finish_short_write_trial(campaign, trial, operation, result, 1)


def _finish_short_write_trial(
    campaign: Campaign, trial: str, operation: Operation, result: ProcessResult, injected: int
) -> None:
    problems = campaign.finish_operation(operation, result, campaign.derive_seed(trial))
    campaign.record_trial(
        "short", trial, {operation.scene: injected}, campaign.recover_and_verify(problems)
    )


# ------------------------------------------------------------------------------ random times


def kill_at_random_times(campaign: Campaign, kills: int) -> None:
    """Run random workloads until the given number of processes have been killed."""
    durations_s: dict[str, float] = {}
    if campaign.only.startswith("instant/"):
        _run_random_trial(campaign, campaign.only, durations_s)
        return
    killed = 0
    number = 0
    while killed < kills:
        number += 1
        killed += _run_random_trial(campaign, f"instant/{number}", durations_s)


def _run_random_trial(campaign: Campaign, trial: str, durations_s: dict[str, float]) -> int:
    """Run one random workload with kills, verify it and return the number of kills."""
    workload = RandomWorkload(campaign, random.Random(campaign.derive_seed(trial)))
    injected: Counter[str] = Counter()
    problems: list[str] = []
    for step in range(RANDOM_RUN_STEPS):
        operations = workload.draw_operations(step)
        jobs = [
            campaign.make_job(campaign.world.record_attempt(operation), f"{trial} {step} {index}")
            for index, operation in enumerate(operations)
        ]
        delays = workload.draw_kill_delays(
            [durations_s.get(operation.kind, 0.02) for operation in operations]
        )
        for operation, result in zip(operations, run_and_kill(jobs, delays), strict=True):
            injected[operation.scene] += result.killed
            if result.seconds is not None:
                durations_s[operation.kind] = (
                    0.9 * durations_s.get(operation.kind, 0.02) + 0.1 * result.seconds
                )
            problems += campaign.finish_operation(operation, result, workload.rng.randrange(2))
    problems += workload.admit_late_joiners()
    campaign.record_trial("instant", trial, dict(injected), campaign.recover_and_verify(problems))
    return injected.total()


class RandomWorkload:
    """A random sequence of concurrent operations in one world.

    Some workloads span months. Those publish nothing, because a feed keeps items for only 90 days
    and a peer that was offline for longer is not guaranteed to receive them.
    """

    def __init__(self, campaign: Campaign, rng: random.Random) -> None:
        campaign.load_scene("send")
        self.campaign = campaign
        self.world = campaign.world
        self.rng = rng
        self.days_writes_left = MAX_RUN_DAYS if rng.random() < 0.3 else 0
        if self.days_writes_left:
            for _ in range(2):
                self.world.run_all(*(Operation("", "tick", name) for name in PEERS))

    def draw_kill_delays(self, durations_s: list[float]) -> list[float | None]:
        """Draw a kill delay in seconds for each process; one in ten is not killed."""
        rng = self.rng
        return [
            None if rng.random() < 0.1 else rng.uniform(0, 1.3 * duration_s)
            for duration_s in durations_s
        ]

    def draw_operations(self, number: int) -> list[Operation]:
        """Draw the operations that run concurrently in one step."""
        rng = self.rng
        world = self.world
        install_audit_triggers(world.home)
        names = sorted(find_databases(world.home))
        peer_name = rng.choice(names)
        match rng.choices(["send", "tick", "admit", "repair", "days"], [40, 45, 8, 6, 8])[0]:
            case "send":
                first = self._draw_send(peer_name, f"first of {number}")
            case "admit":
                late = rng.choice(LATE_JOINERS)
                first = Operation("admit", "admit" if world.has_peer(late) else "join", late)
            case "repair":
                first = Operation("repair", "repair", peer_name)
            case "days" if self.days_writes_left:
                days = min(self.days_writes_left, rng.choice([1, 8, 35, 70]))
                self.days_writes_left -= days
                world.advance_time(days * DAY_MS)
                first = Operation("retention", "tick", peer_name)
            case _:
                world.advance_time(rng.choice([1_000, 60_000, QUARTER_DAY_MS]))
                first = Operation("tick", "tick", peer_name)
        operations = [first]
        operations += [
            Operation("tick", "tick", rng.choice(names)) for _ in range(rng.choice([0, 0, 1, 2]))
        ]
        if rng.random() < 0.3:
            operations.append(self._draw_send(rng.choice(names), f"beside {number}"))
        return operations

    def _draw_send(self, sender: str, text: str) -> Operation:
        others = [name for name in PEERS if name != sender]
        kind = self.rng.choices(
            ["send", "ask", "share"], [5, 1, 0 if self.days_writes_left else 2]
        )[0]
        to = [ALL] if kind == "share" else self.rng.sample(others, self.rng.choice([1, 2]))
        return Operation("send", kind, sender, tuple(to), text)

    def admit_late_joiners(self) -> list[str]:
        """Admit every peer that asked to join, and return any failures."""
        problems = []
        for late in filter(self.world.has_peer, LATE_JOINERS):
            result = run_in_fork(self.campaign.make_job(Operation("", "admit", late), late))
            if result.output is None:
                problems.append(f"{late} cannot be admitted: {result.code} {result.trace}")
        return problems
