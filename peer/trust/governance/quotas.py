"""Limit how many valid documents each delegated steward can store in other peers' homes.

Signature checks cannot stop a steward who signs too much; only revoking the key can. Once a
steward's quota is exhausted, a home accepts only documents that affect its peer now, above all a
halt. The rest is re-evaluated on each scan and does not count as withheld. Keys that the root gives
a network-wide role have no quota.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any, Final

from peer.home.extension_points import ExtensionPoint
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import (
    DECISION,
    ORDER,
    REVOCATION,
    Decision,
    Order,
    Revocation,
    is_in_scope,
    scope_contains,
)
from soma_protocol.governance.trust import Trust

if TYPE_CHECKING:
    from soma_protocol.governance.verify import StewardDocument

UNVERSIONED_TYPES: Final = (ORDER, DECISION, REVOCATION)
QUOTA_RULE: Final = "AUTH-26"
MAX_DOCUMENTS_PER_STEWARD = 256
MAX_BYTES_PER_STEWARD = 1024 * 1024

_APPROVAL_KINDS = ExtensionPoint[Any]("approval_kinds")  # Their package depends on this one.


class StewardQuota:
    """A count of the documents and bytes that each steward key has signed, to limit disk use."""

    def __init__(self, trust: Trust) -> None:
        network_wide = (
            grant for grant in trust.grants if not grant.is_delegated and grant.scope == "*"
        )
        self._exempt_keys = frozenset(key for grant in network_wide for key in grant.keys)
        self._documents = Counter[str]()
        self._bytes = Counter[str]()

    def charge(self, keys: frozenset[str], size_bytes: int) -> None:
        """Charge one document of `size_bytes` to the quota of each key that signed it."""
        self._documents.update(keys)
        self._bytes.update(dict.fromkeys(keys, size_bytes))

    def is_full(self, keys: frozenset[str]) -> bool:
        """Return whether all these signing keys have exhausted their quota and none is exempt."""
        return not keys & self._exempt_keys and all(
            self._documents[key] >= MAX_DOCUMENTS_PER_STEWARD
            or self._bytes[key] >= MAX_BYTES_PER_STEWARD
            for key in keys
        )

    def try_charge(self, keys: frozenset[str], size_bytes: int) -> bool:
        """Charge a document to its signers unless their quota is full; return whether it fit."""
        if self.is_full(keys):
            return False
        self.charge(keys, size_bytes)
        return True


def check_quota(peer: LocalPeer, document: StewardDocument, trust: Trust) -> None:
    """Reject a document whose signers have exceeded their storage quota.

    This applies only to orders, decisions and revocations that do not affect the local peer now.

    Args:
        peer: The local peer.
        document: A verified document that is not stored yet.
        trust: The stewards' current signing permissions.

    Raises:
        RuleError: The signers have exhausted their quota (AUTH-26).
    """
    if document.type not in UNVERSIONED_TYPES:
        return
    quota = peer.home.documents.get_derived("quota", lambda: _load_quota_usage(peer, trust))
    if quota.is_full(document.keys) and not _affects_local_peer(peer, document):
        signers = ", ".join(sorted(trust.get_steward_name(key) for key in document.keys))
        raise RuleError(
            QUOTA_RULE,
            f"{signers} exceeded the quota of {MAX_DOCUMENTS_PER_STEWARD} documents or 1 MiB",
        )


def _load_quota_usage(peer: LocalPeer, trust: Trust) -> StewardQuota:
    """Charge all stored unversioned documents to a new quota."""
    quota = StewardQuota(trust)
    for keys, size in peer.home.documents.list_signers_and_sizes(UNVERSIONED_TYPES):
        quota.charge(frozenset(keys.split()), size)
    return quota


def _affects_local_peer(peer: LocalPeer, document: StewardDocument) -> bool:
    """Return whether storing a document would change anything for the local peer now."""
    auth = get_authorization(peer)
    match document.body:
        case Order(order="resume", lifts=lifts):
            return not auth.all_halts.keys().isdisjoint(lifts)
        case Order(scope=scope):
            return is_in_scope(peer.address, scope) and not auth.halted
        case Decision(decision=verdict, scope=scope, subject=request_hash):
            kinds = _APPROVAL_KINDS.load_all()
            vetoable = (subject.digest for kind in kinds for subject in kind(peer).list_vetoable())
            is_awaited = peer.home.outgoing.is_awaited(request_hash) or request_hash in vetoable
            is_known = any(
                each.decision == verdict for each in auth.decisions.get(request_hash, ())
            )
            return is_awaited and scope_contains(scope, peer.address) and not is_known
        case Revocation(key=key, scope=scope):
            members = auth.roster.members if auth.roster else ()
            is_known_key = any(key in grant.keys for grant in auth.trust.grants) or any(
                key == member_key.key for member in members for member_key in member.keys
            )
            return is_known_key and not auth.trust.is_revoked(key, scope)
    return True


def report_quota_exceeded(peer: LocalPeer) -> None:
    """Warn the user that a steward has signed more documents than the quota allows.

    Must be called inside a transaction.
    """
    peer.home.problems.open(
        "document_quota",
        "critical",
        f"a steward exceeded the quota of {MAX_DOCUMENTS_PER_STEWARD} orders, decisions and "
        "revocations, or 1 MiB; further ones are ignored unless they affect this peer",
        "find the signer with `peer message quarantine`; the delegating steward can revoke that "
        "key with `peer member revoke`",
        peer.clock.wall_ms(),
    )


def get_over_quota_paths(peer: LocalPeer) -> set[str]:
    """Return the paths of the documents that were quarantined for exceeding a steward's quota."""
    return peer.home.quarantine.list_files_by_rule(QUOTA_RULE)
