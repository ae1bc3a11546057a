"""Let an agent answer questions that stored knowledge cannot answer and that stay unread.

Such a question becomes a delayed task, exactly once, in the transaction that processes it. Reading
or answering the question first cancels the task. The agent only writes a text: it sees public
knowledge, and can neither add tasks nor send messages.

The rate limits and policy for automatic replies apply. In addition, `answer.daily` limits the
number of questions per day, and a broadcast question is answered only if it lists this peer in
`first`.
"""

from __future__ import annotations

from peer.core.autonomy import is_autonomous
from peer.core.context import Context
from peer.governance import policy
from peer.governance.policy import RATE_LIMIT_NOTICE_KEY
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Task
from peer.tasks import permissions, queue
from peer.tasks.queue import ALREADY_READ, is_question_handled
from soma_protocol import DAY_MS, HOUR_MS, canonical
from soma_protocol.errors import HumanNeededError
from soma_protocol.messages import Answer, Item, Question
from soma_protocol.tasks import AGENT

QUESTION_KEY_PREFIX = "question:"


def schedule_auto_answer(peer: Context, item: Item) -> str | None:
    """Add a delayed task in which an agent answers a question. Call inside a transaction.

    Returns:
        None if the task was added or already existed, otherwise the reason why it was not added.
    """
    assert isinstance(item.body, Question)
    now_ms = peer.clock.wall_ms()
    settings = peer.settings.answer
    text = item.body.text
    if peer.home.tasks.count_by_key_prefix(QUESTION_KEY_PREFIX, now_ms - DAY_MS) >= settings.daily:
        reason = (
            f"the limit of {settings.daily} automatically answered questions per day was reached"
        )
        remedy = (
            "answer the remaining questions from `peer inbox`, or raise the setting answer.daily"
        )
        peer.home.notices.open(RATE_LIMIT_NOTICE_KEY, "warn", reason, remedy, now_ms)
        return reason
    reply_decision = policy.evaluate_policy(peer, (Answer.kind,), item.head.author)
    if reply_decision.verdict == "forbidden":
        peer.home.approvals.count_action(
            reply_decision.verdict, reply_decision.effect, reply_decision.kind
        )
        return reply_decision.rule
    try:
        run_decision = permissions.authorize_task(peer, AGENT, text, None)
    except HumanNeededError as error:
        return str(error)
    if peer.home.tasks.get_by_key(QUESTION_KEY_PREFIX + item.id) is None:
        task_id = canonical.encode_base32(peer.entropy.random_bytes(16))
        needs_approval = run_decision.verdict == "approve"
        options = TaskOptions(
            engine=settings.with_,
            question=item.id,
            labels=("question",),
            autonomous=is_autonomous(peer),
        )
        peer.home.tasks.add(
            task_id,
            text,
            AGENT,
            options,
            now_ms,
            key=QUESTION_KEY_PREFIX + item.id,
            cause=item.id,
            not_before_ms=now_ms + settings.after * 60_000,
            awaiting_approval=needs_approval,
        )
        if needs_approval:
            permissions.request_run_approval(peer, peer.home.tasks.get(task_id), run_decision)
    return None


def admit_answer_task(peer: Context, task: Task) -> bool:
    """Return whether a task that answers a question automatically should run now.

    The task is cancelled if its question has been read, and postponed by an hour if a budget or
    rate limit would block the reply.
    """
    if is_question_handled(peer, task):
        with peer.home.transaction():
            peer.home.tasks.apply_event(task, "cancelled", peer.clock.wall_ms(), why=ALREADY_READ)
        return False
    author = peer.home.messages.get(task.options.question).author
    reason = policy.find_exceeded_budget(peer, "send", 1)
    if reason is None and not policy.is_within_auto_send_limit(peer, author):
        reason = f"the hourly limit of automatic messages to {author} was reached"
    if reason is not None:  # Do not pay for an answer that cannot be sent.
        queue.release_task(peer, task, reason, peer.clock.wall_ms() + HOUR_MS)
    return reason is None
