"""Cancel a request, with the requests that it has started (REQUEST-7, REQUEST-8).

Dropping its inputs stops its turn, withdraws its held calls and cancels its tasks, because each of
those checks that it still has one. The cancellation then awaits outcomes of the kind `CANCELLING`:
one for the agent's own work to stop, and one for the confirmation of each agent that it has asked.
`peer.agents.runner.control` settles them. All functions that write require a transaction.
"""

from __future__ import annotations

from peer.agents.turns.outcomes import SILENCE, is_asking_agent, list_outcomes
from peer.agents.turns.requesters import find_asking_message
from peer.agents.turns.states import UNFINISHED_INPUT_STATES, apply_event
from peer.agents.turns.store import CANCELLING, Cause, Request, TurnStore
from peer.bus.mail.sender import find_message
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.storage.statistics import has_assignment
from peer.trust.governance.escalations import compose_automatic
from peer.trust.policy import build_classifier, is_from_owner
from soma_protocol.messages import Control, ControlAction, Note, build_item
from soma_protocol.page import ALL
from soma_protocol.records import replace

GIVEN_BACK = "given back"  # The text of an input that its requester has recalled.


def cancel_request(agent: LocalPeer, request: Request) -> list[Cause]:
    """Cancel a request, and return the inputs that were unfinished. Nothing is undone."""
    store = agent.home[TurnStore]
    now_ms = agent.clock.wall_ms()
    causes = store.list_request_causes(request.id)
    inputs = [cause for cause in causes if cause.parent_turn is None and cause.state != "dropped"]
    unfinished = [cause for cause in inputs if cause.state in UNFINISHED_INPUT_STATES]
    told_ids = [cause.subject for cause in unfinished]
    if store.has_reminder(request.id) or any(cause.routine for cause in unfinished):
        asking = find_asking_message(agent, request.id)  # Its author awaits the reminder's result.
        told_ids += [asking.id] if asking and not is_from_owner(agent, asking) else []
    store.save_request(request._replace(cancelled_at=now_ms))
    store.delete_reminders(request.id)
    for cause in inputs:
        apply_event(agent, cause, "drop")
    # The text of the request's own outcome names the messages whose senders must be told.
    subjects = " ".join(dict.fromkeys(told_ids))
    awaited = Cause(CANCELLING, request.id, "awaited", now_ms, parent_turn=0, request_id=request.id)
    store.save_cause(awaited._replace(text=subjects))
    for journal_id in {cause.journal_id for cause in inputs if cause.journal_id}:
        if store.list_inputs(journal_id):
            continue  # Another part of a split batch needs its outcomes.
        journal_causes = store.list_journal_causes(journal_id)
        drop_outcomes(agent, journal_id)
        for cause in journal_causes:
            question = find_message(agent, cause.subject) if cause.kind == SILENCE else None
            if question is not None and (address := find_serving_agent(agent, question)):
                queue_order(agent, address, question.id, "cancel")
                store.save_cause(awaited._replace(subject=question.id))
            elif question is not None and cause.state == "awaited" and question.audience != ALL:
                _withdraw_question(agent, question)
    return unfinished


def _withdraw_question(agent: LocalPeer, question: StoredMessage) -> None:
    """Tell a person that a question needs no answer any more, because no turn would read it."""
    if has_assignment(agent.home.db, question.id):
        return  # Its audience may be a squad. The assignment's withdrawal tells the assignee.
    text = f"{agent.name} no longer needs an answer to question {question.id[:8]}."
    body = Note(text=text, is_cancellation=True)
    head = replace(compose_automatic(agent, body).head, re=question.id, thread=question.thread)
    agent.home.sent.add([build_item(head, body)], question.audience, agent.clock.wall_ms())


def find_serving_agent(asker: LocalPeer, question: StoredMessage) -> str:
    """Return the full address of the agent that a question was last sent or routed to, or ""."""
    if question.audience != ALL:
        return question.audience if is_asking_agent(asker, question) else ""
    from peer.knowledge.questions.history import list_recent_questions  # Few ticks need it.

    histories = list_recent_questions(asker, [question.id])
    routed = [each.researcher for history in histories for each in history.assignments[-1:]]
    return next((address for address in routed if build_classifier(asker).is_agent(address)), "")


def is_given_back(agent: LocalPeer, request_id: str) -> bool:
    """Return whether an agent has cancelled a request only so that another member can get it."""
    cause = agent.home[TurnStore].find_cause("message", request_id)
    return cause is not None and cause.text == GIVEN_BACK


def drop_outcomes(agent: LocalPeer, journal_id: int) -> None:
    """Stop waiting for a journal's outcomes, unless it still has an input."""
    if not agent.home[TurnStore].list_inputs(journal_id):
        for outcome in list_outcomes(agent, journal_id):
            apply_event(agent, outcome, "drop")


def queue_order(peer: LocalPeer, address: str, request_id: str, action: ControlAction) -> str:
    """Queue an order to an agent about a request of this peer, and return the order's id."""
    body = Control(action=action, request=request_id)
    item = build_item(replace(compose_automatic(peer, body).head, thread=request_id), body)
    peer.home.sent.add([item], address, peer.clock.wall_ms())
    return item.id
