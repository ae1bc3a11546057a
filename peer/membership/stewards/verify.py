"""Name the stewards who signed a goal, a halt or a decision, from a home's own data.

Only a steward document is attributed to stewards. A message that claims to speak for them is not,
even if it comes from a steward's mailbox.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from peer.home.effective_documents import parse_readable_body, parse_stored_body
from peer.home.local_peer import LocalPeer
from peer.home.text import Row, format_timestamp
from peer.trust.governance.authorization import get_authorization, get_effective_documents
from peer.trust.governance.goals import list_goals
from peer.trust.governance.pinning import format_root_fingerprint
from soma_protocol.governance.documents import (
    CHARTER,
    DECISION,
    ROOT,
    Decision,
    Order,
    Root,
    is_in_scope,
)
from soma_protocol.governance.trust import (
    Trust,
)

if TYPE_CHECKING:
    from peer.home.storage.governance.documents import StoredDocument


def describe_signers(peer: LocalPeer, digest: str) -> str:
    """Return one line that names a stored document's signers and the current root."""
    stored = peer.home.documents.get(digest)
    assert stored is not None
    names = _map_steward_names(
        peer.home.documents.list_by_type(ROOT), get_effective_documents(peer).trust
    )
    signers = sorted(names.get(key, f"{key[:8]}…") for key in stored.keys.split())
    root = format_root_fingerprint(get_authorization(peer).trust.hash)
    return f"signed by {', '.join(signers)} for network {root}"


def list_signed_goals(peer: LocalPeer) -> list[Row]:
    """Return the local peer's active goals as JSON rows, with their signers under `signed`."""
    newest = get_effective_documents(peer).newest
    return [
        row | {"signed": describe_signers(peer, newest[CHARTER, row["scope"]])}
        for row in list_goals(get_authorization(peer).policy.charters)
    ]


def list_signed_halts(peer: LocalPeer) -> list[Row]:
    """Return the local peer's active halts as JSON rows, with their signers under `signed`."""
    auth = get_authorization(peer)
    return [
        format_halt_row(halt) | {"id": digest, "signed": describe_signers(peer, digest)}
        for digest, halt in auth.all_halts.items()
        if is_in_scope(peer.address, halt.scope)
    ]


def format_halt_row(halt: Order) -> Row:
    """Return a halt's scope, reason and signing time as a JSON row."""
    return {"scope": halt.scope, "reason": halt.reason, "at": format_timestamp(halt.at)}


def describe_decision_signers(peer: LocalPeer, request_hash: str, address: str) -> str | None:
    """Return a line naming the stewards who decided an approval, or None if it is undecided.

    Args:
        peer: The local peer.
        request_hash: The hash of the approval.
        address: The full address of the peer that made it.
    """
    decision = get_authorization(peer).get_decision(request_hash, address)
    if decision is None:
        return None
    digest = next(
        stored.hash
        for stored in peer.home.documents.list_by_type(DECISION)
        if parse_readable_body(Decision, stored) == decision
    )
    return describe_signers(peer, digest)


def _map_steward_names(roots: Iterable[StoredDocument], trust: Trust) -> dict[str, str]:
    """Return the name of each steward key, including the keys of earlier roots."""
    pairs = [
        (steward.key, steward.name)
        for root in roots
        for steward in parse_stored_body(Root, root.data).stewards
    ]
    return dict([*trust.delegate_names, *reversed(pairs)])
