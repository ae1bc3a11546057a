"""Find the messages and mails that may correct a turn's work, and that it has not read (CALL-14).

They are the further input of its request, its requester's answers, and its requester's chat lines.
A chat line names no request, so it concerns all requests of its writer. No text is examined.
A confined turn never reads such a line, so each one that came after its input stays unread.
"""

from __future__ import annotations

import json
from itertools import takewhile

from peer.agents.turns.store import Cause, Request, TurnRecord, TurnStore
from peer.bus.mail.sender import find_message
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import build_classifier
from soma_protocol import canonical


def list_requester_machines(agent: LocalPeer, request: Request) -> set[str]:
    """Return the short names of the peers through which a request's requester can write."""
    classifier = build_classifier(agent)
    name = agent.short_name(request.requester)
    if "@" in request.requester and not classifier.is_owner(name):
        return {name} if classifier.is_agent(name) else {name, *_list_users_machines(agent, name)}
    # The owner is the requester of a routine's run, and signs for an invited person.
    roster = get_authorization(agent).roster
    members = [member.name for member in roster.members if member.active] if roster else []
    return set(filter(classifier.is_owner, members))


def _list_users_machines(agent: LocalPeer, name: str) -> list[str]:
    classifier = build_classifier(agent)
    return [
        each for user in classifier.list_users(name) for each in classifier.list_machines_of(user)
    ]


def is_from_requester(agent: LocalPeer, request: Request, message: StoredMessage) -> bool:
    """Return whether a request's requester has written a message, on any of their machines."""
    person = "" if "@" in request.requester else request.requester
    if message.auto or (message.from_person or "") != person:
        return False
    return agent.short_name(message.author) in list_requester_machines(agent, request)


def is_chat_line(message: StoredMessage) -> bool:
    """Return whether a message was written in a chat, in the terminal or elsewhere."""
    return message.kind == "question" and bool(
        canonical.decode(message.data)["body"].get("is_chat")
    )


def is_mail_run(agent: LocalPeer, cause: Cause) -> bool:
    """Return whether a cause is a mail that a mailbox has received."""
    return bool(cause.routine) and agent.home[TurnStore].find_trigger(cause.subject) == "mail"


def list_unread(agent: LocalPeer, turn: TurnRecord, after_turn_id: int = 0) -> list[Cause]:
    """Return the causes that may correct a turn's work, and that no turn has dealt with.

    Args:
        agent: The agent.
        turn: The turn.
        after_turn_id: If it is given, the causes whose first turn came after this one count even
            if they are dealt with. It is for work that was decided before them.
    """
    store = agent.home[TurnStore]
    if (request := store.find_request(turn.request_id)) is None:
        return []
    # The briefing quotes the inputs of earlier journals, and those correct nothing that is later.
    candidates = [
        cause
        for cause in store.list_causes("pending", "held", "unaccepted", "failed", "arrived")
        if not cause.is_served
        if cause.state == "arrived" or (cause.journal_id or turn.id) >= turn.journal_id
    ]
    candidates += store.list_later_causes(after_turn_id) if after_turn_id else []
    given = {(row["kind"], row["id"]) for row in json.loads(turn.causes)}
    # The parts of a split batch are requests of their own, but can continue together.
    inputs = store.list_inputs(turn.journal_id)
    served_ids = {each.request_id for each in inputs if (each.kind, each.subject) in given}
    own_ids = {request.id, *served_ids}
    if request.is_confined and inputs:  # Its briefing quotes no other request.
        later = store.list_causes_after(inputs[0])
        candidates += [cause for cause in later if cause.request_id not in own_ids]
    return [
        cause
        for cause in dict.fromkeys(candidates)
        if (cause.kind, cause.subject) not in given
        if _may_correct(agent, request, cause, is_own=cause.request_id in own_ids)
    ]


def list_corrections_after(agent: LocalPeer, outcome: Cause) -> list[Cause]:
    """Return the causes after an awaited one that may correct its request, even if read."""
    store = agent.home[TurnStore]
    if (request := store.find_request(outcome.request_id)) is None:
        return []
    return [
        cause
        for cause in store.list_causes_after(outcome)
        if _may_correct(agent, request, cause, is_own=cause.request_id == request.id)
    ]


def _may_correct(agent: LocalPeer, request: Request, cause: Cause, *, is_own: bool) -> bool:
    if cause.kind != "message":
        return is_own and is_mail_run(agent, cause)
    if (message := find_message(agent, cause.subject)) is None:
        return False
    if cause.parent_turn is not None:  # A turn reads an answer if it waits for it.
        is_read = cause.state == "arrived" and message.read_at is not None
        return is_own and not is_read and is_from_requester(agent, request, message)
    return is_own or (is_chat_line(message) and is_from_requester(agent, request, message))


def find_first_failure(agent: LocalPeer, turn: TurnRecord) -> int:
    """Return the id of the first failed attempt that a turn repeats by itself, or else 0.

    Other turns can run during the delay before a repeat, which still has only its own inputs.
    """
    store = agent.home[TurnStore]
    if not any(each.failures for each in store.list_inputs(turn.journal_id)):
        return 0
    earlier = [each for each in store.list_journal_turns(turn.journal_id) if each.id < turn.id]
    failed = takewhile(lambda each: each.outcome == "failed", reversed(earlier))
    return min((each.id for each in failed), default=0)
