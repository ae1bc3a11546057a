"""The ways to strike an act: each is a function that plays all its trials.

share      SIGKILL before, after and amid each call of the share (the `faulty` share)
call       SIGKILL at each system call on home and share, those of SQLite included
error      a system call fails: EIO, ENOSPC, EACCES, ESTALE; once, or from then on
lie        a rename, write, unlink or mkdir on the share that says it worked and did nothing
short      writes beyond a limit are short, and then fail, in home and share
instant    SIGKILL at random instants, several processes at once, again and again in one world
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

from peer.core import clock
from peer.simulation.faulty_share import Fault, FaultyShare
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

RANDOM_RUN_STEPS = 40
MAX_RUN_DAYS = 110  # of a long life: what is told of messages that expire stays for 90 days
LATE_JOINERS = ("late", "later")


def _kill_self() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


# ------------------------------------------------------------------------------ calls of the share


def kill_at_share_calls(campaign: Campaign) -> None:
    """See above."""
    for name, act in campaign.iter_operations("share"):
        if act.kind in ("repair", "join"):
            continue  # they open their share themselves, and `call` strikes them
        for fault in _list_kill_faults(campaign, act, name):
            where = fault.op or "any"
            trial = f"{name}/{fault.name} {where} {fault.at}"
            if not campaign.is_selected(trial):
                continue
            campaign.reset()
            campaign.world.record_attempt(act)

            def through(inner: Share, fault: Fault = fault) -> Share:
                return FaultyShare(inner, [fault], kill=_kill_self)

            end = run_in_fork(campaign.make_job(act, trial, through))
            odd = campaign.finish_operation(act, end, campaign.derive_seed(trial))
            struck = {act.scene: int(end.killed)}
            torn = fault.name == "kill_torn"  # which nobody takes for a document
            campaign.record_trial(
                "share", trial, struck, campaign.recover_and_verify(odd, strict=not torn)
            )


def _list_share_calls(campaign: Campaign, operation: Operation, name: str) -> list[str]:
    """The calls of the share that an act makes undisturbed."""
    campaign.reset()
    seen: list[FaultyShare] = []

    def through(inner: Share) -> Share:
        seen.append(FaultyShare(inner))
        return seen[0]

    def count(report):
        campaign.world.run(operation, seed=name, wrap_share=through)
        report(ops=[call.op for call in seen[0].calls])

    said = run_in_fork(count).output
    assert said is not None, f"{operation} fails undisturbed"
    operations: list[str] = said["ops"]
    return operations


def _list_kill_faults(campaign: Campaign, operation: Operation, name: str) -> list[Fault]:
    """Every kill that can happen to the calls of an act."""
    operations = _list_share_calls(campaign, operation, name)
    faults = [Fault(name="kill_before", at=at) for at in range(1, len(operations) + 1)]
    for op, times in Counter(operations).items():
        if op in ("place", "remove", "make_folder"):
            kinds = ("kill_after", "kill_torn") if op == "place" else ("kill_after",)
            faults += [Fault(name=k, op=op, at=at) for k in kinds for at in range(1, times + 1)]
    return faults[:: campaign.stride]


class ShortWriteShare:
    """A share whose n-th placing writes half of the bytes and then has no room: by the kernel."""

    def __init__(self, inner: Share, at: int) -> None:
        self._inner = inner
        self._left = at

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def place(self, path: str, data: bytes) -> None:
        self._left -= 1
        if self._left:
            self._inner.write(path, data)
            return
        before = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (len(data) // 2, before[1]))
        try:
            self._inner.write(path, data)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, before)
        raise AssertionError("a short write went unnoticed")


# ------------------------------------------------------------------------------ system calls


def kill_at_syscalls(campaign: Campaign) -> None:
    """See above."""

    def injections(point: Syscall) -> list[str]:
        if point.name in READ_SYSCALLS:
            return []
        return [f"{point.name}:signal=SIGKILL:when={point.occurrence}"]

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
    """See above."""

    def injections(point: Syscall) -> list[str]:
        found = []
        for what in ERRORS.get(point.name, ("EIO", "EACCES", "ENOSPC")):
            once = f"{point.name}:error={what}:when={point.occurrence}"
            # From then on also Python could read none of its own files.
            found += [once] if point.name in READ_SYSCALLS else [once, once + "+"]
        return found

    _inject_at_each_syscall(campaign, "error", injections)


def fake_syscall_success(campaign: Campaign) -> None:
    """See above."""

    def injections(point: Syscall) -> list[str]:
        harmless = ("openat", "ftruncate", *READ_SYSCALLS)
        if point.location != "share" or point.name in harmless or point.result < 0:
            return []
        return [f"{point.name}:retval={point.result}:when={point.occurrence}"]

    _inject_at_each_syscall(campaign, "lie", injections)


def _inject_at_each_syscall(
    campaign: Campaign, method: str, injections: Callable[[Syscall], list[str]]
) -> None:
    world = campaign.world
    strace = Strace(campaign.base, world.home, world.share)
    if strace.unavailable_reason:
        campaign.skipped.append(f"{method}: {strace.unavailable_reason}")
        return
    for name, act in campaign.iter_operations(method):
        work = _make_repeatable_job(campaign, act, name.partition("/")[2])
        points = strace.list_syscalls(work)
        assert points, f"{act} makes no calls"
        trials = [inject for point in points for inject in injections(point)]
        skip = campaign.derive_seed(name) % campaign.stride
        # Most trials leave the very bytes that another has left, and healing costs the most.
        well: set[object] = set()
        for inject in trials[skip :: campaign.stride]:
            trial = f"{name}/{inject}"
            if not campaign.is_selected(trial):
                continue
            campaign.reset()
            world.record_attempt(act)
            end = strace.run(work, inject)
            seed = campaign.derive_seed(trial)
            outcome = (
                world.digest(),
                str(end.output),
                end.trace,
                act.kind == "repair" and seed % 2,
            )
            verdict = Findings()
            if outcome not in well:
                odd = campaign.finish_operation(act, end, seed, force_retry=method == "lie")
                verdict = campaign.recover_and_verify(odd, strict=method != "lie")
            if not verdict:
                well.add(outcome)
            struck = int(end.killed if method == "call" else strace.has_injected())
            campaign.record_trial(method, trial, {act.scene: struck}, verdict)


def _make_repeatable_job(campaign: Campaign, operation: Operation, seed: str) -> Job:
    """An act with the same chance and time whenever it is done: the same calls, the same bytes."""
    start = clock.read_clock(campaign.world.clock())

    def work(report):
        campaign.world.make_repeatable(start)
        campaign.world.run(operation, seed=seed, report=report)

    return work


def inject_short_writes(campaign: Campaign) -> None:
    """See above."""
    for name, act in campaign.iter_operations("short"):
        dice = random.Random(campaign.derive_seed(name))
        limits = sorted(
            dice.randrange(34_000, 160_000) for _ in range(max(1, 40 // campaign.stride))
        )
        for trial, limit in [(f"{name}/home {limit}", limit) for limit in limits]:
            if campaign.is_selected(trial):
                campaign.reset()
                work = campaign.make_job(campaign.world.record_attempt(act), trial)
                end = ForkedProcess(work, max_file_bytes=limit).wait()
                _finish_short_write_trial(campaign, trial, act, end, int(end.code != 0))
        if act.kind in ("repair", "join"):
            continue
        for at in range(
            1, _list_share_calls(campaign, act, name).count("place") + 1, campaign.stride
        ):
            trial = f"{name}/share {at}"
            if not campaign.is_selected(trial):
                continue
            campaign.reset()
            work = campaign.make_job(
                campaign.world.record_attempt(act), trial, partial(ShortWriteShare, at=at)
            )
            end = run_in_fork(work)
            _finish_short_write_trial(campaign, trial, act, end, 1)


def _finish_short_write_trial(
    campaign: Campaign, trial: str, operation: Operation, result: ProcessResult, injected: int
) -> None:
    odd = campaign.finish_operation(operation, result, campaign.derive_seed(trial))
    campaign.record_trial(
        "short", trial, {operation.scene: injected}, campaign.recover_and_verify(odd)
    )


# ------------------------------------------------------------------------------ random instants


def kill_at_random_times(campaign: Campaign, kills: int) -> None:
    """Lives, one after the other, until so many processes were killed."""
    seconds: dict[str, float] = {}
    if campaign.only.startswith("instant/"):
        _run_random_trial(campaign, campaign.only, seconds)
        return
    killed = 0
    number = 0
    while killed < kills:
        number += 1
        killed += _run_random_trial(campaign, f"instant/{number}", seconds)


def _run_random_trial(campaign: Campaign, trial: str, durations_s: dict[str, float]) -> int:
    """Many steps in one world, then calm; how many were killed."""
    life = RandomWorkload(campaign, random.Random(campaign.derive_seed(trial)))
    struck: Counter[str] = Counter()
    odd: list[str] = []
    for step in range(RANDOM_RUN_STEPS):
        acts = life.draw_operations(step)
        works = [
            campaign.make_job(campaign.world.record_attempt(act), f"{trial} {step} {n}")
            for n, act in enumerate(acts)
        ]
        delays = life.draw_kill_delays([durations_s.get(act.kind, 0.02) for act in acts])
        for act, end in zip(acts, run_and_kill(works, delays), strict=True):
            struck[act.scene] += end.killed
            if end.seconds is not None:
                durations_s[act.kind] = 0.9 * durations_s.get(act.kind, 0.02) + 0.1 * end.seconds
            odd += campaign.finish_operation(act, end, life.rng.randrange(2))
    odd += life.admit_late_joiners()
    campaign.record_trial("instant", trial, dict(struck), campaign.recover_and_verify(odd))
    return struck.total()


class RandomWorkload:
    """What happens in one world, by the dice.

    In a long one months go by, and nothing is published: a feed keeps 90 days only, and who slept
    longer has not lost what he was never promised.
    """

    def __init__(self, campaign: Campaign, rng: random.Random) -> None:
        campaign.load_scene("send")
        self.campaign = campaign
        self.world = campaign.world
        self.rng = rng
        self.days_left = MAX_RUN_DAYS if rng.random() < 0.3 else 0
        if self.days_left:
            for _ in range(2):
                self.world.run_all(*(Operation("", "tick", name) for name in PEERS))

    def draw_kill_delays(self, durations_s: list[float]) -> list[float | None]:
        """When each process of a step is killed; one in ten lives."""
        dice = self.rng
        return [
            None if dice.random() < 0.1 else dice.uniform(0, 1.3 * took) for took in durations_s
        ]

    def draw_operations(self, number: int) -> list[Operation]:
        """Who does what at once."""
        dice = self.rng
        world = self.world
        install_audit_triggers(world.home)
        names = sorted(find_databases(world.home))
        who = dice.choice(names)
        match dice.choices(["send", "tick", "admit", "repair", "days"], [40, 45, 8, 6, 8])[0]:
            case "send":
                first = self._draw_send(who, f"first of {number}")
            case "admit":
                late = dice.choice(LATE_JOINERS)
                first = Operation("admit", "admit" if world.has_peer(late) else "join", late)
            case "repair":
                first = Operation("repair", "repair", who)
            case "days" if self.days_left:
                days = min(self.days_left, dice.choice([1, 8, 35, 70]))
                self.days_left -= days
                world.advance_time(days * DAY_MS)
                first = Operation("retention", "tick", who)
            case _:
                world.advance_time(dice.choice([1_000, 60_000, QUARTER_DAY_MS]))
                first = Operation("tick", "tick", who)
        acts = [first]
        acts += [
            Operation("tick", "tick", dice.choice(names)) for _ in range(dice.choice([0, 0, 1, 2]))
        ]
        if dice.random() < 0.3:
            acts.append(self._draw_send(dice.choice(names), f"beside {number}"))
        return acts

    def _draw_send(self, sender: str, text: str) -> Operation:
        others = [name for name in PEERS if name != sender]
        what = self.rng.choices(["send", "ask", "share"], [5, 1, 0 if self.days_left else 2])[0]
        to = [ALL] if what == "share" else self.rng.sample(others, self.rng.choice([1, 2]))
        return Operation("send", what, sender, tuple(to), text)

    def admit_late_joiners(self) -> list[str]:
        """Whoever asked to join is admitted; what does not work."""
        odd = []
        for late in filter(self.world.has_peer, LATE_JOINERS):
            end = run_in_fork(self.campaign.make_job(Operation("", "admit", late), late))
            if end.output is None:
                odd.append(f"{late} cannot be admitted: {end.code} {end.trace}")
        return odd
