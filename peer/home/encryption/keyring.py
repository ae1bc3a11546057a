"""Find the keys with which the local peer encrypts and decrypts files.

The keyring stores nothing, because agents can read the database. It opens the boxes in the stored
rosters with the peer's private keys, and caches the result until a document changes. The
transaction that stores a revocation or a roster therefore also ends the use of the former key, in
every process of the home.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cached_property, partial
from typing import TYPE_CHECKING, Literal

from peer.home import keys
from peer.home.effective_documents import (
    get_effective_document,
    load_effective_documents,
    load_effective_roster,
    load_signed_roster,
    summarize_documents,
)
from peer.home.encryption.key_holder import KeyHolder
from soma_protocol import canonical
from soma_protocol.errors import HomeError
from soma_protocol.file_encryption import (
    DecryptionKey,
    FileKey,
    decrypt_file,
    derive_decryption_key,
    find_pairwise_key,
    read_key_id,
)
from soma_protocol.governance.cluster_keys import (
    find_removed_holders,
    list_expired_rosters,
    list_replaced_keys,
    open_all_keys,
    open_current_key,
    open_earlier_keys,
)
from soma_protocol.governance.documents import ROSTER, Roster, scope_contains
from soma_protocol.governance.effective import TRUST_DOCUMENT_TYPES

if TYPE_CHECKING:
    from peer.home.encryption.key_holder import KeyHolder

HoldReason = Literal["no_box", "removed_holder", "withheld_document", "expired_delegate"]
# A forged key id makes the peer open this many rosters.
_MAX_SEARCHED_ROSTERS = 16


class _Keyring:
    """The keys that follow from one state of the stored documents, each opened on first use."""

    def __init__(self, peer: KeyHolder) -> None:
        self._peer = peer
        network = peer.identity.network
        self.roster: Roster | None = None
        if network in peer.home.documents.get_digests():
            self.roster = load_effective_roster(peer.home, network, peer.identity.cluster)

    @cached_property
    def own_keys(self) -> dict[str, DecryptionKey]:
        """The current, pending and retired private keys, by their public signing keys."""
        peer = self._peer
        own_keys = {}
        for signer in filter(None, (peer.signer, peer.next_signer)):
            with suppress(HomeError):  # An agent's sandbox hides the key files.
                own_keys[signer.key] = derive_decryption_key(signer)
        if peer.folder is not None:
            own_keys |= keys.load_decryption_keys(peer.folder)
        return own_keys

    @cached_property
    def current_key(self) -> FileKey | None:
        """The key of the effective roster, if this peer has a box of it."""
        return None if self.roster is None else open_current_key(self.roster, self.own_keys)

    @cached_property
    def listed_keys(self) -> dict[str, FileKey]:
        """The current and former keys in the effective roster, by id."""
        return open_all_keys([self.roster] if self.roster else [], self.own_keys)

    @cached_property
    def other_keys(self) -> dict[str, FileKey]:
        """The keys in other recent rosters, such as the loser of a conflict, by id."""
        slot = (ROSTER, self._peer.identity.cluster)
        rosters = sorted(
            (
                entry
                for entry in summarize_documents(self._peer.home)
                if (entry.type, entry.scope) == slot
            ),
            key=lambda entry: -entry.number,
        )
        bodies = (entry.load_body() for entry in rosters[:_MAX_SEARCHED_ROSTERS])
        return open_all_keys((body for body in bodies if isinstance(body, Roster)), self.own_keys)

    @cached_property
    def expired_rosters(self) -> list[Roster]:
        """The last rosters of delegates whose authority has expired."""
        if self.roster is None:
            return []
        home = self._peer.home
        trust = load_effective_documents(home, self.roster.network).trust
        return list_expired_rosters(self.roster.cluster, trust, summarize_documents(home))

    @cached_property
    def revived_keys(self) -> dict[str, str]:
        """The owner's name for each active key that an expired delegate had replaced (KEY-8)."""
        replaced = list_replaced_keys(self.expired_rosters)
        return {
            entry.key: member.name
            for member in (self.roster.members if self.roster and replaced else ())
            for entry in member.keys
            if entry.state == "active" and entry.key in replaced
        }

    @cached_property
    def excluded_keys(self) -> set[str]:
        """The member keys that are revived, or have no box in the signed roster (KEY-7)."""
        identity = self._peer.identity
        roster = load_signed_roster(self._peer.home, identity.network, identity.cluster)
        if roster is None or roster.cluster_key is None:
            return set()
        listed = {entry.key for member in roster.members for entry in member.keys}
        holders = {entry.key for entry in roster.cluster_key.boxes}
        return (listed - holders).union(self.revived_keys)

    @cached_property
    def hold_reason(self) -> HoldReason | None:
        """The reason why the peer must not write with the current key, if any."""
        roster = self.roster
        if roster is None or self.current_key is None:
            return "no_box"
        home = self._peer.home
        cluster = roster.cluster
        for head in home.documents.list_withheld():
            overlaps = scope_contains(head.scope, cluster) or head.scope.endswith(f"@{cluster}")
            may_remove_holder = head.type in TRUST_DOCUMENT_TYPES and overlaps
            if may_remove_holder or (head.type, head.scope) == (ROSTER, cluster):
                return "withheld_document"
        stored = get_effective_document(home, roster.network, ROSTER, cluster)
        signers = stored.keys.split() if stored else []
        trust = load_effective_documents(home, roster.network).trust
        # The roster's author may have missed an admission, such as that of a cloned admitter.
        admitted = home.documents.list_admitted_holders(self.current_key.id.hex())
        holders = admitted.union(signers)
        if find_removed_holders(roster, holders, trust, partial(summarize_documents, home)):
            return "removed_holder"
        return "expired_delegate" if self._is_key_outdated(roster) else None

    def _is_key_outdated(self, roster: Roster) -> bool:
        """Return whether an expired delegate had replaced the cluster key or a holder (KEY-8)."""
        boxes = roster.cluster_key.boxes if roster.cluster_key else ()
        return any(entry.key in self.revived_keys for entry in boxes) or any(
            self.current_key in open_earlier_keys(expired, key)
            for expired in self.expired_rosters
            if (key := open_current_key(expired, self.own_keys))
        )


def _get_keyring(peer: KeyHolder) -> _Keyring:
    return peer.home.documents.get_derived(f"keyring:{peer.signer.key}", partial(_Keyring, peer))


def get_writing_key(peer: KeyHolder) -> FileKey | None:
    """Return the cluster key for new files, or None while the peer must hold them back (KEY-6)."""
    keyring = _get_keyring(peer)
    return None if keyring.hold_reason else keyring.current_key


def get_hold_reason(peer: KeyHolder) -> HoldReason | None:
    """Return why a peer of an encrypted network has no writing key, or None if it has one."""
    return _get_keyring(peer).hold_reason if peer.is_encrypted else None


def get_revived_keys(peer: KeyHolder) -> dict[str, str]:
    """Return the owner's name for each active key that an expired delegate had replaced."""
    return _get_keyring(peer).revived_keys


def find_cluster_key(peer: KeyHolder, key_id: bytes) -> FileKey | None:
    """Return the current or former cluster key with an id, or None if the peer cannot open it."""
    keyring = _get_keyring(peer)
    if keyring.current_key is not None and keyring.current_key.id == key_id:
        return keyring.current_key
    return keyring.listed_keys.get(key_id.hex()) or keyring.other_keys.get(key_id.hex())


def is_key_listed(peer: KeyHolder, key_id: bytes) -> bool:
    """Return whether every member can get a cluster key from the effective roster."""
    keyring = _get_keyring(peer)
    is_current = keyring.current_key is not None and keyring.current_key.id == key_id
    return is_current or key_id.hex() in keyring.listed_keys


def find_member_key(peer: KeyHolder, name: str) -> str | None:
    """Return the X25519 public key of a member's newest active key, or None if it has none."""
    keyring = _get_keyring(peer)
    member = None if keyring.roster is None else keyring.roster.get_member(name)
    for entry in reversed(member.keys if member else ()):
        if entry.state == "active" and entry.key not in keyring.excluded_keys:
            return entry.encryption
    return None


def list_own_keys(peer: KeyHolder) -> list[DecryptionKey]:
    """Return the peer's private keys: that of its signer, then the pending and retired ones."""
    return list(_get_keyring(peer).own_keys.values())


def decrypt_pairwise_field(peer: KeyHolder, context: bytes, ciphertext: str) -> bytes | None:
    """Decrypt a field that is encrypted with a pairwise key.

    Args:
        peer: The local peer.
        context: The context under which it was encrypted.
        ciphertext: The field in base64url.

    Returns:
        The plaintext, or None if the field is meant for none of the peer's keys.

    Raises:
        RuleError: The field is damaged or has another context.
    """
    data = canonical.decode_base64(ciphertext)
    key = find_pairwise_key(read_key_id(data), list_own_keys(peer))
    return None if key is None else decrypt_file(key, context, data)
