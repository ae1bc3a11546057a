"""Find the members and squads that a steward should look at after a revocation."""

from __future__ import annotations

from collections.abc import Collection

from peer.home.effective_documents import apply_revocations
from peer.membership.stewards.catalog import DocumentCatalog
from peer.membership.stewards.squads import describe_squads
from soma_protocol.governance.documents import ROSTER, Roster


def list_names_to_review(
    before: DocumentCatalog, after: DocumentCatalog, cluster: str, keys: Collection[str]
) -> list[str]:
    """Return the members and invitations whose access a steward should check after a revocation.

    Either a revoked key has admitted them, or it had removed them in a roster that is now void.

    Args:
        before: The verified documents before the revocation.
        after: The verified documents after it.
        cluster: The cluster's name.
        keys: The revoked keys.
    """
    access = _list_access(after, cluster)
    names = {access[key] for key in access.keys() - _list_access(before, cluster).keys()}
    for document in before.documents.iter_by_type(ROSTER):
        if document.scope == cluster and isinstance(document.body, Roster):
            tickets = document.body.tickets or ()
            names.update(ticket.name for ticket in tickets if ticket.admitter_key in keys)
    return sorted(names.intersection(access.values()))


def _list_access(catalog: DocumentCatalog, cluster: str) -> dict[str, str]:
    """Return the name of each active member key and ticket key."""
    if (roster := _load_roster(catalog, cluster)) is None:
        return {}
    return {ticket.key: ticket.name for ticket in roster.tickets or ()} | {
        entry.key: member.name
        for member in roster.members
        for entry in member.keys
        if entry.state == "active"
    }


def list_orphaned_squads(
    before: DocumentCatalog, after: DocumentCatalog, cluster: str
) -> list[str]:
    """Return the squads that still have members, but lost their coordinator in a revocation.

    Args:
        before: The verified documents before the revocation.
        after: The verified documents after it.
        cluster: The cluster's name.
    """
    old, new = _load_roster(before, cluster), _load_roster(after, cluster)
    if old is None or new is None:
        return []
    return [
        squad
        for squad in describe_squads(new)
        if old.get_squad_coordinator(squad) and not new.get_squad_coordinator(squad)
    ]


def _load_roster(catalog: DocumentCatalog, cluster: str) -> Roster | None:
    """Return the effective roster with admissions and revocations applied."""
    if (document := catalog.get_effective(ROSTER, cluster)) is None:
        return None
    return apply_revocations(catalog.trust, catalog.apply_admissions(document.body))
