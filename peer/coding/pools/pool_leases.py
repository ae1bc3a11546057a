"""Grant, renew and end the leases of a pool's workers, as the coordinator of its squad.

Only ticks do this. A new list is committed to the home before it is published. A silent worker
keeps its lease unless another needs its place, so an outage of the shared folder ends no worker.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import islice

from peer.bus.delivery.heartbeat_age import measure_heartbeat_age_ms
from peer.home.clock import read_clock
from peer.home.effective_documents import load_lease_list
from peer.home.local_peer import LocalPeer
from peer.membership.admitter import may_admit
from peer.trust.governance import admissions
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical
from soma_protocol.errors import ShareError
from soma_protocol.governance.documents import Ticket
from soma_protocol.governance.pools import Lease, LeaseList
from soma_protocol.governance.verify_tickets import sign_lease_list
from soma_protocol.records import replace
from soma_registry import inbox, layout, ticket_files
from soma_registry.batch import get_batching

MIN_SILENCE_MS = 120_000
_MISSED_HEARTBEATS = 3


def update_leases(peer: LocalPeer) -> None:
    """Bring the lease lists of the local peer's pools up to date, and publish them.

    Raises:
        ShareError: The shared folder is unavailable. The next tick publishes any decision.
    """
    if may_admit(peer):
        for pool in admissions.list_coordinated_pools(peer):
            with get_batching(peer.share).batch():
                _update_pool(peer, pool)


def _update_pool(peer: LocalPeer, pool: Ticket) -> None:
    now_ms = peer.clock.wall_ms()
    until = min(now_ms + pool.lease_ms, pool.until)
    previous = load_lease_list(peer.home, pool)
    former = previous.leases if previous else ()
    active = get_authorization(peer).active_members
    leases = [lease for lease in former if lease.name in active and not _has_finished(peer, lease)]
    silent = [lease for lease in leases if _is_silent(peer, pool, lease)]
    places = max(pool.size - len(leases) + len(silent), 0)
    requests = list(islice(admissions.iter_requests(peer, [pool]), places))
    for _, request, data in requests:
        lease = Lease(request=canonical.decode(data), since=now_ms, until=until)
        is_known = any(other.name == lease.name for other in (*former, *leases))
        if not is_known and admissions.has_new_keys(peer, request):
            if len(leases) >= pool.size:
                leases.remove(silent.pop(0))
            leases.append(lease)
    if any(lease.until < now_ms + pool.lease_ms // 2 and lease not in silent for lease in leases):
        # Renewing all leases together keeps the number of lists independent of the pool's size.
        leases = [lease if lease in silent else replace(lease, until=until) for lease in leases]
    if tuple(leases) != former or (previous and previous.key != peer.signer.key):
        lease_list = LeaseList(
            pool=pool.key,
            coordinator=peer.name,
            key=peer.signer.key,
            at=max(now_ms, previous.at + 1 if previous else 0),
            leases=tuple(leases),
        )
        admissions.store_lease_list(
            peer, pool, lease_list, sign_lease_list(lease_list, peer.signer)
        )
    for path in (*_publish_list(peer, pool), *(path for path, _, _ in requests)):
        with suppress(ShareError):  # The file may belong to another account.
            peer.share.remove(path)


def _publish_list(peer: LocalPeer, pool: Ticket) -> list[str]:
    """Write the stored list unless the folder has an intact copy; return the obsolete paths."""
    for stored in peer.home.documents.list_admissions([pool.key]):
        current = layout.ticket_file_path("admission", pool.key, stored.data)
        ticket_files.publish_file(peer.share, current, stored.data)
        paths = ticket_files.list_paths(peer.share, "admission", [pool.key])
        return [path for path in paths if path != current]
    return []


def _is_silent(peer: LocalPeer, pool: Ticket, lease: Lease) -> bool:
    """Return whether a worker has missed several heartbeats, or has not written its first."""
    neighbour = peer.home.neighbours.all().get(lease.name)
    if neighbour is None:
        return peer.clock.wall_ms() - lease.since > MIN_SILENCE_MS
    limit_ms = max(MIN_SILENCE_MS, _MISSED_HEARTBEATS * neighbour.next_tick_ms)
    return measure_heartbeat_age_ms(neighbour, read_clock(peer.clock)) > min(
        limit_ms, pool.lease_ms
    )


def _has_finished(peer: LocalPeer, lease: Lease) -> bool:
    """Return whether a worker has left, and its last pages have had time to be processed."""
    neighbour = peer.home.neighbours.all().get(lease.name)
    if neighbour is None or neighbour.lifecycle != "left":
        return False
    address = peer.full_address(lease.name)
    received = peer.home.received
    if any(author == address for _, author, _, _ in received.count_ready_items()):
        return False
    if measure_heartbeat_age_ms(neighbour, read_clock(peer.clock)) > MIN_SILENCE_MS:
        return True
    # A page stays in the inbox until its attachments have arrived from the worker's folder.
    last_seq = max(
        (stream.received for stream in received.list_streams(address, peer.address)), default=0
    )
    pages = inbox.list_inbox(peer.share, peer.name).pages
    return not neighbour.has_mail and all(
        page.seq <= last_seq for page in pages if page.author == lease.name
    )
