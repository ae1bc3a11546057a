"""Encrypted items at a peer: whose key, and what is in a box that was made for this one.

Rules: a home keeps encrypted what came encrypted, and opens it when it is shown or processed; of
its own it keeps what it wrote. Keys of earlier days open what was encrypted for them.
"""

from __future__ import annotations

from peer.core import keys
from peer.core.context import Context
from peer.governance import in_force
from peer.storage import Home
from peer.storage.correspondents import known
from protocol.encryption import Opened, Opener, can_encrypt, decrypt, opener_of, read_plain
from protocol.messages import Item


def openers(peer: Context) -> list[Opener]:
    """The keys of a peer, newest first."""
    return [opener_of(peer.signer)] if peer.folder is None else keys.encryption_keys(peer.folder)


def open_item(peer: Context, item: Item, audience: str) -> Opened | None:
    """What is in an encrypted item that came to `audience`, or that this peer wrote, or None."""
    return opened(peer.home, item, peer.identity.network, audience, openers(peer))


def opened(
    home: Home, item: Item, network: str, audience: str, mine: list[Opener]
) -> Opened | None:
    """The same for whoever has a home and keys only."""
    by = known(home.state, item.head.author)
    network = by.network if by else network
    plain = home.attachments.plain(item.id)
    return decrypt(item, network, audience, mine) if plain is None else read_plain(item, plain)


def reader_key(peer: Context, address: str) -> str | None:
    """The key to encrypt with for a member, by the roster in force; None where it names none.

    Of a peer of another cluster it is the one that its stewards signed, or that it told me under
    a key that they signed: any other one may be that of who carries.
    """
    if "@" in peer.bare(address):
        from peer.governance.members_abroad import member_abroad  # few clusters are linked

        told, member = known(peer.home.state, address), member_abroad(peer, address)
    else:
        told, member = None, in_force.authorization(peer).find(peer.bare(address))
    keys = [one.encryption for one in (member.keys if member else ()) if one.state == "active"]
    if told and member and member.state_of(told.key) == "active":
        keys.append(told.encryption)
    return next((key for key in keys if key and can_encrypt(key)), None)
