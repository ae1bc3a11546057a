"""Read the admissions for the roster's tickets and the lease lists of its pools.

`soma_protocol.governance.tickets` describes the protocol. A home keeps an admission even after a
roster has absorbed it, so that its ticket stays used if an earlier roster takes effect again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

from peer.home.effective_documents import (
    load_admissions,
    load_lease_list,
    load_signed_roster,
)
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical, limits
from soma_protocol.errors import MissingError, RuleError, ShareDeniedError, SpecialFileError
from soma_protocol.governance.documents import Roster, Ticket
from soma_protocol.governance.pools import LeaseList
from soma_protocol.governance.tickets import Admission, JoinRequest
from soma_protocol.governance.verify_tickets import (
    verify_admission,
    verify_lease_list,
    verify_request,
)
from soma_protocol.signing import compute_fingerprint, format_fingerprint
from soma_registry import layout, ticket_files

_MAX_LEASE_LISTS_READ = 8  # Per pool and call. Each tick takes another sample.
_AUDITED_ADMISSIONS = 2  # Each tick checks the content of another sample.


def get_signed_roster(peer: LocalPeer) -> Roster | None:
    """Return the local cluster's roster as the stewards signed it, with its used tickets."""
    return load_signed_roster(peer.home, peer.identity.network, peer.identity.cluster)


def sync_admissions(peer: LocalPeer) -> None:
    """Store the new admissions in the shared folder, and write back missing or damaged ones."""
    roster = get_signed_roster(peer)
    if roster is None or not roster.invitations:
        return
    ticket_keys = [ticket.key for ticket in roster.invitations]
    stored = _load_admission_files(peer, roster)
    tick = peer.home.state.get(state_keys.TICK)
    paths = ticket_files.list_paths(peer.share, "admission", ticket_keys, tick)
    for path in paths:
        if path not in stored and (file := read_ticket_file(peer, path, verify_admission, roster)):
            _store_if_new(peer, roster, *file)
    auth = get_authorization(peer)
    if auth.member is not None and not auth.withheld_orders:
        unaudited = {*paths}.difference(select_audited_paths(peer))
        for path in sorted(stored.keys() - unaudited):
            with suppress(MissingError, ShareDeniedError, SpecialFileError):
                ticket_files.publish_file(peer.share, path, stored[path])


def select_audited_paths(peer: LocalPeer) -> list[str]:
    """Return the paths of the stored admissions whose content this tick checks, in rotation."""
    roster = get_signed_roster(peer)
    paths = sorted(_load_admission_files(peer, roster)) if roster and roster.invitations else []
    start = peer.home.state.get(state_keys.TICK) * _AUDITED_ADMISSIONS % max(len(paths), 1)
    return [*paths[start:], *paths[:start]][:_AUDITED_ADMISSIONS]


def _load_admission_files(peer: LocalPeer, roster: Roster) -> dict[str, bytes]:
    ticket_keys = [ticket.key for ticket in roster.invitations]
    return {
        layout.ticket_file_path("admission", entry.ticket, entry.data): entry.data
        for entry in peer.home.documents.list_admissions(ticket_keys)
    }


def read_ticket_file[T](
    peer: LocalPeer, path: str, verify: Callable[[bytes, Roster], T], roster: Roster
) -> tuple[T, bytes] | None:
    """Return a verified file and its bytes, or None. An invalid one is quarantined.

    Args:
        peer: The local peer.
        path: The file's path in the shared folder.
        verify: `verify_request`, `verify_admission` or `verify_term`.
        roster: The roster that lists the ticket.
    """
    data = ticket_files.fetch_file(peer.share, path)
    if data is None or peer.home.quarantine.contains(path, data):
        return None
    try:
        return verify(data, roster), data
    except RuleError as error:
        with peer.home.transaction(durable=False):
            tick = peer.home.state.get(state_keys.TICK)
            now_ms = peer.clock.wall_ms()
            peer.home.quarantine.add_unless_incomplete(path, data, error, tick, now_ms, None)
        return None


def iter_requests(
    peer: LocalPeer, tickets: Sequence[Ticket]
) -> Iterator[tuple[str, JoinRequest, bytes]]:
    """Yield the path, content and bytes of each valid request for some tickets, read on demand."""
    roster = get_signed_roster(peer)
    assert roster is not None
    keys = [ticket.key for ticket in tickets]
    tick = peer.home.state.get(state_keys.TICK)
    for path in ticket_files.list_paths(peer.share, "request", keys, tick):
        file = read_ticket_file(peer, path, verify_request, roster)
        if file is not None and file[0].ticket in keys:
            yield path, *file


def has_new_keys(peer: LocalPeer, request: JoinRequest) -> bool:
    """Return whether the keys in a request are neither listed nor revoked (TICKET-5)."""
    auth = get_authorization(peer)
    assert auth.roster is not None
    return not (
        auth.trust.is_revoked(request.key, peer.full_address(request.name))
        or any(request.key == ticket.key for ticket in auth.roster.tickets or ())
        or any(
            request.key == entry.key or request.encryption == entry.encryption
            for member in auth.roster.members
            for entry in member.keys
        )
    )


def _store_if_new(peer: LocalPeer, roster: Roster, admission: Admission, data: bytes) -> None:
    """Store an admission only if it changes something, so that an admitter cannot fill the home."""
    joiner = admission.joiner
    known = [
        entry for entry in load_admissions(peer.home, roster) if entry.joiner.name == joiner.name
    ]
    joiners = {entry.joiner for entry in known}
    has_new_box = not _lacks_current_key(roster, [admission]) and _lacks_current_key(roster, known)
    if len(joiners) < 2 and (joiner not in joiners or has_new_box):
        with peer.home.transaction():
            peer.home.documents.save_admission(joiner.ticket, data, peer.clock.wall_ms())
            if not joiners and get_authorization(peer).is_mailbox:
                report_new_member(peer, joiner.name, joiner.key)


def describe_new_member(name: str, key: str) -> str:
    """Return the sentence that tells an inviter the fingerprint of an admitted key."""
    fingerprint = compute_fingerprint(canonical.decode_base64(key, 32))
    return f"{name} has joined with the key {format_fingerprint(fingerprint)}"


def report_new_member(peer: LocalPeer, name: str, key: str) -> None:
    """Show an admitted name and key in the status for a day. Requires a transaction."""
    text = describe_new_member(name, key)
    remedy = f"if {name} shows another key: `peer member revoke {name}`"
    peer.home.problems.open_or_update(
        "new_member", "info", text, remedy, peer.clock.wall_ms(), name
    )


def _lacks_current_key(roster: Roster, admissions: list[Admission]) -> bool:
    key = roster.cluster_key
    return key is not None and all(admission.key_id != key.id for admission in admissions)


def list_open_tickets(peer: LocalPeer) -> list[Ticket]:
    """Return the unused, unexpired tickets on which the local peer may decide (TICKET-5)."""
    roster = get_authorization(peer).roster
    if roster is None or not roster.invitations:
        return []
    state = peer.home.state
    now_ms = max(peer.clock.wall_ms(), state.get(state_keys.LAST_WALL_MS))
    return [
        ticket
        for ticket in roster.invitations
        if (ticket.admitter_key, ticket.admitter_epoch) == (peer.signer.key, state.epoch)
        and now_ms < ticket.until
        and not peer.home.documents.list_admissions([ticket.key])
    ]


def list_outdated_admissions(peer: LocalPeer) -> list[Admission]:
    """Return the local peer's admissions of active members that lack the current cluster key.

    This happens if a steward rotates the key before seeing the admission.
    """
    roster = get_signed_roster(peer)
    if roster is None or not roster.invitations:
        return []
    by_name: dict[str, list[Admission]] = {}
    for admission in load_admissions(peer.home, roster):
        if admission.key == peer.signer.key:
            by_name.setdefault(admission.joiner.name, []).append(admission)
    return [
        admissions[0]
        for name, admissions in by_name.items()
        if _lacks_current_key(roster, admissions) and name in get_authorization(peer).active_members
    ]


def has_open_tickets(peer: LocalPeer) -> bool:
    """Return whether the local peer may have to sign an admission. Reads only the home."""
    return bool(list_open_tickets(peer) or list_outdated_admissions(peer))


def expects_joiners(peer: LocalPeer) -> bool:
    """Return whether an invited peer or a pool worker may be waiting for the local peer."""
    return has_open_tickets(peer) or bool(list_coordinated_pools(peer))


def list_coordinated_pools(peer: LocalPeer) -> list[Ticket]:
    """Return the unexpired pools whose workers the local peer admits."""
    roster = get_authorization(peer).roster
    if roster is None or not roster.pools:
        return []
    return [
        pool
        for pool in roster.pools
        if roster.get_squad_coordinator(pool.squad) == peer.name
        and peer.clock.wall_ms() < pool.until
    ]


def read_lease_lists(peer: LocalPeer) -> None:
    """Store each pool's newest lease list.

    An invalid list is not quarantined: it may be from a coordinator whose roster has yet to
    arrive, and the coordinator deletes every list but its own.
    """
    roster = get_authorization(peer).roster
    if roster is None or not roster.pools:
        return
    tick = peer.home.state.get(state_keys.TICK)
    for pool in roster.pools:
        known_paths = {
            layout.ticket_file_path("admission", pool.key, entry.data)
            for entry in peer.home.documents.list_admissions([pool.key])
        }
        paths = ticket_files.list_paths(peer.share, "admission", [pool.key], tick)
        for path in [path for path in paths if path not in known_paths][:_MAX_LEASE_LISTS_READ]:
            if data := ticket_files.fetch_file(peer.share, path, limits.lease_list_bytes_max):
                with suppress(RuleError):
                    lease_list = verify_lease_list(data, roster, load_lease_list(peer.home, pool))
                    store_lease_list(peer, pool, lease_list, data)


def store_lease_list(peer: LocalPeer, pool: Ticket, lease_list: LeaseList, data: bytes) -> None:
    """Replace a pool's stored list, unless its signer has signed that one later (POOL-5).

    Args:
        peer: The local peer.
        pool: The pool.
        lease_list: A verified list.
        data: Its signed bytes.
    """
    with peer.home.transaction():
        stored = load_lease_list(peer.home, pool)
        is_newer = stored is None or stored.key != lease_list.key or stored.at < lease_list.at
        if is_newer and lease_list.pool == pool.key:
            peer.home.documents.delete_admissions(pool.key)
            peer.home.documents.save_admission(pool.key, data, peer.clock.wall_ms())
