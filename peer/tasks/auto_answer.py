"""Questions that an agent answers where knowledge cannot, and nobody has read them for a while.

Rules: such a question becomes a task in the transaction that acts on it, once; whoever reads or
answers it first ends that task. It asks for a text and no more: its agent sees what everybody may
know, adds no tasks and writes to nobody. What binds any automatic answer binds this one, too. So
many a day, and no question that went to everybody.
"""

from __future__ import annotations

from peer.core.context import Context
from peer.core.text import one_line
from peer.governance import policy
from peer.governance.policy import RATE_LIMIT_NOTICE_KEY
from peer.mail.replies import send_reply
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Task
from peer.tasks import permissions, queue
from soma_protocol import DAY_MS, HOUR_MS, canonical
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError
from soma_protocol.messages import Answer, Item, Question
from soma_protocol.tasks import AGENT

QUESTION_KEY_PREFIX = "question:"
_ALREADY_READ = "somebody read the question"


def schedule_auto_answer(peer: Context, item: Item) -> str | None:
    """Keep a question as a task for later, inside a transaction; else why it is not."""
    assert isinstance(item.body, Question)
    now = peer.clock.wall_ms()
    settings = peer.settings.answer
    text = item.body.text
    if peer.home.tasks.count_by_key_prefix(QUESTION_KEY_PREFIX, now - DAY_MS) >= settings.daily:
        said = f"an agent was given {settings.daily} questions in a day; the others wait for you"
        mend = "`peer inbox` shows them; the setting answer.daily allows more"
        peer.home.notices.open(RATE_LIMIT_NOTICE_KEY, "warn", said, mend, now)
        return said
    answers = policy.evaluate_policy(peer, (Answer.kind,), item.head.author)
    if answers.verdict == "forbidden":
        peer.home.approvals.count_action(answers.verdict, answers.effect, answers.kind)
        return answers.rule
    try:
        permit = permissions.authorize_task(peer, AGENT, text, None)
    except HumanNeededError as error:
        return str(error)
    if peer.home.tasks.get_by_key(QUESTION_KEY_PREFIX + item.id) is None:
        id_ = canonical.encode_base32(peer.entropy.random_bytes(16))
        is_held = permit.verdict == "approve"
        options = TaskOptions(engine=settings.with_, question=item.id, labels=("question",))
        peer.home.tasks.add(
            id_,
            text,
            AGENT,
            options,
            now,
            key=QUESTION_KEY_PREFIX + item.id,
            cause=item.id,
            not_before_ms=now + settings.after * 60_000,
            awaiting_approval=is_held,
        )
        if is_held:
            permissions.request_run_approval(peer, id_, text, AGENT, permit)
    return None


def admit_answer_task(peer: Context, task: Task) -> bool:
    """Whether an agent may begin to answer; if not, the task is ended, or comes again later."""
    if _is_question_handled(peer, task):
        with peer.home.transaction():
            peer.home.tasks.apply_event(task, "cancelled", peer.clock.wall_ms(), why=_ALREADY_READ)
        return False
    author = peer.home.messages.get(task.options.question).author
    why = policy.find_exceeded_budget(peer, "send", 1)
    if why is None and not policy.is_within_auto_send_limit(peer, author):
        why = f"{author} was sent enough by itself in this hour"
    if why is not None:  # before anything is paid for an answer that could not go
        queue.release_task(peer, task, why, peer.clock.wall_ms() + HOUR_MS)
    return why is None


def _is_question_handled(peer: Context, task: Task) -> bool:
    """Whether somebody read the question, or its author erased it."""
    try:
        question = peer.home.messages.get(task.options.question)
    except NotFoundError:
        return True  # this home has forgotten it meanwhile
    return question.read_at is not None or question.state == "erased"


def send_auto_answer(peer: Context, task: Task, text: str, metadata: str) -> bool:
    """Send the result of a task as the answer, in one transaction with its end; False: it is over.

    Where it cannot be sent, that was a failed try.
    """
    now = peer.clock.wall_ms()

    def end() -> None:
        move = peer.home.tasks.apply_event
        if _is_question_handled(peer, task) or not move(
            task, "done", now, result=text, made=metadata, why=""
        ):
            raise _AnswerObsoleteError

    try:
        send_reply(peer, task.options.question, text, auto=True, in_transaction=end)
    except _AnswerObsoleteError:
        with peer.home.transaction():
            peer.home.tasks.apply_event(
                task, "cancelled", now, result=text, made=metadata, why=_ALREADY_READ
            )
        return False
    except SomaError as error:  # where it is kept all the same, the task is over by now
        queue.fail_attempt(peer, task, one_line(str(error), 300))
    return True


class _AnswerObsoleteError(Exception):
    """The task was ended, or its question read, meanwhile: nothing is sent."""
