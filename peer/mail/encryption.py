"""Look up the keys with which messages are encrypted for other peers."""

from __future__ import annotations

from collections.abc import Sequence

from peer.core.local_peer import LocalPeer
from peer.governance import authorization
from peer.storage.remote_peers import load_remote_peer
from soma_protocol.encryption import can_encrypt
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.page import ALL


def find_encryption_key(peer: LocalPeer, address: str) -> str | None:
    """Return the public key for encrypting to a member, or None if no trusted key is known.

    For a peer in another cluster, the key must be in that cluster's signed roster or be announced
    under a signing key from it. Any other key could have been substituted by a bridge.
    """
    if "@" in peer.short_name(address):
        # Deferred: most clusters have no links.
        from peer.governance.remote_members import get_remote_member

        remote_peer = load_remote_peer(peer.home.state, address)
        member = get_remote_member(peer, address)
    else:
        remote_peer = None
        member = authorization.get_authorization(peer).find_member(peer.short_name(address))
    candidates = [
        key.encryption for key in (member.keys if member else ()) if key.state == "active"
    ]
    if remote_peer and member and member.get_key_state(remote_peer.key) == "active":
        candidates.append(remote_peer.encryption)
    return next((key for key in candidates if key and can_encrypt(key)), None)


def check_encryption(peer: LocalPeer, recipients: Sequence[str], *, folder_reachable: bool) -> None:
    """Check that a message can be encrypted for every recipient.

    Args:
        peer: The sender.
        recipients: Full addresses.
        folder_reachable: Whether remote rosters can be refreshed from the shared folder.

    Raises:
        UsageError: The message is a broadcast.
        HumanNeededError: A recipient's encryption key is not known.
    """
    if ALL in recipients:
        raise UsageError("broadcasts cannot be encrypted; name the recipients, or remove --encrypt")
    for address in recipients:
        name = peer.short_name(address)
        if "@" in name:
            from peer.delivery.cross_cluster import (
                describe_missing_encryption_key,
                refresh_remote_roster,
            )

            if folder_reachable:
                refresh_remote_roster(peer, address)
            if find_encryption_key(peer, address) is None:
                raise HumanNeededError(describe_missing_encryption_key(peer, address))
        elif find_encryption_key(peer, address) is None:
            raise HumanNeededError(
                f"no encryption key is known for {name} yet; {name} must run `peer tick`, then a "
                f"steward must run `peer member admit {name}` again"
            )
