"""Tasks of others that I do: each is a task of this home, and who gave it hears what came of it.

Rules: taking one is a transaction with the message that brought it, and so is its end with the one
that tells of it. Who gave it may end it, and nobody else's word counts.
"""

from __future__ import annotations

import os

from peer.core.context import Context
from peer.core.rows import one_line
from peer.governance import approvals, policy
from peer.governance.approvals import compose_automatic
from peer.governance.in_force import authorization
from peer.mail.attachments import remember_attachments
from peer.storage.task_options import Options
from peer.storage.tasks import Task
from peer.tasks import rights
from peer.tasks.agents import is_one_free
from peer.tasks.parcels import PROOF, has_commits, names
from peer.tasks.queue import PACKED, folder_of, is_for_agents, methods
from peer.tasks.task_branch import WORKSPACE
from protocol import canonical, limits, wire
from protocol.errors import HumanNeededError, UsageError
from protocol.messages import Attachment, Item, Step
from protocol.messages import Task as Wanted
from protocol.self_signed import Work
from protocol.tasks import AT_HOME, LEVELS, PLAIN, SHELL, Level

_TEXT_BYTES = 24_000  # as JSON; with the rest of a step that goes over a link, too
WORK = "work"  # the key of what my heartbeats say of this
_OVERTAKEN = "overtaken:"  # + keeper: its last attempts that were cancelled before they came


def key_of(keeper: str, task: str, attempt: int) -> str:
    """By what a task of somebody else is known here."""
    return f"{keeper}/{task}:{attempt}"


def take(peer: Context, item: Item) -> str | None:
    """Take on what somebody wants done; inside a transaction. Returns why not, which is told."""
    from peer.tasks.claims import receive  # which are built on this

    if receive(peer, item):
        return None
    body, keeper, now = item.body, item.head.author, peer.clock.wall_ms()
    assert isinstance(body, Wanted)
    key = key_of(keeper, body.task, body.attempt)
    if (there := peer.home.tasks.of_key(key)) is not None:
        if there.is_over:  # its keeper went back to an older home, and asks again
            is_done = there.state == "done"
            report(peer, there, "done" if is_done else "declined", there.result or there.why)
        return None
    if body.epoch not in (None, peer.home.state.epoch):  # what is still wanted is given again
        _answer(peer, keeper, body, "declined", f"{peer.name} has begun anew since this was given")
        return None
    if f"{body.task}:{body.attempt}" in _overtaken(peer, keeper):
        _answer(peer, keeper, body, "declined", "")
        return None
    earlier = peer.home.tasks.given(key_of(keeper, body.task, 0).removesuffix("0"))
    earlier = earlier if earlier and rights.may_go_on(peer, earlier, body) else None
    id_ = earlier.id if earlier else canonical.b32(peer.entropy.draw(16))
    level: Level = next((one for one in LEVELS if one == body.level), "normal")
    files = item.head.attachments
    repo = os.path.join(folder_of(peer, id_), WORKSPACE) if has_commits(files) else ""
    tokens, micros = _budgets(peer, keeper, body)
    options = Options(
        keeper=keeper, level=level, budget=micros, tokens=tokens, lease=body.lease,
        repo=repo, files=names(files), by_agent=body.by_agent, submitter_checks=bool(body.check),
    )  # fmt: skip
    try:
        if body.method not in methods(peer) or body.method in AT_HOME:
            raise UsageError(f"it has no method {body.method[:40]!r} for others")
        permit = rights.judge(peer, body.method, body.text, None, options)
        if permit.verdict == "approve" and not earlier:  # else it is judged as it begins
            rights.ask(peer, id_, body.text, body.method, permit)
            _answer(peer, keeper, body, "note", f"it waits for a steward's yes: {permit.rule}")
    except (HumanNeededError, UsageError) as error:
        _answer(peer, keeper, body, "refused", f"{peer.name} refused: {error}")
        return str(error)
    if earlier:  # in the same folder, and with the same agent
        peer.home.tasks.give_again(earlier, key, item.id, options, now)
    else:
        peer.home.tasks.add(
            id_, body.text, body.method, options, now, key=key, priority=item.head.priority,
            cause=item.id, held=permit.verdict == "approve",
        )  # fmt: skip
    if body.before:
        peer.home.tasks.tell(peer.home.tasks.get(id_), keeper, body.before, now)
    return None


def _overtaken(peer: Context, keeper: str) -> list[str]:
    return (peer.home.state.text(_OVERTAKEN + keeper) or "").split()


def _budgets(peer: Context, keeper: str, body: Wanted) -> list[int]:
    """Tokens and money for all attempts here: its keeper names those for this one."""
    last = peer.home.tasks.given(f"{keeper}/{body.task}:")
    spent = peer.home.tasks.spent_on(last) if last else (0, 0)
    both = zip((body.tokens, body.budget), spent, strict=True)
    return [min(more + before, limits.int_abs_max) if more else 0 for more, before in both]


def _answer(peer: Context, keeper: str, body: Wanted, step: str, text: str) -> None:
    send_step(peer, keeper, Step(task=body.task, attempt=body.attempt, step=step, text=text))


def hear(peer: Context, item: Item) -> str | None:
    """Whoever gave me a task says something to it, or ends it; inside a transaction."""
    body, keeper, now = item.body, item.head.author, peer.clock.wall_ms()
    assert isinstance(body, Step)
    task = peer.home.tasks.of_key(key_of(keeper, body.task, body.attempt))
    if task is None:
        if body.step == "cancelled" and body.attempt:  # it may yet come, on an older epoch's page
            last = [*_overtaken(peer, keeper), f"{body.task}:{body.attempt}"]
            peer.home.state.put(_OVERTAKEN + keeper, " ".join(last[-limits.held_tasks_max :]))
        return f"no task {body.task[:8]} of {keeper} is done here"
    if task.is_over:
        return None  # which I have said
    if body.step == "cancelled":
        peer.home.tasks.move(task, "cancelled", now, why=body.text or f"{keeper} stopped it")
        if task.options.budget or task.options.tokens:
            report(peer, task, "declined", "")  # the rest of its share is free again
        elif any(peer.home.tasks.spent_on(task)):
            report(peer, task, "note", "")  # what it has cost
    elif body.text:
        peer.home.tasks.tell(task, keeper, body.text, now)
    return None


def report(peer: Context, task: Task, step: str, text: str) -> None:
    """Tell who gave me a task how it ended; inside the transaction that ends it."""
    task = peer.home.tasks.of(task.n)  # by now it may be a later attempt
    made = canonical.decode(task.made.encode())
    files = tuple(Attachment(**one) for one in made.pop(PACKED, ()))
    id_, _, attempt = task.grant.partition(":")
    tokens, micros = peer.home.tasks.spent_on(task)
    send_step(peer, task.options.keeper, Step(
        task=id_, attempt=int(attempt), step=step, text=short(text), tokens=tokens, micros=micros,
        made={name: one_line(str(made[name]), 300) for name in PROOF if name in made},
    ), files=files)  # fmt: skip


def short(text: str, bytes_max: int = _TEXT_BYTES) -> str:
    """As much of a text as takes so many bytes in a message, and how much is left out."""
    kept = text
    while kept and (size := len(canonical.encode([kept]))) > bytes_max:
        kept = kept[: len(kept) * bytes_max // size]
    return text if kept == text else f"{kept}\n… {len(text) - len(kept)} characters more"


def send_step(
    peer: Context, to: str, body: Step, priority: int = 1, files: tuple[Attachment, ...] = ()
) -> None:
    """Say something about an attempt, once a charter lets it; inside a transaction.

    What is never let go costs a lease, and then somebody else is given the task.
    """
    item = compose_automatic(peer, body, priority, files)
    permit = policy.judge(peer, [body.kind], to)
    if permit.verdict != "approve":
        if permit.verdict != "forbidden":
            peer.home.sent.add([item], to, peer.clock.wall_ms())
            remember_attachments(peer, [item])
    elif approvals.refusal(peer, [item]) is None:
        approvals.keep_request(peer, item, to, permit)
        remember_attachments(peer, [item])


def end_unwanted(peer: Context) -> None:
    """End what is done for whom stewards halted or took out, with all that came of it.

    A thief obeys neither. Who was halted is told, and can give it again afterwards.
    """
    holds, tasks = authorization(peer), peer.home.tasks
    for task in tasks.of_others():
        keeper = task.options.keeper
        is_member = holds.admits(keeper)
        if "@" in peer.bare(keeper) or (is_member and not holds.halts_of(keeper)):
            continue
        why = f"{peer.bare(keeper)} is {'halted' if is_member else 'no member any more'}"
        with peer.home.transaction():
            left = [task]
            while left:
                one = tasks.of(left.pop().n)
                left += tasks.added_by(one)
                is_ended = tasks.move(one, "cancelled", peer.clock.wall_ms(), why=why)
                if is_ended and is_member and one.n == task.n:
                    report(peer, one, "declined", why)


def note_work(peer: Context, *, may_act: bool) -> None:
    """Let my heartbeats say what I hold of others, and how many slots are free; halted, nothing.

    What stewards refused before it began, its keeper is told now.
    """
    tasks = peer.home.tasks
    for one in tasks.refused() if may_act else ():
        with peer.home.transaction():
            report(peer, one, "refused", one.why)
            tasks.note_told(one)
    said = canonical.encode(wire.dump(my_work(peer) if may_act else Work(free=0)))
    if peer.home.state.data(WORK) != said:
        with peer.home.transaction(durable=False):
            peer.home.state.put(WORK, said)


def my_work(peer: Context) -> Work:
    """What I hold of others, and what more could begin here."""
    tasks, work, has_agent = peer.home.tasks, peer.settings.work, is_one_free(peer)
    can = [
        one for one in methods(peer)
        if one not in PLAIN and (one != SHELL or work.shell == "yes")
        and (has_agent or not is_for_agents(peer, one))
    ]  # fmt: skip
    return Work(
        free=max(work.slots - tasks.begun(), 0), methods=tuple(can[: limits.held_tasks_max]),
        labels=tuple(work.labels.split()),
        holds=tuple(one.grant for one in tasks.of_others()[: limits.held_tasks_max]),
    )  # fmt: skip
