"""Publish a joiner's request to use a ticket, and look up the ticket's status."""

from __future__ import annotations

from contextlib import suppress
from typing import Literal, NamedTuple

from peer.home.effective_documents import parse_stored_body
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import Identity
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.ticket_codes import TicketCode
from soma_protocol import canonical
from soma_protocol.errors import ShareError
from soma_protocol.file_encryption import derive_decryption_key
from soma_protocol.governance.documents import ROSTER, Roster, Ticket
from soma_protocol.governance.tickets import JoinRequest, get_admitter_state
from soma_protocol.governance.verify_tickets import sign_request
from soma_protocol.signing import Signer
from soma_registry import layout, ticket_files
from soma_registry.interface import Share


def build_request(
    code: TicketCode, identity: Identity, signer: Signer, link_root: str | None = None
) -> bytes:
    """Return the signed `JoinRequest` to admit the joiner's own key, `signer`, with a code."""
    request = JoinRequest(
        network=identity.network,
        cluster=identity.cluster,
        name=identity.name,
        ticket=code.signer.key,
        key=signer.key,
        encryption=derive_decryption_key(signer).key,
        link_root=link_root,
    )
    return sign_request(request, code.signer, signer)


def publish_request(share: Share, data: bytes) -> None:
    """Write the result of `build_request`, unless the shared folder has an intact copy."""
    ticket_files.publish_file(share, _get_request_path(data), data)


def withdraw_request(share: Share, data: bytes) -> None:
    """Remove a request that has been decided, if possible."""
    with suppress(ShareError):
        share.remove(_get_request_path(data))


def _get_request_path(data: bytes) -> str:
    return layout.ticket_file_path("request", canonical.decode(data)["signed"]["ticket"], data)


class TicketStatus(NamedTuple):
    """The state of a ticket, apart from its expiry, which only the admitter's clock decides.

    Attributes:
        state: `admitted` if the local peer is a member, `used` if another key has taken its name,
            and `unknown` if no stored roster lists the ticket.
        ticket: The ticket, unless it is unknown.
    """

    state: Literal["admitted", "open", "used", "cancelled", "unknown"]
    ticket: Ticket | None


def get_ticket_status(peer: LocalPeer, ticket_key: str) -> TicketStatus:
    """Return the status of the local peer's ticket, according to the documents in its home."""
    auth = get_authorization(peer)
    ticket = _find_ticket(peer, ticket_key)
    roster = auth.roster
    if auth.member is not None:
        return TicketStatus("admitted", ticket)
    if peer.name in auth.active_members or peer.home.documents.list_admissions([ticket_key]):
        return TicketStatus("used", ticket)
    if roster is None or ticket is None:
        return TicketStatus("unknown", None)
    is_open = (
        roster.get_ticket(peer.name) == ticket
        and get_admitter_state(ticket, roster, auth.trust) == "active"
    )
    return TicketStatus("open" if is_open else "cancelled", ticket)


def _find_ticket(peer: LocalPeer, ticket_key: str) -> Ticket | None:
    """Return the local peer's ticket from the newest stored roster that lists it."""
    for stored in peer.home.documents.list_by_type(ROSTER):
        if stored.scope == peer.identity.cluster and ticket_key.encode() in stored.data:
            ticket = parse_stored_body(Roster, stored.data).get_ticket(peer.name)
            if ticket is not None and ticket.key == ticket_key:
                return ticket
    return None
