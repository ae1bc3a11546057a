"""Give each input its request, and order the queued ones (REQUEST-1, REQUEST-3, REQUEST-6).

An input starts a request, unless it is the requester's explicit reply to a message of one, or a
reminder. Once a mail, a watched file or a condition's output has fed a request, it is an
*outsider's*, and so is each request that its messages feed (ORIGIN-1). All functions that write
require a transaction.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256

from peer.agents.definition.config import load_agent_config
from peer.agents.turns.store import LINKED, Cause, Request, TurnRecord, TurnStore
from peer.bus.mail.sender import find_message, list_passed, load_readable_head
from peer.home.agent_facts import ROUTINE_ORIGIN
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.trust.policy import build_classifier, is_from_owner
from soma_protocol import HOUR_MS, canonical, limits
from soma_protocol.errors import HumanNeededError
from soma_protocol.messages import id_of_hash

AGING_STEP_MS = HOUR_MS  # Each such time in the queue raises a request's priority by one level.


def derive_request_id(agent_name: str, cause: Cause) -> str:
    """Return the id of the request that an input starts. It is the same on every machine."""
    if len(cause.subject) == limits.item_id_chars and cause.subject.isalnum():
        return cause.subject
    return id_of_hash(sha256(canonical.encode([agent_name, cause.kind, cause.subject])).hexdigest())


def open_request(peer: LocalPeer, cause: Cause) -> Cause:
    """Return an input with its request, which is stored if it is new. The input is not stored."""
    if cause.request_id:
        return cause
    store = peer.home[TurnStore]
    project = load_agent_config(peer.home).project
    request = Request(derive_request_id(peer.name, cause), "", cause.added_at, project=project)
    message = find_message(peer, cause.subject) if request.id == cause.subject else None
    head = load_readable_head(message) if message else None
    if message is None or head is None:
        trigger = store.find_trigger(cause.subject) if cause.routine else ""
        event = ROUTINE_ORIGIN + cause.routine
        origins = {"when": event, "watch": event, "mail": request.id}  # A poll adds the sender.
        request = request._replace(routine=cause.routine, origin=origins.get(trigger, ""))
    elif cause.kind == LINKED:
        request = request._replace(requester=message.author)
    elif cause.kind == "message" and (replied := find_replied_request(peer, message, head.re)):
        add_origin(peer, replied.id, head.origin or "", is_confined=bool(head.is_confined))
        _add_earlier_origins(peer, replied.id, message)
        return cause._replace(request_id=replied.id)
    else:
        fields = canonical.decode(message.data)["body"]
        body = fields if message.kind == "question" else {}
        # Another user must not book work to this one's clients.
        if message.kind in ("question", "note") and build_classifier(peer).has_same_user(
            message.author
        ):
            project = fields.get("project") or project
        request = request._replace(
            requester=message.sender,
            is_by_owner=is_from_owner(peer, message),
            parent_id=body.get("parent") or "",
            goal=body.get("goal") or "",
            project=project,
            priority=head.priority,
            origin=head.origin or "",
            is_confined=bool(head.origin and head.is_confined),
        )
    earlier = store.load_requests([request.id]).get(request.id)
    if earlier and (earlier.is_by_owner or earlier.requester == request.requester):
        request = request._replace(cancelled_at=earlier.cancelled_at)
    store.save_request(request)
    if message is not None:
        _add_earlier_origins(peer, request.id, message)
    return cause._replace(request_id=request.id)


def _add_earlier_origins(peer: LocalPeer, request_id: str, question: StoredMessage) -> None:
    for _, source in list_passed(peer, question):
        add_origin(peer, request_id, source.origin or "", is_confined=bool(source.is_confined))


def add_origin(peer: LocalPeer, request_id: str, origin: str, *, is_confined: bool = False) -> None:
    """Record that an input with an origin, or with "", has joined a request.

    A request with several sources shares its origin with no other, so that none of them gains a
    right over the work of another.
    """
    store = peer.home[TurnStore]
    if origin and (request := store.find_request(request_id)):
        store.save_request(
            request._replace(
                origin=origin if origin == request.origin else request.id,
                is_confined=request.is_confined or is_confined,
            )
        )


def find_replied_request(
    peer: LocalPeer, reply: StoredMessage, item_id: str | None
) -> Request | None:
    """Return the request that a reply to an item joins, or None if it starts a new one."""
    if item_id is None:
        return None
    store = peer.home[TurnStore]
    request = store.find_request(item_id)
    if request is None and _is_outsiders_comment(peer, reply, item_id):
        return None
    request = request or store.find_sending_request(item_id)
    if request is None and (notice := find_message(peer, item_id)) and notice.is_local:
        head = load_readable_head(notice)  # A notice that no turn has sent names its input.
        request = store.find_request(head.re) if head and head.re else None
    if request is None or request.cancelled_at:
        return None
    is_owners = request.is_by_owner or not request.requester
    is_requester = reply.sender == request.requester or (is_owners and is_from_owner(peer, reply))
    return request if is_requester else None


def _is_outsiders_comment(peer: LocalPeer, reply: StoredMessage, item_id: str) -> bool:
    """Return whether an outsider's turn replies to a publication that asks nothing (ORIGIN-2).

    Its agent cannot tell for which request that was written, so it has not checked the reply.
    """
    head = load_readable_head(reply)
    if head is None or not head.origin:
        return False
    item = find_message(peer, item_id)
    return item is None or (item.audience != reply.author and item.kind != "question")


def is_asked_by_owner(peer: LocalPeer, turn: TurnRecord) -> bool:
    """Return whether a turn's request has a message, or an answer, in the owner's own words.

    That never counts in an outsider's request.
    """
    if peer.home[TurnStore].select_event_requests([turn.request_id]):
        return False
    for cause in peer.home[TurnStore].list_journal_causes(turn.journal_id):
        is_answer = cause.parent_turn is not None
        is_served = cause.kind == "message" and (is_answer or cause.request_id == turn.request_id)
        message = (
            find_message(peer, cause.subject) if is_served and cause.state != "dropped" else None
        )
        head = load_readable_head(message) if message else None
        if message and head and head.is_by_user and is_from_owner(peer, message):
            body = canonical.decode(message.data)["body"]
            if not body.get("is_forwarded"):
                return True
    return False


def check_may_end(
    peer: LocalPeer, turn: TurnRecord, request_id: str, subject: str, approvers: Sequence[str] = ()
) -> None:
    """Keep a turn for an outsider or another user from changing others' work (ORIGIN-2, PEOPLE-9).

    Args:
        peer: The agent.
        turn: Its running turn.
        request_id: The request to which the work belongs, or "" if that is unknown.
        subject: A noun phrase for the work.
        approvers: The names of further people who may end it.

    Raises:
        HumanNeededError: The turn's requester may not end it.
    """
    store, classifier = peer.home[TurnStore], build_classifier(peer)
    served, affected = store.find_request(turn.request_id), store.find_request(request_id)
    if served and served.origin:
        source = served.origin, served.requester
        if affected is None or (affected.origin, affected.requester) != source:
            raise HumanNeededError(
                f"{subject} belongs to other work, and this turn serves an outsider",
                "tell your owner, who can ask for that in a new message",
            )
    if served is None or classifier.has_same_user(served.requester):
        return
    names = {peer.short_name(served.requester), *classifier.list_users(served.requester)}
    is_requester = affected is not None and affected.requester == served.requester
    if not is_requester and names.isdisjoint(approvers):
        raise HumanNeededError(
            f"{subject} belongs to a request of another person", "ask your owner to end it"
        )


def move_input(peer: LocalPeer, cause: Cause, request_id: str) -> Cause:
    """Store an input as a part of the request whose turn serves it, and return it."""
    moved = cause._replace(request_id=request_id)
    if cause.request_id != request_id:
        if source := peer.home[TurnStore].find_request(cause.request_id):
            add_origin(peer, request_id, source.origin, is_confined=source.is_confined)
        peer.home[TurnStore].save_cause(moved)
        peer.home[TurnStore].remove_empty_request(cause.request_id)
    return moved


def sort_queue(peer: LocalPeer, inputs: Sequence[Cause]) -> list[Cause]:
    """Return due inputs in the order of their turns. They are given oldest first.

    Priority decides, and waiting raises it. Within one level the owner's requests come first, and
    then the oldest. A linked cluster's question is always last.
    """
    requests = peer.home[TurnStore].load_requests([cause.request_id for cause in inputs])
    now_ms = peer.clock.wall_ms()

    def rank(cause: Cause) -> tuple[bool, int, bool]:
        request = requests.get(cause.request_id) or Request("", "", 0)
        level = request.priority - max(now_ms - cause.added_at, 0) // AGING_STEP_MS
        return cause.kind == LINKED, level, not request.is_by_owner

    return sorted(inputs, key=rank)
