"""Collect the outcomes that turns wait for, and continue each request once (CAUSE-9).

Every question, task or proposal of a turn is an awaited outcome. The replies to a question arrive
as further outcomes, and wake nothing. When a journal has no awaited outcome left, its inputs
become pending again, and their next turn gets all that has arrived. A *match*, which only quotes a
similar insight, ends no wait.

All functions require a transaction.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.agents.turns.repairs import (
    find_parent_id,
    find_waiting_input,
    is_hosts_note,
    is_repairing,
)
from peer.agents.turns.states import MAX_CHAIN_TURNS, TRANSITIONS, apply_event
from peer.agents.turns.store import Cause, TurnStore
from peer.agents.turns.succession import mark_first_run
from peer.bus.mail.sender import find_message, load_readable_head
from peer.home.local_peer import LocalPeer
from peer.home.storage import statistics
from peer.home.storage.mail.messages import StoredMessage
from peer.trust.governance.authorization import get_authorization
from peer.trust.members import shares_inbox
from peer.trust.policy import Action, allows, build_classifier, find_allowed_ids
from soma_protocol import DAY_MS
from soma_protocol.messages import Answer, Completion, ItemHead, Note
from soma_protocol.page import ALL

if TYPE_CHECKING:
    from peer.bus.mail.assignments import Assignment

ANSWER_TIMEOUT_MS = DAY_MS
SILENCE = "silence"  # The kind of a question's cause. A turn sees it only if no answer has come.
SEARCH = "search"  # The kind of the result of a question that has left its cluster.
_REPLY_KINDS = (Note.kind, Answer.kind, Completion.kind)


def await_outcome(peer: LocalPeer, kind: str, subject: str) -> None:
    """Let the running turn, if there is one, wait for an outcome."""
    if (turn := peer.home[TurnStore].get_running_turn()) and not turn.is_restricted:
        cause = Cause(kind, subject, "awaited", peer.clock.wall_ms(), depth=turn.depth)
        cause = cause._replace(parent_turn=turn.id, journal_id=turn.journal_id)
        may_be_repair = kind == SILENCE and is_hosts_note(peer, turn.request_id)
        if may_be_repair and (served := find_waiting_input(peer, find_parent_id(peer, subject))):
            cause = cause._replace(parent_turn=served.turn_id, journal_id=served.journal_id)
        peer.home[TurnStore].add_cause(cause)


def collect_reply(peer: LocalPeer, reply: StoredMessage, head: ItemHead) -> bool:
    """Store a trusted peer's reply to a turn's question, and return False for any other item."""
    store = peer.home[TurnStore]
    asked = store.find_cause(SILENCE, head.re or "")
    if asked is None or reply.kind not in _REPLY_KINDS:
        return False
    question = find_message(peer, asked.subject)
    is_from_audience = question is None or build_classifier(peer).is_from_audience(question, reply)
    # A late match is passive mail, because it would otherwise continue the request.
    is_open = asked.state == "awaited" or (asked.state == "arrived" and asked.turn_id is None)
    if not is_from_audience or (reply.is_match and not is_open):
        return False
    if asked.state == "dropped" or not store.list_inputs(asked.journal_id or 0):
        return True  # No turn may carry on with a request that was cancelled or replaced.
    if asked.state != "awaited" and is_recalled(peer, asked.subject) and not head.actions:
        return True  # The request has gone on without it.
    if head.actions:
        mark_first_run(peer, asked.journal_id or 0)
    now_ms = peer.clock.wall_ms()
    if reply.kind != Completion.kind:
        # An automatic reply does not carry the depth of its question.
        depth = asked.depth if head.auto else head.wake_depth or 0
        outcome = Cause("message", reply.id, "arrived", now_ms, depth=depth)
        store.add_cause(
            outcome._replace(parent_turn=asked.parent_turn, journal_id=asked.journal_id)
        )
    is_final = not (head.is_interim or (asked.state == "awaited" and _may_be_early(reply)))
    is_final = is_final and not _may_be_followed(peer, asked, reply)
    if head.is_interim and "reopen" in TRANSITIONS[asked.state]:
        apply_event(peer, asked._replace(added_at=now_ms, text="", turn_id=None), "reopen")
    elif is_final and "settle" in TRANSITIONS[asked.state]:
        apply_event(peer, asked, "settle")
    return True


def _may_be_followed(peer: LocalPeer, asked: Cause, reply: StoredMessage) -> bool:
    """Return whether an automatic reply ends no wait, because another peer may yet answer."""
    if reply.auto and reply.kind == Note.kind:
        return statistics.may_be_reassigned(peer.home.db, asked.subject)
    return reply.is_match


def _find_assignment(peer: LocalPeer, question_id: str) -> Assignment | None:
    if not statistics.has_assignment(peer.home.db, question_id):
        return None
    from peer.bus.mail.assignments import AssignmentStore  # Few ticks need it.

    return peer.home[AssignmentStore].find(question_id)


def _may_be_early(reply: StoredMessage) -> bool:
    """Return whether a reply is unprocessed, as it is until its author's earlier pages are here."""
    return reply.state == "new" and not reply.is_internal


def settle_reordered_questions(peer: LocalPeer) -> None:
    """Settle each question whose last reply had overtaken an interim one that has now arrived.

    That is the usual order if the interim reply has attachments, because it waits for them.
    """
    asked = _list_awaited_questions(peer)
    threads = {question.thread for _, question in asked if question}
    answered = peer.home.messages.find_with_replies(threads) if threads else set()
    for cause, question in asked:
        if question is None or question.thread not in answered:
            continue
        replies = [
            (reply, head)
            for reply in peer.home.messages.list_thread(question.thread)
            if reply.kind in _REPLY_KINDS
            if not (reply.is_local or reply.is_internal or reply.is_match)
            if build_classifier(peer).is_from_audience(question, reply)
            if (head := load_readable_head(reply)) and head.re == question.id
        ]
        if not replies:
            continue
        author = max((reply for reply, _ in replies), key=lambda reply: reply.row_id).author
        last, head = max(
            (pair for pair in replies if pair[0].author == author),
            key=lambda pair: (pair[1].at, pair[0].seq or 0, pair[0].row_id),
        )
        is_final = not (
            head.is_interim or _may_be_early(last) or _may_be_followed(peer, cause, last)
        )
        if is_final and find_allowed_ids(peer, Action.WAKE, [last]):
            apply_event(peer, cause, "settle")


def expire_questions(peer: LocalPeer) -> None:
    """End the wait for each question that is overdue, or whose recipient can never answer."""
    for cause, question in _list_awaited_questions(peer):
        if reason := _explain_silence(peer, cause, question):
            apply_event(peer, cause._replace(text=reason), "arrive")


def _list_awaited_questions(peer: LocalPeer) -> list[tuple[Cause, StoredMessage | None]]:
    asked = [each for each in peer.home[TurnStore].list_causes("awaited") if each.kind == SILENCE]
    questions = peer.home.messages.get_many(each.subject for each in asked) if asked else {}
    return [(cause, questions.get(cause.subject)) for cause in asked]


def _explain_silence(peer: LocalPeer, asked: Cause, question: StoredMessage | None) -> str:
    """Return why the agent should stop waiting for the answer to its question, or ""."""
    subject = f"question {asked.subject[:8]}"
    if question is not None and is_given_up(peer, question.id, question.audience):
        return f"Your {subject} was cancelled."
    if assignment := _find_assignment(peer, asked.subject):
        if assignment.state == "failed":
            return f"Your {subject} has failed: {assignment.reason}."
        if assignment.state == "cancelled":
            return f"Your {subject} was cancelled."
        if not assignment.assignee:
            return ""
    if question is None or question.state in ("dropped", "expired"):
        return f"Your {subject} was not delivered, or has been erased."
    name = "The team" if question.audience == ALL else peer.short_name(question.recipient)
    if question.audience != ALL and (reason := explain_absence(peer, name)):
        return f"{reason}, so you get no answer to your {subject}."
    if is_overdue(peer, asked) and not is_asking_agent(peer, question):
        return f"{name} has not answered your {subject} within a day. A later answer wakes you."
    return ""


def is_given_up(peer: LocalPeer, question_id: str, address: str) -> bool:
    """Return whether the peer has cancelled its question to an agent that cannot confirm that."""
    is_silent = peer.home.neighbours.is_silent(peer.short_name(address))
    return is_silent and is_recalled(peer, question_id)


def is_recalled(peer: LocalPeer, question_id: str) -> bool:
    """Return whether the peer has sent the order to cancel its question."""
    return any(order.action == "cancel" for order in peer.home[TurnStore].list_orders(question_id))


def explain_absence(peer: LocalPeer, name: str) -> str:
    """Return why a peer can never reply to an agent, or ""."""
    if shares_inbox(peer, peer.full_address(name)):  # The owner can reply from any machine.
        return ""
    if not allows(peer, Action.WAKE, name):
        return f"{name} is not a trusted member"
    neighbour = peer.home.neighbours.all().get(name)
    return f"{name} has left" if neighbour is not None and neighbour.lifecycle == "left" else ""


def is_asking_agent(peer: LocalPeer, question: StoredMessage) -> bool:
    """Return whether a question is a request for an agent, whose answer has no deadline."""
    is_direct = question.audience != ALL and question.state != "unassigned"
    return is_direct and bool(get_authorization(peer).get_host(peer.short_name(question.audience)))


def is_overdue(peer: LocalPeer, asked: Cause) -> bool:
    """Return whether an outcome has been awaited for a day."""
    return peer.clock.wall_ms() - asked.added_at >= ANSWER_TIMEOUT_MS


def list_unreported_waits(peer: LocalPeer) -> list[Cause]:
    """Return the overdue questions of which the owner has not been told. Their text is empty."""
    awaited = peer.home[TurnStore].list_causes("awaited")
    return [
        each
        for each in awaited
        if each.kind == SILENCE and not each.text and is_overdue(peer, each)
    ]


def list_outcomes(peer: LocalPeer, journal_id: int | None) -> list[Cause]:
    """Return the outcomes of a journal that are awaited, or that no turn has handled yet."""
    outcomes = peer.home[TurnStore].list_causes("awaited", "arrived")
    return [outcome for outcome in outcomes if outcome.journal_id == journal_id]


def continue_requests(peer: LocalPeer) -> None:
    """Make the inputs pending whose outcomes are complete, also if those have come late."""
    store = peer.home[TurnStore]
    awaiting_ids = {cause.journal_id for cause in store.list_causes("awaited")}
    journal_ids = [cause.journal_id for cause in store.list_causes("waiting", "arrived")]
    for journal_id in filter(None, dict.fromkeys(journal_ids)):
        if journal_id in awaiting_ids or is_repairing(peer):  # That turn may add a step.
            continue
        outcomes = list_outcomes(peer, journal_id)
        inputs = store.list_inputs(journal_id)
        if not inputs:
            for outcome in outcomes:
                apply_event(peer, outcome, "drop")
        # An input that is still being served finds the outcomes when its turn ends.
        elif all(cause.state not in ("pending", "held") for cause in inputs):
            _continue_journal(peer, inputs, outcomes)


def _continue_journal(peer: LocalPeer, inputs: list[Cause], outcomes: list[Cause]) -> None:
    waiting = [cause for cause in inputs if cause.state == "waiting"]
    handled = [cause for cause in inputs if cause.state == "handled"]
    if not waiting and any(cause.state == "failed" for cause in inputs):
        return
    for cause in waiting or handled:
        depth = max((outcome.depth for outcome in outcomes), default=cause.depth)
        pending = apply_event(peer, cause._replace(depth=depth, turn_id=None), "continue")
        if depth >= MAX_CHAIN_TURNS:
            apply_event(peer, pending, "hold")
