"""The loop of a worker: go on with what dead ones left, take a slot, then claim and do tasks.

Rules: each slot has a lock that the kernel frees when its worker ends, however that happens. A
task that is being done in a slot that nobody holds was left, so nothing runs twice and nothing is
forgotten. Not here: how a task is done, and that a halt or its owner ends it (`attempt`).
"""

from __future__ import annotations

from collections.abc import Callable

from peer.core import lock
from peer.core.clock import pause
from peer.core.context import Context
from peer.storage.tasks import Task
from peer.tasks import answering, queue, rights, team
from peer.tasks.starting import STAYS_MS, WAITING, slot_lock, slots
from peer.worker.attempt import name_of, obstacle
from peer.worker.outcome import Outcome
from peer.worker.process import end_left

Do = Callable[[Context, Task], Outcome]
_LOOK_MS, _WAIT_MS = 1_000, 1_000


def work(peer: Context, do: Callable[[int], Do]) -> int:
    """Do tasks until none is left that can begin within the hour; returns how many ended.

    `do` makes what does them, for a slot.
    """
    done = 0
    _chat(peer)
    while True:
        rescue(peer)
        team.send_to(peer, team.hand_out(peer))
        found = _in_a_slot(peer, do)
        if found is None:
            return done  # others are at it
        done += found
        is_more = peer.home.tasks.is_one_open() or team.is_somebody_free(peer)
        if is_more and not obstacle(peer):
            continue  # it came when this one was leaving, or waited for a free slot
        if not _wait(peer):
            return done


def _in_a_slot(peer: Context, do: Callable[[int], Do]) -> int | None:
    for slot in slots(peer):
        with lock.held(peer.folder, slot_lock(slot)) as mine:
            if mine:
                return in_slot(peer, slot, do(slot))
    return None


def in_slot(peer: Context, slot: int, do: Do) -> int:
    """Do tasks in a slot whose lock this process has; returns how many ended."""
    done, looked = 0, -_LOOK_MS
    while True:
        now = peer.clock.monotonic_ms()
        if now - looked >= _LOOK_MS:
            if obstacle(peer) or slot not in slots(peer):
                return done
            queue.add_due(peer)
            looked = now
        with peer.home.transaction(durable=False):
            task = peer.home.tasks.claim(slot, peer.clock.wall_ms())
        if task is None:
            return done
        if task.options.question and not answering.is_wanted(peer, task):
            continue
        if not rights.may_begin(peer, task):
            continue
        settle(peer, task, do(peer, task))
        if task.options.keeper:
            team.send_to(peer, [task.options.keeper])
        if task.options.labels:  # as all have that are told there
            _chat(peer)
        done += 1


def _chat(peer: Context) -> None:
    if peer.settings.telegram.chat and not peer.home.state.text("moved"):
        from peer.worker.telegram import sync

        sync(peer)


def rescue(peer: Context) -> None:
    """What workers were at when they died goes on, or counts where it was handed in.

    In every slot: another worker may never come to the one that had it.
    """
    for slot in sorted({one.slot or 0 for one in peer.home.tasks.running()}):
        with lock.held(peer.folder, slot_lock(slot)) as free:
            for task in peer.home.tasks.running(slot) if free else ():
                end_left(name_of(peer, task))
                take_over(peer, peer.home.tasks.of(task.n))  # it may have handed in until then


def take_over(peer: Context, task: Task) -> None:
    """An attempt ended with its worker: what it handed in counts, else the next one begins."""
    if task.result is not None and not task.options.is_judged:  # by whoever goes on
        queue.finish(peer, task, task.result, task.made)
    else:
        queue.cut_off(peer, task, "interrupted")


def settle(peer: Context, task: Task, outcome: Outcome) -> None:
    """Commit what came of an attempt; nothing where the task is not this attempt's any more."""
    if outcome.rest_ms is not None:
        queue.let_go(peer, task, outcome.fault, outcome.rest_ms)
    elif outcome.fault:
        queue.fail(peer, task, outcome.fault, for_good=outcome.for_good)
    elif outcome.refused:
        queue.refuse(peer, task, outcome.result, outcome.made, outcome.refused)
    else:
        queue.finish(peer, task, outcome.result, outcome.made)


def _wait(peer: Context) -> bool:
    """Wait until a task can begin; False: none will soon, or another worker waits for it."""
    with lock.held(peer.folder, WAITING) as mine:
        while mine:
            now = peer.clock.wall_ms()
            coming = peer.home.tasks.next_ms(now)
            if coming is None or coming > now + STAYS_MS or obstacle(peer):
                return False
            if coming <= now or peer.home.tasks.is_one_open():
                return True
            pause(_WAIT_MS)
    return False
