"""Let a lead's turn on its host's note replace the steps of a request that waits (ASSIGN-8).

The note is a request of its own. But a question that replaces a step belongs to the request that
had asked for that step: it carries that request's goal, and that request waits for its answer. The
requester therefore gets one report, after the last step.
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.agents.turns.store import Cause, Request, TurnRecord, TurnStore
from peer.bus.mail.sender import find_message
from peer.home.caller import NOTE_PROGRAM
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import build_classifier
from soma_protocol import canonical


def is_hosts_note(agent: LocalPeer, request_id: str) -> bool:
    """Return whether one of an agent's requests is its host's note about the team."""
    note = find_message(agent, request_id)
    if note is None or note.agent != NOTE_PROGRAM or note.from_person:
        return False
    return note.author == agent.full_address(get_authorization(agent).get_host(agent.name))


def is_repairing(agent: LocalPeer) -> bool:
    """Return whether a turn on a note is running, or is to be repeated."""
    begun = (cause for cause in agent.home[TurnStore].list_causes("pending") if cause.turn_id)
    return any(is_hosts_note(agent, cause.request_id) for cause in begun)


def find_parent_id(agent: LocalPeer, question_id: str) -> str:
    """Return the id of the request for which the agent has asked a question, or ""."""
    question = find_message(agent, question_id)
    if question is None or not question.is_local:
        return ""
    return str(canonical.decode(question.data)["body"].get("parent") or "")


def find_waiting_input(agent: LocalPeer, request_id: str) -> Cause | None:
    """Return the input with which a request waits for answers, or None."""
    waiting = agent.home[TurnStore].list_causes("waiting")
    return next((cause for cause in waiting if cause.request_id == request_id), None)


def find_repaired_request(
    agent: LocalPeer, turn: TurnRecord, goal: str, after: Sequence[str]
) -> Request | None:
    """Return the waiting request to which a question of a turn on a note belongs, or None.

    Args:
        agent: The lead.
        turn: Its running turn.
        goal: The goal that the question names, or "".
        after: The ids of the requests that it waits for.
    """
    if not is_hosts_note(agent, turn.request_id):
        return None
    store, classifier = agent.home[TurnStore], build_classifier(agent)
    waiting = store.load_requests([cause.request_id for cause in store.list_causes("waiting")])
    # The turn has seen the team's work, which an outsider or another user must not learn.
    candidates = {
        request.id: request
        for request in waiting.values()
        if not request.origin and classifier.has_same_user(request.requester)
        if goal in ("", request.goal)
    }
    ids = [find_parent_id(agent, step) for step in after]
    repaired = agent.home.state.get(state_keys.REPAIRED_REQUEST) or ""
    note_id, _, cancelled_id = repaired.partition(" ")
    ids += [cancelled_id] if note_id == turn.request_id else []
    ids += candidates if goal else ()
    return next((candidates[each] for each in ids if each in candidates), None)


def record_cancelled_step(agent: LocalPeer, note_id: str, parent_id: str) -> None:
    """Remember the request whose step a turn on a note cancels, for that turn's next questions."""
    with agent.home.db.atomic():
        agent.home.state.put(state_keys.REPAIRED_REQUEST, f"{note_id} {parent_id}")
