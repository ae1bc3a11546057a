"""One quota for each steward of a part of the network: nobody fills homes with what is valid.

Everything here verifies, so no check of signatures helps; who gave the right can revoke it. Beyond
the quota a home takes in only what changes something for its peer now, a halt above all.
The rest is judged again at each look, and is hidden by nobody. Keys to which the root itself gives
a role everywhere have no quota.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

from peer.core.context import Context
from peer.governance.authorization import get_authorization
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


class StewardQuota:
    """What each key has used up of its quota."""

    def __init__(self, trust: Trust) -> None:
        everywhere = (one for one in trust.grants if not one.depth and one.scope == "*")
        self._exempt_keys = frozenset(key for grant in everywhere for key in grant.keys)
        self._documents = Counter[str]()
        self._bytes = Counter[str]()

    def charge(self, keys: frozenset[str], size_bytes: int) -> None:
        """One document more that these keys signed."""
        self._documents.update(keys)
        self._bytes.update(dict.fromkeys(keys, size_bytes))

    def is_full(self, keys: frozenset[str]) -> bool:
        """Whether none of those who signed a document has room for it."""
        return not keys & self._exempt_keys and all(
            self._documents[key] >= MAX_DOCUMENTS_PER_STEWARD
            or self._bytes[key] >= MAX_BYTES_PER_STEWARD
            for key in keys
        )

    def try_charge(self, keys: frozenset[str], size_bytes: int) -> bool:
        """Count a document, unless there is no room for it."""
        if self.is_full(keys):
            return False
        self.charge(keys, size_bytes)
        return True


def check_quota(peer: Context, document: StewardDocument, trust: Trust) -> None:
    """RuleError AUTH-26 where the quota is used up, and the document changes nothing here now."""
    if document.type not in UNVERSIONED_TYPES:
        return
    quota = peer.home.documents.get_derived("quota", lambda: _load_quota_usage(peer, trust))
    if quota.is_full(document.keys) and not _affects_local_peer(peer, document):
        who = ", ".join(sorted(trust.get_steward_name(key) for key in document.keys))
        raise RuleError(QUOTA_RULE, f"{who} signed {MAX_DOCUMENTS_PER_STEWARD} or 1 MiB before it")


def _load_quota_usage(peer: Context, trust: Trust) -> StewardQuota:
    quota = StewardQuota(trust)
    for keys, size in peer.home.documents.list_signers_and_sizes(UNVERSIONED_TYPES):
        quota.charge(frozenset(keys.split()), size)
    return quota


def _affects_local_peer(peer: Context, document: StewardDocument) -> bool:
    holds = get_authorization(peer)
    match document.body:
        case Order(order="resume", lifts=lifts):
            return not holds.all_halts.keys().isdisjoint(lifts)
        case Order(scope=scope):
            return is_in_scope(peer.address, scope) and not holds.halted
        case Decision(decision=word, scope=scope, of=of):
            asked = (ask.hash for ask in peer.home.approvals.list_open())
            proposed = (one.hash for one in peer.home.votes.list_proposals())
            said = {one.decision for one in holds.decisions.get(of, ())}
            mine = scope_contains(scope, peer.address) and of in {*asked, *proposed}
            return mine and word not in said
        case Revocation(key=key, scope=scope):
            members = holds.roster.members if holds.roster else ()
            named = any(key in grant.keys for grant in holds.trust.grants) or any(
                key == known.key for member in members for known in member.keys
            )
            return named and not holds.trust.is_revoked(key, scope)
    return True


def report_quota_exceeded(peer: Context) -> None:
    """Say once that something was left out; inside a transaction."""
    peer.home.notices.open(
        "left-out",
        "human",
        f"a steward signed more than {MAX_DOCUMENTS_PER_STEWARD} orders, decisions and revocations, or 1 MiB;"
        " of further ones only those count that change something here",
        "`peer quarantine` says whose they are; who gave the right can `peer revoke` that key",
        peer.clock.wall_ms(),
    )


def get_over_quota_paths(peer: Context) -> set[str]:
    """The paths of what was left out; none of it is hidden."""
    return peer.home.quarantine.list_files_by_rule(QUOTA_RULE)
