"""Detect steward documents that are being withheld from the local peer.

Heartbeats carry steward-signed heads of the documents that their authors hold. A valid head whose
document is neither in the home nor in the shared folder proves that someone is hiding the document.
An unsigned claim proves nothing.

A steward can sign heads of documents that never existed, so only a limited number are stored per
steward. Half of that limit is reserved for orders that pause the local peer. Each stored head opens
a problem, and so does reaching the limit.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from peer.home.effective_documents import get_effective_document
from peer.home.local_peer import LocalPeer
from peer.home.storage.governance.documents import StoredDocument
from peer.trust.governance.authorization import (
    get_authorization,
    get_head_signers,
    is_binding_withheld_order,
)
from soma_protocol import canonical
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import ORDER
from soma_protocol.records import NamedTuple
from soma_registry import layout

if TYPE_CHECKING:
    from soma_protocol.governance.documents import DocumentHead

MAX_WITHHELD_PER_STEWARD = 16

_get_signed = itemgetter("signed")
_get_hash = itemgetter("hash")


class VerifiedHead(NamedTuple):
    """A verified proof (head) that a steward document exists, with its encoded bytes.

    The bytes are kept to verify it again if the stewards' permissions change.
    """

    head: DocumentHead
    data: bytes


def find_unknown_heads(peer: LocalPeer, heads: Sequence[dict[str, Any]]) -> list[VerifiedHead]:
    """Return the valid document references (heads) that point to documents this peer lacks.

    Documents that a newer version has replaced are left out.
    """
    known_digests = peer.home.documents.get_digests()
    with suppress(KeyError, TypeError):  # Fast path: usually every document is already stored.
        if known_digests.issuperset(map(_get_hash, map(_get_signed, heads))):
            return []
    unknown: dict[str, VerifiedHead] = {}
    for value in heads:
        try:
            digest = value["signed"]["hash"]
            if digest in known_digests or digest in unknown:
                continue
            head = _verify_head(peer, value)
        except RuleError, KeyError, TypeError:
            continue  # A head without a valid steward signature proves nothing.
        if not is_superseded(peer, head):
            unknown[head.hash] = VerifiedHead(head, canonical.encode(value))
    return list(unknown.values())


def _verify_head(peer: LocalPeer, value: dict[str, Any]) -> DocumentHead:
    """Verify a head, importing the validator only when it is needed."""
    from peer.trust.governance.verify_documents import verify_announced_head

    return verify_announced_head(value, get_authorization(peer).trust)


def is_superseded(peer: LocalPeer, head: DocumentHead) -> bool:
    """Return whether the effective document is at least as new as the one that a head names."""
    if head.document_type == ORDER:
        return False
    current = get_effective_document(
        peer.home, peer.identity.network, head.document_type, head.scope
    )
    return current is not None and current.number >= head.number


def get_document_path(head: DocumentHead) -> str:
    """Return the shared-folder path of the document that a signed reference (head) points to."""
    return layout.document_path(head.document_type, head.number, head.hash)


def record_withheld(
    peer: LocalPeer, heads: Sequence[VerifiedHead], announcers: Mapping[str, str]
) -> list[str]:
    """Record and report steward documents that exist but are missing from the shared folder.

    Such documents are called withheld, since an attacker may have deleted them to hide a halt.

    Args:
        peer: The local peer.
        heads: Verified heads of documents that could not be found.
        announcers: For each document hash, the peer whose heartbeat announced it.

    Returns:
        Descriptions of the problems found.
    """
    problems = list[str]()
    trust = get_authorization(peer).trust
    with peer.home.transaction():
        for verified in sorted(heads, key=lambda entry: entry.head.hash):
            head = verified.head
            entry = StoredDocument(
                head.hash, head.document_type, head.scope, head.number, verified.data
            )
            limit = (
                MAX_WITHHELD_PER_STEWARD
                if is_binding_withheld_order(entry, peer.address, trust)
                else MAX_WITHHELD_PER_STEWARD // 2
            )
            if signers_over_limit := _find_signers_over_limit(peer, entry, limit):
                problems += _report_overflow(peer, signers_over_limit)
                continue
            peer.home.documents.record_withheld(verified.head, verified.data, peer.clock.wall_ms())
            problems.append(
                _report_withheld(peer, verified.head, announcers.get(verified.head.hash))
            )
    return problems


def _find_signers_over_limit(
    peer: LocalPeer, candidate: StoredDocument, limit: int
) -> frozenset[str]:
    """Return a new head's signers if all of them have reached the limit, or an empty set."""
    count_by_key: Counter[str] = Counter()
    for stored in peer.home.documents.list_withheld():
        if stored.hash == candidate.hash:
            return frozenset()
        count_by_key.update(get_head_signers(stored.data) if stored.data else ())
    signers = get_head_signers(candidate.data)
    return signers if all(count_by_key[key] >= limit for key in signers) else frozenset()


def _report_withheld(peer: LocalPeer, head: DocumentHead, reporter: str | None) -> str:
    """Open a problem for one withheld document and return its text."""
    type_name = head.document_type.split("/")[1]
    text = (
        f"a steward-signed {type_name} for {head.scope} is missing from the shared folder: "
        f"{get_document_path(head)}"
    ) + (f" (announced in the heartbeat of {reporter})" if reporter else "")
    peer.home.problems.open(
        "withheld_document",
        "critical",
        text,
        "ask the steward to publish it again, and check who can write to the shared folder",
        peer.clock.wall_ms(),
        head.hash,
    )
    return text


def _report_overflow(peer: LocalPeer, signers: frozenset[str]) -> list[str]:
    """Open a problem that these signers reached the limit, and return its text the first time."""
    names = sorted(get_authorization(peer).trust.get_steward_name(key) for key in signers)
    text = (
        f"more than {MAX_WITHHELD_PER_STEWARD} documents signed by {', '.join(names)} are missing "
        "from the shared folder; further ones are not reported"
    )
    is_new = peer.home.problems.open(
        "withheld_overflow",
        "critical",
        text,
        "ask that steward whether the documents exist; the delegating steward can revoke the key "
        "with `peer member revoke`",
        peer.clock.wall_ms(),
        " ".join(sorted(signers)),
    )
    return [text] if is_new else []


def clear_withheld(peer: LocalPeer, digests: Sequence[str]) -> None:
    """Stop treating these steward documents as missing (withheld), and clear their warnings.

    Must be called inside a transaction.
    """
    peer.home.documents.clear_withheld(digests)
    for digest in digests:
        peer.home.problems.resolve("withheld_document", peer.clock.wall_ms(), digest)


def prune_withheld(peer: LocalPeer) -> None:
    """Stop waiting for missing steward documents whose signers are no longer authorized.

    Such a document may never have existed.
    """
    withheld = peer.home.documents.list_withheld()
    if not withheld:
        return
    from peer.trust.governance.verify_documents import is_head_valid

    trust = get_authorization(peer).trust
    invalid = [
        stored.hash for stored in withheld if stored.data and not is_head_valid(stored.data, trust)
    ]
    if invalid:
        with peer.home.transaction():
            clear_withheld(peer, invalid)
            peer.home.problems.resolve_all("withheld_overflow", peer.clock.wall_ms())
