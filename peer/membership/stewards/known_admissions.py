"""Collect the admissions and revocations that a steward's next roster must reflect.

The shared folder may hide these files, so the peers in the steward's home are consulted as well.
One of them is usually the admitter.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress

from peer.home.storage import Home, open_home_in
from peer.home.storage.paths import Identity, list_identities
from soma_protocol.errors import HomeError, RuleError
from soma_protocol.governance.documents import Roster, Ticket
from soma_protocol.governance.terms import Term, list_paired_keys
from soma_protocol.governance.tickets import Admission
from soma_protocol.governance.verify_tickets import verify_admission, verify_term
from soma_registry import ticket_files
from soma_registry.interface import Share


def iter_local_peers(home: str, place: Roster | Identity) -> Iterator[tuple[Identity, Home]]:
    """Yield each readable peer in the cluster of `place` under a `PEER_HOME`, one at a time."""
    for folder, identity in list_identities(home, "peers", errors=[]) if home else ():
        if (identity.network, identity.cluster) == (place.network, place.cluster):
            with suppress(HomeError), closing(open_home_in(folder)) as database:
                yield identity, database


def read_verified_documents(home: str, steward: Identity, *types: str) -> Iterator[bytes]:
    """Yield the documents of some types that a steward's cluster's peers in a home verified."""
    for _, database in iter_local_peers(home, steward):
        with suppress(HomeError):
            for type_ in types:
                yield from (stored.data for stored in database.documents.list_by_type(type_))


class KnownAdmissions:
    """The admissions in a shared folder and under a `PEER_HOME`, which are read on first use."""

    def __init__(self, share: Share | None, home: str) -> None:
        self._share = share
        self._home = home
        self._cache: dict[tuple[str, tuple[Ticket, ...]], list[Admission]] = {}

    def list_for(self, roster: Roster) -> list[Admission]:
        """Return the verified admissions for a roster's tickets.

        Raises:
            ShareError: The shared folder cannot be read.
        """
        if not roster.invitations:
            return []
        cache_key = (roster.cluster, roster.invitations)
        if cache_key not in self._cache:
            admissions = []
            for data in dict.fromkeys(self._read_files(roster)):
                with suppress(RuleError):  # Peers quarantine and report invalid files.
                    admissions.append(verify_admission(data, roster))
            self._cache[cache_key] = admissions
        return self._cache[cache_key]

    def list_terms(self, roster: Roster) -> list[Term]:
        """Return the verified terms of a roster's agents that it has not absorbed.

        Raises:
            ShareError: The shared folder cannot be read.
        """
        lowest = {entry.key: (entry.term or 0) + 1 for entry in list_paired_keys(roster)}
        if not lowest:
            return []
        files: list[bytes | None] = []
        for _, database in iter_local_peers(self._home, roster):
            with suppress(HomeError):
                files += (entry.data for entry in database.documents.list_admissions(lowest))
        if self._share is not None:
            paths = ticket_files.list_term_paths(self._share, lowest)
            files += (ticket_files.fetch_file(self._share, path) for path in paths)
        terms = []
        for data in filter(None, dict.fromkeys(files)):
            with suppress(RuleError):  # Peers quarantine and report invalid files.
                terms.append(verify_term(data, roster))
        return terms

    def _read_files(self, roster: Roster) -> Iterator[bytes]:
        ticket_keys = [ticket.key for ticket in roster.invitations]
        for _, database in iter_local_peers(self._home, roster):
            with suppress(HomeError):
                yield from (entry.data for entry in database.documents.list_admissions(ticket_keys))
        if self._share is not None:
            for path in ticket_files.list_paths(self._share, "admission", ticket_keys):
                if data := ticket_files.fetch_file(self._share, path):
                    yield data
