"""Rate-limit the reading of unknown files that are named like steward documents.

Normally these files are new documents, and each scan reads all of them. But anyone who can write to
the shared folder can add 100,000 junk files. In that case the peer keeps working, opens a problem
and reads a limited number per scan.

Files that signed heads announce come first, then files that were never read. On every fourth tick,
quarantined files come before unread ones, because a real document may have replaced them. Each
group is read in rotation from a stored cursor.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from soma_registry import layout, steward_documents
from soma_registry.interface import Rank

if TYPE_CHECKING:
    from soma_protocol.governance.documents import DocumentHead

MAX_JUNK_FILES = 512
MAX_JUNK_BYTES = 64 * 1024 * 1024
_CURSOR_KEYS = {False: state_keys.UNKNOWN_FILE_CURSOR, True: state_keys.QUARANTINED_FILE_CURSOR}


class DocumentScan:
    """One rate-limited pass over the unverified steward-document files in the shared folder."""

    def __init__(self, peer: LocalPeer, heads: Iterable[DocumentHead]) -> None:
        withheld = ((row.type, row.number, row.hash) for row in peer.home.documents.list_withheld())
        announced = (*((head.document_type, head.number, head.hash) for head in heads), *withheld)
        self._peer = peer
        self._announced = {layout.document_path(*fields) for fields in announced}
        self._quarantined = peer.home.quarantine.list_files(steward_documents.FOLDERS)
        self._cursors = {
            is_quarantined: peer.home.state.get(key) or ""
            for is_quarantined, key in _CURSOR_KEYS.items()
        }
        self._quarantined_first = peer.home.state.get(state_keys.TICK) % 4 == 0
        self._files = self._bytes = 0
        self._last_read: dict[bool, str] = {}
        self._remaining = 0

    def get_listing_limit(self, known_paths: set[str]) -> int:
        """Return how many file names to list per folder, given the stored documents' paths."""
        return len(known_paths) + len(self._announced) + steward_documents.MAX_LISTED_NAMES

    def make_sort_key(self, known_paths: set[str]) -> Rank:
        """Return a sort key for file names: stored, then named in heartbeats, then the rest."""

        def sort_key(path: str) -> tuple[int, bool, str]:
            return (0, False, path) if path in known_paths else self._sort_key(path)

        return sort_key

    def order_paths(self, paths: list[str]) -> list[str]:
        """Start a pass over these unknown paths and return them in the order to read them."""
        self._remaining = len(paths)
        is_small = len(paths) <= MAX_JUNK_FILES and not self._peer.home.state.has(
            state_keys.HAS_SCAN_BACKLOG
        )
        return sorted(paths, key=layout.document_read_order if is_small else self._sort_key)

    def record_read(self, path: str, junk_bytes: int | None) -> bool:
        """Count a file as read, and return whether this scan has reached its junk limit.

        Args:
            path: The file's path in the shared folder.
            junk_bytes: The file's size if it was junk, or None if it was a valid document.
        """
        self._remaining -= 1
        if junk_bytes is not None and path not in self._announced:
            self._files += 1
            self._bytes += junk_bytes
            self._last_read[path in self._quarantined] = path
        return self._files >= MAX_JUNK_FILES or self._bytes >= MAX_JUNK_BYTES

    def finish(self) -> list[str]:
        """Save where the scan stopped, and set or clear the warning about a flood of junk files.

        Returns:
            A description of the problem if files remain unread, or an empty list.
        """
        state = self._peer.home.state
        problems = self._peer.home.problems
        if not self._remaining:
            if state.has(state_keys.HAS_SCAN_BACKLOG):
                with self._peer.home.transaction(durable=False):
                    state.delete(state_keys.HAS_SCAN_BACKLOG)
                    for key in _CURSOR_KEYS.values():
                        state.delete(key)
                    problems.resolve("junk_files", self._peer.clock.wall_ms())
            return []
        text = (
            f"charter/ and orders/ contain more than {MAX_JUNK_FILES} files, or 64 MiB, that are "
            "named like steward documents but are not valid ones; each tick checks only some of "
            "them"
        )
        remedy = (
            "check who has write access to these folders; their owner can safely empty them, "
            "because peers restore every valid document"
        )
        with self._peer.home.transaction(durable=False):
            state.put(state_keys.HAS_SCAN_BACKLOG, 1)
            for is_quarantined, path in self._last_read.items():
                state.put(_CURSOR_KEYS[is_quarantined], path)
            problems.open("junk_files", "critical", text, remedy, self._peer.clock.wall_ms())
        return [text]

    def _sort_key(self, path: str) -> Any:
        """Sort announced files first, then each remaining group starting after its cursor."""
        if path in self._announced:
            return (1, False, path)
        is_quarantined = path in self._quarantined
        return (
            2 + (is_quarantined != self._quarantined_first),
            path <= self._cursors[is_quarantined],
            path,
        )
