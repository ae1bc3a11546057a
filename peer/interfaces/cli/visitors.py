"""Read a shared folder that the home has not joined, without writing to either of them."""

from __future__ import annotations

from typing import NamedTuple

from peer.home.clock import SystemClock
from peer.home.shared_folder import open_share
from peer.home.storage.paths import Identity
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.membership.stewards.catalog import DocumentCatalog, build_catalog
from peer.membership.stewards.roster_keys import is_encrypted
from peer.trust.governance.pinning import format_root_fingerprint
from peer.trust.governance.verify_documents import verify_network_marker
from soma_protocol.governance.documents import ROSTER, Roster
from soma_registry import steward_documents
from soma_registry.interface import Share
from soma_registry.read_only import ReadOnlyShare


class VisitedFolder(NamedTuple):
    """A read-only shared folder, with a keyless identity and its verified documents."""

    identity: Identity
    share: Share
    catalog: DocumentCatalog


def open_as_visitor(invocation: Invocation) -> VisitedFolder | None:
    """Open the folder that `--network` names, or return None if the home is a member there.

    Prints a warning, because the folder is the only evidence for its own root. A move is reported
    but not followed, because an unknown folder must not choose what this machine connects to.
    """
    identity = invocation.find_visitor_identity()
    if identity is None:
        return None
    share = ReadOnlyShare(open_share(identity.share, identity.name))
    _, first_root = verify_network_marker(steward_documents.fetch_marker(share), identity.network)
    catalog = build_catalog((), share, first_root, SystemClock().wall_ms())
    output.print_note(
        "peer: reading as a non-member; ask a steward to confirm the root "
        f"{format_root_fingerprint(catalog.trust.hash)}"
    )
    if is_encrypted(catalog):
        output.print_note("peer: goals, values, skills and reasons are encrypted, and are left out")
    document = catalog.get_effective(ROSTER, identity.cluster)
    roster = None
    if document is not None and isinstance(document.body, Roster):
        roster = catalog.trust.resolve_location(document.body)
    if roster and roster.share and not identity.uses_share(roster.share):
        output.print_note(
            f"peer: the cluster has moved to {output.sanitize_line(roster.share)}, so this folder "
            "may be out of date"
        )
    return VisitedFolder(identity, share, catalog)
