"""Report the data that a revoked member has received, and the peers that have yet to confirm."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple

from peer.interfaces.views.hooks import Exposure, ViewHooks
from peer.kernel.base.effective_documents import apply_revocations
from peer.kernel.extension_points import list_hooks
from peer.kernel.storage import state_keys
from peer.trust.stewards.catalog import DocumentCatalog
from peer.trust.stewards.confirmations import ConfirmationStatus, collect_confirmations
from peer.trust.stewards.known_admissions import iter_local_peers, open_network_homes
from peer.trust.stewards.signing import SigningSession
from peer.trust.stewards.squads import describe_squads
from soma_protocol.errors import ShareError
from soma_protocol.governance.documents import ROSTER, Roster


class RevocationReport(NamedTuple):
    """The state of a cluster after a revocation.

    Attributes:
        exposure: The data and access that the member keeps, as far as this machine's peers know,
            or None if the keys are not a member's.
        confirmations: The members that know of the revocation, and those that may still write with
            the former cluster key.
    """

    exposure: Exposure | None
    confirmations: ConfirmationStatus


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


def build_revocation_report(
    signing: SigningSession, catalog: DocumentCatalog, keys: Collection[str], digests: list[str]
) -> RevocationReport:
    """Describe the consequences of revocations in the steward's cluster.

    Args:
        signing: The steward's session.
        catalog: The verified documents, including the revocations.
        keys: The revoked keys, which have one owner.
        digests: The digests of the revocations.
    """
    cluster = signing.identity.cluster
    if (roster := _load_roster(catalog, cluster)) is None:
        return RevocationReport(None, ConfirmationStatus((), ()))
    exposure = None
    for member in roster.members:
        if any(entry.key in keys for entry in member.keys):
            with open_network_homes(signing.home, signing.identity.network) as homes:
                address = f"{member.name}@{cluster}"
                exposure = Exposure({}, [], [])
                for hooks in list_hooks(ViewHooks):
                    hooks.extend_exposure([home for home, _ in homes], address, exposure)
    missing = active = {member.name for member in roster.members if member.active}
    with suppress(ShareError):
        scopes = dict.fromkeys(digests, "*")
        statuses = collect_confirmations(signing.share, cluster, roster, scopes)
        missing = {name for status in statuses.values() for name in status.missing}
    missing = missing - _list_informed_local_peers(signing, catalog, roster, digests)
    status = ConfirmationStatus(tuple(sorted(active - missing)), tuple(sorted(missing)))
    return RevocationReport(exposure, status)


def _list_informed_local_peers(
    signing: SigningSession, catalog: DocumentCatalog, roster: Roster, digests: list[str]
) -> set[str]:
    """Return the members that read the revocations from the steward's archive before they write."""
    revocations = {catalog.documents[digest].data for digest in digests}
    if revocations.difference(signing.archive.read_all()):
        return set()
    return {
        identity.name
        for identity, database in iter_local_peers(signing.home, roster)
        if (member := roster.get_member(identity.name))
        and member.get_key_state(identity.key) == "active"
        and not database.state.has(state_keys.PAUSE_REASON)
    }
