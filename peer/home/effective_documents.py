"""Determine which of the steward documents in a home are effective.

The result depends only on the stored documents and the time (`soma_protocol.governance.effective`),
and is cached until one of them changes. `peer.trust.governance` stores the documents and enforces
them.
"""

from __future__ import annotations

from functools import partial

from peer.home.storage import Home, state_keys
from peer.home.storage.governance.documents import StoredDocument
from soma_protocol import canonical, wire
from soma_protocol.cache import memoized
from soma_protocol.errors import HomeError
from soma_protocol.governance.documents import (
    REVOCATION,
    ROSTER,
    Member,
    Revocation,
    Roster,
    Ticket,
)
from soma_protocol.governance.effective import (
    DocumentSummary,
    EffectiveDocuments,
    compute_effective_documents,
)
from soma_protocol.governance.pools import LeaseList, apply_leases
from soma_protocol.governance.terms import Term, apply_terms, list_paired_keys, parse_term
from soma_protocol.governance.tickets import Admission, apply_admissions, parse_admission
from soma_protocol.governance.trust import (
    BODY_TYPES,
    StewardBody,
    Trust,
)
from soma_protocol.records import replace


def load_effective_documents(home: Home, network: str, now_ms: int = 0) -> EffectiveDocuments:
    """Return the steward documents that are currently effective in a home, using a cache.

    Args:
        home: The home that stores the documents.
        network: The network id.
        now_ms: The wall-clock time, if known. The latest time recorded in the home is used if it is
            later.

    Raises:
        HomeError: The home does not contain the network's root document.
    """
    compute = partial(_compute_effective_documents, home, network, now_ms)
    effective = home.documents.get_derived("effective", compute)
    if is_outdated(home, effective, now_ms):
        home.documents.invalidate_derived()
        effective = home.documents.get_derived("effective", compute)
    return effective


def is_outdated(home: Home, effective: EffectiveDocuments, now_ms: int) -> bool:
    """Return whether a cached set of effective documents must be recomputed because time passed.

    Args:
        home: The home, whose latest recorded time is used if it is later than `now_ms`.
        effective: The cached result.
        now_ms: The wall-clock time.
    """
    return (
        effective.recompute_at_ms is not None
        and _latest_time_ms(home, now_ms) >= effective.recompute_at_ms
    )


def _latest_time_ms(home: Home, now_ms: int) -> int:
    """Return the later of `now_ms` and the last recorded time, so that time never goes back."""
    return max(now_ms, home.state.get(state_keys.LAST_WALL_MS))


def _compute_effective_documents(home: Home, network: str, now_ms: int) -> EffectiveDocuments:
    """Compute the effective documents without using the cache."""
    effective = compute_effective_documents(
        network, summarize_documents(home), _latest_time_ms(home, now_ms)
    )
    if effective is None:
        raise HomeError(
            "the network's root document is missing from this home; run `peer tick` while the "
            "shared folder is available"
        )
    return effective


def summarize_document(home: Home, stored: StoredDocument) -> DocumentSummary:
    """Wrap a document's metadata in a summary that loads the body on demand."""

    def load_body() -> StewardBody:
        document = home.documents.get(stored.hash)
        assert document is not None
        return parse_readable_body(BODY_TYPES[stored.type], document)

    return DocumentSummary(
        stored.type,
        stored.scope,
        stored.number,
        stored.hash,
        frozenset(stored.keys.split()),
        load_body,
    )


@memoized
def parse_stored_body[T](body_type: type[T], data: bytes) -> T:
    """Parse the signed body of an already verified steward document, skipping validation."""
    return wire.trusted(body_type, canonical.decode(data)["signed"])


def parse_readable_body[T](body_type: type[T], stored: StoredDocument) -> T:
    """Parse a stored document's body, with its encrypted texts if they have been decrypted."""
    if stored.texts is None:
        return parse_stored_body(body_type, stored.data)
    fields = canonical.decode(stored.data)["signed"] | canonical.decode(stored.texts)
    return wire.trusted(body_type, fields)


def get_effective_document(
    home: Home, network: str, type_: str, scope: str
) -> StoredDocument | None:
    """Return the steward document of a type that currently applies to a scope, or None.

    Args:
        home: The home that stores the documents.
        network: The network id.
        type_: The document type, such as `CHARTER`.
        scope: The document's exact scope, such as `*` or a cluster name.
    """
    digest = load_effective_documents(home, network).newest.get((type_, scope))
    return None if digest is None else home.documents.get(digest)


def load_effective_roster(home: Home, network: str, cluster: str) -> Roster | None:
    """Return a cluster's current roster with revoked keys marked as compromised, or None.

    Args:
        home: The home that stores the documents.
        network: The network id.
        cluster: The cluster's name.
    """
    return load_roster_and_expiry(home, network, cluster)[0]


def load_roster_and_expiry(
    home: Home, network: str, cluster: str, now_ms: int = 0
) -> tuple[Roster | None, int | None]:
    """Return the effective roster, and the time at which its first worker's lease ends, if any.

    Args:
        home: The home that stores the documents.
        network: The network id.
        cluster: The cluster's name.
        now_ms: The wall-clock time, as for `load_effective_documents`.
    """
    trust = load_effective_documents(home, network).trust

    def compute() -> tuple[Roster | None, int | None]:
        roster = _load_roster(home, trust, cluster)
        if roster is None or not roster.pools:
            return roster, None
        lists = filter(None, (load_lease_list(home, pool) for pool in roster.pools))
        roster, end_ms = apply_leases(roster, lists, _latest_time_ms(home, now_ms))
        return apply_revocations(trust, roster), end_ms

    roster, end_ms = home.documents.get_derived(f"roster:{cluster}", compute)
    if end_ms is None or _latest_time_ms(home, now_ms) < end_ms:
        return roster, end_ms
    home.documents.invalidate_derived()
    return home.documents.get_derived(f"roster:{cluster}", compute)


def load_lease_list(home: Home, pool: Ticket) -> LeaseList | None:
    """Return a pool's stored lease list, which may include expired leases, or None."""

    def parse() -> LeaseList | None:
        stored = home.documents.list_admissions([pool.key])
        return (
            wire.trusted(LeaseList, canonical.decode(stored[0].data)["signed"]) if stored else None
        )

    return home.documents.get_derived(f"leases:{pool.key}", parse)


def summarize_documents(home: Home) -> list[DocumentSummary]:
    """Return a summary of every stored steward document."""
    return [summarize_document(home, stored) for stored in home.documents.list_metadata()]


def load_signed_roster(home: Home, network: str, cluster: str) -> Roster | None:
    """Return the roster of `load_effective_roster` without admissions, terms and revocations."""

    def parse() -> Roster | None:
        stored = get_effective_document(home, network, ROSTER, cluster)
        return None if stored is None else parse_stored_body(Roster, stored.data)

    load_effective_documents(home, network)  # This clears the cache if a delegation has expired.
    return home.documents.get_derived(f"signed_roster:{cluster}", parse)


def load_admissions(home: Home, roster: Roster) -> list[Admission]:
    """Return the stored admissions for a signed roster's tickets."""
    stored = home.documents.list_admissions(ticket.key for ticket in roster.invitations)
    return [parse_admission(entry.data) for entry in stored]


def load_terms(home: Home, roster: Roster) -> list[Term]:
    """Return the highest stored term of each key that may sign terms in a signed roster."""
    stored = home.documents.list_admissions(entry.key for entry in list_paired_keys(roster))
    return [parse_term(entry.data) for entry in stored]


def _load_roster(home: Home, trust: Trust, cluster: str) -> Roster | None:
    """Parse a cluster's effective roster and apply admissions, terms and revocations to it."""
    roster = load_signed_roster(home, trust.network, cluster)
    if roster is None:
        return None
    roster = trust.resolve_location(apply_admissions(roster, load_admissions(home, roster), trust))
    roster = apply_terms(roster, load_terms(home, roster), trust)
    return apply_revocations(trust, roster) if trust.revoked else roster


def find_kept_until(home: Home, network: str, key: str, address: str) -> int:
    """Return the earliest `Revocation.kept_until` of a member's key, or 0 if nothing is kept."""

    def parse() -> list[Revocation]:
        stored = home.documents.list_by_type(REVOCATION)
        return [parse_stored_body(Revocation, document.data) for document in stored]

    if not load_effective_documents(home, network).trust.is_revoked(key, address):
        return 0
    revocations = home.documents.get_derived("revocations", parse)
    return min((body.kept_until or 0 for body in revocations if body.key == key), default=0)


def apply_revocations(trust: Trust, roster: Roster) -> Roster:
    """Return a copy of a roster in which every revoked key is marked as compromised."""
    return replace(
        roster,
        members=tuple(
            _mark_revoked_keys(trust, member, roster.cluster) for member in roster.members
        ),
    )


def _mark_revoked_keys(trust: Trust, member: Member, cluster: str) -> Member:
    """Return the member with its revoked keys marked as compromised."""
    address = f"{member.name}@{cluster}"
    if not any(trust.is_revoked(entry.key, address) for entry in member.keys):
        return member
    keys = [
        replace(entry, state="compromised") if trust.is_revoked(entry.key, address) else entry
        for entry in member.keys
    ]
    return replace(member, keys=tuple(keys))
