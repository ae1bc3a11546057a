"""Reconstruct the history of all steward documents from the shared folder (`peer steward audit`).

Only the pinned root is trusted. Local homes are used for two things: to detect effective documents
that were deleted from the shared folder, and to describe the subject of a decision, which the
decision names only by its hash.

A document is listed if it verifies under any root in the chain, even if its signers have since lost
their authority; its current state is shown next to it. Files that verify under no root and missing
predecessors are reported as problems. Packed rosters are verified like the others, in bounded
memory. Votes among peers are not included, and nothing is written to the shared folder.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import lru_cache, partial
from itertools import chain, groupby
from typing import Any

from peer.core.text import collapse_whitespace, format_timestamp
from peer.governance.verify_documents import verify_network_marker
from peer.stewards.catalog import (
    DocumentCatalog,
    build_catalog,
    signing_order_key,
)
from peer.stewards.describe import (
    collect_labels,
    describe_admissions,
    describe_document,
    describe_new_version,
)
from peer.stewards.document_cache import DocumentCache, VerifiedDocuments
from peer.stewards.history import decode_pack_at
from peer.stewards.store import FolderArchive
from peer.stewards.texts import TextKeys
from peer.storage import Home, open_home_in
from peer.storage.paths import Identity, list_identities
from soma_protocol.errors import HomeError, NotFoundError, RuleError, ShareError
from soma_protocol.governance.documents import (
    REVOCATION,
    ROOT,
    ROSTER,
    Decision,
    Order,
    Revocation,
    Roster,
)
from soma_protocol.governance.effective import RUN_EFFECT, is_authorized
from soma_protocol.governance.history_pack import HistoryPack
from soma_protocol.governance.request import get_policy_kind, parse_request
from soma_protocol.governance.trust import StewardBody, Trust
from soma_protocol.governance.verify import StewardDocument, verify_document
from soma_protocol.messages import Request, load_stored_item
from soma_protocol.page import ALL
from soma_protocol.records import record
from soma_registry import layout, steward_documents
from soma_registry.interface import Share
from soma_registry.read_only import ReadOnlyShare

OpenHomes = Sequence[tuple[Home, Identity]]
_MAX_OPEN_PACKS = 4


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
    share: Share,
    network: str,
    now_ms: int,
    homes: OpenHomes = (),
    archived: Iterable[bytes] = (),
    *,
    home_root: str = "",
) -> AuditHistory:
    """Verify every steward document in the shared folder and return the audit history.

    Args:
        share: The shared folder.
        network: The pinned network id.
        now_ms: The wall-clock time.
        homes: Local homes, used to describe decisions and to detect deleted documents.
        archived: Documents from local stewards' archives, also used to detect deletions.
        home_root: The `PEER_HOME` directory whose peers' keys decrypt goals and reasons.

    Raises:
        ShareError: The shared folder cannot be read or belongs to another network.
    """
    share = ReadOnlyShare(share)
    cluster, first_root = verify_network_marker(steward_documents.fetch_marker(share), network)
    archived = list(archived)
    # The roots that this home trusts go before their rivals (ROOT-12).
    roots = [data for data in archived if f'"document_type":"{ROOT}"'.encode() in data]
    roots += [root.data for home, _ in homes for root in home.documents.list_by_type(ROOT)]
    catalog = build_catalog(roots, share, first_root, now_ms)
    trusts = catalog.list_former_trusts()
    reader = _HistoryReader(share, trusts)
    reader.documents.cache.decrypt = TextKeys(catalog, home_root, share, ()).decrypt
    reader.add_file(lambda: first_root.data)
    paths = list(steward_documents.iter_document_paths(share))
    problems = [
        *reader.read_documents(paths),
        *reader.read_packs(),
        *reader.find_gaps(cluster),
        *reader.find_rollbacks(catalog),
        *_find_deleted_documents(
            paths, share, first_root, now_ms, chain(archived, _read_home_documents(homes))
        ),
    ]
    names = {key: name for trust in trusts for key, name in _list_steward_names(trust)}
    subjects = dict(chain.from_iterable(describe_decision_subjects(*entry) for entry in homes))
    rows = {
        (document.body.at, signing_order_key(document)): _format_row(
            document, catalog, names, subjects, lines
        )
        for document, lines in _describe_documents(reader.documents, subjects)
    }
    return AuditHistory([rows[key] for key in sorted(rows)], problems)


class _HistoryReader:
    """A collector of the documents in a shared folder that verify under any root."""

    def __init__(self, share: Share, trusts: Sequence[Trust]) -> None:
        self.documents = VerifiedDocuments(DocumentCache())
        self._share = share
        self._trusts = trusts
        self._predecessors: dict[str, str] = {}
        self._load_pack = lru_cache(maxsize=_MAX_OPEN_PACKS)(self._fetch_pack)

    def add_file(
        self, load: Callable[[], bytes], path: str | None = None, *, is_packed: bool = False
    ) -> None:
        """Verify a file and add it to `documents`.

        Args:
            load: Returns the file's content, now and whenever it is needed again.
            path: The file's path, if it has one.
            is_packed: Whether the file comes from a pack.

        Raises:
            RuleError: The file is invalid or misplaced.
        """
        data = load()
        document, trust = _verify_under_any_root(data, self._trusts)
        if is_packed and document.type != ROSTER:
            raise RuleError("HIST-1", "the pack contains a document that is not a roster")
        if path not in (None, _get_path(document)):
            raise RuleError(
                "AUTH-13", f"the file is a copy of {_get_path(document)} under another name"
            )
        if is_packed and document.hash in self.documents:
            return
        file = self.documents.cache.add(data, load)
        assert file is not None
        self.documents.put(document, file, trust)
        if (prev := getattr(document.body, "prev", None)) is not None:
            self._predecessors[document.hash] = prev

    def read_documents(self, paths: Iterable[str]) -> Iterator[str]:
        """Add the files at these paths, and yield a problem for each invalid one."""
        for path in paths:
            try:
                self.add_file(partial(steward_documents.fetch_document, self._share, path), path)
            except (RuleError, ShareError) as error:
                yield f"{path}: {error}"

    def read_packs(self) -> Iterator[str]:
        """Add the rosters of every pack, and yield a problem for each invalid pack or roster."""
        for path in steward_documents.iter_pack_paths(self._share):
            try:
                count = len(self._load_pack(path).files)
            except (RuleError, ShareError) as error:
                yield f"{path}: {error}"
                continue
            for index in range(count):
                try:
                    self.add_file(partial(self._extract_file, path, index), is_packed=True)
                except RuleError as error:
                    yield f"{path}, file {index + 1}: {error}"

    def _fetch_pack(self, path: str) -> HistoryPack:
        return decode_pack_at(steward_documents.fetch_pack(self._share, path), path)

    def _extract_file(self, path: str, index: int) -> bytes:
        return self._load_pack(path).extract_file(index)

    def find_gaps(self, cluster: str) -> Iterator[str]:
        """Yield a problem for each document whose previous version is missing."""
        for digest, prev in self._predecessors.items():
            summary = self.documents.get_entry(digest).summary
            # The history of another cluster's roster is in that cluster's folder.
            if prev not in self.documents and (summary.type != ROSTER or summary.scope == cluster):
                path = layout.document_path(summary.type, summary.number, digest)
                yield f"the version before {path} ({prev[:8]}…) is missing from the shared folder"

    def find_rollbacks(self, catalog: DocumentCatalog) -> Iterator[str]:
        """Yield a problem for each cluster whose newest valid roster is only in a pack."""
        scopes = set[str]()
        for summary in self.documents.list_summaries():
            if summary.type != ROSTER or summary.scope in scopes or catalog.trust.expired:
                continue
            newest = catalog.get_effective(ROSTER, summary.scope)
            is_newer = newest is None or summary.number > newest.number
            if is_newer and is_authorized(summary, catalog.trust):
                scopes.add(summary.scope)
                yield (
                    f"the latest rosters of {summary.scope} are missing from the shared folder; "
                    "any peer that has the current one restores it on its next tick"
                )


def _describe_documents(
    documents: VerifiedDocuments, subjects: dict[str, str]
) -> Iterator[tuple[StewardDocument, list[str]]]:
    """Yield each document with its description, parsing each roster only once."""
    summaries = sorted(
        documents.list_summaries(), key=lambda entry: (entry.scope, entry.number, entry.hash)
    )
    others = [documents[entry.hash] for entry in summaries if entry.type != ROSTER]
    revoked = {entry.body.key for entry in others if isinstance(entry.body, Revocation)}
    owners: dict[str, str] = {}
    previous: Roster | None = None
    rosters = (entry for entry in summaries if entry.type == ROSTER)
    for (scope, _), group in groupby(rosters, lambda entry: (entry.scope, entry.number)):
        base = previous if previous is not None and previous.cluster == scope else None
        # The lowest digest comes last, because it is the base of the next version (AUTH-10).
        for summary in reversed(list(group)):
            document = documents[summary.hash]
            assert isinstance(document.body, Roster)
            previous = document.body
            if revoked:
                owners |= collect_labels(revoked, [document])
            yield document, describe_document(document.body, base)
    owners |= collect_labels(revoked, others)
    for document in others:
        if isinstance(document.body, Revocation):
            yield document, describe_document(document.body, labels=owners)
        else:
            yield document, describe_new_version(document.body, others, labels=subjects)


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
    return layout.document_path(document.type, document.number, document.hash)


def _verify_under_any_root(data: bytes, trusts: Iterable[Trust]) -> tuple[StewardDocument, Trust]:
    """Verify a document under the first root that accepts it, or raise the first root's error."""
    first_error: RuleError | None = None
    for trust in trusts:
        try:
            return verify_document(data, trust), trust
        except RuleError as error:
            first_error = first_error or error
    assert first_error is not None
    raise first_error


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
        *(document.hash for document in revocations),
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
    lines: list[str],
) -> dict[str, Any]:
    """Return the JSON row that describes one document."""
    subject = subjects.get(document.body.subject) if isinstance(document.body, Decision) else None
    if (
        isinstance(roster := document.body, Roster)
        and document.hash in catalog.effective.newest.values()
    ):
        lines = [*lines, *describe_admissions(roster, catalog.apply_admissions(roster))]
    return {
        "at": format_timestamp(document.body.at),
        "document": document.type.split("/")[1],
        "scope": document.scope,
        "number": document.number or None,
        "signed_by": sorted(names.get(key, f"{key[:8]}…") for key in document.keys),
        "state": _get_document_state(document, catalog),
        "summary": lines[0] if subject is None else f"{lines[0]}; {lines[1]}",
        "details": lines[1:],
        "reason": getattr(document.body, "reason", "") or None,
        "subject": subject,
        "file": _get_path(document),
        "hash": document.hash,
    }


def _get_document_state(document: StewardDocument, catalog: DocumentCatalog) -> str:
    """Return a document's state: `in effect`, `superseded`, `lifted`, `void` or `unconfirmed`.

    `void` means that its signers are no longer trusted. `unconfirmed` means that it binds only the
    peers that saw it while its signers were authorized; the shared folder cannot show whether any
    did.
    """
    body: StewardBody = document.body
    if catalog.trust.is_void(document.hash, body, document.keys):
        return "void"
    is_confirmed = (
        document.hash in catalog.documents and document.hash not in catalog.unconfirmed_halts
    )
    if isinstance(body, Order) and body.order != "resume":
        if not is_confirmed:
            return "unconfirmed"
        return "in effect" if document.hash in catalog.effective.halts else "lifted"
    if isinstance(body, Order | Decision):
        if catalog.trust.authorizes(document.hash, body, document.keys):
            return "in effect"
        return "unconfirmed" if _is_denial(body) else "void"
    if isinstance(body, Revocation):
        return "in effect" if is_confirmed else "unconfirmed"
    newest = catalog.get_effective(document.type, document.scope)
    if newest is None or document.number <= newest.number:
        return "in effect" if newest is not None and newest.hash == document.hash else "superseded"
    return "void"


def _is_denial(body: StewardBody) -> bool:
    """Return whether a document denies a request or vetoes a proposal."""
    return isinstance(body, Decision) and body.decision == "deny"
