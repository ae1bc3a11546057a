"""The attributes of `LocalPeer` that key lookups need, as a protocol to avoid an import cycle."""

from __future__ import annotations

from typing import Protocol

from peer.home.storage import Home
from peer.home.storage.paths import Identity
from soma_protocol.signing import Signer


class KeyHolder(Protocol):
    """A peer's private keys and stored documents. `LocalPeer` describes the attributes."""

    identity: Identity
    home: Home
    signer: Signer
    next_signer: Signer | None
    folder: str | None

    @property
    def is_encrypted(self) -> bool:
        """Whether the network encrypts its files."""
        ...
