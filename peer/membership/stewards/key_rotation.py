"""Sign the roster that a root, delegation or revocation makes necessary.

These documents change who may hold a cluster key, but only a roster can replace the key or add a
box. The roster follows the document. If the command is killed in between, writers hold back
(KEY-6) until it is repeated, or any other roster is signed.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from peer.home.shared_folder import call_with_timeout
from peer.membership.stewards.admission import build_next_roster
from peer.membership.stewards.catalog import DocumentCatalog
from peer.membership.stewards.roster_keys import (
    attach_cluster_key,
    derive_steward_keys,
    has_removed_holder,
    is_encrypted,
    list_holders,
)
from peer.membership.stewards.signing import SigningSession, get_roster_and_draft
from peer.platform.shell import quote_argument
from soma_protocol.errors import HumanNeededError, SomaError, UsageError
from soma_protocol.governance.cluster_keys import open_all_keys
from soma_protocol.governance.documents import ROSTER, Root, Roster
from soma_protocol.governance.effective import TRUST_DOCUMENT_TYPES
from soma_protocol.governance.remote_roster import scope_overlaps
from soma_protocol.governance.trust import Trust, build_root_trust
from soma_registry import steward_documents


def rotate_cluster_key(signing: SigningSession) -> Roster:
    """Sign and return a roster whose only change is a fresh cluster key.

    Raises:
        UsageError: The network is not encrypted.
        HumanNeededError: The effective roster may be the work of a thief.
    """
    return signing.retry_on_conflict(lambda: (_sign_fresh_key(signing), True))[0]


def _sign_fresh_key(signing: SigningSession) -> Roster:
    catalog = signing.load_catalog()
    if not is_encrypted(catalog):
        raise UsageError(
            "this network is not encrypted, so it has no cluster key",
            "create an encrypted one with `peer network create DIR`",
        )
    if (ROSTER, signing.identity.cluster) in catalog.effective.unauthorized:
        raise HumanNeededError(
            "the steward who signed the list of members is no longer authorized",
            "review the members with `peer steward reset`, which also replaces the key",
        )
    body = build_next_roster(signing, *get_roster_and_draft(signing, catalog))
    body = attach_cluster_key(body, catalog, [signing.unlock()], signing.entropy, rotate=True)
    _sign_with_attached_key(signing, catalog, body)
    return body


def update_cluster_keys(signing: SigningSession, scope: str = "*") -> None:
    """Make the key's holders match the members and stewards, in this home's clusters in a scope.

    The caller's own document is already in effect, so nothing is raised. The clusters whose writers
    still hold back are listed in `signing.key_warnings`.
    """
    signing.key_warnings.clear()
    for session, catalog in _iter_clusters(signing, scope):
        cluster = session.identity.cluster
        command = _format_command(session.identity.share)
        remedy = f"a steward who may change its members must run {command}"
        try:
            if _update_key(session):
                continue
        except SomaError as error:
            remedy += f" ({error})"
        if has_removed_holder(catalog, cluster):
            signing.key_warnings.append(
                f"{cluster} publishes nothing until its key is replaced; {remedy}"
            )


def share_with_new_stewards(signing: SigningSession, root: Root) -> None:
    """Give the cluster keys to the stewards that a root will add.

    Afterwards this steward may have a new key, which cannot open the current box.
    """
    for session, catalog in _iter_clusters(signing, "*"):
        trust = catalog.trust
        if any(trust.root.get_steward_name(steward.key) is None for steward in root.stewards):
            grants = (*trust.grants, *build_root_trust(trust.network, root, "").grants)
            with suppress(SomaError):  # A problem with a roster must not block a new root.
                _update_key(session, replace(trust, root=root, grants=grants))


def _format_command(location: str) -> str:
    return f"`peer steward rotate --cluster-key --network {quote_argument(location)}`"


def _iter_clusters(
    signing: SigningSession, scope: str
) -> Iterator[tuple[SigningSession, DocumentCatalog]]:
    """Yield a session and its catalog for each reachable cluster of an encrypted network."""
    catalog = signing.load_catalog()
    if not is_encrypted(catalog):
        return
    if scope_overlaps(scope, signing.identity.cluster):
        yield signing, catalog
    for cluster, location in signing.list_other_clusters().items():
        if not scope_overlaps(scope, cluster):
            continue
        try:
            session = signing.for_cluster(cluster)
            other = call_with_timeout(session.load_catalog, share=session.share)
            # Its peers would take a steward whose appointment they lack for a removed one.
            appointments = (
                document
                for document in other.documents.iter_by_type(*TRUST_DOCUMENT_TYPES)
                if scope_overlaps(document.scope, cluster)
            )
            steward_documents.publish_missing_documents(session.share, appointments)
        except SomaError:
            signing.key_warnings.append(
                f"could not reach {cluster} to update its key; run {_format_command(location)}"
            )
        else:
            yield session, other


def _update_key(signing: SigningSession, trust: Trust | None = None) -> bool:
    """Sign the next roster if its key would differ, now or under `trust`; return whether it did."""
    return signing.retry_on_conflict(lambda: (None, _try_update_key(signing, trust)))[1]


def _try_update_key(signing: SigningSession, trust: Trust | None) -> bool:
    catalog = signing.load_catalog()
    trust = trust or catalog.trust
    cluster = signing.identity.cluster
    if not trust.may_sign("roster", cluster, signing.identity.key):
        return False
    current, draft = get_roster_and_draft(signing, catalog)
    assert isinstance(current.body, Roster)
    if not trust.authorizes(current.body, trust.resolve_signers(current.hash, current.keys)):
        return False  # A revoked steward's members must not gain another signature.
    signer = signing.unlock()
    own_keys = derive_steward_keys([signer])
    before = open_all_keys([current.body], own_keys)
    if not before and not has_removed_holder(catalog, cluster):
        return False  # A steward who has a box can keep the history.
    body = build_next_roster(signing, current, draft)
    body = attach_cluster_key(body, catalog, [signer], signing.entropy, trust=trust)
    holders = list_holders(body)
    current_holders = list_holders(catalog.apply_admissions(current.body))
    if holders == current_holders and before == open_all_keys([body], own_keys):
        return False
    _sign_with_attached_key(signing, catalog, body)
    return True


def _sign_with_attached_key(
    signing: SigningSession, catalog: DocumentCatalog, body: Roster
) -> None:
    signing.preview(body, catalog)
    signing.publish(signing.sign_and_verify(body, catalog.trust, [signing.unlock()]), catalog)
