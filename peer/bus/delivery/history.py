"""Truncate the history of a git remote after an erasure, since old commits still have the item."""

from __future__ import annotations

from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.paths import is_git_url
from soma_registry.batch import get_batching

HISTORY_KEPT_PROBLEM = "erased content is still in the git history: the server refuses to drop it"
HISTORY_KEPT_REMEDY = "allow force pushes and ref deletions, then repeat `peer message erase`"


def request_truncation(peer: LocalPeer) -> None:
    """Record that the history must be truncated. Must be called inside a transaction."""
    if is_git_url(peer.identity.share):
        peer.home.state.put(state_keys.TRUNCATION_DUE, 1)


def truncate_history(peer: LocalPeer) -> bool:
    """Truncate the history, and return False if the host refused (GIT-8).

    Call this after the redacted pages have been written. A refusal also opens a problem.

    Raises:
        ShareError: The remote is unavailable, so the request stays.
    """
    is_truncated = get_batching(peer.share).truncate_history()
    now_ms = peer.clock.wall_ms()
    with peer.home.transaction():
        peer.home.state.delete(state_keys.TRUNCATION_DUE)
        if is_truncated:
            peer.home.problems.resolve("git_history", now_ms)
        else:
            peer.home.problems.open_or_update(
                "git_history", "warn", HISTORY_KEPT_PROBLEM, HISTORY_KEPT_REMEDY, now_ms
            )
    return is_truncated
