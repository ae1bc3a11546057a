"""The signed and encrypted files that two peers exchange about one agent (COPY-2, COPY-3).

Each writes a manifest, and the parts of its updates, into a folder of its own. They are encrypted
here and not by the shared folder's layer, because that leaves an unencrypted network's files as
they are, and keeps large ones where every member of a git remote would fetch them.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from peer.home.encryption.file_keys import PeerKeys
from peer.home.local_peer import LocalPeer
from soma_protocol import canonical, limits
from soma_protocol.copies import COPY, MAX_PART_BYTES, MAX_PARTS, CopyManifest, Part, Update
from soma_protocol.errors import (
    INVALID_FILE_ERRORS,
    MissingError,
    MissingKeyError,
    RuleError,
    SomaError,
)
from soma_protocol.file_encryption import (
    PAIRWISE_ID_BYTES,
    decrypt_file,
    encrypt_file,
    encrypted_size,
    read_key_id,
)
from soma_protocol.governance.documents import Member
from soma_protocol.peer_documents import PeerDocument, sign_peer_document, verify_peer_document
from soma_registry import layout, peer_folder

# The documents of `peer.agents.live`.
WATCH_FILE = "watch"
STEPS_FILE = "steps"
_MANIFEST = layout.COPY_MANIFEST_FILE
_MAX_MANIFEST_BYTES = encrypted_size(limits.document_bytes_max, PAIRWISE_ID_BYTES)
_MAX_LISTED_FILES = 5_000
_CHUNK_BYTES = 1 << 20


class Channel:
    """The files that the local `peer` and one `other` member exchange about an `agent`.

    Its methods raise `ShareError` if the shared folder fails.
    """

    def __init__(self, peer: LocalPeer, other: Member, agent: str) -> None:
        self.peer = peer
        self.other = other
        self.agent = agent
        self.name = f"{other.name}/{agent}"
        self._outgoing = layout.copy_folder(peer.name, other.name, agent)
        self._incoming = layout.copy_folder(other.name, peer.name, agent)
        self._keys = PeerKeys(peer)

    def fetch_manifest(self) -> bytes:
        """Return the other side's manifest as it is stored, or b"" if there is no usable file."""
        return self._read(self._incoming, _MANIFEST)

    def _read(self, folder: str, name: str) -> bytes:
        try:
            return self.peer.raw_share.read(f"{folder}/{name}", _MAX_MANIFEST_BYTES)
        except (MissingError, *INVALID_FILE_ERRORS):
            return b""

    def verify_manifest(self, data: bytes) -> CopyManifest:
        """Decrypt the result of `fetch_manifest`, or raise `RuleError` if it is not authentic."""
        return self._verify(data, COPY, CopyManifest)

    def fetch_document[Document: PeerDocument](
        self, name: str, type_: str, record_class: type[Document]
    ) -> Document | None:
        """Return a further document of the other side, or None if it is missing or not authentic.

        Args:
            name: The name of its file.
            type_: Its wire type.
            record_class: The class of that type.
        """
        if data := self._read(self._incoming, name):
            with suppress(RuleError):
                return self._verify(data, type_, record_class)
        return None

    def publish_document(self, name: str, document: PeerDocument) -> None:
        """Sign and encrypt a further document, and replace the file with a name by it."""
        self._write(name, self._encrypt(sign_peer_document(document, self.peer.signer)))

    def _verify[Document: PeerDocument](
        self, data: bytes, type_: str, record_class: type[Document]
    ) -> Document:
        expected = {
            "network": self.peer.identity.network,
            "author": self.other.name,
            "reader": self.peer.name,
            "agent": self.agent,
        }
        document = verify_peer_document(self._decrypt(data), type_, record_class, "COPY", expected)
        if self.other.get_key_state(document.key) != "active":
            raise RuleError("COPY-3", f"it is not signed by an active key of {self.other.name}")
        return document

    def publish_manifest(
        self,
        epoch: str,
        version: int,
        at: int,
        updates: Sequence[Update] = (),
        refused_at: int | None = None,
    ) -> None:
        """Write the local manifest, unless it is there. `CopyManifest` describes the arguments."""
        peer = self.peer
        manifest = CopyManifest(
            network=peer.identity.network,
            author=peer.name,
            key=peer.signer.key,
            reader=self.other.name,
            agent=self.agent,
            at=at,
            epoch=epoch,
            version=version,
            updates=tuple(updates),
            refused_at=refused_at,
        )
        data = self._encrypt(sign_peer_document(manifest, peer.signer))
        if self._read(self._outgoing, _MANIFEST) != data:
            self._write(_MANIFEST, data)

    def publish_parts(self, payload: bytes) -> tuple[Part, ...]:
        """Write the files of an update, or raise `SomaError` if it is too large."""
        if len(payload) > MAX_PARTS * MAX_PART_BYTES:
            raise SomaError(f"it exceeds the limit of {MAX_PARTS * MAX_PART_BYTES >> 20} MiB")
        parts = []
        for start in range(0, len(payload), MAX_PART_BYTES):
            data = self._encrypt(payload[start : start + MAX_PART_BYTES])
            parts.append(Part(sha256=canonical.sha256_hex(data), size=len(data)))
            self._write(parts[-1].sha256, data)
        return tuple(parts)

    def fetch_payload(self, update: Update) -> bytes | None:
        """Return the content of an update, or None until it has arrived completely.

        Raises:
            RuleError: A part is not the one that was signed.
        """
        if not is_complete(update, self._list_sizes(self._incoming)):
            return None
        pieces = []
        for part in update.parts:
            read = partial(self.peer.raw_share.read_range, f"{self._incoming}/{part.sha256}")
            try:
                data = b"".join(read(at, _CHUNK_BYTES) for at in range(0, part.size, _CHUNK_BYTES))
            except MissingError:  # The sender has just replaced the update.
                return None
            if canonical.sha256_hex(data) != part.sha256:
                raise RuleError("COPY-3", "a part does not have the hash that was signed")
            pieces.append(self._decrypt(data))
        return b"".join(pieces)

    def list_own_parts(self) -> dict[str, int | None]:
        """Return the size in bytes of each file beside the local manifest, by its name."""
        return self._list_sizes(self._outgoing)

    def _list_sizes(self, folder: str) -> dict[str, int | None]:
        try:
            entries = self.peer.raw_share.list_entries(folder, _MAX_LISTED_FILES)
        except (MissingError, *INVALID_FILE_ERRORS):
            return {}
        return {name: size for name, size in entries if name != _MANIFEST}

    def remove_part(self, name: str) -> None:
        """Delete one of the files of `list_own_parts`."""
        with suppress(MissingError):
            self.peer.raw_share.remove(f"{self._outgoing}/{name}")

    def _write(self, name: str, data: bytes) -> None:
        chunks = [data[at : at + _CHUNK_BYTES] for at in range(0, len(data), _CHUNK_BYTES)]
        path = f"{self._outgoing}/{name}"
        peer_folder.write_own_file_chunks(self.peer.raw_share, self.peer.name, path, lambda: chunks)

    def _encrypt(self, data: bytes) -> bytes:
        key = self._keys.select_key(layout.Route(self.peer.name, self.other.name))
        if key is None:
            raise MissingKeyError(f"the roster has no encryption key for {self.other.name}")
        return encrypt_file(key, self._keys.build_context(self._outgoing), data)

    def _decrypt(self, data: bytes) -> bytes:
        key = self._keys.find_key(read_key_id(data))
        if key is None:
            raise RuleError("COPY-2", "it is encrypted for another key")
        return decrypt_file(key, self._keys.build_context(self._incoming), data)


def is_complete(update: Update, sizes: dict[str, int | None]) -> bool:
    """Return whether a listing of names and sizes has every part of an update."""
    return all(sizes.get(part.sha256) == part.size for part in update.parts)
