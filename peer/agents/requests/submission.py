"""Submit a question for a squad, as an offer, or after other work, and claim an offer."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Literal

from peer.agents.assignments.answers import list_received_answer
from peer.agents.assignments.listings import queue_automatic
from peer.agents.assignments.steps import advance
from peer.agents.requests.board import RequestSummary, find_holder, find_request
from peer.agents.requests.signals import follow_assignments
from peer.agents.turns.sight import load_callers_sight
from peer.agents.turns.store import TurnStore
from peer.bus.delivery.pending import send_messages
from peer.bus.mail.access import may_read
from peer.bus.mail.assignments import (
    Assignment,
    AssignmentStore,
    Dependency,
    Terms,
    is_offered_here,
)
from peer.bus.mail.duplicates import get_delivery_state
from peer.bus.mail.recipients import resolve_recipient
from peer.bus.mail.send import Sent, check_may_send
from peer.bus.mail.sender import find_message
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import JsonModel
from peer.home.validation import blame_field
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import is_squad_address
from peer.trust.policy import Action, allows, list_own_machines
from soma_protocol import limits
from soma_protocol.errors import HumanNeededError, NotFoundError, ShareError, SomaError, UsageError
from soma_protocol.messages import Question, Signal
from soma_protocol.page import ALL
from soma_protocol.records import record, replace


def build_terms(
    peer: LocalPeer, names: Sequence[str], after: Sequence[str], *, is_offer: bool
) -> Terms:
    """Validate the recipient and the conditions of a question.

    Args:
        peer: The requester.
        names: The recipients, of which there must be one.
        after: The start of the id of each request or task that it waits for.
        is_offer: Whether it goes to the first member that claims it.

    Raises:
        UsageError: The conditions do not suit the recipient.
        NotFoundError: The recipient or the request is unknown.
    """
    if len(names) != 1:
        raise UsageError("such a request has one recipient", "send one for each recipient")
    target = names[0]
    if target == ALL and not is_offer:
        raise UsageError("a question to all cannot wait for a request", "name a squad or an agent")
    if target != ALL and not is_squad_address(peer, target):
        if "/" in target or "@" in peer.short_name(peer.full_address(target)):
            raise UsageError("such a request stays in this cluster", "name a member or a squad")
        target = resolve_recipient(peer, get_authorization(peer), target)
        if is_offer:
            raise UsageError("only a squad or all can get an offer", "name one, or remove --open")
        if after and not allows(peer, Action.WAKE, target):
            raise UsageError(
                f"{names[0]} is not trusted, so it may not read the earlier answers",
                "wait for them, and send what it needs yourself",
            )
    return Terms(target, find_dependencies(peer, after), is_offer)


@blame_field("after")
def find_dependencies(peer: LocalPeer, prefixes: Sequence[str]) -> tuple[Dependency, ...]:
    """Return the requests and tasks that new work is to wait for, given the starts of their ids.

    Raises:
        NotFoundError: The caller can see no such work, or is an agent that has not started it.
        UsageError: There are too many, or one cannot be awaited.
        HumanNeededError: Only the user may pass on an answer.
    """
    if len({*prefixes}) > limits.dependencies_max:
        raise UsageError(
            f"work can wait for at most {limits.dependencies_max} requests",
            "let another question sum some of them up, and wait for that one",
        )
    return tuple(dict.fromkeys(_find_dependency(peer, prefix) for prefix in prefixes))


def _find_dependency(peer: LocalPeer, prefix: str) -> Dependency:
    """Return work that the caller may wait for, and whose answer it may pass on."""
    question, sight = None, load_callers_sight(peer) if is_agent_home(peer.home) else None
    with suppress(NotFoundError):
        question = find_message(peer, peer.home.messages.get(prefix).id)
    is_own = question is not None and question.is_local and question.kind == Question.kind
    if question and is_own and (sight is None or question.id in sight.ids):
        _refuse_ancestor(peer, question)
        is_chosen = question.audience == ALL or peer.home[AssignmentStore].find(question.id)
        dependency, name = Dependency(question.id), "" if is_chosen else question.recipient
    elif (request := find_request(peer, prefix)).kind != "request":
        return _await_holder(peer, request)
    elif is_agent_home(peer.home):
        raise NotFoundError(f"you have started no request {prefix}", "name a question of your own")
    else:
        if not get_authorization(peer).get_host(request.agent) or find_holder(peer, request):
            raise UsageError(
                f"no agent has request {request.id[:8]} yet, and {request.sender} has sent it",
                "wait until one has it",
            )
        dependency, name = Dependency(request.id, peer.full_address(request.agent)), request.agent
    is_session = peer.caller.session_id is not None and not is_agent_home(peer.home)
    if is_session and not (question and may_read(peer, question, None)):
        raise HumanNeededError(
            f"only your user may pass on the answer to request {dependency.id[:8]}",
            "name a question of your own",
        )
    if name and not allows(peer, Action.WAKE, name):
        raise UsageError(
            f"{peer.short_name(name)} is not trusted, so its answer to request "
            f"{dependency.id[:8]} is not passed on",
            "wait for it, and send what is needed yourself",
        )
    return dependency


def _await_holder(peer: LocalPeer, work: RequestSummary) -> Dependency:
    """Return a task as a dependency, unless it may be waiting for the caller."""
    dependency = Dependency(work.id, peer.full_address(work.holder), kind=work.kind)
    if is_agent_home(peer.home):
        store = peer.home[TurnStore]
        cause, turn = store.find_cause(work.kind, work.id), store.get_running_turn()
        if cause is None:
            raise NotFoundError(f"you have not started {dependency.name}", "name your own work")
        served = store.find_request(turn.request_id) if turn else None
        if (
            served
            and served.parent_id
            and cause.request_id != served.id
            and cause.state == "awaited"
        ):
            raise UsageError(
                f"{dependency.name} may be waiting for this request",
                "name a task that has ended, or that you have added for this request",
            )
    elif peer.caller.task is not None:
        raise UsageError("a task's question cannot wait for a task", "wait for that one, then ask")
    elif work.holder not in (peer.name, *list_own_machines(peer)):
        raise UsageError(f"{dependency.name} belongs to {work.holder}", "name a task of your own")
    elif any(wait.kind == "reminder" for wait in work.waiting_for):
        raise UsageError(
            f"{dependency.name} is recurring, so it never ends", "name one of its runs"
        )
    return dependency


def _refuse_ancestor(peer: LocalPeer, question: StoredMessage) -> None:
    """Refuse a dependency that may itself be waiting for the calling turn's request."""
    store = peer.home[TurnStore]
    turn = store.get_running_turn()
    request = store.find_request(turn.request_id) if turn else None
    if request and request.parent_id:
        sender = store.find_sending_request(question.id)
        is_sibling = sender is not None and sender.id == request.id
        is_answered = question.id != request.parent_id and list_received_answer(peer, question)
        if not (is_sibling or is_answered):
            raise UsageError(
                f"request {question.id[:8]} may be waiting for this one",
                "name a question that is answered, or that you have asked for this request",
            )


def dispatch(peer: LocalPeer, sent: Sent) -> Sent:
    """Take the first steps for new assignments, and return their recipients and state.

    Raises:
        SomaError: A request has failed at once, for example because its dependency has.
    """
    with peer.home.transaction():
        for request_id in sent.ids:
            advance(peer, request_id)
        if not is_agent_home(peer.home):
            follow_assignments(peer)  # This machine reports on its own tasks at once.
    assignments = [*filter(None, map(peer.home[AssignmentStore].find, sent.ids))]
    for each in assignments:
        flush(
            peer, [each.assignee, *each.listed_to.split(), *(other.agent for other in each.after)]
        )
    if not assignments:
        return sent
    first, state = assignments[0], get_delivery_state(peer, sent.ids)
    names = tuple(
        dict.fromkeys(peer.short_name(each.assignee or each.target) for each in assignments)
    )
    waiting = sent.ids if state == "held" else ()
    sent = replace(sent, to=names, addresses=names, state=state, waiting=waiting)
    if first.state == "failed":
        raise SomaError(f"request {first.id[:8]} has failed: {first.reason}")
    return sent if first.assignee else replace(sent, reason=first.reason)


def flush(peer: LocalPeer, addresses: Iterable[str]) -> None:
    """Write the queued items for some full addresses now. After a failure, the next tick does."""
    for address in sorted({*addresses} - {"", peer.address}):
        with suppress(ShareError):
            send_messages(peer, address)


@record
class Claim(JsonModel):
    """The state of a peer's claim on an offer.

    Attributes:
        id: The id of the request.
        requester: The name of the peer that has offered it.
        state: `confirmed` once the claimant has the request, and until then `pending`.
    """

    id: str
    requester: str
    state: Literal["pending", "confirmed"]


def take(peer: LocalPeer, prefix: str) -> Claim:
    """Claim an offer, unless the peer has done so, and return the state of its claim (ASSIGN-4).

    Raises:
        NotFoundError: The peer has no offer whose id has this prefix.
        UsageError: The prefix is ambiguous, or the offer is the peer's own.
        SomaError: Another member has the request, or it is no longer offered.
    """
    check_may_send(peer)
    with peer.home.transaction():
        offer = _find_offer(peer, prefix)
        claim = Claim(offer.id, peer.short_name(offer.requester), "pending")
        if offer.assignee == peer.address and offer.state in ("assigned", "done"):
            return replace(claim, state="confirmed")
        if not is_offered_here(peer, offer):
            reason = "it is not offered to you"
            if offer.state == "cancelled":
                reason = "it is cancelled"
            elif offer.assignee:
                reason = f"{peer.short_name(offer.assignee)} has it"
            raise SomaError(f"you cannot take request {offer.id[:8]}: {reason}")
        if not offer.is_claimed:
            peer.home[AssignmentStore].save(offer._replace(is_claimed=True))
            queue_automatic(peer, offer.requester, Signal(request=offer.id, step="take"))
    flush(peer, [offer.requester])
    return claim


def _find_offer(peer: LocalPeer, prefix: str) -> Assignment:
    matches = peer.home[AssignmentStore].list_matching(prefix)
    if not matches:
        raise NotFoundError(f"{peer.name} has no offer {prefix}", "see `peer request list`")
    if len(matches) > 1:
        raise UsageError(f"several requests begin with {prefix}", "give more of the ID")
    if matches[0].requester == peer.address:
        raise UsageError(f"request {prefix} is your own", f"run `peer request cancel {prefix}`")
    return matches[0]
