"""Signed heads of documents that neither home nor share holds: proof that somebody hides them.

Rules: what only a peer says proves nothing. Of each steward whose signature they carry so many are
kept, half of them only where they pause me: whoever has a key can sign heads of documents that
never were. A person is told of each that is kept, and once that there are more.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from peer.core.context import Context
from peer.governance import authorization
from peer.governance.authorization import (
    get_authorization,
    get_head_signers,
    is_binding_withheld_order,
)
from peer.storage.documents import StoredDocument
from soma_protocol import canonical
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import ORDER
from soma_registry import layout

if TYPE_CHECKING:
    from soma_protocol.governance.documents import DocumentHead

MAX_WITHHELD_PER_STEWARD = 16  # documents, of each steward
_OVERFLOW_NOTICE_PREFIX: Final = "hidden-more:"

_signed = itemgetter("signed")
_hash = itemgetter("hash")


class VerifiedHead(NamedTuple):
    """A signed head, and its bytes: who may sign it can be another question one day."""

    head: DocumentHead
    data: bytes


def find_unknown_heads(peer: Context, heads: Sequence[dict[str, Any]]) -> list[VerifiedHead]:
    """The heads among these that a steward signed for a document which I do not hold."""
    known = peer.home.documents.get_digests()
    with suppress(KeyError, TypeError):  # the usual case at one go: nothing that I do not hold
        if known.issuperset(map(_hash, map(_signed, heads))):
            return []
    unknown: dict[str, VerifiedHead] = {}
    for value in heads:
        try:
            digest = value["signed"]["hash"]
            if digest in known or digest in unknown:
                continue
            head = _open_head(peer, value)
        except (RuleError, KeyError, TypeError):
            continue  # a peer's unsigned claim proves nothing
        if not _is_superseded(peer, head):
            unknown[head.hash] = VerifiedHead(head, canonical.encode(value))
    return list(unknown.values())


def _open_head(peer: Context, value: dict[str, Any]) -> DocumentHead:
    from peer.governance.verify_documents import open_head

    return open_head(value, get_authorization(peer).trust)


def _is_superseded(peer: Context, head: DocumentHead) -> bool:
    if head.of == ORDER:
        return False
    mine = authorization.get_effective_document(
        peer.home, peer.identity.network, head.of, head.scope
    )
    return mine is not None and mine.number >= head.number


def get_document_path(head: DocumentHead) -> str:
    """Where the document stands that a head names."""
    return layout.document_path(head.of, head.number, head.hash)


def record_withheld(
    peer: Context, heads: Sequence[VerifiedHead], named_by: Mapping[str, str]
) -> list[str]:
    """Signed heads name what neither home nor share holds: somebody hides it. Returns problems.

    `named_by`: whose heartbeat names it, by its hash.
    """
    problems = list[str]()
    trust = get_authorization(peer).trust
    with peer.home.transaction():
        for heard in sorted(heads, key=lambda one: one.head.hash):
            head = heard.head
            one = StoredDocument(head.hash, head.of, head.scope, head.number, heard.data)
            most = (
                MAX_WITHHELD_PER_STEWARD
                if is_binding_withheld_order(one, peer.address, trust)
                else MAX_WITHHELD_PER_STEWARD // 2
            )
            if full := _find_signers_over_limit(peer, one, most):
                problems += _report_overflow(peer, full)
                continue
            peer.home.documents.record_withheld(heard.head, heard.data, peer.clock.wall_ms())
            problems.append(_report_withheld(peer, heard.head, named_by.get(heard.head.hash)))
    return problems


def _find_signers_over_limit(
    peer: Context, candidate: StoredDocument, limit: int
) -> frozenset[str]:
    """Who signed it, if so many of each are kept already; else nobody."""
    many: Counter[str] = Counter()
    for one in peer.home.documents.list_withheld():
        if one.digest == candidate.digest:
            return frozenset()
        many.update(get_head_signers(one.data) if one.data else ())
    signers = get_head_signers(candidate.data)
    return signers if all(many[key] >= limit for key in signers) else frozenset()


def _report_withheld(peer: Context, head: DocumentHead, reporter: str | None) -> str:
    word = head.of.split("/")[1]
    text = (
        f"a {word} for {head.scope} that a steward signed is missing in the shared folder:"
        f" {get_document_path(head)}"
        + (f", which the heartbeat of {reporter} names" if reporter else "")
    )
    peer.home.notices.open(
        f"hidden:{head.hash}",
        "human",
        text,
        "ask the steward to place it again, and see who can write the shared folder",
        peer.clock.wall_ms(),
    )
    return text


def _report_overflow(peer: Context, signers: frozenset[str]) -> list[str]:
    """Once; a tick has other things to say."""
    names = sorted(get_authorization(peer).trust.get_steward_name(key) for key in signers)
    text = (
        f"more than {MAX_WITHHELD_PER_STEWARD} documents that {', '.join(names)} signed are missing in the"
        " shared folder; no more of them are told"
    )
    new = peer.home.notices.open(
        _OVERFLOW_NOTICE_PREFIX + " ".join(sorted(signers)),
        "human",
        text,
        "ask that steward whether they ever were; who gave the right can `peer revoke` that key",
        peer.clock.wall_ms(),
    )
    return [text] if new else []


def clear_withheld(peer: Context, digests: Sequence[str]) -> None:
    """These are not missed any more; inside a transaction."""
    peer.home.documents.clear_withheld(digests)
    for digest in digests:
        peer.home.notices.resolve(f"hidden:{digest}", peer.clock.wall_ms())


def prune_withheld(peer: Context) -> None:
    """What only a key says that has no right any more is not hidden: maybe it never was."""
    hidden = peer.home.documents.list_withheld()
    if not hidden:
        return
    from peer.governance.verify_documents import is_head_valid

    trust = get_authorization(peer).trust
    over = [one.digest for one in hidden if one.data and not is_head_valid(one.data, trust)]
    if over:
        with peer.home.transaction():
            clear_withheld(peer, over)
            peer.home.notices.resolve_prefix(_OVERFLOW_NOTICE_PREFIX, peer.clock.wall_ms())
