"""Describe the network and its members for `peer network`."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial

from peer.home.effective_documents import (
    apply_revocations,
    parse_readable_body,
    parse_stored_body,
)
from peer.home.local_peer import LocalPeer
from peer.home.shared_folder import call_with_timeout
from peer.home.storage.paths import Identity
from peer.home.text import Row, format_timestamp
from peer.membership.stewards.applicants import list_applicants
from peer.membership.stewards.catalog import DocumentCatalog
from peer.membership.stewards.charters import list_charters
from peer.membership.stewards.confirmations import collect_confirmations
from peer.membership.stewards.describe import format_key_fingerprint
from peer.membership.stewards.move_network import list_unmoved_members
from peer.membership.stewards.roster_keys import is_encrypted
from peer.membership.stewards.signing import SigningSession, require_roster
from peer.membership.stewards.squads import describe_squads
from peer.membership.stewards.verify import format_halt_row
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.goals import list_goals, load_effective_charters
from peer.trust.governance.pinning import format_root_fingerprint
from soma_protocol.errors import ShareError
from soma_protocol.governance.documents import (
    REVOCATION,
    ROSTER,
    STEWARD_ROLE,
    Charter,
    Member,
    Revocation,
    Roster,
)
from soma_protocol.governance.trust import Grant, Trust
from soma_registry.interface import Share


def describe_network_for_peer(peer: LocalPeer) -> Row:
    """Describe the network's stewards, members, goals and halts as of a peer's last tick."""
    auth = get_authorization(peer)
    charters = load_effective_charters(peer.home, peer.identity.network)
    halts = [format_halt_row(halt) for halt in auth.all_halts.values()]
    revoked = [
        _revoked_row(parse_readable_body(Revocation, stored))
        for stored in peer.home.documents.list_by_type(REVOCATION)
    ]
    summary = _describe_network(peer.identity, auth.trust, auth.roster, charters, halts, revoked)
    unmoved = None
    roster = auth.roster
    identity = peer.identity
    if roster and roster.share and roster.share in (identity.announced_share, identity.share):
        old_rosters = (
            parse_stored_body(Roster, stored.data)
            for stored in peer.home.documents.list_by_type(ROSTER)
        )
        with suppress(ShareError):  # The rest of the summary does not need the shared folder.
            unmoved = call_with_timeout(
                partial(list_unmoved_members, peer.share, roster, old_rosters), share=peer.share
            )
    return summary | {"encrypted": peer.is_encrypted, "unmoved_members": unmoved}


def describe_network_for_steward(signing: SigningSession) -> Row:
    """Describe the network's current state for a steward, including peers that ask to join.

    The data comes from the shared folder and the steward's archive of signed documents.
    """
    catalog = signing.load_catalog()
    return describe_shared_folder(signing.identity, signing.share, catalog)


def describe_shared_folder(identity: Identity, share: Share, catalog: DocumentCatalog) -> Row:
    """Describe a network's current state from its shared folder, without needing a home.

    Args:
        identity: The reader, which names the network and the cluster.
        share: The shared folder.
        catalog: Its verified documents.
    """
    current = require_roster(catalog.get_effective(ROSTER, identity.cluster), identity.cluster)
    roster = catalog.trust.resolve_location(catalog.apply_admissions(current.body))
    members = apply_revocations(catalog.trust, roster)
    halts = catalog.effective.halts
    scopes = {digest: halt.scope for digest, halt in halts.items()}
    scopes |= {document.hash: "*" for document in catalog.documents.iter_by_type(REVOCATION)}
    confirmations = collect_confirmations(share, identity.cluster, members, scopes)
    halt_rows = [
        format_halt_row(halt) | confirmations[digest].to_json() for digest, halt in halts.items()
    ]
    revoked = [
        _revoked_row(document.body) | confirmations[document.hash].to_json()
        for document in catalog.documents.iter_by_type(REVOCATION)
        if isinstance(document.body, Revocation)
    ]
    summary = _describe_network(
        identity, catalog.trust, members, list_charters(catalog), halt_rows, revoked
    )
    applicants = list_applicants(share, identity, members)
    documents = sorted(catalog.documents.list_summaries(), key=lambda document: -document.number)
    bodies = (
        catalog.documents[document.hash].body for document in documents if document.type == ROSTER
    )
    old_rosters = (body for body in bodies if isinstance(body, Roster))
    return summary | {
        "encrypted": is_encrypted(catalog),
        "unmoved_members": list_unmoved_members(share, members, old_rosters)
        if members.share
        else None,
        "waiting": [
            {
                "name": applicant.name,
                "fingerprint": applicant.fingerprint,
                "admit_command": applicant.command,
            }
            for applicant in applicants
        ],
    }


def _describe_network(
    identity: Identity,
    trust: Trust,
    members: Roster | None,
    charters: Sequence[Charter],
    halts: Iterable[Row],
    revoked: Sequence[Row],
) -> Row:
    listed = members.members if members else ()
    return {
        "network": identity.network,
        "root": format_root_fingerprint(trust.hash),
        "cluster": identity.cluster,
        "share": identity.share,
        "stewards": [
            {"name": steward.name, "fingerprint": format_key_fingerprint(steward.key)}
            for steward in trust.root.stewards
        ],
        "root_version": trust.root.version,
        "root_until": format_timestamp(trust.root.until) if trust.root.until else None,
        "grants": [_grant_row(trust, grant) for grant in trust.grants],
        "charter": next((charter.version for charter in charters if charter.scope == "*"), None),
        "goals": list_goals(charters),
        "roster": members.version if members else None,
        "members": [_member_row(member) for member in listed if STEWARD_ROLE not in member.roles],
        "mailboxes": [_member_row(member) for member in listed if STEWARD_ROLE in member.roles],
        "squads": describe_squads(members) if members else {},
        "owners": [member.name for member in listed if members and members.is_owner(member.name)],
        "halts": sorted(halts, key=lambda row: str(row["at"])),
        "revoked": sorted(revoked, key=lambda row: str(row["fingerprint"])),
    }


def _grant_row(trust: Trust, grant: Grant) -> Row:
    """Describe a signing permission, omitting stewards whose keys are revoked in its scope."""
    valid_keys = [
        key for key in grant.keys if not (grant.is_delegated and trust.is_revoked(key, grant.scope))
    ]
    return {
        "role": grant.role,
        "scope": grant.scope,
        "stewards": sorted(trust.get_steward_name(key) for key in valid_keys),
        "delegated": grant.is_delegated,
        "members_max": grant.members_max if grant.is_delegated else None,
        "until": format_timestamp(grant.until) if grant.until else None,
    }


def _member_row(member: Member) -> Row:
    active = [format_key_fingerprint(entry.key) for entry in member.keys if entry.state == "active"]
    return {
        "name": member.name,
        "active": member.active,
        "host": member.host or None,
        "fingerprint": active[0] if active else None,
        "keys": len(member.keys),
        "reuse_count": member.reuse_count,
        "squads": list(member.memberships),
    }


def _revoked_row(body: Revocation) -> Row:
    """Describe a key that is revoked within a scope."""
    fingerprint = format_key_fingerprint(body.key)
    return {"fingerprint": fingerprint, "scope": body.scope, "reason": body.reason}
