"""Request, decline and end a peer's mentoring relations."""

from __future__ import annotations

from collections.abc import Callable

from peer.core.local_peer import LocalPeer
from peer.governance.authorization import get_authorization
from peer.knowledge.beliefs import Beliefs
from peer.knowledge.mentoring.search import build_mentor_request, find_best_mentor
from peer.mail.send import Sent, send_items
from peer.storage import state_keys
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.mentoring import Mentorship, MentorshipRole
from soma_protocol.messages import Mentoring

_OPEN_STATES = ("asked", "active", "silent")


def request_mentor(peer: LocalPeer, name: str | None) -> Sent:
    """Ask a peer to be the local peer's mentor, overriding any earlier opt-out.

    Args:
        peer: The local peer.
        name: The peer to ask, or None to choose the best candidate.

    Raises:
        UsageError: The peer already has a mentor or a pending request, or `name` is a steward's
            mailbox.
        NotFoundError: The name is unknown, or there is no live candidate.
    """
    relations = peer.home.mentoring.list_current(peer.age_ms)
    for relation in relations:
        if relation.role == "mentor" and relation.state in ("asked", "active"):
            mentor_name = peer.short_name(relation.peer)
            status = (
                "is already your mentor"
                if relation.state == "active"
                else "has not answered your mentoring request yet"
            )
            raise UsageError(
                f"{mentor_name} {status}; run `peer knowledge mentor end {mentor_name}` first"
            )
    authorization = get_authorization(peer)
    beliefs = Beliefs(peer.home, peer.address, peer.clock.wall_ms())
    address = find_best_mentor(peer, beliefs) if name is None else peer.full_address(name)
    if address is None:
        raise NotFoundError(
            "no suitable mentor was found; choose one with `peer knowledge mentor ask NAME`"
        )
    if peer.short_name(address) in authorization.mailboxes:
        raise UsageError(
            f"{peer.short_name(address)} belongs to a human steward and cannot be a mentor; ask "
            "an agent"
        )
    return _send_step(
        peer,
        address,
        build_mentor_request(beliefs),
        lambda: peer.home.state.delete(state_keys.MENTOR_DECLINED),
    )


def decline_mentoring(peer: LocalPeer, name: str | None) -> Sent | None:
    """Refuse mentoring with one peer, or opt out of having a mentor.

    Args:
        peer: The local peer.
        name: The peer to refuse as both mentor and mentee. None declines the current mentor and
            stops automatic requests.

    Returns:
        The notifications sent to the affected peers, or None if there were none.
    """
    relations = peer.home.mentoring.list_current(peer.age_ms)
    address = None if name is None else _resolve_member(peer, name)
    affected = [
        relation
        for relation in relations
        if relation.state in _OPEN_STATES
        and (relation.peer == address or (address is None and relation.role == "mentor"))
    ]

    def record_refusal() -> None:
        if address is None:
            peer.home.state.put(state_keys.MENTOR_DECLINED, 1)
            return
        for role in _ROLES:
            peer.home.mentoring.put(Mentorship(address, role, "refused", peer.age_ms))

    recipients = dict.fromkeys(relation.peer for relation in affected)
    if recipients:
        return _send_step(peer, ",".join(recipients), Mentoring(step="decline"), record_refusal)
    with peer.home.transaction():
        record_refusal()
    return None


_ROLES: tuple[MentorshipRole, ...] = ("mentee", "mentor")


def end_mentoring(peer: LocalPeer, name: str) -> Sent:
    """End the relation with a mentor or mentee and notify that peer.

    Raises:
        NotFoundError: There is no open relation with that peer.
    """
    address = peer.full_address(name)
    relations = peer.home.mentoring.list_current(peer.age_ms)
    if not any(
        relation.peer == address and relation.state in _OPEN_STATES for relation in relations
    ):
        raise NotFoundError(
            f"{name} is neither your mentor nor your mentee; see `peer knowledge mentor`"
        )
    return _send_step(peer, address, Mentoring(step="end"), None)


def _send_step(
    peer: LocalPeer, addresses: str, body: Mentoring, in_transaction: Callable[[], None] | None
) -> Sent:
    return send_items(peer, addresses.split(","), [body], in_transaction=in_transaction)


def _resolve_member(peer: LocalPeer, name: str) -> str:
    if peer.short_name(name) not in get_authorization(peer).other_members:
        raise NotFoundError(
            f"no peer named {name} in {peer.identity.cluster}; list the members with `peer member "
            "list`"
        )
    return peer.full_address(name)
