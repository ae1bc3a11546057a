"""Tell a model what to do after a tool has waited in vain (SESS-47)."""

from __future__ import annotations

from peer.extensions.sessions.runtime.withheld import find_own_obstacle
from peer.home.local_peer import LocalPeer
from peer.interfaces.mcp.runner import MAX_WAIT_S


def describe_timeout(peer: LocalPeer, wait_s: int, subject: str, obstacle: str = "") -> str:
    """Say how long a tool has waited, and whether the model can end its turn to wait longer.

    Args:
        peer: The local peer, whose caller is the session.
        wait_s: The time for which the model asked to wait.
        subject: The awaited event, such as "the answer".
        obstacle: A clause that says why this event wakes no session, if that is so.
    """
    limit = f"This tool can wait only {MAX_WAIT_S} s, not {wait_s} s. " * (wait_s > MAX_WAIT_S)
    if obstacle := obstacle or find_own_obstacle(peer):
        return (
            f"{limit}This session will not be woken by {subject}, because {obstacle}. Call this "
            "tool again, or end your turn and tell your user to ask you later."
        )
    return f"{limit}Do not wait again. End your turn: {subject} will wake this session."
