"""Hold any number of steward documents in bounded memory.

Files are identified by their SHA-256. Up to a limit, their bytes stay in memory. The rest are read
again on demand and are accepted only if they are unchanged. Beyond a second limit, only a summary
of each verified document is kept, and the document is parsed again when it is needed. `catalog`
decides which documents are valid.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from hashlib import sha256
from typing import NamedTuple

from soma_protocol import canonical
from soma_protocol.errors import RuleError, ShareError, ShareUnavailableError
from soma_protocol.governance.documents import ORDER, ROSTER
from soma_protocol.governance.effective import TRUST_DOCUMENT_TYPES, DocumentSummary
from soma_protocol.governance.trust import BODY_TYPES, STOP_ACTIONS, Trust
from soma_protocol.governance.verify import StewardDocument, verify_document

# A parsed document takes about six times its encoded size.
MAX_CACHED_BYTES = 8 * 1024 * 1024
MAX_PARSED_BYTES = 4 * 1024 * 1024
_MAX_ROSTER_BYTES = 2 * 1024 * 1024

Reloader = Callable[[], bytes]


class CachedFile(NamedTuple):
    """Unverified metadata of a steward document file, which avoids reading most files again.

    Attributes:
        key: The SHA-256 of the file.
        rank: The position of its type in `TRUST_DOCUMENT_TYPES`; other types rank last.
        version: The claimed version, or 0.
        hash: The claimed document hash.
        is_halt: Whether it claims to be a halt or a pause.
        size: The file size in bytes.
        type: The claimed document type.
    """

    key: bytes
    rank: int
    version: int
    hash: str
    is_halt: bool
    size: int
    type: str

    @property
    def changes_trust(self) -> bool:
        """Whether the file claims to change who may sign: a root, delegation or revocation."""
        return self.rank < len(TRUST_DOCUMENT_TYPES)


class DocumentCache:
    """A size-limited, deduplicating cache of the bytes of steward document files.

    Attributes:
        decrypt: Adds the encrypted texts to a document, if possible; see
            `peer.membership.stewards.texts`.
    """

    def __init__(self, previous: DocumentCache | None = None) -> None:
        """Create a cache without files, which reuses the work that `previous` did on equal ones."""
        self.decrypt: Callable[[StewardDocument], StewardDocument] = lambda document: document
        self._metadata: dict[bytes, CachedFile] = {}
        self._previous_metadata: dict[bytes, CachedFile] = previous._metadata if previous else {}
        self._rosters: dict[tuple[bytes, Trust], StewardDocument] = (
            previous._rosters if previous else {}
        )
        self._contents: dict[bytes, bytes] = {}
        self._reloaders: dict[bytes, Reloader] = {}
        self._size = 0

    def add(self, data: bytes, reload: Reloader | None = None) -> CachedFile | None:
        """Add a file and return its metadata, or None if it is not of a known document type.

        Args:
            data: The content of the file.
            reload: A function that reads the file again. Without one, the bytes always stay in
                memory.
        """
        key = sha256(data).digest()
        if key in self._metadata:
            return self._metadata[key]
        file = self._previous_metadata.get(key) or _read_unverified_metadata(data, key)
        if file is None:
            return None
        self._metadata[key] = file
        if reload is not None and self._size + len(data) > MAX_CACHED_BYTES:
            self._reloaders[file.key] = reload
        else:
            self._contents[file.key] = data
            self._size += len(data)
        return file

    def verify(self, key: bytes, trust: Trust) -> StewardDocument:
        """Verify the file with this SHA-256, remembering the result for the last few rosters.

        Raises:
            RuleError: The file is not a valid document under `trust`.
            ShareUnavailableError: The file has changed or disappeared since it was added.
        """
        document = self._rosters.get((key, trust)) or verify_document(self.read(key), trust)
        if document.type == ROSTER:
            self._rosters[key, trust] = document
            while sum(len(roster.data) for roster in self._rosters.values()) > _MAX_ROSTER_BYTES:
                del self._rosters[next(iter(self._rosters))]
        return document

    def read(self, key: bytes) -> bytes:
        """Return the bytes of the file with this SHA-256, reading it again if necessary.

        Raises:
            ShareUnavailableError: The file has changed or disappeared since it was added.
        """
        data = self._contents.get(key)
        if data is None:
            try:
                data = self._reloaders[key]()
            except ShareError as error:
                raise ShareUnavailableError(
                    f"{error}; the file was readable a moment ago, so try again"
                ) from error
            if sha256(data).digest() != key:
                raise ShareUnavailableError(
                    "a steward document changed while it was being read; try again"
                )
        return data


def _read_unverified_metadata(data: bytes, key: bytes) -> CachedFile | None:
    """Extract a file's claimed metadata, or return None if it is not a steward document."""
    try:
        value = canonical.decode(data)
        signed = value["signed"]
        digest = value["head"]["signed"]["hash"]
        type_ = signed["type"]
        version = signed.get("version")
    except RuleError, KeyError, TypeError, AttributeError:
        return None
    if not isinstance(type_, str) or type_ not in BODY_TYPES:
        return None
    changes_trust = type_ in TRUST_DOCUMENT_TYPES
    return CachedFile(
        key,
        TRUST_DOCUMENT_TYPES.index(type_) if changes_trust else len(TRUST_DOCUMENT_TYPES),
        version if isinstance(version, int) else 0,
        digest if isinstance(digest, str) else "",
        type_ == ORDER and signed.get("order") in STOP_ACTIONS,
        len(data),
        type_,
    )


class DocumentEntry(NamedTuple):
    """A verified document's summary, its file, and the signing permissions used to verify it."""

    summary: DocumentSummary
    file: CachedFile
    trust: Trust


class VerifiedDocuments(Mapping[str, StewardDocument]):
    """A mapping from digest to verified steward document that parses large sets on demand."""

    def __init__(self, cache: DocumentCache) -> None:
        self.cache = cache
        self._entries: dict[str, DocumentEntry] = {}
        self._parsed: dict[str, StewardDocument] = {}
        self._size = 0

    def put(self, document: StewardDocument, file: CachedFile, trust: Trust) -> None:
        """Add a verified document, replacing any other copy with the same digest.

        Args:
            document: The document.
            file: The cached file that it came from.
            trust: The signing permissions under which it verified.
        """
        digest = document.hash
        if (replaced := self._parsed.pop(digest, None)) is not None:
            self._size -= len(replaced.data)
        if self._size + len(document.data) <= MAX_PARSED_BYTES:
            self._parsed[digest] = document
            self._size += len(document.data)
        slot = document.type, document.scope, document.number
        summary = DocumentSummary(*slot, digest, document.keys, lambda: self[digest].body)
        self._entries[digest] = DocumentEntry(summary, file, trust)

    def __getitem__(self, digest: str) -> StewardDocument:
        """Return a document, raising ShareUnavailableError if its file is needed but gone."""
        document = self._parsed.get(digest)
        if document is None:
            entry = self._entries[digest]
            document = self.cache.verify(entry.file.key, entry.trust)
        decrypted = self.cache.decrypt(document)
        if digest in self._parsed:
            self._parsed[digest] = decrypted
        return decrypted

    def __iter__(self) -> Iterator[str]:
        return iter(self._entries)

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, digest: object) -> bool:
        return digest in self._entries

    def get_entry(self, digest: str) -> DocumentEntry:
        """Return a document's summary and source file without parsing the document."""
        return self._entries[digest]

    def select_type(self, type_: str) -> VerifiedDocuments:
        """Return a separate mapping with the documents of one type."""
        selected = VerifiedDocuments(self.cache)
        selected._entries = {
            digest: entry for digest, entry in self._entries.items() if entry.summary.type == type_
        }
        return selected

    def iter_by_type(self, *types: str) -> Iterator[StewardDocument]:
        """Iterate over the documents of the given types, parsing one at a time."""
        return (self[summary.hash] for summary in self.list_summaries() if summary.type in types)

    def list_summaries(self) -> list[DocumentSummary]:
        """Return the summaries of all documents, in the order in which they were added."""
        return [entry.summary for entry in self._entries.values()]
