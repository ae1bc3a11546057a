"""What stewards ever signed, from the shared folder alone: who signed what, and what holds.

Rules: nothing of a home is believed but the pinned root, and what is in force by its documents
though the shared folder lacks it: somebody deleted that. A document counts as signed where it
verifies under one of the roots of the chain, whatever was withdrawn since; what became of it is
said beside. Files that verify under none, and documents that another one follows and that are not
there, are told. Of what a decision is about it says the hash alone: a home at hand that holds what
was asked tells it. Not here: what peers agreed on among themselves.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import chain
from typing import Any

from peer.core.rows import moment
from peer.governance.verify import open_marker
from peer.stewards.known import Known, former_trusts, gather_documents, order_of_signing
from peer.stewards.signed_documents import DocumentFolder
from peer.stewards.words import describe_next, one_line
from peer.storage import Home, home_in
from peer.storage.paths import Identity, identities
from protocol.errors import HomeError, NotFoundError, RuleError, ShareError
from protocol.governance.authority import StewardDocument, open_document
from protocol.governance.documents import REVOCATION, Decision, Order, Revocation
from protocol.governance.in_force import RUN
from protocol.governance.request import kind_of, open_request
from protocol.governance.trust import StewardBody, Trust, fault_under
from protocol.messages import Request, stored_item
from protocol.page import ALL
from protocol.records import record
from registry import layout, steward_documents
from registry.share import Share

Homes = Sequence[tuple[Home, Identity]]


@record
class History:
    """Rows as JSON has them, oldest first by the clocks of who signed; and what is wrong."""

    rows: list[dict[str, Any]]
    problems: list[str]


@contextmanager
def homes_in(folder: str, network: str) -> Iterator[Homes]:
    """The homes of a network's peers in a PEER_HOME; one that is damaged is left out."""
    with ExitStack() as opened:
        found: list[tuple[Home, Identity]] = []
        for at, identity in identities(folder, "peers", None, []):
            if identity.network == network:
                with suppress(HomeError):
                    home = home_in(at)
                    opened.callback(home.close)
                    found.append((home, identity))
        yield found


def signed_in(folder: str, network: str) -> Iterator[bytes]:
    """What the stewards of a PEER_HOME keep of a network."""
    for at, identity in identities(folder, "stewards", None, []):
        if identity.network == network:
            yield from DocumentFolder(at).everything()


def read_history(
    share: Share, network: str, now_ms: int, homes: Homes = (), signed: Iterable[bytes] = ()
) -> History:
    """Everything that stewards signed and that can be read; ShareError where nothing can.

    `homes`: where it is looked for what they decided on. They, and `signed`, which stewards keep,
    tell what is missing in the shared folder.
    """
    _, first = open_marker(steward_documents.fetch_marker(share), network)
    known = gather_documents((), share, first, now_ms)
    trusts = former_trusts(known.documents, known.ruling)
    found, problems = {first.digest: first}, []
    paths = list(steward_documents.documents(share))
    for path in paths:
        try:
            document = _opened(steward_documents.fetch_document(share, path), trusts)
        except (RuleError, ShareError) as error:
            problems.append(f"{path}: {error}")
            continue
        if _path(document) == path:
            found[document.digest] = document
        else:
            problems.append(f"{path}: a copy of {_path(document)} under another name")
    problems += [*_gaps(found), *_deleted(paths, share, first, now_ms, [*signed, *_held(homes)])]
    everything = sorted(found.values(), key=lambda one: (one.body.at, order_of_signing(one)))
    names = {key: name for trust in trusts for key, name in _named(trust)}
    about = dict(chain.from_iterable(asked(*one) for one in homes))
    return History([_row(one, known, names, about, everything) for one in everything], problems)


def asked(home: Home, identity: Identity) -> Iterator[tuple[str, str]]:
    """(hash, words) of whatever this home has asked, was asked, or could vote on."""
    for ask in home.approvals.all():
        yield ask.hash, _request(identity.address, ask.effect, ask.kind, ask.audience, ask.item)
    for one in home.votes.proposals():
        said = f"{one.key} be {one_line(one.value)} ({one.id[:8]})"
        yield one.hash, f"the proposal of {one.author} that {said}"
    for matter in home.escalations.all(Request.kind):
        with suppress(NotFoundError, RuleError):  # not kept any more, or it asks nothing
            stored = home.messages.get(matter.item)
            item = stored_item(stored.data, understood=bool(stored.understood))
            if isinstance(item.body, Request):
                found = open_request(item.body, identity.network, item.head.author)
                kind, id_ = kind_of(found.item), found.item.id
                yield found.hash, _request(found.author, found.effect, kind, found.audience, id_)


def _request(author: str, effect: str, kind: str, audience: str, item: str) -> str:
    if effect == RUN:
        return f"the request of {author} to run something by {kind} ({item[:8]})"
    to = "everybody" if audience == ALL else audience
    return f"the request of {author} to {effect} an item of kind {kind} to {to} ({item[:8]})"


def _named(trust: Trust) -> list[tuple[str, str]]:
    return [*trust.called, *((steward.key, steward.name) for steward in trust.root.stewards)]


def _path(document: StewardDocument) -> str:
    return layout.document_path(document.type, document.number, document.digest)


def _opened(data: bytes, trusts: Iterable[Trust]) -> StewardDocument:
    """The document as the newest root has it that can; RuleError by the newest one of all."""
    fault: RuleError | None = None
    for trust in trusts:
        try:
            return open_document(data, trust)
        except RuleError as error:
            fault = fault or error
    assert fault is not None
    raise fault


def _gaps(found: dict[str, StewardDocument]) -> list[str]:
    return [
        f"{_path(one)} follows {str(prev)[:8]}…, which is not in the shared folder"
        for one in found.values()
        if (prev := getattr(one.body, "prev", None)) is not None and prev not in found
    ]


def _held(homes: Homes) -> Iterator[bytes]:
    for home, _ in homes:
        for digest in sorted(home.documents.digests()):
            if (stored := home.documents.get(digest)) is not None:
                yield stored.data


def _deleted(
    paths: Collection[str], share: Share, first: StewardDocument, now_ms: int,
    kept: Iterable[bytes],
) -> list[str]:  # fmt: skip
    """What is in force by what homes keep, and missing in the shared folder."""
    known = gather_documents(kept, share, first, now_ms)
    ruling, revoked = known.ruling, known.documents.of(REVOCATION)
    holds = {*ruling.newest.values(), *ruling.roots, *ruling.halts, *(d.digest for d in revoked)}
    return [
        f"{path} is in force and missing in the shared folder; a tick of whoever knows it puts it"
        " back"
        for path in sorted({_path(known.documents[digest]) for digest in holds}.difference(paths))
    ]


def _row(
    one: StewardDocument,
    known: Known,
    names: dict[str, str],
    about: dict[str, str],
    everything: list[StewardDocument],
) -> dict[str, Any]:
    words = describe_next(one.body, everything, named=about)
    subject = about.get(one.body.of) if isinstance(one.body, Decision) else None
    return {
        "at": moment(one.body.at),
        "document": one.type.split("/")[1],
        "scope": one.scope,
        "number": one.number or None,
        "signed_by": sorted(names.get(key, f"{key[:8]}…") for key in one.keys),
        "state": _state(one, known),
        "says": words[0] if subject is None else f"{words[0]}; {words[1]}",
        "details": words[1:],
        "because": getattr(one.body, "because", "") or None,
        "about": subject,
        "file": _path(one),
        "hash": one.digest,
    }


def _state(one: StewardDocument, known: Known) -> str:
    """In force, superseded, lifted, or void: signed by whom nobody believes any more.

    Unsure: it holds at whoever knew it while its signers had the right, and at nobody else; what is
    in the shared folder cannot tell whether somebody did.
    """
    body: StewardBody = one.body
    sure = one.digest in known.documents and one.digest not in known.hearsay
    if isinstance(body, Order) and body.order != "resume":
        if not sure:
            return "unsure"
        return "in force" if one.digest in known.ruling.halts else "lifted"
    if isinstance(body, Order | Decision):
        right = fault_under(body, one.scope, one.keys, known.trust) is None
        return "in force" if right else "unsure" if _is_no(body) else "void"
    if isinstance(body, Revocation):
        return "in force" if sure else "unsure"
    newest = known.newest(one.type, one.scope)
    if newest is None or one.number <= newest.number:
        return "in force" if newest is not None and newest.digest == one.digest else "superseded"
    return "void"


def _is_no(body: StewardBody) -> bool:
    return isinstance(body, Decision) and body.decision == "deny"
