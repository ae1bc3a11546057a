"""What a steward knows: every document of home and share that verifies, and what waits there.

Rules: all is read, however much it is, one file after the other (`cache`), so that nobody's crowd
keeps others from signing; what says who may sign comes first, until nothing new follows from it.
Of what waits for more signatures each delegated steward has a quota (`quotas`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import field
from functools import partial
from typing import NamedTuple

from peer.governance.quotas import Quota
from peer.stewards.document_cache import CachedFile, DocumentCache, Documents
from protocol.errors import RuleError, ShareError, ShareUnavailableError
from protocol.governance.authority import (
    StewardDocument,
    joined,
    open_document,
    open_next_root,
    open_part,
)
from protocol.governance.documents import (
    DECISION,
    DELEGATION,
    ORDER,
    ROOT,
    Delegation,
    Root,
    contains,
)
from protocol.governance.in_force import CHANGES_TRUST, Ruling, ruling_of
from protocol.governance.trust import Signed, Trust, ever, trust_of
from protocol.records import record
from registry import steward_documents
from registry.share import Share


class _Waiting(NamedTuple):
    """What is signed by some who may and is not known as it is, put together."""

    incomplete: list[StewardDocument]
    ready: list[StewardDocument]


@record
class Known:
    """What a steward knows: every document that verified, and what is in force of them.

    `files`: everything that can be read, documents and parts of them. `hearsay`: halts and pauses
    that only former rights bear out, and that this steward never saw while they did: maybe peers
    obey them, so that they can be lifted, but nobody may sign them again for that.
    """

    documents: Documents
    ruling: Ruling
    files: tuple[CachedFile, ...]
    cache: DocumentCache
    hearsay: frozenset[str] = frozenset()
    _joined: dict[Trust, _Waiting] = field(init=False, default_factory=dict, compare=False)

    @property
    def trust(self) -> Trust:
        """Who may sign what now."""
        return self.ruling.trust

    @property
    def parts(self) -> list[StewardDocument]:
        """Documents that too few have signed yet, each as far as it is signed."""
        return self.parts_under(self.trust)

    def parts_under(self, trust: Trust) -> list[StewardDocument]:
        """The same as `trust` would have it, which is not in force yet.

        Whoever can write the shared folder can name any key in a root: one that nobody of the root
        before it has signed is nobody's proposal.
        """
        return self._waiting(trust).incomplete

    @property
    def ready(self) -> list[StewardDocument]:
        """Documents whose parts are enough, and which nobody has put together yet."""
        return self._waiting(self.trust).ready

    def newest(self, type_: str, scope: str) -> StewardDocument | None:
        """What is in force of a type and scope, or None."""
        digest = self.ruling.newest.get((type_, scope))
        return None if digest is None else self.documents[digest]

    def binding(self, cluster: str) -> Iterator[StewardDocument]:
        """What was signed for all of a cluster."""
        held = self.documents.held()
        return (self.documents[one.digest] for one in held if contains(one.scope, cluster))

    def _waiting(self, trust: Trust) -> _Waiting:
        found = self._joined.get(trust)
        if found is None:
            found = self._joined[trust] = _waiting(self, trust)
        return found


def _waiting(known: Known, trust: Trust) -> _Waiting:
    found, quota = _Waiting([], []), Quota(trust)
    signed = {one.digest: one.keys for one in known.documents.held()}
    for part in _put_together(known, trust):
        lacks = not _whole(part, trust)
        if lacks:
            of_interest = part.type != ROOT or any(
                trust.has_right("root", "*", key) for key in part.keys
            )
        else:
            of_interest = part.keys != signed.get(part.digest)
        if of_interest and quota.takes(part.keys, len(part.data)):
            (found.incomplete if lacks else found.ready).append(part)
    found.incomplete.sort(key=order_of_signing)
    found.ready.sort(key=order_of_signing)
    return found


def _put_together(known: Known, trust: Trust) -> Iterator[StewardDocument]:
    """What is signed by some who may; also what was enough under a former root."""
    sure = known.documents.files_under(trust)
    by_digest: dict[str, dict[bytes, None]] = {}
    for file in known.files:
        if file.key not in sure and (part := _part(known, file.key, trust)) is not None:
            by_digest.setdefault(part.digest, {})[file.key] = None
    for file in known.files:
        if file.key in sure and file.digest in by_digest:
            by_digest[file.digest][file.key] = None
    for files in by_digest.values():
        parts = [part for key in files if (part := _part(known, key, trust)) is not None]
        if len(parts) == 1:
            yield parts[0]
        elif parts:
            yield open_part(joined(parts), trust)


def _part(known: Known, file: bytes, trust: Trust) -> StewardDocument | None:
    try:
        return open_part(known.cache.read(file), trust)
    except (RuleError, ShareUnavailableError):  # a part that is complete meanwhile goes
        return None


def gather_documents(
    kept: Iterable[bytes],
    share: Share | None,
    first: StewardDocument,
    now_ms: int,
    files: Iterable[bytes] = (),
) -> Known:
    """Every valid document of home, shared folder and `files`; `first`: root version 1.

    None: the shared folder is out of reach. What a steward's home keeps was verified when it came
    there, maybe under a root that is over.
    """
    cache, paths = (
        DocumentCache(),
        iter(()) if share is None else steward_documents.documents(share),
    )
    own = cache.add(first.data)
    assert own is not None
    mine = {file.key: file for data in kept if (file := cache.add(data)) is not None}
    others = {file.key: file for file in (*_read(share, paths, cache), *_given(files, cache))}
    found = Documents(cache)
    found.put(first, own, trust_of(first.digest, _root(first), first.digest))
    left = sorted(
        (file for file in {**mine, **others}.values() if file.trusts),
        key=lambda file: (file.rank, file.version, file.digest, file.key),
    )
    while True:  # once for each root, and for each delegation that hangs on another
        ruling = _ruled(found, first.digest, now_ms)
        fresh = _learn_first(found, left, ruling.trust)
        if not fresh:
            break
        left = [file for file in left if file.key not in fresh]
    new = sorted((file for file in others.values() if file.key not in mine), key=_by_claim)
    for file in new:
        _learn(found, file, ruling.trust)
    former = former_trusts(found, ruling)
    # All that hold come first: of what was signed again both forms may be kept.
    for file in [file for file in mine.values() if not _learn(found, file, ruling.trust)]:
        _recall(found, file, former)
    sure = found.keys() | set()
    for file in new:
        if file.stops:  # peers that saw it obey it, whatever became of who signed it
            _recall(found, file, former)
    ruling = _ruled(found, first.digest, now_ms)
    waiting = () if share is None else _read(share, steward_documents.parts(share), cache)
    every = (*others.values(), *mine.values(), *waiting)
    return Known(found, ruling, every, cache, frozenset(found.keys() - sure))


def _by_claim(file: CachedFile) -> tuple[str, bytes]:
    return file.digest, file.key


def _read(share: Share | None, paths: Iterable[str], cache: DocumentCache) -> Iterator[CachedFile]:
    """What can be read of these files and is of a known type, valid or not."""
    for path in paths:
        assert share is not None
        again: Callable[[], bytes] = partial(steward_documents.fetch_document, share, path)
        with suppress(ShareError):
            file = cache.add(again(), again)
            if file is not None:
                yield file


def _given(files: Iterable[bytes], cache: DocumentCache) -> Iterator[CachedFile]:
    return (file for data in files if (file := cache.add(data)) is not None)


def _ruled(found: Documents, network: str, now_ms: int) -> Ruling:
    ruling = ruling_of(network, found.held(), now_ms)
    assert ruling is not None
    return ruling


def _learn_first(found: Documents, left: Iterable[CachedFile], trust: Trust) -> set[bytes]:
    """The next root; else the delegations that hold; else revocations, those of the root's first.

    Those of one kind are weighed together: neither is worth less because another was read first.
    Returns the files that are known now.
    """
    of_root = {key for one in trust.grants if not one.depth for key in one.keys}
    opened: dict[bytes, CachedFile] = {}
    firm: set[bytes] = set()
    rank = None
    for file in left:
        if opened and file.rank != rank:
            break
        try:
            document = open_document(found.cache.read(file.key), trust)
        except RuleError:
            continue  # peers quarantine and report it; a steward only must not build on it
        rank, opened[file.key] = file.rank, file
        if of_root.issuperset(document.keys):
            firm.add(file.key)
        if document.type == ROOT:
            break
    chosen = firm or opened.keys()
    for key in chosen:
        document = open_document(found.cache.read(key), trust)
        if document.digest not in found:
            found.put(document, opened[key], trust)
    return set(chosen)


def _learn(found: Documents, file: CachedFile, trust: Trust) -> bool:
    """Whether a document verifies under `trust`; the form with more signatures is known."""
    try:
        document = open_document(found.cache.read(file.key), trust)
    except RuleError:
        return False
    known = found.entry(document.digest) if document.digest in found else None
    if known is None or len(document.keys) > len(known.held.keys) or file == known.file:
        found.put(document, file, trust)
    return True


def _recall(found: Documents, file: CachedFile, former: Iterable[Trust]) -> None:
    """Know a document by what stewards could sign once, unless one is known that holds now."""
    if file.digest in found:
        return
    for trust in former:
        with suppress(RuleError):
            document = open_document(found.cache.read(file.key), trust)
            found.put(document, file, trust)
            return


def _whole(part: StewardDocument, trust: Trust) -> bool:
    try:
        if part.type == ROOT:
            open_next_root(part.data, trust)
        else:
            open_document(part.data, trust)
    except RuleError:
        return False
    return True


def order_of_signing(document: StewardDocument) -> tuple[int, str, int, str]:
    """Roots first, then what says who may sign, then the rest."""
    rank = {type_: place for place, type_ in enumerate(CHANGES_TRUST)}
    last = len(rank) + (document.type in (ORDER, DECISION))
    place = rank.get(document.type, last)
    return (place, document.scope, document.number, document.digest)


def former_trusts(found: Documents, ruling: Ruling) -> list[Trust]:
    """What each root of the chain let its stewards do at any time, the last root first."""
    signed = [
        Signed(one.body, one.keys, one.digest)
        for one in found.of(DELEGATION)
        if isinstance(one.body, Delegation)
    ]
    network = ruling.roots[0]
    trusts = [trust_of(network, _root(found[digest]), digest) for digest in ruling.roots]
    return [ever(trust, signed) for trust in reversed(trusts)]


def _root(document: StewardDocument) -> Root:
    assert isinstance(document.body, Root)
    return document.body
