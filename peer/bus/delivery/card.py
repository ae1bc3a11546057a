"""Build and publish the local peer's card, which announces its name and public keys.

The card is written on joining, and once more after an upgrade that adds fields to it.
"""

from __future__ import annotations

from peer.home.clock import Clock
from peer.home.keys import RecoverySigner
from peer.home.storage.paths import Identity
from soma_protocol import peer_documents
from soma_protocol.peer_documents import Card, endorse_agent, sign_succession
from soma_protocol.signing import Signer
from soma_registry import peer_folder
from soma_registry.interface import Share


def publish_card(
    identity: Identity,
    share: Share,
    signer: Signer,
    clock: Clock,
    next_signer: Signer | None,
    host: tuple[str, Signer] | None = None,
    predecessor: str | None = None,
) -> None:
    """Write the local peer's card (its signed name and public keys) to the shared folder.

    Args:
        identity: The local identity.
        share: The shared folder.
        signer: The key that currently signs.
        clock: The source of the card's timestamp.
        next_signer: A requested replacement key. If given, the card is for that key, and `signer`
            endorses it as its successor.
        host: For an agent, the name and the key of the peer that vouches for it.
        predecessor: For an agent that moves, the key that it replaces.
    """
    previous_signer = signer if next_signer else None
    card = build_card(identity, next_signer or signer, clock, previous_signer, host, predecessor)
    peer_folder.write_card(share, identity.name, card)


def build_card(
    identity: Identity,
    signer: Signer,
    clock: Clock,
    previous_signer: Signer | None,
    host: tuple[str, Signer] | None = None,
    predecessor: str | None = None,
    *,
    is_spare: bool = False,
) -> bytes:
    """Return an identity's card: the signed name and public keys that a steward admits.

    Args:
        identity: The identity that the card describes.
        signer: The key that the card announces and is signed with.
        clock: The source of the card's timestamp.
        previous_signer: The key that `signer` replaces, which signs the succession, or None.
        host: For an agent, the name and the key of the peer that vouches for it.
        predecessor: For an agent that moves, the key that it replaces.
        is_spare: Whether the key is to be an agent's spare.
    """
    from soma_protocol.file_encryption import derive_decryption_key

    card = Card(
        network=identity.network,
        name=identity.name,
        cluster=identity.cluster,
        key=signer.key,
        at=clock.wall_ms(),
        encryption=derive_decryption_key(signer).key,
        compromised=isinstance(signer, RecoverySigner) or None,
        predecessor=predecessor,
        is_spare=is_spare or None,
    )
    if previous_signer is not None:
        card = sign_succession(card, previous_signer)
    if host is not None:
        card = endorse_agent(card, *host)
    return peer_documents.sign_peer_document(card, signer)
