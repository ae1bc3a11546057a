"""Files that are named like steward documents and that I do not know: which are read, and when.

Rules: most are new documents, and all are read at each look. Whoever can write the shared folder
can put 100,000 there that are none. Then nothing stops; a person is told, and so many of them are
read at each look: first what signed heads name, then what was never read, and at every fourth tick
first what was found to be none, because a document may stand there now; each sort in turn from a
mark.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from peer.core.context import Context
from soma_registry import layout, steward_documents
from soma_registry.interface import Rank

if TYPE_CHECKING:
    from soma_protocol.governance.documents import DocumentHead

MAX_JUNK_FILES = 512
MAX_JUNK_BYTES = 64 * 1024 * 1024
_BACKLOG_KEY = "flooded"
_CURSOR_KEYS = {False: "strangers", True: "strangers_judged"}


class DocumentScan:
    """One look at the strangers, of whom there may be too many."""

    def __init__(self, peer: Context, heads: Iterable[DocumentHead]) -> None:
        hidden = ((row.type, row.number, row.digest) for row in peer.home.documents.list_withheld())
        named = (*((head.of, head.number, head.hash) for head in heads), *hidden)
        self._peer = peer
        self._announced = {layout.document_path(*one) for one in named}
        self._quarantined = peer.home.quarantine.list_files(steward_documents.FOLDERS)
        self._cursors = {
            bad: peer.home.state.get_text(mark) or "" for bad, mark in _CURSOR_KEYS.items()
        }
        self._quarantined_first = peer.home.state.get_int("tick") % 4 == 0
        self._files = self._bytes = 0
        self._last_read: dict[bool, str] = {}
        self._remaining = 0

    def get_listing_limit(self, known: set[str]) -> int:
        """How much of a listing of each folder is asked for."""
        return len(known) + len(self._announced) + steward_documents.MAX_LISTED_NAMES

    def make_sort_key(self, known: set[str]) -> Rank:
        """What comes first in a listing: what I know, what heads name, then the others in turn."""

        def place(path: str) -> tuple[int, bool, str]:
            return (0, False, path) if path in known else self._sort_key(path)

        return place

    def order_paths(self, paths: list[str]) -> list[str]:
        """Those to be read, in order; `paths` are the first of each folder by `rank`."""
        self._remaining = len(paths)
        few = len(paths) <= MAX_JUNK_FILES and self._peer.home.state.get_text(_BACKLOG_KEY) is None
        return sorted(paths, key=layout.document_read_order if few else self._sort_key)

    def record_read(self, path: str, junk_bytes: int | None) -> bool:
        """Count one (None: it was a document); whether that was enough for this look."""
        self._remaining -= 1
        if junk_bytes is not None and path not in self._announced:
            self._files = self._files + 1
            self._bytes = self._bytes + junk_bytes
            self._last_read[path in self._quarantined] = path
        return self._files >= MAX_JUNK_FILES or self._bytes >= MAX_JUNK_BYTES

    def finish(self) -> list[str]:
        """Keep the marks, and tell a person while it lasts; returns problems."""
        state = self._peer.home.state
        concerns = self._peer.home.notices
        if not self._remaining:
            if state.get_text(_BACKLOG_KEY) is not None:
                with self._peer.home.transaction(durable=False):
                    for name in (_BACKLOG_KEY, *_CURSOR_KEYS.values()):
                        state.delete(name)
                    concerns.resolve(_BACKLOG_KEY, self._peer.clock.wall_ms())
            return []
        text = (
            f"charter/ and orders/ hold more than {MAX_JUNK_FILES} files, or 64 MiB, that are named like"
            " documents and are none that I know; they are read in turn"
        )
        mend = (
            "see who can write there; the owner of these folders may empty them, since peers put"
            " back every document that they know"
        )
        with self._peer.home.transaction(durable=False):
            state.put_all(
                {_BACKLOG_KEY: 1}
                | {_CURSOR_KEYS[bad]: path for bad, path in self._last_read.items()}
            )
            concerns.open(_BACKLOG_KEY, "human", text, mend, self._peer.clock.wall_ms())
        return [text]

    def _sort_key(self, path: str) -> Any:
        if path in self._announced:
            return (1, False, path)
        bad = path in self._quarantined
        return (2 + (bad != self._quarantined_first), path <= self._cursors[bad], path)
