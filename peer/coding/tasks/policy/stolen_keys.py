"""Track the keys that signed other members' task messages, to find a thief's tasks (TEAM-37).

A member whose key was stolen stays a member under a new key. Its own tasks from before that cannot
be distinguished from the thief's, so all of them end.
"""

from __future__ import annotations

from peer.coding.tasks.state_keys import TASK_SIGNER
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.members import is_stolen_key


def is_stolen_message(peer: LocalPeer, author: str, item_id: str) -> bool:
    """Return whether a current member's stored message was signed with a key that is stolen."""
    key = peer.home.messages.get(item_id).key
    is_member = get_authorization(peer).admits(author)
    return is_member and key is not None and is_stolen_key(peer, author, key)


def describe_stolen_key(peer: LocalPeer, address: str) -> str:
    """Return the reason for ending or refusing the tasks of a member whose key was stolen."""
    return f"a steward has withdrawn the key with which {peer.short_name(address)} sent this"


def record_signer(peer: LocalPeer, address: str, key: str) -> None:
    """Remember that a member's key signed a task message. Call inside a transaction."""
    peer.home.state.put(TASK_SIGNER[f"{address} {key}"], 1)


def list_stolen_signers(peer: LocalPeer) -> list[tuple[str, str]]:
    """Return the address and key of each recorded signer whose key now counts as stolen."""
    signers = map(str.split, peer.home.state.list_suffixes(TASK_SIGNER))
    return [(address, key) for address, key in signers if is_stolen_key(peer, address, key)]


def forget_signer(peer: LocalPeer, address: str, key: str) -> None:
    """Stop tracking a key whose tasks have ended."""
    with peer.home.db.atomic():
        peer.home.state.delete(TASK_SIGNER[f"{address} {key}"])
