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

from peer.core.text import format_timestamp
from peer.governance.verify_documents import open_marker
from peer.stewards.catalog import (
    DocumentCatalog,
    build_catalog,
    list_former_trusts,
    signing_order_key,
)
from peer.stewards.describe import describe_new_version, one_line
from peer.stewards.store import FolderArchive
from peer.storage import Home, open_home_in
from peer.storage.paths import Identity, list_identities
from soma_protocol.errors import HomeError, NotFoundError, RuleError, ShareError
from soma_protocol.governance.documents import REVOCATION, Decision, Order, Revocation
from soma_protocol.governance.effective import RUN_EFFECT
from soma_protocol.governance.request import get_policy_kind, parse_request
from soma_protocol.governance.trust import StewardBody, Trust, find_authorization_error
from soma_protocol.governance.verify import StewardDocument, verify_document
from soma_protocol.messages import Request, load_stored_item
from soma_protocol.page import ALL
from soma_protocol.records import record
from soma_registry import layout, steward_documents
from soma_registry.interface import Share

OpenHomes = Sequence[tuple[Home, Identity]]


@record
class AuditHistory:
    """Rows as JSON has them, oldest first by the clocks of who signed; and what is wrong."""

    rows: list[dict[str, Any]]
    problems: list[str]


@contextmanager
def open_network_homes(folder: str, network: str) -> Iterator[OpenHomes]:
    """The homes of a network's peers in a PEER_HOME; one that is damaged is left out."""
    with ExitStack() as opened:
        found: list[tuple[Home, Identity]] = []
        for at, identity in list_identities(folder, "peers", None, []):
            if identity.network == network:
                with suppress(HomeError):
                    home = open_home_in(at)
                    opened.callback(home.close)
                    found.append((home, identity))
        yield found


def read_steward_archives(folder: str, network: str) -> Iterator[bytes]:
    """What the stewards of a PEER_HOME keep of a network."""
    for at, identity in list_identities(folder, "stewards", None, []):
        if identity.network == network:
            yield from FolderArchive(at).read_all()


def read_history(
    share: Share, network: str, now_ms: int, homes: OpenHomes = (), archived: Iterable[bytes] = ()
) -> AuditHistory:
    """Everything that stewards signed and that can be read; ShareError where nothing can.

    `homes`: where it is looked for what they decided on. They, and `signed`, which stewards keep,
    tell what is missing in the shared folder.
    """
    _, first = open_marker(steward_documents.fetch_marker(share), network)
    known = build_catalog((), share, first, now_ms)
    trusts = list_former_trusts(known.documents, known.effective)
    found = {first.digest: first}
    problems = []
    paths = list(steward_documents.iter_document_paths(share))
    for path in paths:
        try:
            document = _open_under_any_root(steward_documents.fetch_document(share, path), trusts)
        except (RuleError, ShareError) as error:
            problems.append(f"{path}: {error}")
            continue
        if _get_path(document) == path:
            found[document.digest] = document
        else:
            problems.append(f"{path}: a copy of {_get_path(document)} under another name")
    problems += [
        *_find_missing_predecessors(found),
        *_find_deleted_documents(
            paths, share, first, now_ms, [*archived, *_read_home_documents(homes)]
        ),
    ]
    everything = sorted(found.values(), key=lambda one: (one.body.at, signing_order_key(one)))
    names = {key: name for trust in trusts for key, name in _list_steward_names(trust)}
    about = dict(chain.from_iterable(describe_decision_subjects(*one) for one in homes))
    return AuditHistory(
        [_format_row(one, known, names, about, everything) for one in everything], problems
    )


def describe_decision_subjects(home: Home, identity: Identity) -> Iterator[tuple[str, str]]:
    """(hash, words) of whatever this home has asked, was asked, or could vote on."""
    for ask in home.approvals.list_all():
        yield (
            ask.hash,
            _describe_request(identity.address, ask.effect, ask.kind, ask.audience, ask.item),
        )
    for one in home.votes.list_proposals():
        said = f"{one.key} be {one_line(one.value)} ({one.id[:8]})"
        yield one.hash, f"the proposal of {one.author} that {said}"
    for matter in home.escalations.list_topics(Request.kind):
        with suppress(NotFoundError, RuleError):  # not kept any more, or it asks nothing
            stored = home.messages.get(matter.item)
            item = load_stored_item(stored.data, understood=bool(stored.understood))
            if isinstance(item.body, Request):
                found = parse_request(item.body, identity.network, item.head.author)
                kind = get_policy_kind(found.item)
                id_ = found.item.id
                yield (
                    found.hash,
                    _describe_request(found.author, found.effect, kind, found.audience, id_),
                )


def _describe_request(author: str, effect: str, kind: str, audience: str, item_id: str) -> str:
    if effect == RUN_EFFECT:
        return f"the request of {author} to run something by {kind} ({item_id[:8]})"
    to = "everybody" if audience == ALL else audience
    return f"the request of {author} to {effect} an item of kind {kind} to {to} ({item_id[:8]})"


def _list_steward_names(trust: Trust) -> list[tuple[str, str]]:
    return [
        *trust.delegate_names,
        *((steward.key, steward.name) for steward in trust.root.stewards),
    ]


def _get_path(document: StewardDocument) -> str:
    return layout.document_path(document.type, document.number, document.digest)


def _open_under_any_root(data: bytes, trusts: Iterable[Trust]) -> StewardDocument:
    """The document as the newest root has it that can; RuleError by the newest one of all."""
    fault: RuleError | None = None
    for trust in trusts:
        try:
            return verify_document(data, trust)
        except RuleError as error:
            fault = fault or error
    assert fault is not None
    raise fault


def _find_missing_predecessors(documents: dict[str, StewardDocument]) -> list[str]:
    return [
        f"{_get_path(one)} follows {str(prev)[:8]}…, which is not in the shared folder"
        for one in documents.values()
        if (prev := getattr(one.body, "prev", None)) is not None and prev not in documents
    ]


def _read_home_documents(homes: OpenHomes) -> Iterator[bytes]:
    for home, _ in homes:
        for digest in sorted(home.documents.get_digests()):
            if (stored := home.documents.get(digest)) is not None:
                yield stored.data


def _find_deleted_documents(
    paths: Collection[str],
    share: Share,
    first_root: StewardDocument,
    now_ms: int,
    local_copies: Iterable[bytes],
) -> list[str]:
    """What is in force by what homes keep, and missing in the shared folder."""
    known = build_catalog(local_copies, share, first_root, now_ms)
    ruling = known.effective
    revoked = known.documents.iter_by_type(REVOCATION)
    holds = {*ruling.newest.values(), *ruling.roots, *ruling.halts, *(d.digest for d in revoked)}
    return [
        f"{path} is in force and missing in the shared folder; a tick of whoever knows it puts it"
        " back"
        for path in sorted(
            {_get_path(known.documents[digest]) for digest in holds}.difference(paths)
        )
    ]


def _format_row(
    document: StewardDocument,
    catalog: DocumentCatalog,
    names: dict[str, str],
    subjects: dict[str, str],
    all_documents: list[StewardDocument],
) -> dict[str, Any]:
    words = describe_new_version(document.body, all_documents, labels=subjects)
    subject = subjects.get(document.body.of) if isinstance(document.body, Decision) else None
    return {
        "at": format_timestamp(document.body.at),
        "document": document.type.split("/")[1],
        "scope": document.scope,
        "number": document.number or None,
        "signed_by": sorted(names.get(key, f"{key[:8]}…") for key in document.keys),
        "state": _get_document_state(document, catalog),
        "says": words[0] if subject is None else f"{words[0]}; {words[1]}",
        "details": words[1:],
        "because": getattr(document.body, "because", "") or None,
        "about": subject,
        "file": _get_path(document),
        "hash": document.digest,
    }


def _get_document_state(document: StewardDocument, catalog: DocumentCatalog) -> str:
    """In force, superseded, lifted, or void: signed by whom nobody believes any more.

    Unsure: it holds at whoever knew it while its signers had the right, and at nobody else; what is
    in the shared folder cannot tell whether somebody did.
    """
    body: StewardBody = document.body
    sure = document.digest in catalog.documents and document.digest not in catalog.unconfirmed_halts
    if isinstance(body, Order) and body.order != "resume":
        if not sure:
            return "unsure"
        return "in force" if document.digest in catalog.effective.halts else "lifted"
    if isinstance(body, Order | Decision):
        right = find_authorization_error(body, document.scope, document.keys, catalog.trust) is None
        return "in force" if right else "unsure" if _is_denial(body) else "void"
    if isinstance(body, Revocation):
        return "in force" if sure else "unsure"
    newest = catalog.get_effective(document.type, document.scope)
    if newest is None or document.number <= newest.number:
        return (
            "in force" if newest is not None and newest.digest == document.digest else "superseded"
        )
    return "void"


def _is_denial(body: StewardBody) -> bool:
    return isinstance(body, Decision) and body.decision == "deny"
