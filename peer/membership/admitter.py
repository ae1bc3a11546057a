"""Decide which request uses a ticket, as the ticket's admitter.

The decision is committed to the home before it is published, in a transaction that checks that the
ticket is still unused. Concurrent commands and kills therefore never lead to a second admission.
"""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from peer.bus.delivery import key_state
from peer.home.encryption.keyring import get_writing_key
from peer.home.local_peer import LocalPeer
from peer.trust.governance import admissions
from peer.trust.governance.authorization import get_authorization, get_effective_documents
from peer.trust.governance.refresh import refresh_documents
from soma_protocol import canonical
from soma_protocol.errors import ShareError
from soma_protocol.governance.cluster_keys import format_key_id, seal_box
from soma_protocol.governance.documents import REVOCATION, ROOT, ROSTER, scope_contains
from soma_protocol.governance.tickets import Admission, JoinRequest
from soma_protocol.governance.verify_tickets import sign_admission
from soma_protocol.records import replace
from soma_registry.batch import get_batching


class Joiner(NamedTuple):
    """The name and the signing key of a peer that has just been admitted."""

    name: str
    key: str


def admit_joiners(peer: LocalPeer) -> list[Joiner]:
    """Admit one waiting peer for each open ticket, and publish the admissions. Needs no lock.

    Raises:
        HumanNeededError: The local peer is paused, or is a restored copy.
        ShareError: The shared folder is unavailable. The next tick publishes any decision.
    """
    key_state.require_not_paused(peer)
    if not peer.is_ticking:
        peer.last_polled_ms.pop("stewards", None)  # The ticket may just have been cancelled.
    refresh_documents(peer)
    if not admissions.has_open_tickets(peer):
        return []
    requests = list(admissions.iter_requests(peer, admissions.list_open_tickets(peer)))
    if not (requests or admissions.list_outdated_admissions(peer)):
        return []
    key_state.detect_clone_in_heartbeat(peer)
    admitted = {}
    with peer.home.transaction():
        key_state.require_not_paused(peer)
        if not may_admit(peer):
            return []
        for admission in admissions.list_outdated_admissions(peer):
            _sign_with_current_key(peer, admission)
        for path, request, data in requests:
            if _record_admission(peer, request, data):
                admitted[path] = Joiner(request.name, request.key)
    with get_batching(peer.share).batch():
        admissions.sync_admissions(peer)
        for path in admitted:
            with suppress(ShareError):  # The file may belong to another account.
                peer.share.remove(path)
    return sorted(admitted.values())


def may_admit(peer: LocalPeer) -> bool:
    """Return whether the local peer is a member whose roster is authorized and seems current."""
    auth = get_authorization(peer)
    cluster = peer.identity.cluster
    may_be_cancelled = any(
        head.type in (ROOT, ROSTER, REVOCATION) and scope_contains(head.scope, cluster)
        for head in peer.home.documents.list_withheld()
    )
    return (
        auth.member is not None
        and not (auth.withheld_orders or auth.trust.expired or may_be_cancelled)
        and (ROSTER, cluster) not in get_effective_documents(peer).unauthorized
        and (not peer.is_encrypted or get_writing_key(peer) is not None)
    )


def _record_admission(peer: LocalPeer, request: JoinRequest, data: bytes) -> bool:
    """Admit a request if its ticket is open and its keys are new. Requires a transaction."""
    now_ms = peer.clock.wall_ms()  # The ticket must be open at this time or a later one.
    roster = get_authorization(peer).roster
    assert roster is not None
    if not admissions.has_new_keys(peer, request) or not any(
        ticket.key == request.ticket and not request.conflicts_with_link(ticket, roster)
        for ticket in admissions.list_open_tickets(peer)
    ):
        return False
    admission = Admission(request=canonical.decode(data), at=now_ms, key=peer.signer.key)
    _sign_with_current_key(peer, admission)
    admissions.report_new_member(peer, request.name, request.key)
    return True


def _sign_with_current_key(peer: LocalPeer, admission: Admission) -> None:
    """Add the cluster key to an admission, then sign and store it."""
    joiner = admission.joiner
    if peer.is_encrypted and (key := get_writing_key(peer)):
        box = seal_box(key, joiner.network, joiner.cluster, joiner.encryption)
        admission = replace(admission, key_id=format_key_id(key), box=box)
    data = sign_admission(admission, peer.signer)
    peer.home.documents.save_admission(joiner.ticket, data, peer.clock.wall_ms())
