"""Read the terms of the agents that have a standby, and write back missing ones (SPARE-4).

`soma_protocol.governance.terms` describes the protocol. A home keeps the highest term of each key,
in the table of the admissions.
"""

from __future__ import annotations

from contextlib import suppress

from peer.home.effective_documents import load_terms
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home, state_keys
from peer.trust.governance.admissions import get_signed_roster, read_ticket_file
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import MissingError, ShareDeniedError, SpecialFileError
from soma_protocol.governance.terms import Term, list_paired_keys, parse_term, rank_term
from soma_protocol.governance.verify_tickets import verify_term
from soma_registry import layout, ticket_files


def sync_terms(peer: LocalPeer) -> None:
    """Store the higher terms in the shared folder, and publish the stored ones that it lacks."""
    roster = get_signed_roster(peer)
    if roster is None or not (entries := list_paired_keys(roster)):
        return
    stored = {term.key: term.number for term in load_terms(peer.home, roster)}
    lowest = {entry.key: stored.get(entry.key, 1) for entry in entries}
    paths = ticket_files.list_term_paths(peer.share, lowest, peer.home.state.get(state_keys.TICK))
    known_files = _load_term_files(peer, list(lowest))
    for path in paths:
        if path not in known_files and (file := read_ticket_file(peer, path, verify_term, roster)):
            with peer.home.transaction():
                store_term(peer.home, *file, peer.clock.wall_ms())
    auth = get_authorization(peer)
    if auth.member is None or auth.withheld_orders:
        return
    for path, data in _load_term_files(peer, list(lowest)).items():
        # Only the agent itself compares the content, which costs a read in each tick.
        if path not in paths or parse_term(data).key == peer.identity.key:
            with suppress(MissingError, ShareDeniedError, SpecialFileError):
                ticket_files.publish_file(peer.share, path, data)


def _load_term_files(peer: LocalPeer, keys: list[str]) -> dict[str, bytes]:
    return {
        layout.term_path(entry.ticket, parse_term(entry.data).number, entry.data): entry.data
        for entry in peer.home.documents.list_admissions(keys)
    }


def store_term(home: Home, term: Term, data: bytes, now_ms: int) -> None:
    """Store a verified term unless its key has one as high. Requires a transaction."""
    stored = home.documents.list_admissions([term.key])
    if all(rank_term(parse_term(entry.data)) < rank_term(term) for entry in stored):
        home.documents.delete_admissions(term.key)
        home.documents.save_admission(term.key, data, now_ms)
        home.state.delete(state_keys.NO_HALT_UNTIL)


def find_term(home: Home, key: str) -> Term | None:
    """Return the highest stored term of an agent's key, or None."""
    return next((parse_term(entry.data) for entry in home.documents.list_admissions([key])), None)
