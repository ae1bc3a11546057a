"""Encrypted items at a peer: whose key, and what is in a box that was made for this one.

Rules: a home keeps encrypted what came encrypted, and opens it when it is shown or processed; of
its own it keeps what it wrote. Keys of earlier days open what was encrypted for them.
"""

from __future__ import annotations

from peer.core import keys
from peer.core.context import Context
from peer.governance import authorization
from peer.storage import Home
from peer.storage.remote_peers import load_remote_peer
from soma_protocol.encryption import (
    DecryptedItem,
    DecryptionKey,
    can_encrypt,
    derive_decryption_key,
    parse_plaintext,
)
from soma_protocol.encryption import decrypt_item as decrypt
from soma_protocol.messages import Item


def load_decryption_keys(peer: Context) -> list[DecryptionKey]:
    """The keys of a peer, newest first."""
    return (
        [derive_decryption_key(peer.signer)]
        if peer.folder is None
        else keys.load_decryption_keys(peer.folder)
    )


def decrypt_item(peer: Context, item: Item, audience: str) -> DecryptedItem | None:
    """What is in an encrypted item that came to `audience`, or that this peer wrote, or None."""
    return decrypt_with_keys(
        peer.home, item, peer.identity.network, audience, load_decryption_keys(peer)
    )


def decrypt_with_keys(
    home: Home, item: Item, network: str, audience: str, decryption_keys: list[DecryptionKey]
) -> DecryptedItem | None:
    """The same for whoever has a home and keys only."""
    by = load_remote_peer(home.state, item.head.author)
    network = by.network if by else network
    plain = home.attachments.get_plaintext(item.id)
    return (
        decrypt(item, network, audience, decryption_keys)
        if plain is None
        else parse_plaintext(item, plain)
    )


def find_encryption_key(peer: Context, address: str) -> str | None:
    """The key to encrypt with for a member, by the roster in force; None where it names none.

    Of a peer of another cluster it is the one that its stewards signed, or that it told me under
    a key that they signed: any other one may be that of who carries.
    """
    if "@" in peer.short_name(address):
        from peer.governance.remote_members import get_remote_member  # few clusters are linked

        told = load_remote_peer(peer.home.state, address)
        member = get_remote_member(peer, address)
    else:
        told = None
        member = authorization.get_authorization(peer).find_member(peer.short_name(address))
    keys = [one.encryption for one in (member.keys if member else ()) if one.state == "active"]
    if told and member and member.get_key_state(told.key) == "active":
        keys.append(told.encryption)
    return next((key for key in keys if key and can_encrypt(key)), None)
