"""Store verified steward documents.

The effective documents are taken from here, so deleting one from the shared folder does not revoke
it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from peer.home.storage.database import ChangeStamp, Database, Store
from soma_protocol import canonical
from soma_protocol.records import record

if TYPE_CHECKING:
    from soma_protocol.governance.documents import DocumentHead
    from soma_protocol.governance.verify import StewardDocument

_COLUMNS = "hash, type, scope, number, data, keys, texts, text_key, is_foreign"


@record
class StoredDocument:
    """A verified steward document, or the signed summary (head) of one that is missing.

    Attributes:
        hash: The document's hash.
        type: The document's type, such as a roster or charter.
        scope: The cluster or network to which it applies.
        number: Its version within that type and scope, or 0 if the type has no versions.
        data: The bytes of the signed file.
        keys: The signers' keys, separated by spaces.
        texts: Its encrypted texts as JSON, once they were decrypted.
        text_key: The key of those texts.
        is_foreign: 1 if that key came from another cluster.
    """

    hash: str
    type: str
    scope: str
    number: int
    data: bytes
    keys: str = ""
    texts: bytes | None = None
    text_key: bytes | None = None
    is_foreign: int = 0


@record
class StoredAdmission:
    """A verified admission: its ticket's public key, its bytes, and when it was first stored."""

    ticket: str
    data: bytes


class DocumentStore(Store):
    """Verified steward documents, and records of announced ones that are missing (withheld).

    Uses the tables `document`, `admission` and `withheld_document`. Writes require a transaction.
    """

    def __init__(self, db: Database) -> None:
        super().__init__(db)
        self._derived: dict[str, tuple[ChangeStamp, Any]] = {}
        self._is_encrypted: dict[str, bool] = {}

    def get_derived[T](self, name: str, compute: Callable[[], T]) -> T:
        """Return the result of `compute`, cached under `name` until the stored documents change."""
        stamp = self._db.get_change_stamp("document", "admission", "withheld_document")
        entry = self._derived.get(name)
        if entry is None or entry[0] != stamp:
            entry = self._derived[name] = (stamp, compute())
        value: T = entry[1]
        return value

    def is_encrypted(self, network: str) -> bool:
        """Return whether a network's first root asks for encryption, or is not stored yet."""
        if network not in self._is_encrypted:  # The id pins that root, so the answer is final.
            root = self.get(network)
            if root is None:
                return True
            signed = canonical.decode(root.data)["signed"]
            self._is_encrypted[network] = bool(signed.get("encrypted"))
        return self._is_encrypted[network]

    def invalidate_derived(self) -> None:
        """Clear the `get_derived` cache after a change to an input outside the stored documents."""
        self._derived.clear()

    def save(self, document: StewardDocument, now_ms: int) -> list[str]:
        """Store a verified document, or update the signatures of a stored one.

        Returns:
            The hashes of the documents that were recorded as missing (withheld) and are no longer
            awaited, because this one is the same document or at least as new.
        """
        self._db.write(
            "INSERT INTO document (hash, type, scope, number, data, stored_at, keys)"
            " VALUES (?, ?, ?, ?, ?, ?, ?)"
            " ON CONFLICT (hash) DO UPDATE SET data = excluded.data, keys = excluded.keys",
            document.hash,
            document.type,
            document.scope,
            document.number,
            document.data,
            now_ms,
            " ".join(sorted(document.keys)),
        )
        # The effective documents may change, so drop the values cached from them.
        self._db.write("DELETE FROM key_value WHERE name IN ('roster_cache', 'no_halt_until')")
        superseded = (
            " FROM withheld_document WHERE hash = ?1"
            " OR (type = ?2 AND scope = ?3 AND number > 0 AND number <= ?4)"
        )
        values = (document.hash, document.type, document.scope, document.number)
        digests = [row[0] for row in self._db.read(f"SELECT hash{superseded}", *values)]
        self._db.write(f"DELETE{superseded}", *values)
        return digests

    def set_texts(self, digest: str, texts: bytes, text_key: bytes, *, is_foreign: bool) -> None:
        """Store a document's decrypted texts.

        Args:
            digest: The document's digest.
            texts: The texts as JSON.
            text_key: Their key.
            is_foreign: Whether that key came from another cluster.
        """
        self._db.write(
            "UPDATE document SET texts = ?, text_key = ?, is_foreign = ? WHERE hash = ?",
            texts,
            text_key,
            int(is_foreign),
            digest,
        )

    def delete(self, digest: str) -> None:
        """Delete a document that a reset has voided."""
        self._db.write("DELETE FROM document WHERE hash = ?", digest)

    def save_admission(self, ticket_key: str, data: bytes, now_ms: int) -> None:
        """Store a verified admission under the public key of its ticket. Idempotent."""
        self._db.write("INSERT OR IGNORE INTO admission VALUES (?, ?, ?)", ticket_key, data, now_ms)

    def delete_admissions(self, ticket_key: str) -> None:
        """Delete the lease list that is stored under a pool's public key."""
        self._db.write("DELETE FROM admission WHERE ticket = ?", ticket_key)

    def list_admissions(self, ticket_keys: Iterable[str]) -> list[StoredAdmission]:
        """Return the admissions for the tickets with these public keys."""
        query = "SELECT ticket, data FROM admission WHERE ticket = ? ORDER BY data"
        return [StoredAdmission(*row) for key in ticket_keys for row in self._db.read(query, key)]

    def list_admitted_holders(self, key_id: str) -> set[str]:
        """Return the signing keys to which any stored admission has given a cluster key."""
        rows = self._db.read(
            "SELECT json_extract(CAST(data AS TEXT), '$.signed.request.signed.key') FROM admission"
            " WHERE json_extract(CAST(data AS TEXT), '$.signed.key_id') = ?",
            key_id,
        )
        return {row[0] for row in rows}

    def list_by_type(self, type_: str) -> list[StoredDocument]:
        """Return the documents of a type, by descending version and then ascending digest."""
        rows = self._db.read(
            f"SELECT {_COLUMNS} FROM document WHERE type = ? ORDER BY number DESC, hash",
            type_,
        )
        return [StoredDocument(*row) for row in rows]

    def list_metadata(self) -> list[StoredDocument]:
        """Return all stored documents with an empty `data` field, in order of digest."""
        rows = self._db.read("SELECT hash, type, scope, number, x'', keys FROM document")
        # Sorting in SQL would scan the table, with every roster, instead of its index.
        return [StoredDocument(*row) for row in sorted(rows, key=lambda row: row[0])]

    def list_signers_and_sizes(self, types: Iterable[str]) -> list[tuple[str, int]]:
        """Return the signing keys and the size in bytes of every document of these types."""
        listed = ", ".join(f"'{type_}'" for type_ in types)
        return self._db.read(f"SELECT keys, length(data) FROM document WHERE type IN ({listed})")

    def get(self, digest: str) -> StoredDocument | None:
        """Return the document with this digest, or None."""
        row = self._db.read_one(f"SELECT {_COLUMNS} FROM document WHERE hash = ?", digest)
        return None if row is None else StoredDocument(*row)

    def get_digests(self) -> set[str]:
        """Return the digests of all stored documents. Do not modify the result."""
        return self.get_derived(
            "digests", lambda: {row[0] for row in self._db.read("SELECT hash FROM document")}
        )

    def list_conflicts(self) -> list[tuple[str, str, int, str]]:
        """Return (type, scope, number, digest) for different documents with the same version."""
        rows = self._db.read_cached(
            "SELECT type, scope, number, hash FROM document AS this WHERE number > 0 AND EXISTS"
            " (SELECT 1 FROM document AS other WHERE other.type = this.type"
            " AND other.scope = this.scope AND other.number = this.number"
            " AND other.hash <> this.hash) ORDER BY 1, 2, 3, 4"
        )
        return [(row[0], row[1], row[2], row[3]) for row in rows]

    def record_withheld(self, head: DocumentHead, data: bytes, now_ms: int) -> None:
        """Record that a document is missing although its signed summary (head) was seen.

        Args:
            head: The verified head.
            data: The head's signed bytes.
            now_ms: The wall-clock time.
        """
        self._db.write(
            "INSERT OR IGNORE INTO withheld_document VALUES (?, ?, ?, ?, ?, ?)",
            head.hash,
            head.document_type,
            head.scope,
            head.number,
            data,
            now_ms,
        )

    def clear_withheld(self, digests: Iterable[str]) -> None:
        """Stop treating the documents with these hashes as announced but missing (withheld)."""
        for digest in digests:
            self._db.write("DELETE FROM withheld_document WHERE hash = ?", digest)

    def list_withheld(self) -> list[StoredDocument]:
        """Return the steward documents that were announced but cannot be found.

        Their `data` is the signed summary (head) that announced them.
        """
        rows = self._db.read_cached(
            "SELECT hash, type, scope, number, data FROM withheld_document ORDER BY hash"
        )
        return [StoredDocument(*row) for row in rows]
