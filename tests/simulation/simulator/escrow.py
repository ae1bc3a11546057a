"""Every private key of a simulated cluster, for the checkers and for attacks by insiders.

The drive holds ciphertext. Checkers decrypt it to see what a peer has signed. Faults encrypt their
forgeries, which would otherwise never reach the code that verifies signatures.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import orjson

from peer.membership.stewards.roster_keys import derive_steward_keys
from peer.membership.stewards.signing import SigningSession
from soma_protocol import wire
from soma_protocol.encrypted_fields import decrypt_fields, read_field_key_id
from soma_protocol.errors import RuleError
from soma_protocol.file_encryption import (
    DecryptionKey,
    FileKey,
    build_context,
    decrypt_file,
    derive_decryption_key,
    derive_pairwise_key,
    encrypt_file,
    find_pairwise_key,
    read_key_id,
)
from soma_protocol.governance.cluster_keys import open_box, open_current_key, open_earlier_keys
from soma_protocol.governance.documents import Roster
from soma_protocol.signing import Signer
from tests.simulation.simulator.ledger import Ledger
from tests.simulation.simulator.parsing import ROSTER, is_public_path, parse_direct_path

_OUTSIDER_KEY = DecryptionKey(bytes(range(32)))


class KeyEscrow:
    """The keys of all peers that ever existed, and all cluster keys that the steward has made."""

    def __init__(self, signing: SigningSession, ledger: Ledger, *, is_encrypted: bool) -> None:
        self.is_encrypted = is_encrypted
        self._ledger = ledger
        self._place = signing.identity.network, signing.identity.cluster
        self._steward_keys = derive_steward_keys([signing.unlock()])
        self._private_keys: dict[str, DecryptionKey] = {}  # By public signing key.
        self._owners: dict[bytes, tuple[str, str]] = {}  # Name and signing key, by X25519 key.
        self._pairwise_keys: dict[bytes, FileKey] = {}
        self._cluster_keys: dict[bytes, FileKey] = {}
        self._rosters: list[Roster] = []
        self._opened_ids: dict[tuple[str, int, int], set[bytes]] = {}

    def deposit(self, name: str, signer: Signer) -> None:
        """Record the key of a new peer."""
        key = self._private_keys[signer.key] = derive_decryption_key(signer)
        self._owners[key.public] = name, signer.key

    def list_cluster_keys(self) -> list[FileKey]:
        """Return the keys of all signed rosters, oldest first."""
        for document in self._ledger.list_signed(ROSTER)[len(self._rosters) :]:
            self._rosters.append(wire.trusted(Roster, document.body))
            if key := open_current_key(self._rosters[-1], self._steward_keys):
                self._cluster_keys[key.id] = key
        return list(self._cluster_keys.values())

    def list_owners(self, key_id: bytes) -> list[tuple[str, str]]:
        """Return the name and signing key of each peer that a pairwise key's id names."""
        return [self._owners[half] for half in (key_id[:32], key_id[32:]) if half in self._owners]

    def find_key(self, key_id: bytes) -> FileKey | None:
        """Return the cluster key or pairwise key with an id, if any simulated party has it."""
        if key := self._pairwise_keys.get(key_id) or self._cluster_keys.get(key_id):
            return key
        own_keys = [self._private_keys[key] for _, key in self.list_owners(key_id)]
        if key := find_pairwise_key(key_id, own_keys):
            self._pairwise_keys[key_id] = key
        return key or next((key for key in self.list_cluster_keys() if key.id == key_id), None)

    def decrypt(self, path: str, data: bytes) -> bytes | None:
        """Return the content of a file on the drive, or None if it does not decrypt there."""
        if not self.is_encrypted or is_public_path(path):
            return data
        with suppress(RuleError):
            if key := self.find_key(read_key_id(data)):
                return decrypt_file(key, build_context(*self._place, path), data)
        return None

    def encrypt(self, path: str, content: bytes, keys_by_name: dict[str, str]) -> bytes:
        """Return a file that the readers of a path can decrypt.

        Args:
            path: The path in the shared folder.
            content: The plaintext.
            keys_by_name: The current signing key of each peer.
        """
        if not self.is_encrypted or is_public_path(path):
            return content
        if names := parse_direct_path(path):
            writer, reader = (
                self._private_keys.get(keys_by_name.get(name, ""), _OUTSIDER_KEY) for name in names
            )
            key = derive_pairwise_key(writer, reader.key)
        else:
            key = self.list_cluster_keys()[-1]
        return encrypt_file(key, build_context(*self._place, path), content)

    def open_heartbeat(self, name: str, data: bytes) -> dict[str, Any]:
        """Return the public and private fields of a peer's genuine heartbeat."""
        fields: dict[str, Any] = orjson.loads(data)["signed"]
        if (text := fields.get("encrypted")) and (key := self.find_key(read_field_key_id(text))):
            context = build_context(*self._place, f"peers/{name}/heartbeat.json")
            fields |= decrypt_fields(key, context, text)
        return fields

    def can_open(self, signing_key: str, key_id: bytes) -> bool:
        """Return whether a peer could obtain a key, given every file that was ever written."""
        if owners := self.list_owners(key_id):
            return any(key == signing_key for _, key in owners)
        state = signing_key, len(self._ledger.signed), len(self._ledger.admissions)
        if state not in self._opened_ids:
            self._opened_ids[state] = self._open_cluster_keys(signing_key)
        return key_id in self._opened_ids[state]

    def _open_cluster_keys(self, signing_key: str) -> set[bytes]:
        self.list_cluster_keys()
        private_key = self._private_keys[signing_key]
        opened = [open_current_key(roster, {signing_key: private_key}) for roster in self._rosters]
        opened += [
            open_box(admission["box"], admission["key_id"], *self._place, [private_key])
            for admission in self._ledger.admissions
        ]
        keys = {key.id: key for key in opened if key is not None}
        for roster in reversed(self._rosters):
            if roster.cluster_key and (key := keys.get(bytes.fromhex(roster.cluster_key.id))):
                keys |= {former.id: former for former in open_earlier_keys(roster, key)}
        return set(keys)
