"""Bind the approval of a new agent to its name, its host and its key (HOSTED-18).

Another machine has only the approval's digest, and compares it with the card or the roster.
"""

from __future__ import annotations

from peer.home.local_peer import LocalPeer
from peer.trust.approvals.kinds import ADMISSION_KIND, REMOTE_KIND, hash_content
from peer.trust.approvals.store import Approval
from peer.trust.governance.authorization import get_authorization

ADMISSION_TEXT = "admit it as one of your agents"
SPARE_TEXT = "list the spare key with which that machine can take it over"


def is_admission(approval: Approval) -> bool:
    """Return whether an approval is about a new agent, here or on another machine."""
    kind = approval.details.get("kind") if approval.kind == REMOTE_KIND else approval.kind
    return kind == ADMISSION_KIND


def is_about_spare(approval: Approval) -> bool:
    """Return whether an admission is that of an agent's spare key (STANDBY-1)."""
    return approval.text == SPARE_TEXT


def is_about_key(
    approval: Approval, name: str, host: str, key: str, text: str = ADMISSION_TEXT
) -> bool:
    """Return whether an approval is that of exactly this agent, or with `SPARE_TEXT` this spare."""
    return approval.digest == hash_content(ADMISSION_KIND, name, text, [host, key])[1]


def is_in_roster(peer: LocalPeer, approval: Approval, name: str, host: str) -> bool:
    """Return whether a peer's roster lists an approval's key, even as a revoked one."""
    member = get_authorization(peer).find_member(name)
    entries = member.keys if member else ()
    text = SPARE_TEXT if is_about_spare(approval) else ADMISSION_TEXT
    return any(is_about_key(approval, name, host, entry.key, text) for entry in entries)
