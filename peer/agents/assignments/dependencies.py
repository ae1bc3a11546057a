"""Decide how the requests and tasks stand for which other work waits (ASSIGN-5).

Only their holder knows when they have ended, so the requester asks that one for reports. It judges
by its own mail a question that it has put to people or to the whole team, and one that was answered
before its agent fell silent. A verdict is not final: a retry, a late answer or a reply lets the
work wait again. All functions that write require a transaction.
"""

from __future__ import annotations

from contextlib import suppress

from peer.agents.assignments.answers import Reply, list_received_answer
from peer.agents.assignments.reports import request_reports
from peer.agents.teammates import routing
from peer.agents.turns.causes import MESSAGE_KINDS, is_cancelled_question, is_context
from peer.agents.turns.outcomes import explain_absence, is_asking_agent, is_recalled
from peer.agents.turns.store import TurnStore
from peer.bus.mail.assignments import Assignment, AssignmentStore, Dependency
from peer.bus.mail.sender import find_message, get_source
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.knowledge.questions import history
from peer.trust.members import find_epoch, has_left
from peer.trust.policy import Action, find_allowed_ids
from soma_protocol.errors import NotFoundError
from soma_protocol.messages import Signal
from soma_protocol.page import ALL

ANSWERED = "answered"
# The other states of a dependency that has ended, each with the end of a sentence about it.
FAILURES = {
    "failed": "has failed",
    "cancelled": "was cancelled",
    "unanswered": "has ended without an answer",
    "withheld": "has an answer that cannot be passed on",
    "returned": "was given back by its agent",
    "absent": "is with a member that has left or is not trusted",
}
_UNDELIVERED = ("dropped", "expired")


def explain_failure(assignment: Assignment) -> str:
    """Return why the dependencies of an assignment have made it fail, or ""."""
    failed = (each for each in assignment.after if each.state in FAILURES)
    return next((f"{each.name} {FAILURES[each.state]}" for each in failed), "")


def explain_wait(peer: LocalPeer, assignment: Assignment) -> str:
    """Return what a blocked assignment waits for. An answer may be here before its report is."""
    awaited = [each for each in assignment.after if each.state != ANSWERED]
    if unanswered := [each for each in awaited if not _is_unconfirmed(peer, each)]:
        names = " and ".join(each.name for each in unanswered)
        if all(each.kind == "request" for each in unanswered):
            return f"it waits for the answer to {names}"
        return f"it waits for {names}; a task counts once it is merged, or done without commits"
    names = " and ".join(each.name for each in awaited)
    agents = " and ".join(dict.fromkeys(peer.short_name(each.agent) for each in awaited))
    verb = "are" if awaited[1:] else "is"
    return f"{names} {verb} answered, and it waits only for {agents} to confirm that"


def _is_unconfirmed(peer: LocalPeer, dependency: Dependency) -> bool:
    """Return whether the answer to an own question is here, but not yet its agent's report."""
    is_unreported = dependency.agent and not dependency.report
    question = find_message(peer, dependency.id) if is_unreported else None
    answer = list_received_answer(peer, question) if question and question.is_local else []
    return bool(answer) and not _find_follow_up(peer, dependency, answer[-1].row_id)


def follow_dependencies(peer: LocalPeer, assignment: Assignment) -> Assignment:
    """Return an assignment with the present states of its dependencies, and ask for reports."""
    after = tuple(
        _follow(peer, assignment, each) if each.kind == "request" else _follow_holder(peer, each)
        for each in assignment.after
    )
    # The notes that only carry an answer to this peer are no news for its inbox.
    replies = peer.home.messages.get_many(id for each in after for id in each.replies).values()
    if row_ids := [reply.row_id for reply in replies if get_source(reply)]:
        peer.home.messages.mark_read(row_ids, peer.clock.wall_ms())
    return assignment._replace(after=after)


def _follow_holder(peer: LocalPeer, dependency: Dependency) -> Dependency:
    """Follow work that has no question, so that only its holder's reports count."""
    is_absent = not dependency.report and has_left(peer, dependency.agent)
    state = "absent" if is_absent else dependency.report
    return _check_answer(peer, _await_report(peer, dependency._replace(state=state)))


def _follow(peer: LocalPeer, waiting: Assignment, dependency: Dependency) -> Dependency:
    question = find_message(peer, dependency.id)
    question = question if question and question.is_local else None
    own = peer.home[AssignmentStore].find(dependency.id)
    own = own if own and own.requester == peer.address else None
    if own and not own.assignee:
        return Dependency(dependency.id, state=own.state if own.is_finished else "")
    if state := _find_unsent_state(peer, dependency.id):
        return dependency._replace(state=state)
    if question is None and not dependency.agent:
        return dependency._replace(state="cancelled")
    if question is not None and not is_asking_agent(peer, question):
        return _check_answer(peer, _judge_replies(peer, dependency, question, own))
    if question is not None and question.audience != dependency.agent:
        dependency = Dependency(dependency.id, question.audience)
    if (follow_up := _find_follow_up(peer, dependency)) != dependency.follow_up:
        dependency = Dependency(dependency.id, dependency.agent, follow_up=follow_up)
    # A silent agent confirms no cancellation, and may still report an answer when it returns.
    is_silent = peer.home.neighbours.is_silent(peer.short_name(dependency.agent))
    is_settled = dependency.state == "cancelled" or is_silent
    if is_settled and dependency.state != ANSWERED and is_recalled(peer, dependency.id):
        return dependency._replace(state="cancelled")
    if not dependency.report and question and is_silent:
        answer = list_received_answer(peer, question)
        is_latest = answer and not _find_follow_up(peer, dependency, answer[-1].row_id)
        if is_latest and answer[-1].stored_at <= waiting.added_at:
            dependency = dependency._replace(report=ANSWERED, replies=_list_ids(answer))
    state = dependency.report
    if own and not own.is_finished and state in ("failed", "returned"):
        state = ""  # Another member of its squad may get it.
    elif own and own.state in ("failed", "cancelled") and not state:
        state = own.state
    elif not state and has_left(peer, dependency.agent):
        state = "absent"
    return _check_answer(peer, _await_report(peer, dependency._replace(state=state)))


def _find_follow_up(peer: LocalPeer, dependency: Dependency, after_row_id: int = 0) -> str:
    """Return the id of the local peer's latest message that reopens an agent's request, or ""."""
    ids = [
        message.id
        for message in peer.home.messages.list_thread(dependency.id)
        if message.is_local and message.audience == dependency.agent and message.id != dependency.id
        if message.row_id > after_row_id and message.kind in MESSAGE_KINDS
        if not is_context(message)
    ]
    return ids[-1] if ids else ""


def _list_ids(messages: list[StoredMessage]) -> tuple[str, ...]:
    return tuple(message.id for message in messages)


def _find_unsent_state(peer: LocalPeer, request_id: str) -> str:
    """Return how a message of the local peer has ended if it was not delivered, or else ""."""
    with suppress(NotFoundError):
        message = peer.home.messages.get(request_id, cancelled=True)
        if message.is_local and message.cancelled_at:
            return "cancelled"
        if message.is_local and message.state in _UNDELIVERED:
            return "failed"
    return ""


def _judge_replies(
    peer: LocalPeer, dependency: Dependency, question: StoredMessage, own: Assignment | None
) -> Dependency:
    """Return the state of a question that no single agent reports on."""
    if answer := list_received_answer(peer, question):
        return Dependency(question.id, state=ANSWERED, replies=_list_ids(answer))
    state = ""
    if is_cancelled_question(peer, question.id) or (own and own.state == "cancelled"):
        state = "cancelled"
    elif question.audience == ALL:
        state = "unanswered" if _is_given_up(peer, dependency) else ""
    elif explain_absence(peer, peer.short_name(question.recipient)):
        state = "absent"
    return Dependency(question.id, state=state)


def _is_given_up(peer: LocalPeer, dependency: Dependency) -> bool:
    """Return whether no agent is left to whom a question to all can be routed."""
    for question in history.list_recent_questions(peer, [dependency.id]):
        if history.is_awaiting_research(peer, question):
            return False
        is_known = dependency.state == "unanswered"
        return is_known or routing.select_researcher(peer, question.body, question) is None
    return not peer.home.messages.find_withheld([dependency.id])


def _await_report(peer: LocalPeer, dependency: Dependency) -> Dependency:
    """Ask the holder for reports, and again in each new epoch, in which it may have forgotten."""
    watched = f"{dependency.agent} {find_epoch(peer, dependency.agent) or ''}"
    if watched == dependency.watched or dependency.state in (ANSWERED, "cancelled", "absent"):
        return dependency
    request_reports(peer, dependency.agent, Signal(request=dependency.id, step="await"))
    return dependency._replace(watched=watched)


def _check_answer(peer: LocalPeer, dependency: Dependency) -> Dependency:
    """Let an answer count only once it is here, and the local peer may read it itself."""
    if dependency.state != ANSWERED:
        return dependency
    replies = peer.home.messages.get_many(dependency.replies).values()
    if peer.home.messages.find_withheld(dependency.replies):
        return dependency._replace(state="withheld")
    if len(replies) < len(dependency.replies):
        return dependency._replace(state="")  # The report has overtaken it.
    if dependency.agent and any(reply.author != dependency.agent for reply in replies):
        return dependency._replace(state="withheld")
    unread = {*dependency.replies} - find_allowed_ids(peer, Action.WAKE, replies)
    if len(find_allowed_ids(peer, Action.WAKE, replies, is_accepted=True)) < len(replies):
        return dependency._replace(state="withheld")
    causes = [peer.home[TurnStore].find_cause("message", reply_id) for reply_id in unread]
    if any(cause and cause.state == "dropped" for cause in causes):  # The owner has denied it.
        return dependency._replace(state="withheld")
    return dependency._replace(state="") if unread else dependency


def apply_report(assignment: Assignment, author: str, report: Signal) -> Assignment:
    """Return an assignment after the report of a peer, given by its full address."""
    if report.step not in (ANSWERED, "retried", *FAILURES):
        return assignment
    step = "" if report.step == "retried" else report.step
    return assignment._replace(
        after=tuple(
            each._replace(report=step, replies=report.replies or ())
            if (each.id, each.agent) == (report.request, author)
            else each
            for each in assignment.after
        )
    )


def load_replies(peer: LocalPeer, assignment: Assignment) -> list[Reply] | None:
    """Return the answers for which an assignment has waited, or None if one no longer counts."""
    if any(
        _check_answer(peer, each).state != ANSWERED or _find_follow_up(peer, each) != each.follow_up
        for each in assignment.after
    ):
        return None
    replies = {
        reply_id: (each.id, peer.home.messages.get(reply_id))
        for each in assignment.after
        for reply_id in each.replies
    }
    return list(replies.values())
