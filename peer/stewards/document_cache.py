"""All files that a steward's program has seen, however many and large, in bounded memory.

Rules: a file is held by its SHA-256. So many bytes stay in memory; what is beyond is read again
where it stands, and counts only if it is the same still. Of a document only what a ruling weighs is
kept; the whole is opened again when somebody asks for it. Not here: what any of it is worth.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from hashlib import sha256
from typing import NamedTuple

from soma_protocol import canonical
from soma_protocol.errors import RuleError, ShareError, ShareUnavailableError
from soma_protocol.governance.documents import ORDER
from soma_protocol.governance.effective import TRUST_DOCUMENT_TYPES, StoredDocument
from soma_protocol.governance.trust import BODY_TYPES, STOP_ACTIONS, Trust
from soma_protocol.governance.verify import StewardDocument, verify_document

# Opened documents take about six times their bytes.
MAX_CACHED_BYTES = 8 * 1024 * 1024
MAX_PARSED_BYTES = 4 * 1024 * 1024

Reloader = Callable[[], bytes]


class CachedFile(NamedTuple):
    """What a file claims, so that most need not be read again; nothing of it is verified.

    `rank`: of what says who may sign, by the order in which that is read; else the last one.
    """

    key: bytes
    rank: int
    version: int
    digest: str
    is_halt: bool
    size: int

    @property
    def changes_trust(self) -> bool:
        """Whether it would change who may sign."""
        return self.rank < len(TRUST_DOCUMENT_TYPES)


class DocumentCache:
    """The bytes of files, each once."""

    def __init__(self) -> None:
        self._contents: dict[bytes, bytes] = {}
        self._reloaders: dict[bytes, Reloader] = {}
        self._size = 0

    def add(self, data: bytes, reload: Reloader | None = None) -> CachedFile | None:
        """Take in a file; None where it is of no known type. `again` reads it another time."""
        file = _read_unverified_metadata(data)
        if file is None or file.key in self._contents or file.key in self._reloaders:
            return file
        if reload is not None and self._size + len(data) > MAX_CACHED_BYTES:
            self._reloaders[file.key] = reload
        else:
            self._contents[file.key] = data
            self._size += len(data)
        return file

    def read(self, key: bytes) -> bytes:
        """The bytes again; ShareUnavailableError where others stand there now."""
        data = self._contents.get(key)
        if data is None:
            try:
                data = self._reloaders[key]()
            except ShareError as error:
                raise ShareUnavailableError(f"{error}; it was there before, try again") from error
            if sha256(data).digest() != key:
                raise ShareUnavailableError("a document changed while it was read; try again")
        return data


def _read_unverified_metadata(data: bytes) -> CachedFile | None:
    try:
        value = canonical.decode(data)
        signed = value["signed"]
        digest = value["head"]["signed"]["hash"]
        type_ = signed["type"]
        version = signed.get("version")
    except (RuleError, KeyError, TypeError, AttributeError):
        return None
    if not isinstance(type_, str) or type_ not in BODY_TYPES:
        return None
    changes = type_ in TRUST_DOCUMENT_TYPES
    return CachedFile(
        sha256(data).digest(),
        TRUST_DOCUMENT_TYPES.index(type_) if changes else len(TRUST_DOCUMENT_TYPES),
        version if changes and isinstance(version, int) else 0,
        digest if isinstance(digest, str) else "",
        type_ == ORDER and signed.get("order") in STOP_ACTIONS,
        len(data),
    )


class DocumentEntry(NamedTuple):
    """What a ruling weighs of a document, which `file` is under `trust`."""

    summary: StoredDocument
    file: CachedFile
    trust: Trust


class VerifiedDocuments(Mapping[str, StewardDocument]):
    """Verified documents by their digest."""

    def __init__(self, cache: DocumentCache) -> None:
        self.cache = cache
        self._entries: dict[str, DocumentEntry] = {}
        self._parsed: dict[str, StewardDocument] = {}
        self._size = 0

    def put(self, document: StewardDocument, file: CachedFile, trust: Trust) -> None:
        """Know a document, which the file `file` is under `trust`; a former form of it goes."""
        digest = document.digest
        if (former := self._parsed.pop(digest, None)) is not None:
            self._size -= len(former.data)
        if self._size + len(document.data) <= MAX_PARSED_BYTES:
            self._parsed[digest] = document
            self._size += len(document.data)
        place = document.type, document.scope, document.number
        held = StoredDocument(*place, digest, document.keys, lambda: self[digest].body)
        self._entries[digest] = DocumentEntry(held, file, trust)

    def __getitem__(self, digest: str) -> StewardDocument:
        """ShareUnavailableError where it has to be read again, and is not there any more."""
        found = self._parsed.get(digest)
        if found is None:
            entry = self._entries[digest]
            found = verify_document(self.cache.read(entry.file.key), entry.trust)
        return found

    def __iter__(self) -> Iterator[str]:
        return iter(self._entries)

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, digest: object) -> bool:
        return digest in self._entries

    def get_entry(self, digest: str) -> DocumentEntry:
        """What is known of a document without opening it."""
        return self._entries[digest]

    def get_files_verified_under(self, trust: Trust) -> set[bytes]:
        """The files of documents that verified under just this trust."""
        same = {id(one.trust): one.trust for one in self._entries.values()}
        equal = {key for key, other in same.items() if other == trust}
        return {one.file.key for one in self._entries.values() if id(one.trust) in equal}

    def iter_by_type(self, *types: str) -> Iterator[StewardDocument]:
        """Those of some types, one after the other."""
        return (self[one.digest] for one in self.list_summaries() if one.type in types)

    def list_summaries(self) -> list[StoredDocument]:
        """What a ruling weighs, in the order in which the documents were put here."""
        return [one.summary for one in self._entries.values()]
