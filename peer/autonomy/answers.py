"""Let an agent research the questions that are sent or assigned to this peer and stay unread.

Such a question becomes a delayed task, exactly once. Answering the question first, or reading
a direct one, cancels the task, but a quoted insight does so only if the asker endorses it. The
agent only writes a text: it sees public knowledge, and can neither add tasks nor send messages.

No question is researched twice. The agent does not start if it has already worked on an equivalent
question, or while another peer's agent is doing so. `peer.tick.questions` repeats its earlier
answer instead.

The rate limits and policy for automatic replies apply. In addition, `answer.max_per_day` limits the
number of questions per day. An untrusted peer's question is left to the user.
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.core.autonomy import is_autonomous
from peer.core.local_peer import LocalPeer
from peer.governance import policy
from peer.governance.squads import list_common_squads, list_own_squads, list_squads_of
from peer.knowledge.questions import history
from peer.knowledge.questions.history import QuestionHistory, QuestionLog
from peer.knowledge.visibility import filter_by_squads, is_external, list_reply_readers
from peer.storage.tasks.options import TaskOptions, TaskOrigin
from peer.storage.tasks.rows import Task
from peer.tasks.budgets import daily, limits
from peer.tasks.lifecycle import transitions
from peer.tasks.lifecycle.transitions import ALREADY_READ, is_question_handled, is_unknown_result
from peer.tasks.policy import permissions
from soma_protocol import DAY_MS, HOUR_MS, canonical
from soma_protocol.errors import HumanNeededError
from soma_protocol.messages import Answer, Item, Question
from soma_protocol.tasks import AGENT

QUESTION_KEY_PREFIX = "question:"
_LABEL = "question"
_RECHECK_MS = 10 * 60_000  # While an equivalent question is being researched.


def schedule_auto_answer(peer: LocalPeer, item: Item, log: QuestionLog | None = None) -> str | None:
    """Add a delayed task in which an agent answers a question. Call inside a transaction.

    Args:
        peer: The local peer.
        item: The question.
        log: The home's questions, if the caller has already loaded them.

    Returns:
        None if the task was added or is not needed, otherwise the reason why it was not added.
    """
    assert isinstance(item.body, Question)
    if not all(history.is_trusted(peer, reader) for reader in list_reply_readers(item)):
        return None
    log = log or QuestionLog(peer)
    question = log.find(item.id)
    equivalent = log.list_equivalent(item.body, item.head.author)
    if question and _is_already_researched(peer, question, equivalent):
        return None
    now_ms = peer.clock.wall_ms()
    settings = peer.settings.answer
    text = item.body.text
    limit = settings.max_per_day
    if peer.home.tasks.count_by_key_prefix(QUESTION_KEY_PREFIX, now_ms - DAY_MS) >= limit:
        reason = f"the limit of {limit} automatically answered questions per day was reached"
        remedy = "answer the remaining questions from `peer inbox`, or raise answer.max_per_day"
        peer.home.problems.open("auto_send_limit", "warn", reason, remedy, now_ms)
        return reason
    reply_decision = policy.evaluate_policy(peer, Answer.kind, item.head.author)
    if reply_decision.verdict == "forbidden":
        peer.home.approvals.count_action(
            reply_decision.verdict, reply_decision.effect, reply_decision.kind
        )
        return reply_decision.rule
    try:
        run_decision = permissions.authorize_task(peer, AGENT, text, None)
    except HumanNeededError as error:
        return str(error)
    if _find_task(peer, item.id) is None:
        task_id = canonical.encode_base32(peer.entropy.random_bytes(16))
        needs_approval = run_decision.verdict == "approve"
        options = TaskOptions(engine=settings.engine, labels=(_LABEL,))
        peer.home.tasks.insert_task(
            task_id,
            text,
            AGENT,
            options,
            now_ms,
            origin=TaskOrigin(question_id=item.id, autonomous=is_autonomous(peer)),
            key=QUESTION_KEY_PREFIX + item.id,
            cause=item.id,
            not_before_ms=now_ms + settings.delay_minutes * 60_000,
            awaiting_approval=needs_approval,
        )
        if needs_approval:
            permissions.request_run_approval(peer, peer.home.tasks.get(task_id), run_decision)
    return None


def accept_assignment(peer: LocalPeer, question: QuestionHistory, log: QuestionLog) -> bool:
    """Make sure that an assigned question has a task, and return whether an answer may follow."""
    if _find_task(peer, question.id) is None and _has_autonomy_budget(peer):
        with peer.home.transaction():
            schedule_auto_answer(peer, question.node.item, log)
    task = _find_task(peer, question.id)
    if task is None:
        return False
    if task.is_finished:
        return is_question_handled(peer, task)  # Its reader may still reply.
    return task.state == "running" or limits.find_exhausted_budget(peer, task) is None


def _has_autonomy_budget(peer: LocalPeer) -> bool:
    if not is_autonomous(peer):
        return True
    spending = daily.compute_spending(peer)
    return daily.compute_available(peer, spending, is_for_goal=False) > 0


def _find_task(peer: LocalPeer, question_id: str) -> Task | None:
    return peer.home.tasks.get_by_key(QUESTION_KEY_PREFIX + question_id)


def list_agent_answers(peer: LocalPeer, question: QuestionHistory) -> list[Item]:
    """Return the local peer's automatic answers to a question that do not quote an insight."""
    return [
        answer
        for answer in question.answers
        if answer.head.author == peer.address
        and answer.head.auto
        and not question.is_quotation(answer)
    ]


def is_answer_disputed(
    peer: LocalPeer, answer: Item, equivalent: Sequence[QuestionHistory]
) -> bool:
    """Return whether any asker has disputed the text of one of the local agent's answers."""
    copies = [
        copy.id
        for question in equivalent
        for copy in list_agent_answers(peer, question)
        if copy.body == answer.body
    ]
    return history.is_disputed(peer, [answer.id, *copies])


def find_reusable_answer(
    peer: LocalPeer, question: QuestionHistory, equivalent: Sequence[QuestionHistory]
) -> Answer | None:
    """Return the local agent's newest undisputed answer that a question's asker may see, or None.

    Args:
        peer: The local peer.
        question: The question to answer.
        equivalent: The questions that are equivalent to it, oldest first.
    """
    for earlier in reversed(equivalent):
        task = _find_task(peer, earlier.id)
        if task is None or not _may_see_as_much(peer, question.asker, earlier.asker):
            continue
        # The earlier asker or this peer may have left a squad since the research.
        if _has_seen_other_squads(peer, task, question.asker):
            continue
        for answer in list_agent_answers(peer, earlier):
            if isinstance(answer.body, Answer) and not is_answer_disputed(peer, answer, equivalent):
                return answer.body
    return None


def _may_see_as_much(peer: LocalPeer, reader: str, earlier_reader: str) -> bool:
    """Return whether a peer may see all the knowledge that an agent was shown for another peer."""
    if is_external(peer, reader):
        return is_external(peer, earlier_reader)
    squads = set(list_own_squads(peer)).intersection(list_squads_of(peer, earlier_reader))
    return squads.issubset(list_squads_of(peer, reader))


def _has_seen_other_squads(peer: LocalPeer, task: Task, reader: str) -> bool:
    """Return whether a task's agent was shown a squad's item that a reader may not see."""
    prefixes = peer.home.tasks.list_shown_insights(task)
    nodes = [node for prefix in prefixes for node in peer.home.knowledge.find_by_prefix(prefix)]
    return filter_by_squads(peer.home, list_common_squads(peer, [reader]), nodes) != nodes


def is_unknown_to_agent(peer: LocalPeer, equivalent: Sequence[QuestionHistory]) -> bool:
    """Return whether the local agent has recently found no answer to any of these questions."""
    tasks = (_find_task(peer, question.id) for question in equivalent if question.is_recent)
    return any(
        task.state == "done" and is_unknown_result(task.result or "") for task in tasks if task
    )


def _is_already_researched(
    peer: LocalPeer, question: QuestionHistory, equivalent: Sequence[QuestionHistory]
) -> bool:
    is_answered = find_reusable_answer(peer, question, equivalent) is not None
    return is_answered or is_unknown_to_agent(peer, equivalent)


def is_researched_elsewhere(
    peer: LocalPeer, question: QuestionHistory, equivalent: Sequence[QuestionHistory]
) -> bool:
    """Return whether the research on an equivalent question is going to answer this one too.

    Of several assignments, the oldest goes first. Other peers cannot answer a direct question.
    """
    tasks = (_find_task(peer, other.id) for other in equivalent if other.id != question.id)
    # Of two tasks that were started together, the older one continues.
    own_task = _find_task(peer, question.id)
    if any(
        task.state == "running" and (own_task is None or task.row_id < own_task.row_id)
        for task in tasks
        if task
    ):
        return True
    assignment = question.pending_assignment
    if assignment is None:
        return False
    live = history.list_live_assignments(peer, question, equivalent)
    is_behind = bool(live) and live[0].id != assignment.id
    return is_behind or bool(history.list_answer_holders(peer, question, equivalent))


def _explain_obsolete_task(
    peer: LocalPeer, question: QuestionHistory, equivalent: Sequence[QuestionHistory]
) -> str | None:
    """Return the reason why the local agent should no longer research a question, or None."""
    if question.is_declared_closed or question.find_closing_answer():
        return "the question has been answered or retracted"
    if not history.is_trusted(peer, question.asker):
        return "the asker has been muted or is no longer trusted"
    if _is_already_researched(peer, question, equivalent):
        return "an equivalent question has already been researched"
    if question.assignments and question.assignments[-1].researcher != peer.address:
        return "the question has been passed on to another peer"
    return None


def admit_answer_task(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task that answers a question automatically should run now.

    The task is cancelled if its question has been read or needs no research any more. It is
    postponed while an equivalent question is being researched, and if a budget or rate limit would
    block the reply.
    """
    obsolete_reason = ALREADY_READ if is_question_handled(peer, task) else None
    log = QuestionLog(peer)
    if obsolete_reason is None and (question := log.find(task.origin.question_id)):
        equivalent = log.list_equivalent(question.body, question.asker)
        obsolete_reason = _explain_obsolete_task(peer, question, equivalent)
        if obsolete_reason is None and is_researched_elsewhere(peer, question, equivalent):
            until_ms = peer.clock.wall_ms() + _RECHECK_MS
            transitions.release_task(
                peer, task, "an equivalent question is being researched", until_ms
            )
            return False
    if obsolete_reason is not None:
        with peer.home.transaction():
            peer.home.tasks.apply_event(
                task, "cancelled", peer.clock.wall_ms(), reason=obsolete_reason
            )
        return False
    author = peer.home.messages.get(task.origin.question_id).author
    reason = policy.find_exceeded_budget(peer, "send", 1)
    if reason is None and not policy.is_within_auto_send_limit(peer, author):
        reason = f"the hourly limit of automatic messages to {author} was reached"
    if reason is not None:  # Do not pay for an answer that cannot be sent.
        transitions.release_task(peer, task, reason, peer.clock.wall_ms() + HOUR_MS)
    return reason is None
