"""Questions that an agent answers where knowledge cannot, and nobody has read them for a while.

Rules: such a question becomes a task in the transaction that acts on it, once; whoever reads or
answers it first ends that task. It asks for a text and no more: its agent sees what everybody may
know, adds no tasks and writes to nobody. What binds any automatic answer binds this one, too. So
many a day, and no question that went to everybody.
"""

from __future__ import annotations

from peer.core.context import Context
from peer.core.rows import one_line
from peer.governance import policy
from peer.governance.policy import BOUND_KEY
from peer.mail.replies import reply
from peer.storage.task_options import Options
from peer.storage.tasks import Task
from peer.tasks import queue, rights
from protocol import DAY_MS, HOUR_MS, canonical
from protocol.errors import HumanNeededError, NotFoundError, SomaError
from protocol.messages import Answer, Item, Question
from protocol.tasks import AGENT

PREFIX = "question:"
_READ = "somebody read the question"


def add_for(peer: Context, item: Item) -> str | None:
    """Keep a question as a task for later, inside a transaction; else why it is not."""
    assert isinstance(item.body, Question)
    now, settings, text = peer.clock.wall_ms(), peer.settings.answer, item.body.text
    if peer.home.tasks.count_of(PREFIX, now - DAY_MS) >= settings.daily:
        said = f"an agent was given {settings.daily} questions in a day; the others wait for you"
        mend = "`peer inbox` shows them; the setting answer.daily allows more"
        peer.home.concerns.open(BOUND_KEY, "warn", said, mend, now)
        return said
    answers = policy.judge(peer, (Answer.kind,), item.head.author)
    if answers.verdict == "forbidden":
        peer.home.approvals.count(answers.verdict, answers.effect, answers.kind)
        return answers.rule
    try:
        permit = rights.judge(peer, AGENT, text, None)
    except HumanNeededError as error:
        return str(error)
    if peer.home.tasks.of_key(PREFIX + item.id) is None:
        id_, is_held = canonical.b32(peer.entropy.draw(16)), permit.verdict == "approve"
        options = Options(engine=settings.with_, question=item.id, labels=("question",))
        peer.home.tasks.add(
            id_, text, AGENT, options, now, key=PREFIX + item.id, cause=item.id,
            not_before=now + settings.after * 60_000, held=is_held,
        )  # fmt: skip
        if is_held:
            rights.ask(peer, id_, text, AGENT, permit)
    return None


def is_wanted(peer: Context, task: Task) -> bool:
    """Whether an agent may begin to answer; if not, the task is ended, or comes again later."""
    if _is_settled(peer, task):
        with peer.home.transaction():
            peer.home.tasks.move(task, "cancelled", peer.clock.wall_ms(), why=_READ)
        return False
    author = peer.home.messages.get(task.options.question).author
    why = policy.over_budget(peer, "send", 1)
    if why is None and not policy.has_room(peer, author):
        why = f"{author} was sent enough by itself in this hour"
    if why is not None:  # before anything is paid for an answer that could not go
        queue.let_go(peer, task, why, peer.clock.wall_ms() + HOUR_MS)
    return why is None


def _is_settled(peer: Context, task: Task) -> bool:
    """Whether somebody read the question, or its author erased it."""
    try:
        question = peer.home.messages.get(task.options.question)
    except NotFoundError:
        return True  # this home has forgotten it meanwhile
    return question.read_at is not None or question.state == "erased"


def answer(peer: Context, task: Task, text: str, made: str) -> bool:
    """Send the result of a task as the answer, in one transaction with its end; False: it is over.

    Where it cannot be sent, that was a failed try.
    """
    now = peer.clock.wall_ms()

    def end() -> None:
        move = peer.home.tasks.move
        if _is_settled(peer, task) or not move(task, "done", now, result=text, made=made, why=""):
            raise _OverError

    try:
        reply(peer, task.options.question, text, auto=True, along=end)
    except _OverError:
        with peer.home.transaction():
            peer.home.tasks.move(task, "cancelled", now, result=text, made=made, why=_READ)
        return False
    except SomaError as error:  # where it is kept all the same, the task is over by now
        queue.fail(peer, task, one_line(str(error), 300))
    return True


class _OverError(Exception):
    """The task was ended, or its question read, meanwhile: nothing is sent."""
