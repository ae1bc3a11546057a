"""Read and forge heartbeats, whether or not their network is encrypted."""

from __future__ import annotations

from typing import Any

from peer.home.encryption.keyring import find_cluster_key, get_writing_key
from peer.home.local_peer import LocalPeer
from soma_protocol import canonical, wire
from soma_protocol.encrypted_fields import (
    PUBLIC_FIELDS,
    build_heartbeat_context,
    decrypt_fields,
    encrypt_fields,
    read_field_key_id,
)
from soma_protocol.peer_documents import HEARTBEAT, Heartbeat
from soma_protocol.signing import sign_envelope


def read_fields(reader: LocalPeer, data: bytes) -> dict[str, Any]:
    """Return a heartbeat's signed fields, with the private ones if the reader has their key."""
    signed: dict[str, Any] = canonical.decode(data)["signed"]
    if "encrypted" in signed and (
        key := find_cluster_key(reader, read_field_key_id(signed["encrypted"]))
    ):
        context = build_heartbeat_context(signed["network"], signed["author"])
        signed |= decrypt_fields(key, context, signed.pop("encrypted"))
    return signed


def sign_heartbeat(author: LocalPeer, heartbeat: Heartbeat | dict[str, Any]) -> bytes:
    """Encrypt and sign a heartbeat, or arbitrary fields of one."""
    fields = dict(heartbeat) if isinstance(heartbeat, dict) else wire.dump(heartbeat)
    if author.is_encrypted:
        key = get_writing_key(author)
        assert key is not None
        private = {name: fields.pop(name) for name in fields.keys() - PUBLIC_FIELDS}
        context = build_heartbeat_context(author.identity.network, author.address)
        fields["encrypted"] = encrypt_fields(key, context, private)
    return sign_envelope(HEARTBEAT, fields, [author.signer])
