"""Decrypt the items that are addressed to a peer.

A home stores received encrypted items as ciphertext and decrypts them for display or processing. It
stores the plaintext of its own items. Earlier keys are retained, so that older items stay readable.
"""

from __future__ import annotations

from peer.core import keys
from peer.core.local_peer import LocalPeer
from peer.storage import Home
from peer.storage.remote_peers import load_remote_peer
from soma_protocol.encryption import (
    DecryptedItem,
    DecryptionKey,
    decrypt_item,
    derive_decryption_key,
    parse_plaintext,
)
from soma_protocol.messages import Item


def load_decryption_keys(peer: LocalPeer) -> list[DecryptionKey]:
    """Return a peer's decryption keys, newest first."""
    if peer.folder is None:
        return [derive_decryption_key(peer.signer)]
    return keys.load_decryption_keys(peer.folder)


def decrypt_for_peer(peer: LocalPeer, item: Item, audience: str) -> DecryptedItem | None:
    """Decrypt an item that a peer received or wrote.

    Args:
        peer: The local peer.
        item: The encrypted item.
        audience: The full address that the item was sent to.

    Returns:
        The decrypted item, or None if none of the peer's keys can decrypt it.
    """
    return decrypt_with_keys(
        peer.home, item, peer.identity.network, audience, load_decryption_keys(peer)
    )


def decrypt_with_keys(
    home: Home, item: Item, network: str, audience: str, decryption_keys: list[DecryptionKey]
) -> DecryptedItem | None:
    """Decrypt an item with the given keys, or load the stored plaintext of a locally written item.

    Args:
        home: The local home.
        item: The encrypted item.
        network: The local network id. An author in another cluster uses its own.
        audience: The full address that the item was sent to.
        decryption_keys: The keys to try.

    Returns:
        The decrypted item, or None if no key can decrypt it.
    """
    remote_author = load_remote_peer(home.state, item.head.author)
    network = remote_author.network if remote_author else network
    plaintext = home.attachments.get_plaintext(item.id)
    if plaintext is not None:
        return parse_plaintext(item, plaintext)
    return decrypt_item(item, network, audience, decryption_keys)
