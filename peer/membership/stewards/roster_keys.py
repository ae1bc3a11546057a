"""Open a cluster's keys as a steward, and put the right key into the next roster.

No command decides whether to rotate. Every roster passes through `attach_cluster_key`, which keeps
the current key only if all of its known holders are still entitled to it. Rosters that lost a
conflict count too, because their boxes were published.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

from peer.home.clock import Entropy
from peer.membership.stewards.catalog import DocumentCatalog
from soma_protocol import limits
from soma_protocol.file_encryption import DecryptionKey, can_encrypt, make_cluster_key
from soma_protocol.governance.cluster_keys import (
    build_cluster_key,
    find_removed_holders,
    format_key_id,
    list_expired_rosters,
    list_recipients,
    list_replaced_keys,
    open_all_keys,
    open_current_key,
    open_earlier_keys,
)
from soma_protocol.governance.documents import (
    DELEGATION,
    REVOCATION,
    ROOT,
    ROSTER,
    Delegation,
    Revocation,
    Root,
    Roster,
)
from soma_protocol.governance.trust import Trust
from soma_protocol.records import replace
from soma_protocol.signing import Signer, hkdf_sha256

_FIRST_KEY_INFO = b"soma/first-cluster-key/1"


def is_encrypted(catalog: DocumentCatalog) -> bool:
    """Return whether the network's first root asks for encryption."""
    root = catalog.documents[catalog.trust.network].body
    return isinstance(root, Root) and bool(root.encrypted)


def derive_steward_keys(signers: Iterable[Signer]) -> dict[str, DecryptionKey]:
    """Return the private keys that open stewards' boxes, by their public signing keys (KEY-3)."""
    return {signer.key: DecryptionKey(signer.derive_x25519_secret()) for signer in signers}


def _iter_rosters(catalog: DocumentCatalog, cluster: str) -> Iterator[Roster]:
    """Yield a cluster's effective roster, then its other rosters from the newest."""
    effective = catalog.effective.newest.get((ROSTER, cluster))
    summaries = catalog.documents.select_type(ROSTER).list_summaries()
    summaries.sort(key=lambda entry: (entry.hash != effective, -entry.number, entry.hash))
    for entry in summaries:
        if entry.scope == cluster and isinstance(body := entry.load_body(), Roster):
            yield body


def has_removed_holder(catalog: DocumentCatalog, cluster: str) -> bool:
    """Return whether a cluster's peers hold back their feeds until its key is replaced."""
    document = catalog.get_effective(ROSTER, cluster)
    if document is None or not is_encrypted(catalog):
        return False
    roster = catalog.apply_admissions(document.body)
    return bool(find_removed_holders(roster, document.keys, catalog.trust, catalog.list_confirmed))


def find_excluded_keys(catalog: DocumentCatalog, cluster: str) -> set[str]:
    """Return the keys that seem entitled to a box, but that the effective roster omits (KEY-7).

    Its signer knew of a removal that this steward cannot see: the removed party may have deleted
    the file. A voided revocation or a later appointment explains the omission instead.
    """
    roster = next(_iter_rosters(catalog, cluster), None)
    if roster is None or roster.cluster_key is None:
        return set()
    entitled = list_recipients(roster, catalog.trust)
    omitted = {key for key in entitled.keys() - list_holders(roster) if can_encrypt(entitled[key])}
    if not omitted:
        return omitted
    member_keys = {entry.key for member in roster.members for entry in member.keys}
    omitted &= member_keys.union(*map(list_holders, _iter_rosters(catalog, cluster)))
    for document in catalog.documents.iter_by_type(ROOT, DELEGATION, REVOCATION):
        body = document.body
        if isinstance(body, Revocation) and not catalog.trust.is_revoked(body.key, body.scope):
            omitted.discard(body.key)
        elif isinstance(body, Root | Delegation) and body.at >= roster.at:
            omitted -= {steward.key for steward in body.stewards} - member_keys
    return omitted


def list_holders(roster: Roster) -> set[str]:
    """Return the signing keys that have a box in a roster."""
    return {entry.key for entry in roster.cluster_key.boxes} if roster.cluster_key else set()


def attach_first_key(roster: Roster, trust: Trust, signer: Signer) -> Roster:
    """Return a new network's first roster with a key, unless the network is unencrypted.

    Args:
        roster: The unsigned roster.
        trust: The authority of the first root.
        signer: The founder's key. It opens a box anyway, so the cluster key is derived from it.
    """
    if not trust.root.encrypted:
        return roster
    purpose = _FIRST_KEY_INFO + f"{roster.network}/{roster.cluster}".encode()
    key = make_cluster_key(signer.derive_secret(purpose))
    field = build_cluster_key(roster, [key], list_recipients(roster, trust))
    return replace(roster, cluster_key=field)


def attach_cluster_key(
    roster: Roster,
    catalog: DocumentCatalog,
    signers: Sequence[Signer],
    entropy: Entropy,
    *,
    trust: Trust | None = None,
    rotate: bool = False,
) -> Roster:
    """Return the next roster with its key, which is fresh if a holder is gone (KEY-5).

    Args:
        roster: The unsigned roster, with the key of the version that it is based on.
        catalog: The verified documents.
        signers: The steward's keys.
        entropy: The source of a fresh key.
        trust: The signing authority under the root that is about to be signed, if any.
        rotate: Use a fresh key in any case.
    """
    if not is_encrypted(catalog):
        return roster
    trust = trust or catalog.trust
    recipients = list_recipients(roster, trust)
    own_keys = derive_steward_keys(signers)
    expired = list_expired_rosters(roster.cluster, trust, catalog.list_confirmed())
    excluded = find_excluded_keys(catalog, roster.cluster) | list_replaced_keys(expired)
    for key in excluded - own_keys.keys():
        recipients.pop(key, None)
    # The base goes first, so that a thief's list of former keys cannot displace the genuine ones.
    known = open_all_keys(chain([roster], _iter_rosters(catalog, roster.cluster)), own_keys)
    current = next(_iter_rosters(catalog, roster.cluster), roster).cluster_key
    if current and not rotate and _can_keep_key(catalog, roster, recipients, own_keys):
        keys = [known.pop(current.id), *known.values()]
        field = build_cluster_key(roster, keys, recipients, current.boxes)
    else:
        # The hash of the previous roster keeps a cloned machine from repeating a former key.
        seed = entropy.random_bytes(limits.key_bytes)
        fresh = make_cluster_key(hkdf_sha256(seed, b"", (roster.prev or "").encode()))
        field = build_cluster_key(roster, [fresh, *known.values()], recipients)
    if trust.root.version > catalog.trust.root.version:
        proposed = recipients.keys() - list_recipients(roster, catalog.trust).keys()
        boxes = (
            replace(entry, root=trust.root.version) if entry.key in proposed else entry
            for entry in field.boxes
        )
        field = replace(field, boxes=tuple(boxes))
    return replace(roster, cluster_key=field)


def _can_keep_key(
    catalog: DocumentCatalog,
    roster: Roster,
    recipients: dict[str, str],
    own_keys: dict[str, DecryptionKey],
) -> bool:
    """Return whether the steward has the current key, and only `recipients` can have it too."""
    effective = catalog.get_effective(ROSTER, roster.cluster)
    if effective is None or not effective.keys <= recipients.keys():
        return False
    assert isinstance(effective.body, Roster)
    key = open_current_key(effective.body, own_keys)
    before = list_recipients(effective.body, catalog.trust)
    if key is None or not before.items() <= recipients.items():
        return False
    names = {member.name for member in roster.members if member.active}
    names.update(ticket.name for ticket in roster.invitations)
    for other in chain([roster], _iter_rosters(catalog, roster.cluster)):
        if other.cluster_key is None:
            continue
        if other.cluster_key.id == format_key_id(key):
            if any(entry.key not in recipients for entry in other.cluster_key.boxes):
                return False
            if other.version >= effective.number and _drops_ticket(
                catalog, other, roster, recipients
            ):
                return False
            if any(ticket.name not in names for ticket in other.invitations):
                return False  # A roster that was overtaken may have admitted a peer.
        elif (rival := open_current_key(other, own_keys)) and key in open_earlier_keys(
            other, rival
        ):
            return False  # That roster replaced the key, but is not in effect.
    return True


def _drops_ticket(
    catalog: DocumentCatalog, before: Roster, after: Roster, recipients: dict[str, str]
) -> bool:
    """Return whether a ticket is closed without being absorbed, so its user may have the key."""
    for ticket in set(before.invitations).difference(after.invitations):
        admissions = catalog.admissions.list_for(before)
        keys = {admission.joiner.key for admission in admissions if admission.uses(ticket)}
        if not keys or not keys <= recipients.keys():
            return True
    return False
