"""Whether a steward signed it: proof from a home alone, for whoever is told to obey something.

Rules: only a document that stewards signed is an order, a goal or an answer, and each signature
from the pinned root on is checked again. What a text says of itself counts for nothing, whoever
sent it. Not here: the history in the shared folder (`audit`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from peer.core.context import Context
from peer.core.text import JsonModel, Row, format_timestamp
from peer.governance.authorization import (
    get_authorization,
    get_effective_documents,
    parse_stored_body,
)
from peer.governance.goals import list_goals
from peer.governance.pinning import format_root_fingerprint
from soma_protocol.errors import NotFoundError, RuleError, UsageError
from soma_protocol.governance.documents import (
    CHARTER,
    DECISION,
    DELEGATION,
    ROOT,
    Decision,
    Delegation,
    Order,
    Revocation,
    Root,
    is_in_scope,
)
from soma_protocol.governance.trust import (
    SignedDelegation,
    StewardBody,
    Trust,
    build_historical_trust,
    build_root_trust,
    find_authorization_error,
    get_document_action,
)
from soma_protocol.names import to_short_name
from soma_protocol.records import record, replace

if TYPE_CHECKING:
    from peer.storage.documents import StoredDocument
    from soma_protocol.governance.verify import StewardDocument

MIN_ID_CHARS = 4


@record
class ChainLink(JsonModel):
    """A document of a chain, and each steward who signed it, with the fingerprint of the key."""

    document: str
    signed_by: tuple[Row, ...]
    hash: str


@record
class SignatureProof(JsonModel):
    """What stands behind an id. `proven`: stewards signed it, and it is in force.

    An item of this peer that needed a yes is proven by that, and never by a no. `says` is what they
    signed, or why it is nothing of theirs. `chain` leads from the root that this home pinned, whose
    fingerprint is `root`, to the document; it is empty where no steward signed anything.
    """

    id: str
    proven: bool
    says: str
    root: str
    chain: tuple[ChainLink, ...]


def describe_signers(peer: Context, digest: str, display_id: str = "") -> str:
    """Who signed a document that this home holds, in a line to cite; `id` is what it is called."""
    stored = peer.home.documents.get(digest)
    assert stored is not None
    names = _map_steward_names(
        peer.home.documents.list_by_type(ROOT), get_effective_documents(peer).trust
    )
    who = sorted(names.get(key, f"{key[:8]}…") for key in stored.keys.split())
    root = format_root_fingerprint(peer.identity.network)
    by = f"steward{'s' * (len(who) > 1)} {', '.join(who)}"
    return f"signed by {by} under root {root}; `peer verify {display_id or digest[:16]}` proves it"


def list_signed_goals(peer: Context) -> list[Row]:
    """The goals in force for this peer, each with who `signed` it."""
    newest = get_effective_documents(peer).newest
    return [
        row | {"signed": describe_signers(peer, newest[CHARTER, row["scope"]], row["id"])}
        for row in list_goals(get_authorization(peer).policy.charters)
    ]


def list_signed_halts(peer: Context) -> list[Row]:
    """The halts that stop this peer, each with who `signed` it."""
    holds = get_authorization(peer)
    return [
        format_halt_row(halt) | {"id": digest, "signed": describe_signers(peer, digest)}
        for digest, halt in holds.all_halts.items()
        if is_in_scope(peer.address, halt.scope)
    ]


def format_halt_row(halt: Order) -> Row:
    """A halt in force."""
    return {"scope": halt.scope, "because": halt.because, "at": format_timestamp(halt.at)}


def describe_decision_signers(peer: Context, request_hash: str, address: str) -> str | None:
    """Who said yes or no to `address` of what has this hash; None where nobody did."""
    said = get_authorization(peer).get_decision(request_hash, address)
    return None if said is None else describe_signers(peer, _find_decision_digest(peer, said))


def verify_by_id(peer: Context, subject_id: str) -> SignatureProof:
    """What a goal, a document of stewards, a request or a message is, by its id or its beginning.

    NotFoundError for what this home does not know, UsageError where several fit.
    """
    for row in list_goals(get_authorization(peer).policy.charters, include_inactive=True):
        if row["id"] == subject_id:
            digest = get_effective_documents(peer).newest[CHARTER, row["scope"]]
            says = f"goal {subject_id}: {row['text']}"
            active = row["state"] == "active"
            return _build_proof(
                peer, subject_id, digest, says if active else f"{says} (retired)", active
            )
    if len(subject_id) < MIN_ID_CHARS:
        raise UsageError(f"give at least {MIN_ID_CHARS} characters of the id, not {subject_id!r}")
    documents = sorted(
        one for one in peer.home.documents.get_digests() if one.startswith(subject_id)
    )
    try:
        item = peer.home.messages.get(subject_id, cancelled=True)
    except NotFoundError:
        item = None
    if len(documents) + (item is not None) > 1:
        raise UsageError(f"{subject_id} fits several; give more of the id")
    if documents:
        return _build_proof(peer, subject_id, documents[0])
    if item is None:
        raise NotFoundError(
            f"nothing called {subject_id} is known here, so no steward is known to have signed it;"
            " `peer tick` fetches what is new"
        )
    for ask in peer.home.approvals.list_all():
        said = (
            get_authorization(peer).get_decision(ask.hash, peer.address)
            if ask.item == item.id
            else None
        )
        if said is not None:
            found = _build_proof(peer, subject_id, _find_decision_digest(peer, said))
            return replace(found, proven=found.proven and said.decision == "approve")
    author = to_short_name(item.author, peer.identity.cluster)
    return _make_negative_proof(
        peer, subject_id, f"no steward signed this: it is text in a message of {author}"
    )


def _make_negative_proof(peer: Context, subject_id: str, reason: str) -> SignatureProof:
    return SignatureProof(
        subject_id, False, reason, format_root_fingerprint(peer.identity.network), ()
    )


def _build_proof(
    peer: Context, subject_id: str, digest: str, summary: str | None = None, active: bool = True
) -> SignatureProof:
    from peer.stewards.audit import describe_decision_subjects
    from peer.stewards.describe import describe_document

    try:
        chain = _verify_chain(peer, digest)
        if chain[-1].digest != digest:
            raise RuleError("AUTH-13", "another document stands in its place")
    except RuleError as error:
        return _make_negative_proof(
            peer, subject_id, f"the copy in this home is not what stewards signed ({error})"
        )
    body = chain[-1].body
    if summary is None:
        about = (
            dict(describe_decision_subjects(peer.home, peer.identity))
            if isinstance(body, Decision)
            else {}
        )
        summary = "; ".join(describe_document(body, None, about)[: 1 + isinstance(body, Decision)])
        active = _is_effective(peer, chain[-1])
        summary += "" if active else " (no longer in force)"
    trust = get_effective_documents(peer).trust
    names = _map_steward_names(peer.home.documents.list_by_type(ROOT), trust)
    root = format_root_fingerprint(peer.identity.network)
    return SignatureProof(
        subject_id, active, summary, root, tuple(_make_chain_link(one, names) for one in chain)
    )


def _make_chain_link(document: StewardDocument, names: dict[str, str]) -> ChainLink:
    from peer.stewards.describe import format_key_fingerprint

    what = document.type.split("/")[1] + (f" {document.number}" if document.number else "")
    whose = "" if document.scope == "*" else f" of {document.scope}"
    by = [
        {"name": names.get(key, f"{key[:8]}…"), "fingerprint": format_key_fingerprint(key)}
        for key in sorted(document.keys)
    ]
    return ChainLink(f"{what}{whose}", tuple(by), document.digest)


def _is_effective(peer: Context, document: StewardDocument) -> bool:
    body = document.body
    found = get_effective_documents(peer)
    holds = get_authorization(peer)
    if isinstance(body, Order) and body.order != "resume":
        return document.digest in holds.all_halts
    if isinstance(body, Decision):
        over = body.until is not None and peer.clock.wall_ms() >= body.until
        return not over and holds.get_decision(body.of, body.scope) == body
    if isinstance(body, Order):
        return find_authorization_error(body, document.scope, document.keys, found.trust) is None
    return (
        isinstance(body, Revocation)
        or found.newest.get((document.type, document.scope)) == document.digest
    )


def _verify_chain(peer: Context, digest: str) -> list[StewardDocument]:
    """The roots, the delegations by which its signers may sign, and the document: checked anew.

    RuleError where the home holds something else than was signed.
    """
    from soma_protocol.governance.verify import verify_document

    roots = list(_verify_roots(peer))
    known = [one.digest for one in roots]
    if digest in known:
        return roots[: known.index(digest) + 1]
    stored = peer.home.documents.list_by_type(DELEGATION)
    passed = [
        SignedDelegation(parse_stored_body(Delegation, d.data), frozenset(d.keys.split()), d.digest)
        for d in stored
    ]
    network = peer.identity.network
    once = [
        build_historical_trust(build_root_trust(network, _as_root(one.body), one.digest), passed)
        for one in roots
    ]
    trust, document = _open_under_any_trust(
        _load_bytes(peer, digest), [get_effective_documents(peer).trust, *reversed(once)]
    )
    chain = [document]
    while (above := _find_authorizing_delegation(chain[0], trust, passed, chain)) is not None:
        chain.insert(0, verify_document(_load_bytes(peer, above), trust))
    return [*roots, *chain]


def _verify_roots(peer: Context) -> Iterator[StewardDocument]:
    from soma_protocol.governance.verify import verify_first_root, verify_next_root

    network = peer.identity.network
    last = verify_first_root(_load_bytes(peer, network), network)
    yield last
    for digest in get_effective_documents(peer).roots[1:]:
        last = verify_next_root(
            _load_bytes(peer, digest), build_root_trust(network, _as_root(last.body), last.digest)
        )
        yield last


def _open_under_any_trust(data: bytes, trusts: Sequence[Trust]) -> tuple[Trust, StewardDocument]:
    """The document under what stewards may sign now, else under what they could sign once."""
    from soma_protocol.governance.verify import verify_document

    for trust in trusts[:-1]:
        try:
            return trust, verify_document(data, trust)
        except RuleError:
            continue
    return trusts[-1], verify_document(data, trusts[-1])


def _find_authorizing_delegation(
    document: StewardDocument,
    trust: Trust,
    delegations: Iterable[SignedDelegation],
    chain: Sequence[StewardDocument],
) -> str | None:
    """The delegation that lets them sign this; None where a root does."""
    grants = trust.list_grants(get_document_action(document.body), document.scope, document.keys)
    grant = min(grants, key=lambda grant: grant.depth, default=None)
    if grant is None or not grant.depth:
        return None
    used = {document.digest for document in chain}
    return next(
        (
            d.digest
            for d in delegations
            if d.digest not in used
            and d.delegation.scope == grant.scope
            and grant.keys == {steward.key for steward in d.delegation.stewards}
        ),
        None,
    )


def _find_decision_digest(peer: Context, decision: Decision) -> str:
    """The digest of the document that says this."""
    return next(
        one.digest
        for one in peer.home.documents.list_by_type(DECISION)
        if parse_stored_body(Decision, one.data) == decision
    )


def _map_steward_names(roots: Iterable[StoredDocument], trust: Trust) -> dict[str, str]:
    """What stewards are called, also those of roots that are over."""
    found = [
        (one.key, one.name) for root in roots for one in parse_stored_body(Root, root.data).stewards
    ]
    return dict([*trust.delegate_names, *reversed(found)])


def _as_root(body: StewardBody) -> Root:
    assert isinstance(body, Root)
    return body


def _load_bytes(peer: Context, digest: str) -> bytes:
    stored = peer.home.documents.get(digest)
    assert stored is not None
    return stored.data
