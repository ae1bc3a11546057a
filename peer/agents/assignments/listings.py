"""Tell other peers about an assignment, and let them claim one that is offered (ASSIGN-4).

A *listing* is a copy of an assignment's state. The members to which it is offered get one, and so
do the other machines of a user who is the requester. An agent's assignments are in its copies. A
listing starts no turn, and only its requester can change it.
"""

from __future__ import annotations

from collections.abc import Container

from peer.bus.mail.assignments import Assignment, AssignmentStore, Dependency, is_offered_here
from peer.bus.mail.sender import find_message
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import evaluate_policy
from peer.trust.governance.escalations import compose_automatic
from peer.trust.governance.squads import list_squad_addressees
from peer.trust.policy import Action, build_classifier
from soma_protocol import canonical
from soma_protocol.messages import Body, Listing, Question
from soma_protocol.page import ALL


def list_addressees(peer: LocalPeer, target: str) -> list[str]:
    """Return the full addresses of the other trusted members of a squad, or of `all`."""
    trusted = build_classifier(peer).list_allowed(Action.WAKE)
    members = trusted if target == ALL else list_squad_addressees(peer, target)
    return [address for address in trusted if address in members]


def has_project(peer: LocalPeer, assignment: Assignment) -> bool:
    """Return whether the question of one of the local peer's assignments names a project."""
    message = find_message(peer, assignment.id)
    return bool(message and canonical.decode(message.data)["body"].get("project"))


def list_candidates(peer: LocalPeer, assignment: Assignment) -> list[str]:
    """Return the addressees that may get a question. A project stays with its user (SPEND-4)."""
    addressees = list_addressees(peer, assignment.target)
    if has_project(peer, assignment):
        return list(filter(build_classifier(peer).has_same_user, addressees))
    return addressees


def list_claimants(peer: LocalPeer, assignment: Assignment) -> list[str]:
    """Return the full addresses of the peers that may claim one of the local peer's offers."""
    addressees = list_candidates(peer, assignment) if assignment.is_offer else []
    return [address for address in addressees if _may_list(peer, address)]


def _may_list(peer: LocalPeer, address: str) -> bool:
    """Return whether a question's text may go to a peer without a steward's approval."""
    is_user = not is_agent_home(peer.home)
    return evaluate_policy(peer, Question.kind, address, by_user=is_user).verdict == "allowed"


def queue_automatic(peer: LocalPeer, address: str, body: Body) -> None:
    """Store an automatic message, which the next tick sends. Requires a transaction."""
    peer.home.sent.add([compose_automatic(peer, body)], address, peer.clock.wall_ms())


def send_listings(peer: LocalPeer, assignment: Assignment, *, is_changed: bool) -> Assignment:
    """Queue the listings that are due, and return the assignment with their readers.

    Args:
        peer: The requester. A transaction is required.
        assignment: Its assignment.
        is_changed: Whether the earlier listings are out of date.
    """
    classifier = build_classifier(peer)
    holders = [] if is_agent_home(peer.home) else classifier.list_copy_holders()
    readers = {peer.full_address(member.name) for member in holders}
    readers = {address for address in readers if _may_list(peer, address)}
    if assignment.state == "offered":
        readers.update(list_claimants(peer, assignment))
    earlier = set(assignment.listed_to.split())
    listing = Listing(
        request=assignment.id,
        target=assignment.target,
        state=assignment.state,
        text=assignment.text,
        priority=assignment.priority,
        goal=assignment.goal or None,
        parent=assignment.parent or None,
        waits_for=assignment.awaited_ids,
        assignee=assignment.assignee or None,
        reason=assignment.reason,
    )
    for address in sorted(readers | earlier if is_changed else readers - earlier):
        if get_authorization(peer).admits(address):
            queue_automatic(peer, address, listing)
    return assignment._replace(listed_to=" ".join(sorted(readers | earlier)))


def store_listing(
    peer: LocalPeer, requester: str, listing: Listing, awaited_task_ids: Container[str] = ()
) -> None:
    """Store the listing of a trusted peer, given by its full address. Requires a transaction."""
    if listing.target is None or listing.state in ("running", "waiting"):
        return
    store = peer.home[AssignmentStore]
    earlier = store.find(listing.request)
    question = find_message(peer, listing.request)
    if (earlier and earlier.requester != requester) or (question and question.author != requester):
        return
    now_ms = peer.clock.wall_ms()
    store.save(
        Assignment(
            listing.request,
            requester,
            listing.target,
            listing.state,
            listing.text,
            earlier.added_at if earlier else now_ms,
            now_ms,
            listing.priority,
            listing.goal or "",
            listing.parent or "",
            tuple(
                Dependency(each, kind="task" if each in awaited_task_ids else "request")
                for each in listing.waits_for
            ),
            assignee=listing.assignee or "",
            reason=listing.reason,
            is_claimed=bool(earlier and earlier.is_claimed and listing.state == "offered"),
        )
    )


def is_visible(peer: LocalPeer, assignment: Assignment) -> bool:
    """Return whether one of the assignments in the local peer's table belongs on its board."""
    classifier = build_classifier(peer)
    if assignment.requester == peer.address:
        return True
    if is_agent_home(peer.home):
        return is_offered_here(peer, assignment) and classifier.accepts(assignment.requester)
    is_own = peer.short_name(assignment.requester) in classifier.list_own_machines()
    return is_own or assignment.assignee == peer.address or is_offered_here(peer, assignment)


def list_offers(agent: LocalPeer) -> list[Assignment]:
    """Return the offers that an agent may read and has not claimed, the most urgent first."""
    offers = [
        assignment
        for assignment in agent.home[AssignmentStore].list_open()
        if assignment.requester != agent.address and not assignment.is_claimed
        if is_visible(agent, assignment)
    ]
    return sorted(offers, key=lambda offer: offer.priority)
