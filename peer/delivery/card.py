"""My card: written when I join, and again by a version that has more to say on it."""

from __future__ import annotations

from peer.core.clock import Clock
from peer.core.context import Context
from peer.governance.authorization import Authorization
from peer.storage.paths import Identity
from soma_protocol import peer_documents
from soma_protocol.peer_documents import Card, sign_succession
from soma_protocol.signing import Signer
from soma_registry import peer_folder
from soma_registry.interface import Share

CARD_VERSION = 1  # what the home notes once its card says all that this version has to say


def publish_card(
    identity: Identity, share: Share, signer: Signer, clock: Clock, next_signer: Signer | None
) -> None:
    """Write the own card: for the key that signs, or for the one `asked` for, as its successor."""
    card = build_card(identity, next_signer or signer, clock, signer if next_signer else None)
    peer_folder.write_card(share, identity.name, card)


def build_card(
    identity: Identity, signer: Signer, clock: Clock, previous_signer: Signer | None
) -> bytes:
    """The card of an identity for a key, which takes over from the one `before`, if there is."""
    from soma_protocol.encryption import derive_decryption_key

    card = Card(
        network=identity.network,
        name=identity.name,
        cluster=identity.cluster,
        key=signer.key,
        at=clock.wall_ms(),
        encryption=derive_decryption_key(signer).key,
    )
    if previous_signer is not None:
        card = sign_succession(card, previous_signer)
    return peer_documents.sign_peer_document(card, signer)


def upgrade_card(peer: Context, authorization: Authorization) -> None:
    """Write the card again, once, where the roster has no encryption key of mine."""
    if authorization.member is None or peer.home.state.get_int("card") >= CARD_VERSION:
        return
    known = {key.encryption for key in authorization.member.keys if key.key == peer.signer.key}
    if known == {None}:
        publish_card(peer.identity, peer.share, peer.signer, peer.clock, peer.next_signer)
    with peer.home.transaction(durable=False):
        peer.home.state.put("card", CARD_VERSION)
