"""Build and describe a root's `keep` list: the documents that stay valid regardless of signer.

An ordinary change of stewards lists the effective documents that it would otherwise invalidate. A
reset (`peer.stewards.reset`) lists every document that survives it. Either way, the list grows
with the current state and not with its history.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from math import inf

from peer.governance.quotas import StewardQuota
from peer.stewards.catalog import DocumentCatalog
from peer.stewards.describe import (
    describe_admissions,
    describe_document,
    describe_new_version,
    format_warning,
)
from soma_protocol import limits
from soma_protocol.errors import HumanNeededError, RuleError, UsageError
from soma_protocol.governance.documents import (
    DECISION,
    DELEGATION,
    ROOT,
    Decision,
    Delegation,
    KeptDocument,
    Order,
    Revocation,
    Root,
    Roster,
)
from soma_protocol.governance.effective import (
    DocumentSummary,
    EffectiveDocuments,
    compute_effective_documents,
    is_authorized,
)
from soma_protocol.governance.trust import (
    STOP_ACTIONS,
    StewardBody,
    Trust,
    build_root_trust,
    get_document_action,
    get_document_scope,
)
from soma_protocol.governance.verify import StewardDocument, verify_document
from soma_protocol.records import replace

# Only a thief jumps to such a version, to keep others from signing a later one.
MAX_VERSION = 2**32


def may_sign(body: StewardBody, trust: Trust, key: str) -> bool:
    """Return whether a key may sign a document.

    Args:
        body: The document. A root may also be signed by the keys that it introduces.
        trust: The current signing authority.
        key: The steward's public key.
    """
    if trust.may_sign(get_document_action(body), get_document_scope(body), key):
        return True
    return isinstance(body, Root) and build_root_trust("", body, "").may_sign("root", "*", key)


def is_restrictive(body: StewardBody) -> bool:
    """Return whether a document halts, pauses or denies, and so grants nothing to anyone."""
    return get_document_action(body) in (*STOP_ACTIONS, "deny")


def compute_state(
    network: str, documents: Iterable[DocumentSummary], now_ms: int
) -> EffectiveDocuments:
    """Compute which documents are in effect.

    Args:
        network: The network id.
        documents: Verified documents, including the first root.
        now_ms: The wall-clock time.
    """
    effective = compute_effective_documents(network, list(documents), now_ms)
    assert effective is not None
    return effective


def list_live_documents(
    documents: Sequence[DocumentSummary], effective: EffectiveDocuments, now_ms: int
) -> list[DocumentSummary]:
    """Return the documents other than roots that a newcomer needs in order to reach a state.

    Args:
        documents: The verified documents.
        effective: The state that they produce.
        now_ms: The wall-clock time.
    """
    trust = effective.trust
    current = set(effective.newest.values())

    def is_live(document: DocumentSummary) -> bool:
        if document.number:
            return (
                document.type != ROOT
                and document.hash in current
                and is_authorized(document, trust)
            )
        match document.load_body():
            case Revocation(key=key, scope=scope):
                return (key, scope) in trust.revoked
            case Decision(decision="deny"):
                return True
            case Decision(until=until):
                return (until is None or until > now_ms) and is_authorized(document, trust)
            case Order(order="resume"):
                return is_authorized(document, trust)
        return document.hash in effective.halts

    return list(filter(is_live, documents))


def build_keep_list(signers: Mapping[str, frozenset[str]]) -> tuple[KeptDocument, ...] | None:
    """Return the value of a root's `keep` field, given the signers of each digest.

    Raises:
        UsageError: There are too many documents.
    """
    if sum(map(len, signers.values())) > limits.kept_documents_max:
        raise UsageError(
            f"a root can keep documents with at most {limits.kept_documents_max:,} signatures",
            "void some with `peer steward reset NAME --since TIME --drop all`",
        )
    return (
        tuple(
            KeptDocument(hash=digest, keys=tuple(sorted(signers[digest])))
            for digest in sorted(signers)
        )
        or None
    )


def list_orphaned_delegations(catalog: DocumentCatalog, root: Root) -> list[StewardDocument]:
    """Return the delegations that grant roles and were signed only by keys which `root` removes."""
    trust = catalog.trust
    removed = {steward.key for steward in trust.root.stewards} - {
        steward.key for steward in root.stewards
    }
    return [
        document
        for document in catalog.documents.iter_by_type(DELEGATION)
        if isinstance(document.body, Delegation)
        and document.body.roles
        and document.keys <= removed
        and document.hash not in trust.kept
    ]


def keep_effective_documents(
    catalog: DocumentCatalog,
    root: Root,
    now_ms: int,
    *,
    change: Delegation | Revocation | None = None,
    declined: Collection[str] = (),
) -> Root:
    """Return the next root with a list of the live documents that would lose their authority.

    Args:
        catalog: The verified documents.
        root: The next root.
        now_ms: The wall-clock time.
        change: A document that takes effect together with the root. A revoked key may have been
            stolen, so a revocation adds only halts, pauses and denials to the list.
        declined: The digests of delegations that end, with everything that depends on them.
    """
    trust = catalog.trust
    documents = [entry for entry in catalog.list_confirmed() if entry.hash not in declined]
    before = compute_state(trust.network, documents, now_ms)
    live = [
        document
        for document in list_live_documents(documents, before, now_ms)
        if document.number < MAX_VERSION and _is_accepted(document, before.trust)
    ]
    if isinstance(change, Revocation):
        live = [
            entry for entry in live if entry.hash in trust.kept or is_restrictive(entry.load_body())
        ]
    drafts: list[StewardBody] = (
        [] if change is None else [replace(change, generation=root.generation)]
    )

    def build_root(kept: list[DocumentSummary]) -> Root:
        signers = {entry.hash: entry.keys for entry in kept}
        return replace(root, keep=build_keep_list(signers | _select_inherited(catalog, kept)))

    def list_invalidated(kept: list[DocumentSummary]) -> list[DocumentSummary]:
        after = predict_trust(catalog, [build_root(kept), *drafts], now_ms)
        return [document for document in live if not _is_accepted(document, after)]

    # A kept delegation goes on authorizing its delegates' documents, which then need no entry.
    delegations = [entry for entry in list_invalidated([]) if entry.type == DELEGATION]
    others = _limit_floods(catalog, list_invalidated(delegations))
    return build_root([*delegations, *others])


def _select_inherited(
    catalog: DocumentCatalog, kept: list[DocumentSummary]
) -> dict[str, frozenset[str]]:
    """Return the signers, by digest, of the current root's entries that may be needed again.

    An unknown document may be in another cluster's folder. A superseded one applies again if the
    signer of its successor is revoked (AUTH-17), unless that successor is kept.
    """
    inherited = {entry.hash: frozenset(entry.keys) for entry in catalog.trust.root.keep or ()}
    kept_digests = {entry.hash for entry in kept}
    for document in catalog.list_confirmed():
        is_replaced = catalog.effective.newest.get((document.type, document.scope)) in kept_digests
        if not document.number or is_replaced:
            inherited.pop(document.hash, None)
    return inherited


def predict_trust(catalog: DocumentCatalog, drafts: Iterable[StewardBody], now_ms: int) -> Trust:
    """Return the signing authority once the root's stewards have signed some drafts.

    Args:
        catalog: The verified documents.
        drafts: The unsigned documents, at most one of each type.
        now_ms: The wall-clock time.
    """
    keys = frozenset(steward.key for steward in catalog.trust.root.stewards)

    def summarize(body: StewardBody) -> DocumentSummary:
        version = getattr(body, "version", 0)
        return DocumentSummary(
            body.type, get_document_scope(body), version, body.type, keys, lambda: body
        )

    documents = [*catalog.list_confirmed(), *map(summarize, drafts)]
    return compute_state(catalog.trust.network, documents, now_ms).trust


def _is_accepted(document: DocumentSummary, trust: Trust) -> bool:
    """Return whether a peer that sees a document for the first time would accept it."""
    return document.hash in trust.kept or (
        is_authorized(document, trust)
        and all(may_sign(document.load_body(), trust, key) for key in document.keys)
    )


def _limit_floods(
    catalog: DocumentCatalog, documents: list[DocumentSummary]
) -> list[DocumentSummary]:
    """Reduce halts to the longest per scope, and a delegate's decisions to the quota (AUTH-26)."""
    quota = StewardQuota(catalog.trust)
    chosen: dict[object, DocumentSummary] = {}
    for document in sorted(documents, key=_rank_for_keeping):
        body = document.load_body()
        if isinstance(body, Order) and document.hash not in catalog.trust.kept:
            chosen.setdefault((body.order == "resume", body.scope, body.lifts), document)
        elif (
            document.hash in catalog.trust.kept
            or document.type != DECISION
            or quota.try_charge(document.keys, 0)
        ):
            chosen[document.hash] = document
    return list(chosen.values())


def _rank_for_keeping(document: DocumentSummary) -> tuple[bool, float, int, str]:
    """Sort restrictions before grants, longer halts before shorter ones, and newer before older."""
    body = document.load_body()
    duration_ms = (
        body.duration_ms if isinstance(body, Order) and body.duration_ms is not None else inf
    )
    return not is_restrictive(body), -duration_ms, -body.at, document.hash


def check_pending_reset(root: Root, catalog: DocumentCatalog) -> list[StewardDocument]:
    """Check that a drafted reset is still safe to sign, and return the documents that it keeps.

    Raises:
        HumanNeededError: A kept document is missing, or the reset would void a halt, denial or
            revocation that its own stewards have signed since it was drafted.
    """
    remedy = "draft it again with `peer steward reset`"
    trust = build_root_trust(catalog.trust.network, root, "")
    kept = []
    for digest in sorted(trust.kept):
        document = find_document(catalog, digest, [trust])
        if document is None:
            raise HumanNeededError(f"the reset keeps the missing document {digest[:8]}", remedy)
        kept.append(document)
    # The thief and the thief's delegates may not sign after the reset, so they cannot delay it.
    after = predict_trust(catalog, [root], root.at)
    for entry in list_live_documents(catalog.list_confirmed(), catalog.effective, root.at):
        body = entry.load_body()
        revokes = isinstance(body, Revocation) and body.key not in (root.revoked or ())
        if (
            (revokes or is_restrictive(body))
            and body.at > root.at
            and entry.hash not in trust.kept
            and entry.keys.isdisjoint(root.revoked or ())
            and all(may_sign(body, after, key) for key in entry.keys)
        ):
            raise HumanNeededError(
                f"the reset would void a later document ({describe_document(body)[0]})", remedy
            )
    return kept


def describe_for_signing(body: StewardBody, catalog: DocumentCatalog) -> list[str]:
    """Describe a document that is about to be signed, and a root's effect on other documents."""
    current = catalog.get_effective(body.type, body.cluster) if isinstance(body, Roster) else None
    if current is not None and getattr(body, "prev", None) == current.hash:
        assert isinstance(current.body, Roster)
        before = catalog.apply_admissions(current.body)
        after = catalog.apply_admissions(body)
        return [
            *describe_document(after, before),
            *describe_admissions(current.body, before),
        ]
    lines = describe_new_version(body, catalog.documents.values())
    if isinstance(body, Root):
        lines += _describe_keep_list(body, catalog)
    return lines


def _describe_keep_list(root: Root, catalog: DocumentCatalog) -> Iterator[str]:
    """Describe the documents that a root newly keeps, and the live ones that it invalidates."""
    after = predict_trust(catalog, [root], 0)
    live = list_live_documents(catalog.list_confirmed(), catalog.effective, 0)
    newly_kept = after.kept - catalog.trust.kept
    live_digests = {document.hash for document in live}
    additions = {
        digest: find_document(catalog, digest, [after])
        for digest in sorted(newly_kept - live_digests)
    }
    replaced = {(added.type, added.scope) for added in additions.values() if added and added.number}
    for document in live:
        body = document.load_body()
        title = f"{describe_document(body, body)[0]} ({document.hash[:8]})"
        if document.hash in newly_kept:
            yield f"keeps: {title}"
        elif _is_accepted(document, catalog.trust) and not _is_accepted(document, after):
            is_reset = root.generation != catalog.trust.root.generation
            lifts = body.lifts if isinstance(body, Order) else ()
            # A resume does not matter if the halts that it lifted become void with it.
            if not (is_reset and lifts and after.kept.isdisjoint(lifts)):
                is_replaced = (document.type, document.scope) in replaced
                yield f"{'replaces' if is_replaced else 'does not keep'}: {title}"
    for digest, added in additions.items():
        if added is None:
            yield format_warning(
                f"keeps the document {digest[:8]}, which is not in the shared folder"
            )
            continue
        current = catalog.get_effective(added.type, added.scope)
        title, *details = describe_document(added.body, current.body if current else None)
        yield f"puts into effect: {title} ({digest[:8]})"
        yield from details if added.number else ()


def find_document(
    catalog: DocumentCatalog, digest: str, trusts: Sequence[Trust]
) -> StewardDocument | None:
    """Return a readable document that need not be valid now, or None.

    Args:
        catalog: The steward's files.
        digest: The digest of the document.
        trusts: The signing authorities under one of which it must verify.
    """
    files = (catalog.cache.read(file.key) for file in catalog.files if file.hash == digest)
    document = find_valid_copy(files, digest, trusts)
    return document and catalog.cache.decrypt(document)


def find_valid_copy(
    files: Iterable[bytes], digest: str, trusts: Sequence[Trust]
) -> StewardDocument | None:
    """Return the first file that is a valid copy of a document, or None.

    Args:
        files: Unverified files.
        digest: The digest of the document.
        trusts: The signing authorities under one of which it must verify.
    """
    for data in files:
        for trust in trusts:
            with suppress(RuleError):
                if (document := verify_document(data, trust)).hash == digest:
                    return document
    return None
