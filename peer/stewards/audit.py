"""Reconstruct the history of all steward documents from the shared folder (`peer audit`).

Only the pinned root is trusted. Local homes are used for two things: to detect effective documents
that were deleted from the shared folder, and to describe the subject of a decision, which the
decision names only by its hash.

A document is listed if it verifies under any root in the chain, even if its signers have since lost
their authority; its current state is shown next to it. Files that verify under no root and missing
predecessors are reported as problems. Votes among peers are not included.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import chain
from typing import Any

from peer.core.text import collapse_whitespace, format_timestamp
from peer.governance.verify_documents import verify_network_marker
from peer.stewards.catalog import (
    DocumentCatalog,
    build_catalog,
    list_former_trusts,
    signing_order_key,
)
from peer.stewards.describe import describe_new_version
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
    """The result of auditing a network's steward documents.

    Attributes:
        rows: One JSON row per document, oldest first by the signers' clocks.
        problems: Descriptions of invalid and missing files.
    """

    rows: list[dict[str, Any]]
    problems: list[str]


@contextmanager
def open_network_homes(folder: str, network: str) -> Iterator[OpenHomes]:
    """Open the database of each peer of a network under a `PEER_HOME`, skipping corrupt ones."""
    with ExitStack() as stack:
        homes: list[tuple[Home, Identity]] = []
        for directory, identity in list_identities(folder, "peers", None, []):
            if identity.network == network:
                with suppress(HomeError):
                    home = open_home_in(directory)
                    stack.callback(home.close)
                    homes.append((home, identity))
        yield homes


def read_steward_archives(folder: str, network: str) -> Iterator[bytes]:
    """Yield a network's encoded documents from each steward's archive under a `PEER_HOME`."""
    for directory, identity in list_identities(folder, "stewards", None, []):
        if identity.network == network:
            yield from FolderArchive(directory).read_all()


def read_history(
    share: Share, network: str, now_ms: int, homes: OpenHomes = (), archived: Iterable[bytes] = ()
) -> AuditHistory:
    """Verify every steward document in the shared folder and return the audit history.

    Args:
        share: The shared folder.
        network: The pinned network id.
        now_ms: The wall-clock time.
        homes: Local homes, used to describe decisions and to detect deleted documents.
        archived: Documents from local stewards' archives, also used to detect deletions.

    Raises:
        ShareError: The shared folder cannot be read or belongs to another network.
    """
    _, first_root = verify_network_marker(steward_documents.fetch_marker(share), network)
    catalog = build_catalog((), share, first_root, now_ms)
    trusts = list_former_trusts(catalog.documents, catalog.effective)
    by_digest = {first_root.digest: first_root}
    problems = []
    paths = list(steward_documents.iter_document_paths(share))
    for path in paths:
        try:
            document = _verify_under_any_root(steward_documents.fetch_document(share, path), trusts)
        except (RuleError, ShareError) as error:
            problems.append(f"{path}: {error}")
            continue
        if _get_path(document) == path:
            by_digest[document.digest] = document
        else:
            problems.append(
                f"{path}: the file is a copy of {_get_path(document)} under another name"
            )
    problems += [
        *_find_missing_predecessors(by_digest),
        *_find_deleted_documents(
            paths, share, first_root, now_ms, [*archived, *_read_home_documents(homes)]
        ),
    ]
    documents = sorted(
        by_digest.values(), key=lambda entry: (entry.body.at, signing_order_key(entry))
    )
    names = {key: name for trust in trusts for key, name in _list_steward_names(trust)}
    subjects = dict(chain.from_iterable(describe_decision_subjects(*entry) for entry in homes))
    return AuditHistory(
        [_format_row(entry, catalog, names, subjects, documents) for entry in documents], problems
    )


def describe_decision_subjects(home: Home, identity: Identity) -> Iterator[tuple[str, str]]:
    """Yield the hash and a description of each approval request and proposal in a home."""
    for approval in home.approvals.list_all():
        yield (
            approval.hash,
            _describe_request(
                identity.address, approval.effect, approval.kind, approval.audience, approval.item
            ),
        )
    for proposal in home.votes.list_proposals():
        change = f"{proposal.key} to {collapse_whitespace(proposal.value)} ({proposal.id[:8]})"
        yield proposal.hash, f"the proposal by {proposal.author} to set {change}"
    for topic in home.escalations.list_topics(Request.kind):
        with suppress(NotFoundError, RuleError):  # The request has expired or is invalid.
            stored = home.messages.get(topic.item)
            item = load_stored_item(stored.data, understood=bool(stored.understood))
            if isinstance(item.body, Request):
                request = parse_request(item.body, identity.network, item.head.author)
                kind = get_policy_kind(request.item)
                item_id = request.item.id
                yield (
                    request.hash,
                    _describe_request(
                        request.author, request.effect, kind, request.audience, item_id
                    ),
                )


def _describe_request(author: str, effect: str, kind: str, audience: str, item_id: str) -> str:
    """Describe an approval request in one phrase."""
    if effect == RUN_EFFECT:
        return f"the request by {author} to run a task with method {kind} ({item_id[:8]})"
    recipient = "all peers" if audience == ALL else audience
    return (
        f"the request by {author} to {effect} an item of kind {kind} to {recipient} ({item_id[:8]})"
    )


def _list_steward_names(trust: Trust) -> list[tuple[str, str]]:
    """Return the key and name of each delegated steward and each steward of the root."""
    return [
        *trust.delegate_names,
        *((steward.key, steward.name) for steward in trust.root.stewards),
    ]


def _get_path(document: StewardDocument) -> str:
    """Return a document's path in the shared folder."""
    return layout.document_path(document.type, document.number, document.digest)


def _verify_under_any_root(data: bytes, trusts: Iterable[Trust]) -> StewardDocument:
    """Verify a document under the first root that accepts it, or raise the first root's error."""
    first_error: RuleError | None = None
    for trust in trusts:
        try:
            return verify_document(data, trust)
        except RuleError as error:
            first_error = first_error or error
    assert first_error is not None
    raise first_error


def _find_missing_predecessors(documents: dict[str, StewardDocument]) -> list[str]:
    """Describe each document whose previous version is missing."""
    return [
        (
            f"the version before {_get_path(document)} ({str(prev)[:8]}…)"
            " is missing from the shared folder"
        )
        for document in documents.values()
        if (prev := getattr(document.body, "prev", None)) is not None and prev not in documents
    ]


def _read_home_documents(homes: OpenHomes) -> Iterator[bytes]:
    """Yield the bytes of every steward document stored in these homes."""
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
    """Describe each effective document that has a local copy but no file in the shared folder."""
    catalog = build_catalog(local_copies, share, first_root, now_ms)
    effective = catalog.effective
    revocations = catalog.documents.iter_by_type(REVOCATION)
    digests = {
        *effective.newest.values(),
        *effective.roots,
        *effective.halts,
        *(document.digest for document in revocations),
    }
    return [
        (
            f"{path} is in effect but missing from the shared folder;"
            " any peer that has it restores it on its next tick"
        )
        for path in sorted(
            {_get_path(catalog.documents[digest]) for digest in digests}.difference(paths)
        )
    ]


def _format_row(
    document: StewardDocument,
    catalog: DocumentCatalog,
    names: dict[str, str],
    subjects: dict[str, str],
    all_documents: list[StewardDocument],
) -> dict[str, Any]:
    """Return the JSON row that describes one document."""
    lines = describe_new_version(document.body, all_documents, labels=subjects)
    subject = subjects.get(document.body.of) if isinstance(document.body, Decision) else None
    return {
        "at": format_timestamp(document.body.at),
        "document": document.type.split("/")[1],
        "scope": document.scope,
        "number": document.number or None,
        "signed_by": sorted(names.get(key, f"{key[:8]}…") for key in document.keys),
        "state": _get_document_state(document, catalog),
        "summary": lines[0] if subject is None else f"{lines[0]}; {lines[1]}",
        "details": lines[1:],
        "because": getattr(document.body, "because", "") or None,
        "about": subject,
        "file": _get_path(document),
        "hash": document.digest,
    }


def _get_document_state(document: StewardDocument, catalog: DocumentCatalog) -> str:
    """Return a document's state: `in force`, `superseded`, `lifted`, `void` or `unsure`.

    `void` means that its signers are no longer trusted. `unsure` means that it binds only the peers
    that saw it while its signers were authorized; the shared folder cannot show whether any did.
    """
    body: StewardBody = document.body
    is_confirmed = (
        document.digest in catalog.documents and document.digest not in catalog.unconfirmed_halts
    )
    if isinstance(body, Order) and body.order != "resume":
        if not is_confirmed:
            return "unsure"
        return "in force" if document.digest in catalog.effective.halts else "lifted"
    if isinstance(body, Order | Decision):
        if find_authorization_error(body, document.scope, document.keys, catalog.trust) is None:
            return "in force"
        return "unsure" if _is_denial(body) else "void"
    if isinstance(body, Revocation):
        return "in force" if is_confirmed else "unsure"
    newest = catalog.get_effective(document.type, document.scope)
    if newest is None or document.number <= newest.number:
        return (
            "in force" if newest is not None and newest.digest == document.digest else "superseded"
        )
    return "void"


def _is_denial(body: StewardBody) -> bool:
    """Return whether a document denies a request or vetoes a proposal."""
    return isinstance(body, Decision) and body.decision == "deny"
