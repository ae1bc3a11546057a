"""Adding and running 10,000 no-op tasks one by one, compared with two SQLite task queues."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial

from benchmarks.baselines import Baseline, MissingBaselineError
from benchmarks.baselines.databases import Huey, LiteQueue
from benchmarks.measure import (
    Target,
    Trial,
    compare,
    format_seconds,
    measure,
    measure_median,
    print_verdict,
)
from benchmarks.network import find_tmpfs, temporary_network
from peer.extensions.tasks.dispatch import assign
from peer.extensions.tasks.lifecycle import updates
from peer.extensions.tasks.storage.options import TaskOptions
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.statistics import has_task_work
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.submission import submit
from peer.extensions.tasks.worker.loop import run_slot
from peer.extensions.tasks.worker.methods import make_task_runner
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage import open_home
from peer.kernel.tick.phases import run_tick
from peer.trust.stewards.signing import load_current_roster
from soma_protocol.governance.documents import Roster
from soma_protocol.records import replace

ROUNDS = 10
TASKS = 1_000  # Per trial. All rounds together take about a minute on a disk.
FEW = 100
MANY = 100_000
CLAIMS = 50
SQUAD = ("core", "librarian", "scout", "smith", "warden")
SQUAD_TASKS = 100
CLAIM_FACTOR = 1.5
MAX_IDLE_FRACTION = 0.01
LITEQUEUE = "litequeue, synchronous FULL"
HUEY = "huey, SqliteHuey with fsync"
LONG_QUEUE = f"with {MANY:,} queued"
TARGETS = (
    "at least as fast as huey, which is set to sync every commit",
    f"claiming a task {LONG_QUEUE} takes at most {CLAIM_FACTOR} times as long as with {FEW}",
    f"checking for tasks takes at most {MAX_IDLE_FRACTION:.0%} of an idle tick",
)


def run(rounds: int) -> None:
    """Print all task benchmarks, skipping baselines that are not installed."""
    _compare_throughput(rounds)
    _compare_claims(rounds)
    _measure_idle_check()
    _measure_squad()


def _compare_throughput(rounds: int) -> None:
    """Compare the queues on one disk. Each syncs when a task is added and when it finishes."""
    with ExitStack() as stack:
        network = stack.enter_context(temporary_network(("core",)))
        trials: dict[str, Trial] = {"ours": lambda: _measure_tasks(network.peers["core"])}
        baselines: dict[str, Callable[[str], Baseline]] = {LITEQUEUE: LiteQueue, HUEY: Huey}
        for name, create in baselines.items():
            try:
                baseline = create(os.path.join(network.home, name.partition(",")[0]))
            except MissingBaselineError as error:
                print(f"  skipped: {name} ({error})")
                continue
            trials[name] = _make_baseline_trial(stack.enter_context(closing(baseline)))
        targets = [Target(HUEY, at_least=1)]
        compare(f"{TASKS:,} tasks added and completed, durable", "ours", trials, targets, rounds)


def _measure_tasks(peer: LocalPeer) -> float:
    def work() -> None:
        for _ in range(TASKS):
            submit.add_task(peer, "noop")
        completed = run_slot(peer, 0, make_task_runner(0))
        if completed != TASKS:
            raise RuntimeError(f"{completed} tasks were done, not {TASKS}")

    return measure(work)


def _make_baseline_trial(baseline: Baseline) -> Trial:
    bodies = [b"noop"] * TASKS

    def trial() -> float:
        return measure(lambda: baseline.send(bodies)) + measure(lambda: baseline.receive(TASKS))

    return trial


def _measure_squad() -> None:
    """Print the ticks, messages and time per task for a squad of five and for a single peer."""
    print(f"\n{SQUAD_TASKS} no-op tasks")
    for names in (SQUAD, SQUAD[:1]):
        with temporary_network(names, parent=find_tmpfs()) as network:
            coordinator = network.peers[names[0]]
            peers = [*network.peers.values()]
            roster = load_current_roster(network.signing)
            assert isinstance(roster.body, Roster)
            members = [replace(member, roles=("squad/dev",)) for member in roster.body.members]
            network.signing.sign(
                replace(
                    roster.body,
                    version=roster.number + 1,
                    prev=roster.hash,
                    members=tuple(members),
                )
            )
            # Two rounds spread the roster and each peer's free slots.
            for peer in [*peers, *peers]:
                run_tick(peer)
            for _ in range(SQUAD_TASKS):
                submit.add_task(
                    coordinator, "noop", options=TaskOptions(squad="dev" if names[1:] else "")
                )
            ticks = [0]
            seconds = measure(partial(_run_until_done, coordinator, peers, ticks))
            sent = "SELECT count(*) FROM item WHERE is_local = 1 AND kind LIKE 'task-%'"
            messages = sum(peer.home.db.read(sent)[0][0] for peer in peers)
            print(
                f"  {len(names)} peers: {ticks[0] / SQUAD_TASKS:.2f} ticks,"
                f" {messages / SQUAD_TASKS:.2f} messages"
                f" and {format_seconds(seconds / SQUAD_TASKS)} per task"
            )


def _run_until_done(coordinator: LocalPeer, peers: list[LocalPeer], ticks: list[int]) -> None:
    while coordinator.home[TaskStore].count_by_state().get("done", 0) < SQUAD_TASKS:
        for peer in peers:
            run_tick(peer)
            ticks[0] += 1
            updates.flush_outbox(peer, assign.dispatch_pending(peer))
            run_slot(peer, 0, make_task_runner(0))


def _compare_claims(rounds: int) -> None:
    """Compare claiming from a short and a long queue, on tmpfs to avoid disk noise."""
    with ExitStack() as stack:
        trials = dict[str, Trial]()
        for name, count in ((f"with {FEW}", FEW), (LONG_QUEUE, MANY)):
            peer = stack.enter_context(temporary_network(("core",), parent=find_tmpfs())).peers[
                "core"
            ]
            with peer.home.transaction():
                for number in range(count):
                    peer.home[TaskStore].insert_task(
                        f"{number}", "", "noop", TaskOptions(), 0, priority=number % 5
                    )
            trials[name] = _make_claim_trial(peer)
        target = Target(LONG_QUEUE, at_most=CLAIM_FACTOR)
        compare("Claiming a task", f"with {FEW}", trials, [target], rounds)


def _make_claim_trial(peer: LocalPeer) -> Trial:
    """Return a trial that claims tasks and then requeues them to keep the queue's length."""

    def claim() -> None:
        with peer.home.transaction(durable=False):
            task = peer.home[TaskStore].claim(0, 0)
        assert task is not None
        claimed.append(task)

    def trial() -> float:
        seconds = measure_median(claim, CLAIMS)
        with peer.home.transaction():
            for task in claimed:
                peer.home[TaskStore].apply_event(task, "released", 0)
            peer.home[TaskStore].promote_due(0)
        claimed.clear()
        return seconds

    claimed = list[Task]()
    return trial


def _measure_idle_check() -> None:
    """Measure a tick's check for unfinished tasks, with a fresh connection each time."""
    with temporary_network(("core",)) as network, ExitStack() as stack:
        peer = network.peers["core"]
        tick_seconds = measure_median(lambda: run_tick(peer), CLAIMS)
        path = peer.home.db.path
        homes = [stack.enter_context(closing(open_home(path))) for _ in range(CLAIMS)]
        fraction = measure_median(lambda: has_task_work(homes.pop().db), CLAIMS) / tick_seconds
    print(f"\nAn idle tick takes {format_seconds(tick_seconds)}\n")
    bound = f"at most {MAX_IDLE_FRACTION:.0%} of it"
    print_verdict("checking for tasks", bound, f"{fraction:.2%}", fraction <= MAX_IDLE_FRACTION)
