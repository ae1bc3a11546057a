"""Tasks that people take, or agents in sessions of their own: no worker does these.

Rules: whoever keeps a task decides who gets it, here as in `team`. What nobody of a squad is free
for, its members are shown once, as attempt 0; each may claim it, and the first that is heard gets
it. What somebody took ends when they say so, or is given to others as any task is.
"""

from __future__ import annotations

from collections.abc import Callable

from peer.core.context import Context
from peer.core.rows import one_line
from peer.core.validation import checked_text
from peer.governance.approvals import compose_automatic
from peer.storage.task_options import Options
from peer.storage.tasks import Task
from peer.tasks import guests, queue, rights, team
from protocol import canonical
from protocol.errors import NotFoundError, UsageError
from protocol.messages import Item, Step
from protocol.messages import Task as Wanted

_SHOWN = "shown:"  # before the id of a task that a squad can see
shown_max = 10  # at a time: each is a message to every member

# ------------------------------------------------------------------------------- who takes a task


def take(peer: Context, prefix: str = "") -> Task:
    """Do a task oneself, by default the most urgent; its keeper is asked where that is another.

    UsageError where somebody is at it, or it is over.
    """
    tasks = peer.home.tasks
    task = tasks.get(prefix) if prefix else _most_urgent(peer)
    rights.check_steers(peer, task)
    if not _may_take(peer, task):
        raise UsageError(
            f"{task.id[:8]} is a task of {task.options.keeper}, who is in no squad with you; it"
            " cannot be taken without a steward's yes"
        )
    with peer.home.transaction():
        task = tasks.of(task.n)
        if (task.state, task.worker) == ("running", peer.address):
            return task
        if task.state == "open" and task.worker:
            tasks.keep(task, peer.address)
            guests.report(peer, task, "claim", "")
        elif (task.options.keeper and task.is_over) or not _begin(peer, task):
            raise queue.unfit(task, "claimed")
    queue.send(peer, task)
    return tasks.of(task.n)


def _may_take(peer: Context, task: Task) -> bool:
    """Whatever method a task names, whoever takes it follows its words as an agent does."""
    keeper = task.options.keeper
    return bool(
        not keeper or rights.squads_with(peer, keeper) or peer.home.approvals.allows(task.id)
    )


def _most_urgent(peer: Context) -> Task:
    found = [one for one in peer.home.tasks.some(("open",)) if _may_take(peer, one)]
    if not found:
        raise NotFoundError("no task waits for somebody; `peer tasks` lists what there is")
    return min(found, key=lambda one: (one.priority, one.n))


def _begin(peer: Context, task: Task) -> bool:
    """Somebody here is at a task from now on; inside a transaction. False: it is not to be had."""
    tasks, now = peer.home.tasks, peer.clock.wall_ms()
    if task.state in ("failed", "cancelled") and tasks.retry(task, now):  # with what waits for it
        task = tasks.of(task.n)
    mine = {"attempt": task.attempt + 1, "worker": peer.address, "why": ""}
    if not tasks.move(task, "claimed", now, **mine):
        return False
    tasks.begin(tasks.of(task.n), peer.address, "", None, now)
    return True


def hand_in(peer: Context, prefix: str, text: str) -> Task:
    """What came of a task that somebody here took; UsageError for any other."""
    return _end(peer, prefix, "", lambda task: queue.finish(peer, task, checked_text(text)))


def give_up(peer: Context, prefix: str, why: str) -> Task:
    """Somebody took a task and cannot do it: it is tried again by others, and they are told why."""
    why = one_line(checked_text(why), 300)
    return _end(peer, prefix, why, lambda task: queue.fail(peer, task, why))


def _end(peer: Context, prefix: str, why: str, end: Callable[[Task], bool]) -> Task:
    tasks, task = peer.home.tasks, peer.home.tasks.get(prefix)
    rights.check_steers(peer, task)
    if (task.state, task.worker) != ("running", peer.address):
        short = task.id[:8]
        raise UsageError(f"{short} is not with you; `peer task take {short}` comes first")
    if end(task):
        with peer.home.transaction():
            tasks.end(tasks.sessions(task)[-1].n, why, peer.clock.wall_ms())
    queue.send(peer, task)
    return tasks.of(task.n)


def receive(peer: Context, item: Item) -> bool:
    """Somebody shows me a task, or gives me one that was claimed here; inside a transaction.

    False: it is for a worker.
    """
    body, keeper, tasks = item.body, item.head.author, peer.home.tasks
    assert isinstance(body, Wanted)
    there = tasks.of_key(guests.key_of(keeper, body.task, 0))
    is_open = there is not None and there.state == "open"
    if is_open and not body.attempt:
        return True
    if there is not None:
        tasks.forget([there])
    is_claimed = there is not None and is_open and there.worker == peer.address
    if body.attempt and not is_claimed:
        return False
    if not body.attempt and not rights.squads_with(peer, keeper):
        return True  # nobody else has anything to show me
    id_ = there.id if there else canonical.b32(peer.entropy.draw(16))
    options = Options(keeper=keeper, lease=body.lease, budget=body.budget, tokens=body.tokens or 0)
    tasks.add(
        id_, body.text, body.method, options, peer.clock.wall_ms(),
        key=guests.key_of(keeper, body.task, body.attempt), priority=item.head.priority,
        cause=item.id, worker=keeper,
    )  # fmt: skip
    task = tasks.get(id_)
    if body.before:
        tasks.tell(task, keeper, body.before, peer.clock.wall_ms())
    for text in body.context.values():  # A person reads these among the notes.
        tasks.tell(task, keeper, text, peer.clock.wall_ms())
    if is_claimed:
        _begin(peer, task)
    return True


# ------------------------------------------------------------------------------- who keeps a task


def show(peer: Context) -> None:
    """Let squads see what none of them is free for, and what is no longer to be had."""
    home, others = peer.home, [one for one in peer.home.tasks.for_others() if one.options.squad]
    shown = home.state.flags(_SHOWN)
    busy = {peer.bare(one.worker or "") for one in home.tasks.with_others()}
    new = [
        one for one in others[:shown_max]
        if one.id not in shown and _is_text(one) and team.whom(peer, one) is None
        and not busy & set(team.members_of(peer, one.options.squad))  # who will be free soon
    ]  # fmt: skip
    over = set(shown) - {one.id for one in others}
    if not new and not over:
        return
    with home.transaction():
        for one in new:
            home.state.put(_SHOWN + one.id, one.options.squad)
            body = Wanted(task=one.id, method=one.method, text=one.text)
            _tell(peer, one.options.squad, body, one.priority)
        for id_ in over:
            squad = home.state.text(_SHOWN + id_) or ""
            task = home.tasks.get(id_) if home.tasks.has(id_) else None
            who = task.worker if task else None
            said = f"{peer.bare(who)} does it" if who else "it is over"
            step = Step(task=id_, attempt=0, step="cancelled", text=said)
            _tell(peer, squad, step, task.priority if task else 4, who)  # it overtakes nothing
            home.state.forget(_SHOWN + id_)


def _is_text(task: Task) -> bool:
    """Whether words are all that goes to and fro: files are packed and checked by workers."""
    return not (task.options.repo or task.options.files or task.options.check)


def _tell(
    peer: Context, squad: str, body: Wanted | Step, priority: int, but: str | None = None
) -> None:
    for name in team.members_of(peer, squad):
        if peer.full(name) not in (peer.address, but) and team.may_give(peer, name):
            item = compose_automatic(peer, body, priority)
            peer.home.sent.add([item], peer.full(name), peer.clock.wall_ms())


def decide(peer: Context, task: Task, author: str) -> None:
    """Give a task to whoever claims it, or say who has it; inside a transaction."""
    if task.worker == author:
        return
    may = peer.bare(author) in team.members_of(peer, task.options.squad)
    may = may and _is_text(task) and team.may_give(peer, author)
    if may and task.state == "open" and task.worker == "" and team.give(peer, task, author):
        return
    said = f"{peer.bare(task.worker)} does it" if may and task.worker else "it is not to be had now"
    step = Step(task=task.id, attempt=0, step="cancelled", text=said)
    guests.send_step(peer, author, step)
