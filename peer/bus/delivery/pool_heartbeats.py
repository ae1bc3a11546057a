"""Encrypt the heartbeat of a pool worker, which has no cluster key (POOL-20).

The worker uses a key of its own, and wraps that for each reader with their pairwise key. The key
depends on the readers, so a removed member cannot read later heartbeats. The private version of
a report of spending is encrypted in the same way.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from peer.bus.delivery.heartbeat_sections import (
    CAPACITY_SECTION,
)
from peer.home.encryption.file_keys import PeerKeys
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import find_squad_coordinator, is_pool_worker, list_own_squads
from soma_protocol import canonical, limits
from soma_protocol.encrypted_fields import (
    PRIVATE_FIELDS,
    build_heartbeat_context,
    encrypt_heartbeat,
)
from soma_protocol.file_encryption import (
    FileKey,
    decrypt_file,
    encrypt_file,
    make_cluster_key,
    read_key_id,
)
from soma_protocol.peer_documents import Heartbeat, WrappedKeys
from soma_protocol.records import replace
from soma_registry.layout import Route

_KEY_INFO = b"soma/pool-heartbeat-key/1"
_SharedKey = tuple[FileKey, WrappedKeys]


def restrict_heartbeat(heartbeat: Heartbeat) -> Heartbeat:
    """Return a pool worker's heartbeat without a feed, and with only its capacity as private."""
    omitted: dict[str, Any] = dict.fromkeys((*PRIVATE_FIELDS, "feed"))
    if capacity := (heartbeat.extra_fields or {}).get(CAPACITY_SECTION):
        omitted["extra_fields"] = {CAPACITY_SECTION: capacity}
    return replace(heartbeat, **omitted)


def encrypt_for_readers(peer: LocalPeer, heartbeat: Heartbeat) -> Heartbeat:
    """Encrypt the local pool worker's heartbeat for the members that may assign it tasks."""
    key, wrapped_keys = derive_wrapped_key(peer, _KEY_INFO, _list_readers(peer))
    return replace(encrypt_heartbeat(heartbeat, key), wrapped_keys=wrapped_keys)


def unwrap_key(peer: LocalPeer, author: str, wrapped_keys: WrappedKeys | None) -> FileKey | None:
    """Return the key in a full address's heartbeat, or None if the local peer is not a reader.

    Raises:
        RuleError: The wrapped key is damaged.
    """
    text = dict(wrapped_keys or ()).get(peer.name)
    if text is None:
        return None
    data = canonical.decode_base64(text)
    key = PeerKeys(peer).find_key(read_key_id(data))
    context = build_heartbeat_context(peer.identity.network, author)
    return None if key is None else make_cluster_key(decrypt_file(key, context, data))


def derive_wrapped_key(peer: LocalPeer, info: bytes, readers: list[str]) -> _SharedKey:
    """Return a key for the purpose `info`, and that key as it is wrapped for each reader."""
    derive = partial(_derive_keys, peer, info, readers[: limits.heartbeat_readers_max])
    return peer.home.documents.get_derived(f"{info!r}:{peer.signer.key}", derive)


def _derive_keys(peer: LocalPeer, info: bytes, readers: list[str]) -> _SharedKey:
    pairwise_keys = {
        name: key for name in readers if (key := PeerKeys(peer).select_key(Route(peer.name, name)))
    }
    secret = peer.signer.derive_secret(info + b"".join(key.id for key in pairwise_keys.values()))
    context = build_heartbeat_context(peer.identity.network, peer.address)
    return make_cluster_key(secret), tuple(
        (name, canonical.encode_base64(encrypt_file(key, context, secret)))
        for name, key in pairwise_keys.items()
    )


def _list_readers(peer: LocalPeer) -> list[str]:
    """Return the squad's coordinator, its other members and then the rest."""
    roster = get_authorization(peer).roster
    squads = set(list_own_squads(peer))
    coordinators = {peer.short_name(find_squad_coordinator(peer, squad)) for squad in squads}
    ranked = sorted(
        (member.name not in coordinators, squads.isdisjoint(member.squads), member.name)
        for member in (roster.members if roster else ())
        if member.active and not is_pool_worker(member.name)
    )
    return [name for _, _, name in ranked]
