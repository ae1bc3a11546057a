"""Sign and verify the documents that amend a roster. See `tickets`, `pools` and `terms`."""

from __future__ import annotations

from hashlib import sha256

from soma_protocol import canonical, limits, names, wire
from soma_protocol.errors import RuleError
from soma_protocol.file_encryption import can_encrypt
from soma_protocol.governance.documents import (
    Roster,
)
from soma_protocol.governance.pools import LEASE_LIST, LeaseList, derive_worker_prefix
from soma_protocol.governance.terms import TERM, Term
from soma_protocol.governance.tickets import ADMISSION, JOIN_REQUEST, Admission, JoinRequest
from soma_protocol.signing import Signer, parse_envelope, sign_envelope


def sign_request(request: JoinRequest, ticket_signer: Signer, signer: Signer) -> bytes:
    """Sign a request with the ticket's key and the joiner's key, and encode it."""
    return sign_envelope(JOIN_REQUEST, wire.dump(request), [ticket_signer, signer])


def derive_worker_name(pool: str, pool_key: str, key: str) -> str:
    """Return the name of a pool worker, such as `ci-w5be23fa91c07`.

    Args:
        pool: The pool's name.
        pool_key: The pool's public key.
        key: The worker's public signing key.
    """
    return derive_worker_prefix(pool, pool_key) + sha256((pool_key + key).encode()).hexdigest()[:8]


def verify_request(data: bytes, roster: Roster) -> JoinRequest:
    """Verify a request for one of a roster's tickets, whatever its purpose.

    Raises:
        RuleError: ENV-*, TICKET-2 or POOL-2.
    """
    envelope = parse_envelope(data, (JOIN_REQUEST,), limits.join_request_bytes_max)
    request = wire.validate(JoinRequest, envelope.body, "TICKET-2")
    if (request.network, request.cluster) != (roster.network, roster.cluster):
        raise RuleError("TICKET-2", "the application is for another network or cluster")
    signers = [key for key, _ in envelope.signatures]
    if signers != sorted((request.ticket, request.key)) or not envelope.all_signatures_valid():
        raise RuleError("TICKET-2", "the application is not signed by the code and by the joiner")
    if not can_encrypt(request.encryption):
        raise RuleError("TICKET-2", "the joiner's encryption key is unusable")
    ticket = roster.get_ticket(names.get_worker_pool(request.name) or request.name)
    if ticket is None or ticket.key != request.ticket:
        raise RuleError("TICKET-2", "the application matches no ticket of this cluster")
    if bool(request.link_root) != (ticket.purpose == "bridge"):
        raise RuleError("TICKET-2", "a bridge's application, and no other, must name a root")
    name = derive_worker_name(ticket.name, ticket.key, request.key) if ticket.pool else ticket.name
    if request.name != name:
        raise RuleError(
            "POOL-2", "the name is neither the ticket's nor derived from a worker's key"
        )
    return request


def sign_admission(admission: Admission, signer: Signer) -> bytes:
    """Sign an admission with the admitter's key, and encode it."""
    return sign_envelope(ADMISSION, wire.dump(admission), [signer])


def verify_admission(data: bytes, roster: Roster) -> Admission:
    """Verify an admission for one of a roster's tickets, including the request in it.

    Raises:
        RuleError: ENV-*, TICKET-2 or TICKET-3.
    """
    envelope = parse_envelope(data, (ADMISSION,), limits.admission_bytes_max)
    admission = wire.validate(Admission, envelope.body, "TICKET-3")
    if len(envelope.signatures) != 1 or not envelope.is_signed_by(admission.key):
        raise RuleError("TICKET-3", "the admission is not signed by the key that it names")
    verify_request(canonical.encode(admission.request), roster)
    if not any(map(admission.uses, roster.invitations)):
        raise RuleError("TICKET-3", "the admission is late, or not from the invitation's admitter")
    return admission


def sign_lease_list(lease_list: LeaseList, signer: Signer) -> bytes:
    """Sign a lease list with the coordinator's key, and encode it."""
    return sign_envelope(LEASE_LIST, wire.dump(lease_list), [signer])


def verify_lease_list(data: bytes, roster: Roster, previous: LeaseList | None = None) -> LeaseList:
    """Verify the lease list of one of a roster's pools, including the requests in it.

    Args:
        data: The signed list.
        roster: The effective roster.
        previous: A verified list, whose requests are not verified again.

    Raises:
        RuleError: ENV-*, TICKET-2, POOL-2 or POOL-3.
    """
    envelope = parse_envelope(data, (LEASE_LIST,), limits.lease_list_bytes_max)
    body = wire.validate(LeaseList, envelope.body, "POOL-3")
    pool = next((pool for pool in roster.pools if pool.key == body.pool), None)
    signer = roster.get_member(body.coordinator)
    if not (
        pool
        and signer
        and signer.name == roster.get_squad_coordinator(pool.squad)
        and signer.get_key_state(body.key) == "active"
        and len(envelope.signatures) == 1
        and envelope.is_signed_by(body.key)
    ):
        raise RuleError("POOL-3", "the lease list is not signed by a pool's coordinator")
    latest_ms = min(body.at + pool.lease_ms, pool.until)
    if len(body.leases) > pool.size or any(lease.until > latest_ms for lease in body.leases):
        raise RuleError("POOL-3", "the list has more or longer leases than the pool allows")
    verified = [lease.request for lease in previous.leases] if previous else []
    for lease in body.leases:
        if lease.request not in verified:
            verify_request(canonical.encode(lease.request), roster)
        if lease.request["signed"]["ticket"] != pool.key:
            raise RuleError("POOL-3", "the list has a lease of another pool")
    return body


def sign_term(term: Term, signer: Signer) -> bytes:
    """Sign a term with the key that takes over, and encode it."""
    return sign_envelope(TERM, wire.dump(term), [signer])


def verify_term(data: bytes, roster: Roster) -> Term:
    """Verify a term of one of a roster's agents.

    Raises:
        RuleError: ENV-* or SPARE-2.
    """
    envelope = parse_envelope(data, (TERM,), limits.admission_bytes_max)
    term = wire.validate(Term, envelope.body, "SPARE-2")
    if len(envelope.signatures) != 1 or not envelope.is_signed_by(term.key):
        raise RuleError("SPARE-2", "the term is not signed by the key that it names")
    agent = roster.get_member(term.agent)
    if term.network != roster.network or not (agent and agent.get_key_state(term.key)):
        raise RuleError("SPARE-2", "the term is for another network, or not by a key of its agent")
    return term
