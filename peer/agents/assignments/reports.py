"""Tell a requester when a request has ended, and give back one that is untouched (ASSIGN-3).

A peer that waits for a request asks once, with the signal `watch` or `recall`. The agent stores
that, and sends each report as soon as it can. All functions that write require a transaction.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Literal, get_args

from peer.agents.assignments.listings import queue_automatic
from peer.agents.journal.store import NOTICE, READ, JournalStore
from peer.agents.turns.cancellation import GIVEN_BACK, cancel_request, is_given_back
from peer.agents.turns.causes import is_cancelled_question, list_replies
from peer.agents.turns.states import apply_event, load_state
from peer.agents.turns.store import CANCELLING, Request, TurnStore
from peer.agents.turns.succession import find_origin_ms
from peer.bus.mail.assignments import AssignmentStore
from peer.bus.mail.sender import find_message, load_readable_head
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.muting import is_muted
from peer.trust.policy import Action, build_classifier, find_allowed_ids
from soma_protocol.errors import NotFoundError
from soma_protocol.messages import Signal, SignalStep

FinalState = Literal["done", "failed", "cancelled"]
_FINAL_STATES: dict[str, FinalState] = {state: state for state in get_args(FinalState)}


def send_reports(agent: LocalPeer) -> None:
    """Send each report that another peer has asked for, and that can be given now."""
    for suffix in [*agent.home.state.list_suffixes(state_keys.WATCHER)]:
        request_id, address = suffix.split()
        key = state_keys.WATCHER[suffix]
        if not get_authorization(agent).admits(address):
            agent.home.state.delete(key)
        elif step := _choose_report(agent, request_id, address, agent.home.state.get(key) or ""):
            queue_automatic(agent, address, Signal(request=request_id, step=step))
            agent.home.state.put(key, step if step in ("failed", "retried") else None)


def _choose_report(
    agent: LocalPeer, request_id: str, address: str, last_step: str
) -> SignalStep | None:
    request = agent.home[TurnStore].find_request(request_id)
    if request is None:  # It was refused, or it may be waiting for its attachments.
        question = find_message(agent, request_id)
        is_refused = question and question.author == address and is_muted(agent.home, address)
        if not is_refused or last_step == "failed":
            return None
        return "returned" if last_step == "recall" else "failed"
    state = _FINAL_STATES.get(load_state(agent, request.id))
    if last_step == "recall" and request.requester == address and state in (None, "failed"):
        return _give_back(agent, request)
    if state == "cancelled" and is_given_back(agent, request.id):
        return "returned"
    if last_step == "failed":
        return None if state == "failed" else state or "retried"
    return state


def _give_back(agent: LocalPeer, request: Request) -> SignalStep | None:
    """Cancel a request unless it may have changed something. Return None while its turn runs."""
    store = agent.home[TurnStore]
    turns = store.list_request_turns(request.id)
    if any(turn.outcome == "running" for turn in turns):
        return None
    causes = store.list_request_causes(request.id)
    doubt_until_ms = agent.home.state.get(state_keys.DOUBT_UNTIL)
    journal = agent.home[JournalStore]
    if (
        len(causes) != 1  # Another member would get neither the replies nor the outcomes.
        or find_origin_ms(agent, causes[0]) <= doubt_until_ms
        or any(turn.changes or turn.outcome == "done" for turn in turns)
        or any(
            entry.kind not in (NOTICE, READ)
            for entry in journal.list_entries(causes[0].journal_id or 0)
        )
    ):
        return "kept"
    store.save_cause(causes[0]._replace(text=GIVEN_BACK))
    cancel_request(agent, request)
    if own := store.find_cause(CANCELLING, request.id):
        apply_event(agent, own, "settle")  # Nothing runs, and the report replaces the notice.
    return "returned"


def find_final_state(peer: LocalPeer, request_id: str) -> FinalState | None:
    """Return how one of the local peer's assignments, or its question to people, has ended."""
    if assignment := peer.home[AssignmentStore].find(request_id):
        return _FINAL_STATES.get(assignment.state)
    if find_message(peer, request_id) is None or is_cancelled_question(peer, request_id):
        return "cancelled"
    return "done" if is_answered(peer, request_id) else find_unsent_state(peer, request_id)


def find_unsent_state(peer: LocalPeer, request_id: str) -> FinalState | None:
    """Return how a message of the local peer has ended if it was not delivered, or else None."""
    with suppress(NotFoundError):
        message = peer.home.messages.get(request_id, cancelled=True)
        if message.is_local and message.cancelled_at:
            return "cancelled"
        if message.is_local and message.state in ("dropped", "expired"):
            return "failed"
    return None


def is_answered(peer: LocalPeer, question_id: str) -> bool:
    """Return whether a trusted recipient has written a final reply to a question."""
    question = find_message(peer, question_id)
    if question is None:
        return False
    replies = [
        reply
        for reply in list_replies(peer, question)
        if not (reply.is_local or reply.auto)
        if build_classifier(peer).is_from_audience(question, reply)
        if (head := load_readable_head(reply)) and not head.is_interim
    ]
    return bool(find_allowed_ids(peer, Action.WAKE, replies, is_accepted=True))
