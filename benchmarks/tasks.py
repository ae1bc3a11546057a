"""10,000 tasks that do nothing, added and done one by one, beside two queues in SQLite."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import ExitStack, closing

from benchmarks.measure import Target, Turn, contest, shown, timed, typical, verdict
from benchmarks.network import memory, network
from benchmarks.rivals import MissingRivalError, Rival
from benchmarks.rivals.databases import Huey, LiteQueue
from peer.core.context import Context
from peer.stewards.signing import load_current_roster
from peer.storage import open_home, statistics
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Task
from peer.tasks import dispatch, queue
from peer.tick.phases import run_tick
from peer.worker.loop import run_slot
from peer.worker.methods import make_task_runner
from soma_protocol.governance.documents import Roster
from soma_protocol.records import replace

ROUNDS = 10
TASKS = 1_000  # in a turn; a disk needs a minute for all of them
FEW = 100
MANY = 100_000
CLAIMS = 50
SQUAD = ("core", "librarian", "scout", "smith", "warden")
SHARED = 100
CLAIM_FACTOR = 1.5
IDLE_SHARE = 0.01
LITEQUEUE = "litequeue, synchronous FULL"
HUEY = "huey, SqliteHuey with fsync"
WAITING = f"with {MANY:,} waiting"
TARGETS = (
    f"{LITEQUEUE} and {HUEY}: neither is faster than ours",
    f"a worker takes a task {WAITING} in at most {CLAIM_FACTOR} times the time with {FEW}",
    f"of an idle tick at most {IDLE_SHARE:.0%} is spent on looking for tasks",
)


def run(rounds: int) -> None:
    """Print the tables; a rival that is not installed is skipped with a word."""
    _beside_others(rounds)
    _claiming(rounds)
    _idle()
    _in_a_squad()


def _beside_others(rounds: int) -> None:
    """All on one disk; every task is safe when it was added, and again when it was done."""
    with ExitStack() as stack:
        made = stack.enter_context(network(("core",)))
        turns: dict[str, Turn] = {"ours": lambda: _ours(made.peers["core"])}
        rivals: dict[str, Callable[[str], Rival]] = {LITEQUEUE: LiteQueue, HUEY: Huey}
        for name, make in rivals.items():
            try:
                rival = make(os.path.join(made.home, name.partition(",")[0]))
            except MissingRivalError as error:
                print(f"  skipped: {name} ({error})")
                continue
            turns[name] = _theirs(stack.enter_context(closing(rival)))
        targets = [Target(LITEQUEUE, at_least=1), Target(HUEY, at_least=1)]
        contest(f"{TASKS:,} tasks added and done, durable", "ours", turns, targets, rounds)


def _ours(peer: Context) -> float:
    def work() -> None:
        for _ in range(TASKS):
            queue.add_task(peer, "noop")
        done = run_slot(peer, 0, make_task_runner(0))
        if done != TASKS:
            raise RuntimeError(f"{done} tasks were done, not {TASKS}")

    return timed(work)


def _theirs(rival: Rival) -> Turn:
    bodies = [b"noop"] * TASKS

    def turn() -> float:
        return timed(lambda: rival.send(bodies)) + timed(lambda: rival.receive(TASKS))

    return turn


def _in_a_squad() -> None:
    """Five in turn tick and do what they were given since; then one does all of it alone."""
    print(f"\n{SHARED} tasks that do nothing")
    for names in (SQUAD, SQUAD[:1]):
        with network(names, within=memory()) as made:
            keeper = made.peers[names[0]]
            peers = [*made.peers.values()]
            before = load_current_roster(made.signing)
            assert isinstance(before.body, Roster)
            members = [replace(one, roles=("squad/dev",)) for one in before.body.members]
            made.signing.sign(
                replace(
                    before.body,
                    version=before.number + 1,
                    prev=before.digest,
                    members=tuple(members),
                )
            )
            for peer in [*peers, *peers]:  # to hear of the squad, and who has a free slot
                run_tick(peer)
            for _ in range(SHARED):
                queue.add_task(
                    keeper, "noop", options=TaskOptions(squad="dev" if names[1:] else "")
                )
            ticks = [0]
            seconds = timed(lambda: _until_done(keeper, peers, ticks))  # noqa: B023 - at once
            sent = "SELECT count(*) FROM item WHERE mine = 1 AND kind IN ('task', 'step')"
            messages = sum(peer.home.db.read(sent)[0][0] for peer in peers)
            print(
                f"  {len(names)} peers: {ticks[0] / SHARED:.2f} ticks, {messages / SHARED:.2f}"
                f" messages and {shown(seconds / SHARED)} a task"
            )


def _until_done(keeper: Context, peers: list[Context], ticks: list[int]) -> None:
    while keeper.home.tasks.count_by_state().get("done", 0) < SHARED:
        for peer in peers:
            run_tick(peer)
            ticks[0] += 1
            dispatch.flush_outbox(peer, dispatch.dispatch_pending(peer))
            run_slot(peer, 0, make_task_runner(0))


def _claiming(rounds: int) -> None:
    """In memory where that can be had: it is growth that counts."""
    with ExitStack() as stack:
        turns = dict[str, Turn]()
        for name, count in ((f"with {FEW}", FEW), (WAITING, MANY)):
            peer = stack.enter_context(network(("core",), within=memory())).peers["core"]
            with peer.home.transaction():
                for number in range(count):
                    peer.home.tasks.add(
                        f"{number}", "", "noop", TaskOptions(), 0, priority=number % 5
                    )
            turns[name] = _claims(peer)
        target = Target(WAITING, at_most=CLAIM_FACTOR)
        contest("A worker takes a task", f"with {FEW}", turns, [target], rounds)


def _claims(peer: Context) -> Turn:
    """Each taken task is given back, so that there are always as many."""

    def claim() -> None:
        with peer.home.transaction(durable=False):
            task = peer.home.tasks.claim(0, 0)
        assert task is not None
        taken.append(task)

    def turn() -> float:
        seconds = typical(claim, CLAIMS)
        with peer.home.transaction():
            for task in taken:
                peer.home.tasks.apply_event(task, "let go", 0)
            peer.home.tasks.promote_due(0)
        taken.clear()
        return seconds

    taken = list[Task]()
    return turn


def _idle() -> None:
    """The end of a tick asks the home for tasks: each time as a process that did not ask before."""
    with network(("core",)) as made, ExitStack() as stack:
        peer = made.peers["core"]
        whole = typical(lambda: run_tick(peer), CLAIMS)
        path = peer.home.db.path
        homes = [stack.enter_context(closing(open_home(path))) for _ in range(CLAIMS)]
        share = typical(lambda: statistics.has_unfinished_tasks(homes.pop().db), CLAIMS) / whole
    print(f"\nAn idle tick takes {shown(whole)}\n")
    bound = f"at most {IDLE_SHARE:.0%} of it"
    verdict("looking for tasks", bound, f"{share:.2%}", share <= IDLE_SHARE)
