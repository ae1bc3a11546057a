"""Bind the approval of a new agent to its name, its host and its key (HOSTED-18).

Another machine has only the approval's digest, and compares it with the card or the roster.
"""

from __future__ import annotations

from peer.home.local_peer import LocalPeer
from peer.trust.approvals.kinds import ADMISSION_KIND, REMOTE_KIND, hash_content
from peer.trust.approvals.store import Approval
from peer.trust.governance.authorization import get_authorization

ADMISSION_TEXT = "admit it as one of your agents"


def is_admission(approval: Approval) -> bool:
    """Return whether an approval is about a new agent, here or on another machine."""
    kind = approval.details.get("kind") if approval.kind == REMOTE_KIND else approval.kind
    return kind == ADMISSION_KIND


def is_about_key(approval: Approval, name: str, host: str, key: str) -> bool:
    """Return whether an approval is that of exactly this agent."""
    return approval.digest == hash_content(ADMISSION_KIND, name, ADMISSION_TEXT, [host, key])[1]


def is_in_roster(peer: LocalPeer, approval: Approval, name: str, host: str) -> bool:
    """Return whether a peer's roster lists an approval's key, even as a revoked one."""
    member = get_authorization(peer).find_member(name)
    entries = member.keys if member else ()
    return any(is_about_key(approval, name, host, entry.key) for entry in entries)
