"""Whether a steward signed it: proof from a home alone, for whoever is told to obey something.

Rules: only a document that stewards signed is an order, a goal or an answer, and each signature
from the pinned root on is checked again. What a text says of itself counts for nothing, whoever
sent it. Not here: the history in the shared folder (`audit`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from peer.core.context import Context
from peer.core.rows import Row, Shown, moment
from peer.governance.goals import goal_rows
from peer.governance.in_force import authorization, body_of, ruling_now
from peer.governance.pinning import root_fingerprint
from protocol.errors import NotFoundError, RuleError, UsageError
from protocol.governance.documents import (
    CHARTER,
    DECISION,
    DELEGATION,
    ROOT,
    Decision,
    Delegation,
    Order,
    Revocation,
    Root,
    within,
)
from protocol.governance.trust import (
    Signed,
    StewardBody,
    Trust,
    act_of,
    ever,
    fault_under,
    trust_of,
)
from protocol.names import short
from protocol.records import record, replace

if TYPE_CHECKING:
    from peer.storage.documents import Stored
    from protocol.governance.authority import StewardDocument

id_chars_min = 4


@record
class Link(Shown):
    """A document of a chain, and each steward who signed it, with the fingerprint of the key."""

    document: str
    signed_by: tuple[Row, ...]
    hash: str


@record
class Proof(Shown):
    """What stands behind an id. `proven`: stewards signed it, and it is in force.

    An item of this peer that needed a yes is proven by that, and never by a no. `says` is what they
    signed, or why it is nothing of theirs. `chain` leads from the root that this home pinned, whose
    fingerprint is `root`, to the document; it is empty where no steward signed anything.
    """

    id: str
    proven: bool
    says: str
    root: str
    chain: tuple[Link, ...]


def signed(peer: Context, digest: str, id: str = "") -> str:
    """Who signed a document that this home holds, in a line to cite; `id` is what it is called."""
    stored = peer.home.documents.get(digest)
    assert stored is not None
    names = _names(peer.home.documents.all(ROOT), ruling_now(peer).trust)
    who = sorted(names.get(key, f"{key[:8]}…") for key in stored.keys.split())
    root = root_fingerprint(peer.identity.network)
    by = f"steward{'s' * (len(who) > 1)} {', '.join(who)}"
    return f"signed by {by} under root {root}; `peer verify {id or digest[:16]}` proves it"


def signed_goals(peer: Context) -> list[Row]:
    """The goals in force for this peer, each with who `signed` it."""
    newest = ruling_now(peer).newest
    return [
        row | {"signed": signed(peer, newest[CHARTER, row["scope"]], row["id"])}
        for row in goal_rows(authorization(peer).policy.charters)
    ]


def signed_halts(peer: Context) -> list[Row]:
    """The halts that stop this peer, each with who `signed` it."""
    holds = authorization(peer)
    return [
        halt_row(halt) | {"id": digest, "signed": signed(peer, digest)}
        for digest, halt in holds.all_halts.items()
        if within(peer.address, halt.scope)
    ]


def halt_row(halt: Order) -> Row:
    """A halt in force."""
    return {"scope": halt.scope, "because": halt.because, "at": moment(halt.at)}


def signed_answer(peer: Context, of: str, address: str) -> str | None:
    """Who said yes or no to `address` of what has this hash; None where nobody did."""
    said = authorization(peer).decided(of, address)
    return None if said is None else signed(peer, _document_of(peer, said))


def prove(peer: Context, id: str) -> Proof:
    """What a goal, a document of stewards, a request or a message is, by its id or its beginning.

    NotFoundError for what this home does not know, UsageError where several fit.
    """
    for row in goal_rows(authorization(peer).policy.charters, everything=True):
        if row["id"] == id:
            digest = ruling_now(peer).newest[CHARTER, row["scope"]]
            says, active = f"goal {id}: {row['text']}", row["state"] == "active"
            return _proof(peer, id, digest, says if active else f"{says} (retired)", active)
    if len(id) < id_chars_min:
        raise UsageError(f"give at least {id_chars_min} characters of the id, not {id!r}")
    documents = sorted(one for one in peer.home.documents.digests() if one.startswith(id))
    try:
        item = peer.home.messages.get(id, cancelled=True)
    except NotFoundError:
        item = None
    if len(documents) + (item is not None) > 1:
        raise UsageError(f"{id} fits several; give more of the id")
    if documents:
        return _proof(peer, id, documents[0])
    if item is None:
        raise NotFoundError(
            f"nothing called {id} is known here, so no steward is known to have signed it;"
            " `peer tick` fetches what is new"
        )
    for ask in peer.home.approvals.all():
        said = authorization(peer).decided(ask.hash, peer.address) if ask.item == item.id else None
        if said is not None:
            found = _proof(peer, id, _document_of(peer, said))
            return replace(found, proven=found.proven and said.decision == "approve")
    author = short(item.author, peer.identity.cluster)
    return _nothing(peer, id, f"no steward signed this: it is text in a message of {author}")


def _nothing(peer: Context, id: str, why: str) -> Proof:
    return Proof(id, False, why, root_fingerprint(peer.identity.network), ())


def _proof(
    peer: Context, id: str, digest: str, says: str | None = None, active: bool = True
) -> Proof:
    from peer.stewards.audit import asked
    from peer.stewards.words import describe

    try:
        chain = _chain(peer, digest)
        if chain[-1].digest != digest:
            raise RuleError("AUTH-13", "another document stands in its place")
    except RuleError as error:
        return _nothing(peer, id, f"the copy in this home is not what stewards signed ({error})")
    body = chain[-1].body
    if says is None:
        about = dict(asked(peer.home, peer.identity)) if isinstance(body, Decision) else {}
        says = "; ".join(describe(body, None, about)[: 1 + isinstance(body, Decision)])
        active = _is_in_force(peer, chain[-1])
        says += "" if active else " (no longer in force)"
    trust = ruling_now(peer).trust
    names = _names(peer.home.documents.all(ROOT), trust)
    root = root_fingerprint(peer.identity.network)
    return Proof(id, active, says, root, tuple(_link(one, names) for one in chain))


def _link(one: StewardDocument, names: dict[str, str]) -> Link:
    from peer.stewards.words import key_fingerprint

    what = one.type.split("/")[1] + (f" {one.number}" if one.number else "")
    whose = "" if one.scope == "*" else f" of {one.scope}"
    by = [
        {"name": names.get(key, f"{key[:8]}…"), "fingerprint": key_fingerprint(key)}
        for key in sorted(one.keys)
    ]
    return Link(f"{what}{whose}", tuple(by), one.digest)


def _is_in_force(peer: Context, one: StewardDocument) -> bool:
    body, found, holds = one.body, ruling_now(peer), authorization(peer)
    if isinstance(body, Order) and body.order != "resume":
        return one.digest in holds.all_halts
    if isinstance(body, Decision):
        over = body.until is not None and peer.clock.wall_ms() >= body.until
        return not over and holds.decided(body.of, body.scope) == body
    if isinstance(body, Order):
        return fault_under(body, one.scope, one.keys, found.trust) is None
    return isinstance(body, Revocation) or found.newest.get((one.type, one.scope)) == one.digest


def _chain(peer: Context, digest: str) -> list[StewardDocument]:
    """The roots, the delegations by which its signers may sign, and the document: checked anew.

    RuleError where the home holds something else than was signed.
    """
    from protocol.governance.authority import open_document

    roots = list(_roots(peer))
    known = [one.digest for one in roots]
    if digest in known:
        return roots[: known.index(digest) + 1]
    stored = peer.home.documents.all(DELEGATION)
    passed = [
        Signed(body_of(Delegation, d.data), frozenset(d.keys.split()), d.digest) for d in stored
    ]
    network = peer.identity.network
    once = [ever(trust_of(network, _as_root(one.body), one.digest), passed) for one in roots]
    trust, document = _opened(_data(peer, digest), [ruling_now(peer).trust, *reversed(once)])
    chain = [document]
    while (above := _above(chain[0], trust, passed, chain)) is not None:
        chain.insert(0, open_document(_data(peer, above), trust))
    return [*roots, *chain]


def _roots(peer: Context) -> Iterator[StewardDocument]:
    from protocol.governance.authority import open_next_root, open_root

    network = peer.identity.network
    last = open_root(_data(peer, network), network)
    yield last
    for digest in ruling_now(peer).roots[1:]:
        last = open_next_root(
            _data(peer, digest), trust_of(network, _as_root(last.body), last.digest)
        )
        yield last


def _opened(data: bytes, trusts: Sequence[Trust]) -> tuple[Trust, StewardDocument]:
    """The document under what stewards may sign now, else under what they could sign once."""
    from protocol.governance.authority import open_document

    for trust in trusts[:-1]:
        try:
            return trust, open_document(data, trust)
        except RuleError:
            continue
    return trusts[-1], open_document(data, trusts[-1])


def _above(
    one: StewardDocument, trust: Trust, passed: Iterable[Signed], chain: Sequence[StewardDocument]
) -> str | None:
    """The delegation that lets them sign this; None where a root does."""
    grants = trust.grants_by(act_of(one.body), one.scope, one.keys)
    grant = min(grants, key=lambda grant: grant.depth, default=None)
    if grant is None or not grant.depth:
        return None
    used = {document.digest for document in chain}
    return next(
        (
            d.digest
            for d in passed
            if d.digest not in used
            and d.delegation.scope == grant.scope
            and grant.keys == {steward.key for steward in d.delegation.stewards}
        ),
        None,
    )


def _document_of(peer: Context, said: Decision) -> str:
    """The digest of the document that says this."""
    return next(
        one.digest
        for one in peer.home.documents.all(DECISION)
        if body_of(Decision, one.data) == said
    )


def _names(roots: Iterable[Stored], trust: Trust) -> dict[str, str]:
    """What stewards are called, also those of roots that are over."""
    found = [(one.key, one.name) for root in roots for one in body_of(Root, root.data).stewards]
    return dict([*trust.called, *reversed(found)])


def _as_root(body: StewardBody) -> Root:
    assert isinstance(body, Root)
    return body


def _data(peer: Context, digest: str) -> bytes:
    stored = peer.home.documents.get(digest)
    assert stored is not None
    return stored.data
