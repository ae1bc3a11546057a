"""Find the message that a request's later results reply to, and tell requesters that get none.

All functions that write require a transaction.
"""

from __future__ import annotations

from peer.agents.turns.store import TurnStore
from peer.agents.turns.succession import queue_reply
from peer.bus.mail.recipients import find_person_state
from peer.bus.mail.sender import find_message, list_passed, load_readable_head
from peer.home.agent_facts import list_named_people
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.trust.governance.charter_rules import evaluate_policy, is_within_auto_send_limit
from peer.trust.governance.muting import is_muted
from peer.trust.policy import (
    OUTSIDERS,
    Action,
    build_classifier,
    find_allowed_ids,
    is_from_guest,
    is_from_owner,
)
from soma_protocol.messages import MAX_AUTO_DEPTH, Note
from soma_protocol.page import ALL


def _list_asking_messages(agent: LocalPeer, request_id: str) -> list[StoredMessage]:
    """Return the requester's questions and direct messages in a request, oldest first."""
    store = agent.home[TurnStore]
    request = store.find_request(request_id)
    if request is None or not request.requester:
        return []
    return [
        message
        for cause in store.list_request_causes(request.id)
        if cause.kind == "message" and cause.parent_turn is None
        if (message := find_message(agent, cause.subject)) and not message.auto
        if message.audience != ALL or message.kind == "question"
        if message.sender == request.requester
        or (request.is_by_owner and is_from_owner(agent, message))
    ]


def find_asking_message(agent: LocalPeer, request_id: str) -> StoredMessage | None:
    """Return the requester's latest question, or else note, or None if no requester can be told.

    A question comes first, because only a reply to one continues the request of another agent.
    """
    messages = _list_asking_messages(agent, request_id)
    if not messages:
        return None
    message = max(reversed(messages), key=lambda each: each.kind == "question")
    if message.from_person:
        is_reachable = find_person_state(agent, message.from_person) == "joined"
        is_reachable = is_reachable and message.from_person in list_named_people(agent.home)
    else:
        is_reachable = bool(find_allowed_ids(agent, Action.WAKE, [message], is_accepted=True))
    return message if is_reachable else None


def get_request_depth(agent: LocalPeer, request_id: str) -> int:
    """Return the length of the chain of turns that has led to the requester's latest message."""
    heads = map(load_readable_head, _list_asking_messages(agent, request_id)[-1:])
    return next((head.wake_depth or 0 for head in heads if head), 0)


def report_removed_reminder(agent: LocalPeer, request_id: str) -> None:
    """Tell a requester that a reminder gives no result, unless it knows that already (CAUSE-8)."""
    turn = agent.home[TurnStore].get_running_turn()
    message = find_asking_message(agent, request_id)
    if message is None or is_from_owner(agent, message):
        return
    if (turn is None or turn.request_id != request_id) and not is_still_served(agent, message):
        text = f"A reminder of {agent.name} for this request was removed, so it gives no result."
        _queue_notice(agent, message, text)


def is_still_served(agent: LocalPeer, message: StoredMessage) -> bool:
    """Return whether a message is a question whose own turns have yet to settle it."""
    cause = agent.home[TurnStore].find_cause("message", message.id)
    is_open = cause is not None and cause.state in ("pending", "waiting", "held")
    return is_open and message.kind == "question"


def is_from_muted_member(agent: LocalPeer, message: StoredMessage) -> bool:
    """Return whether a message's author is a member of this cluster that the agent has muted."""
    name = agent.short_name(message.author)
    if "@" in name or message.key is None or not is_muted(agent.home, message.author):
        return False
    classifier = build_classifier(agent)
    is_member = classifier.get_relation(name) not in OUTSIDERS
    return is_member and classifier.is_valid_signer(message.author, message.key)


def refuse_unheard_message(agent: LocalPeer, message: StoredMessage) -> None:
    """End the wait of a guest or a muted member for work that no turn will do (CAUSE-25)."""
    if message.audience != agent.address or message.auto or message.depth >= MAX_AUTO_DEPTH:
        return
    if message.kind in ("question", "note") and is_from_muted_member(agent, message):
        text = f"{agent.name} does not take this request. Its owner can tell you why."
    elif message.kind == "question" and is_from_guest(agent, message):
        text = (
            f"{agent.name} has not read this. Ask its owner to name you in its `people`, and then "
            "send it again."
        )
    elif list_passed(agent, message) and not find_allowed_ids(
        agent, Action.WAKE, [message], is_accepted=True
    ):
        text = f"{agent.name} has not read this, as it does not trust an earlier step's author."
    else:
        return
    if is_within_auto_send_limit(agent, message.author):
        _queue_notice(agent, message, text)


def _queue_notice(agent: LocalPeer, message: StoredMessage, text: str) -> None:
    if evaluate_policy(agent, Note.kind, message.author).verdict not in ("approve", "forbidden"):
        queue_reply(agent, message, Note(text=text))
