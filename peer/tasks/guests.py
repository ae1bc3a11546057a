"""Tasks of others that I do: each is a task of this home, and who gave it hears what came of it.

Rules: taking one is a transaction with the message that brought it, and so is its end with the one
that tells of it. Who gave it may end it, and nobody else's word counts.
"""

from __future__ import annotations

import os

from peer.core.context import Context
from peer.governance import approvals, policy
from peer.governance.approvals import compose_automatic
from peer.governance.in_force import authorization
from peer.mail.attachments import remember_attachments
from peer.storage.task_options import Options
from peer.storage.tasks import Task
from peer.tasks import rights
from peer.tasks.agents import is_one_free
from peer.tasks.parcels import ORIGIN, PROOF, has_commits, names
from peer.tasks.queue import PACKED, folder_of, methods
from protocol import canonical
from protocol.errors import HumanNeededError, UsageError
from protocol.messages import Attachment, Item, Step
from protocol.messages import Task as Wanted
from protocol.tasks import LEVELS, Level

_TEXT_BYTES = 24_000  # escaped they may take twice as much
WORK = "work"  # the key of what my heartbeats say of this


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
    earlier = peer.home.tasks.given(key_of(keeper, body.task, 0).removesuffix("0"))
    earlier = earlier if earlier and rights.may_go_on(peer, earlier, body) else None
    id_ = earlier.id if earlier else canonical.b32(peer.entropy.draw(16))
    level: Level = next((one for one in LEVELS if one == body.level), "normal")
    files = item.head.attachments
    repo = os.path.join(folder_of(peer, id_), ORIGIN) if has_commits(files) else ""
    options = Options(
        keeper=keeper, level=level, budget=body.budget, lease=body.lease, repo=repo,
        files=names(files),
    )  # fmt: skip
    try:
        if body.method not in methods(peer):
            raise UsageError(f"no method is called {body.method[:40]!r} here")
        permit = rights.judge(peer, body.method, body.text, None, options)
    except (HumanNeededError, UsageError) as error:
        tell(peer, keeper, Step(task=body.task, attempt=body.attempt, step="declined",
                                 text=str(error)))  # fmt: skip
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
    if permit.verdict == "approve" and not earlier:  # else it is judged as it begins
        rights.ask(peer, id_, body.text, body.method, permit)
    return None


def hear(peer: Context, item: Item) -> str | None:
    """Whoever gave me a task says something to it, or ends it; inside a transaction."""
    body, keeper, now = item.body, item.head.author, peer.clock.wall_ms()
    assert isinstance(body, Step)
    task = peer.home.tasks.of_key(key_of(keeper, body.task, body.attempt))
    if task is None:
        return f"no task {body.task[:8]} of {keeper} is done here"
    if task.is_over:
        return None  # which I have said
    if body.step == "cancelled":
        peer.home.tasks.move(task, "cancelled", now, why=body.text or f"{keeper} stopped it")
    elif body.text:
        peer.home.tasks.tell(task, keeper, body.text, now)
    return None


def report(peer: Context, task: Task, step: str, text: str) -> None:
    """Tell who gave me a task how it ended; inside the transaction that ends it."""
    task = peer.home.tasks.of(task.n)  # by now it may be a later attempt
    made = canonical.decode(task.made.encode())
    files = tuple(Attachment(**one) for one in made.pop(PACKED, ()))
    _, _, grant = (task.key or "").partition("/")
    id_, _, attempt = grant.partition(":")
    tokens, micros = peer.home.tasks.spent_on(task)
    tell(peer, task.options.keeper, Step(
        task=id_, attempt=int(attempt), step=step, text=_short(text), tokens=tokens, micros=micros,
        made={name: made[name] for name in PROOF if name in made},
    ), files=files)  # fmt: skip


def _short(text: str) -> str:
    """As much of a result as a message has room for."""
    data = text.encode()
    if len(data) <= _TEXT_BYTES:
        return text
    return f"{data[:_TEXT_BYTES].decode(errors='ignore')}\n… {len(data) - _TEXT_BYTES} bytes more"


def tell(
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
    holds = [(one.key or "").partition("/")[2] for one in tasks.of_others() if may_act]
    work = peer.settings.work
    said = canonical.encode({
        "free": max(work.slots - tasks.begun(), 0) if may_act else 0, "holds": holds,
        "labels": work.labels.split(), "agent": is_one_free(peer, "own" if work.full else "folder"),
    })  # fmt: skip
    if peer.home.state.data(WORK) != said:
        with peer.home.transaction(durable=False):
            peer.home.state.put(WORK, said)
