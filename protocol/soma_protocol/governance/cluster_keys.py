"""Distribute a cluster's key in its roster, and decide when the key must be replaced.

A roster names the current key by its id, and has one *box* of it for each *holder*: every active
member and every steward of the cluster. All former keys are encrypted with the current one, so one
box opens the whole history.

    box   ephemeral public key ‖ ChaCha20-Poly1305(box key, nonce 0, cluster key, context)

The ephemeral key is derived from the cluster key, the recipient and the context, so no box key
encrypts two plaintexts. Readers compare an opened key with its id, so a signer cannot give
different keys to different members.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress

from cryptography.exceptions import InvalidTag

from soma_protocol import canonical, limits
from soma_protocol.cache import memoized
from soma_protocol.errors import RuleError
from soma_protocol.file_encryption import (
    DecryptionKey,
    FileKey,
    build_context,
    decrypt_file,
    encrypt_file,
    make_cluster_key,
    tag_bytes,
)
from soma_protocol.governance.documents import (
    DELEGATION,
    ROSTER,
    ClusterKey,
    Delegation,
    KeyBox,
    Root,
    Roster,
    scope_contains,
)
from soma_protocol.governance.effective import DocumentSummary, compute_effective_documents, is_void
from soma_protocol.governance.trust import (
    SignedDelegation,
    Trust,
    build_historical_trust,
)
from soma_protocol.primitives import ChaCha20Poly1305
from soma_protocol.records import replace
from soma_protocol.signing import convert_to_x25519, hkdf_sha256

_EPHEMERAL_INFO = b"soma/box-ephemeral/1"
_BOX_KEY_INFO = b"soma/box-key/1"
_BOX_LABEL = "cluster_key.boxes"
_EARLIER_LABEL = "cluster_key.earlier"
_BOX_BYTES = 2 * limits.key_bytes + tag_bytes
_NONCE = bytes(12)


def format_key_id(key: FileKey) -> str:
    """Return a cluster key's id as documents state it."""
    return key.id.hex()


@memoized
def seal_box(key: FileKey, network: str, cluster: str, recipient: str) -> str:
    """Encrypt a cluster key for one holder (KEY-2).

    Args:
        key: The cluster key.
        network: The network id.
        cluster: The cluster's name.
        recipient: The holder's X25519 public key in base64url.

    Raises:
        RuleError: The public key is malformed or of small order.
    """
    context = build_context(network, cluster, _BOX_LABEL)
    public = canonical.decode_base64(recipient, limits.key_bytes)
    ephemeral = DecryptionKey(hkdf_sha256(key.secret, public, _EPHEMERAL_INFO + context))
    try:
        shared = ephemeral.exchange(public)
    except ValueError as error:
        raise RuleError("KEY-2", "the encryption key is of small order") from error
    cipher = ChaCha20Poly1305(hkdf_sha256(shared, ephemeral.public + public, _BOX_KEY_INFO))
    return canonical.encode_base64(ephemeral.public + cipher.encrypt(_NONCE, key.secret, context))


def open_box(
    box: str, key_id: str, network: str, cluster: str, own_keys: Iterable[DecryptionKey]
) -> FileKey | None:
    """Return the cluster key in a box, or None if it cannot be opened or has another id.

    Args:
        box: The result of `seal_box`.
        key_id: The id that the document states.
        network: The network id.
        cluster: The cluster's name.
        own_keys: The private keys to try.
    """
    context = build_context(network, cluster, _BOX_LABEL)
    for own in own_keys:
        with suppress(InvalidTag, ValueError, RuleError):
            data = canonical.decode_base64(box, _BOX_BYTES)
            ephemeral = data[: limits.key_bytes]
            box_key = hkdf_sha256(own.exchange(ephemeral), ephemeral + own.public, _BOX_KEY_INFO)
            secret = ChaCha20Poly1305(box_key).decrypt(_NONCE, data[limits.key_bytes :], context)
            key = make_cluster_key(secret)
            return key if format_key_id(key) == key_id else None
    return None


def open_current_key(roster: Roster, own_keys: Mapping[str, DecryptionKey]) -> FileKey | None:
    """Open a roster's key, given the reader's private keys by their public signing keys."""
    field = roster.cluster_key
    if field is None:
        return None
    opened = (
        open_box(entry.box, field.id, roster.network, roster.cluster, [own_keys[entry.key]])
        for entry in field.boxes
        if entry.key in own_keys
    )
    return next(filter(None, opened), None)


def open_earlier_keys(roster: Roster, key: FileKey) -> list[FileKey]:
    """Return a roster's former keys, given its current one. A damaged list counts as empty."""
    text = roster.cluster_key.earlier if roster.cluster_key else None
    if text is None:
        return []
    context = build_context(roster.network, roster.cluster, _EARLIER_LABEL)
    try:
        secrets = decrypt_file(key, context, canonical.decode_base64(text))
    except RuleError:
        return []
    size = limits.key_bytes
    return [
        make_cluster_key(secrets[end - size : end]) for end in range(size, len(secrets) + 1, size)
    ]


def open_all_keys(
    rosters: Iterable[Roster], own_keys: Mapping[str, DecryptionKey]
) -> dict[str, FileKey]:
    """Return the current and former keys that a reader can open, by id, in the rosters' order."""
    keys: dict[str, FileKey] = {}
    for roster in rosters:
        if roster.cluster_key is None:
            continue
        if key := keys.get(roster.cluster_key.id) or open_current_key(roster, own_keys):
            for opened in (key, *open_earlier_keys(roster, key)):
                keys.setdefault(format_key_id(opened), opened)
    return keys


def list_recipients(roster: Roster, trust: Trust) -> dict[str, str]:
    """Return the X25519 public key of each rightful holder, by its signing key (KEY-1)."""
    recipients = {}
    for key in _list_steward_keys(trust, roster.cluster):
        with suppress(RuleError):
            recipients[key] = convert_to_x25519(key)
    for member in roster.members:
        address = f"{member.name}@{roster.cluster}"
        for entry in member.live_keys:
            if entry.encryption is not None and not trust.is_revoked(entry.key, address):
                recipients[entry.key] = entry.encryption
    return recipients


def _list_steward_keys(trust: Trust, cluster: str) -> set[str]:
    """Return the keys that have a role for a whole cluster."""
    return {
        key
        for grant in trust.grants
        if scope_contains(grant.scope, cluster)
        for key in grant.keys
        if not (grant.is_delegated and trust.is_revoked(key, cluster))
    }


def build_cluster_key(
    roster: Roster,
    keys: Sequence[FileKey],
    recipients: Mapping[str, str],
    existing: Iterable[KeyBox] = (),
) -> ClusterKey:
    """Build a roster's `cluster_key` field.

    Args:
        roster: The roster, which supplies the network and the cluster.
        keys: The current key, followed by the former ones, most important first.
        recipients: The result of `list_recipients`.
        existing: Boxes of the current key that need not be computed again.
    """
    key, *earlier = keys
    boxes = {entry.key: entry.box for entry in existing if entry.key in recipients}
    for holder in recipients.keys() - boxes.keys():
        with suppress(RuleError):  # A member's unusable key must not block its cluster's roster.
            boxes[holder] = seal_box(key, roster.network, roster.cluster, recipients[holder])
    secrets = b"".join(former.secret for former in earlier[: limits.former_keys_max])
    context = build_context(roster.network, roster.cluster, _EARLIER_LABEL)
    return ClusterKey(
        id=format_key_id(key),
        boxes=tuple(KeyBox(key=holder, box=boxes[holder]) for holder in sorted(boxes)),
        earlier=canonical.encode_base64(encrypt_file(key, context, secrets)) if secrets else None,
    )


def find_removed_holders(
    roster: Roster,
    other_holders: Collection[str],
    trust: Trust,
    list_documents: Callable[[], Sequence[DocumentSummary]],
) -> set[str]:
    """Return the removed keys that know a roster's cluster key, and so forbid its use (KEY-6).

    A delegation that expires, a root steward who changes keys and a spare key that resigns are not
    removals. They would silence clusters whose stewards have done nothing, so they only make the
    next roster rotate.

    Args:
        roster: The effective roster.
        other_holders: The keys that know the cluster key even without a box, such as its signers.
        trust: The current signing authority.
        list_documents: Returns all verified documents. It is rarely called.
    """
    boxes = roster.cluster_key.boxes if roster.cluster_key else ()
    holders = {*other_holders, *(entry.key for entry in boxes)}
    outsiders = holders - list_recipients(roster, trust).keys()
    if not outsiders:
        return outsiders
    documents = list_documents()
    unexpired = compute_effective_documents(trust.network, documents, 0)
    assert unexpired is not None
    tolerated = _list_steward_keys(unexpired.trust, roster.cluster)
    names = {steward.name for steward in trust.root.stewards}
    for document in documents:
        if document.hash in unexpired.roots and isinstance(root := document.load_body(), Root):
            tolerated |= {steward.key for steward in root.stewards if steward.name in names}
    proposed = {entry.key for entry in boxes if entry.root == trust.root.version + 1}
    tolerated |= proposed.difference(other_holders)
    tolerated |= _list_resigned_keys(roster, trust).intersection(entry.key for entry in boxes)
    return {
        key for key in outsiders if key not in tolerated or trust.is_revoked(key, roster.cluster)
    }


def _list_resigned_keys(roster: Roster, trust: Trust) -> set[str]:
    """Return the agents' retired keys. Only those that have resigned have a box."""
    return {
        entry.key
        for agent in roster.members
        if agent.host
        for entry in agent.keys
        if entry.state == "retired"
        and not trust.is_revoked(entry.key, f"{agent.name}@{roster.cluster}")
    }


def list_expired_rosters(
    cluster: str, trust: Trust, documents: Sequence[DocumentSummary]
) -> list[Roster]:
    """Return the last roster of each set of signers whose temporary delegation has ended (KEY-8).

    Revoked signers do not count, because a thief's key changes must be undone.

    Args:
        cluster: The cluster's name.
        trust: The current signing authority.
        documents: The documents that were verified while their signers had authority.
    """
    delegations = [
        SignedDelegation(body, entry.keys, entry.hash)
        for entry in documents
        if entry.type == DELEGATION and isinstance(body := entry.load_body(), Delegation)
    ]
    temporary = [signed for signed in delegations if signed.delegation.until]
    if not temporary:
        return []
    former = replace(build_historical_trust(trust, temporary), revoked=trust.revoked)
    newest = {
        entry.keys: entry
        for entry in sorted(documents, key=lambda entry: (-entry.number, entry.hash), reverse=True)
        if (entry.type, entry.scope) == (ROSTER, cluster)
        and not trust.find_grant("roster", cluster, entry.keys)
        and former.find_grant("roster", cluster, entry.keys)
        and not is_void(entry, trust)
    }
    return [body for entry in newest.values() if isinstance(body := entry.load_body(), Roster)]


def list_replaced_keys(rosters: Iterable[Roster]) -> set[str]:
    """Return the member keys that any of the rosters lists as retired or compromised."""
    members = (member for roster in rosters for member in roster.members)
    return {
        entry.key for member in members for entry in member.keys if entry not in member.live_keys
    }
