"""Store the sessions that neighbours announce, recent file edits, and warnings about them.

Times are milliseconds on the local wall clock. `peer.extensions.sessions.hooks.fast_hook` cannot
afford to import this module, so it has its own queries on `agent_edit` and `remote_edit`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from peer.kernel.storage.database import Store


class RemoteSession(NamedTuple):
    """A session in a neighbour's latest heartbeat. Fields are column names.

    Attributes:
        peer: The neighbour's short name.
        announced_at: The estimated time at which the heartbeat was written.
        stuck_at: The estimated start of the state `waiting` or `limited`, or None.
    """

    peer: str
    name: str
    program: str
    repository: str
    branch: str
    state: str
    announced_at: int
    stuck_at: int | None


class FileEdit(NamedTuple):
    """A session's latest edit of one file. Fields are column names.

    Attributes:
        repository: The name of the file's repository.
        root_commit: That repository's first commit, or "" if unknown.
        path: The file's path within its working tree, with `/` as the separator.
        edited_at: The time of the edit.
    """

    repository: str
    root_commit: str
    path: str
    edited_at: int


_EDIT_COLUMNS = ", ".join(FileEdit._fields)


class PresenceStore(Store):
    """Remote sessions, local and remote edits, and warnings. Writes require a transaction."""

    def list_remote_peers(self) -> set[str]:
        """Return the names of the neighbours whose latest heartbeat lists a session."""
        return {row[0] for row in self._db.read_cached("SELECT DISTINCT peer FROM remote_session")}

    def list_remote_sessions(self) -> list[RemoteSession]:
        """Return the sessions in the neighbours' latest heartbeats, however old those are."""
        return [RemoteSession(*row) for row in self._db.read("SELECT * FROM remote_session")]

    def list_remote_edits(self, path: str) -> list[tuple[str, str, FileEdit]]:
        """Return the announced edits of a path in any repository, as (peer, session, edit)."""
        rows = self._db.read(
            f"SELECT peer, session, {_EDIT_COLUMNS} FROM remote_edit WHERE path = ?", path
        )
        return [(row[0], row[1], FileEdit(*row[2:])) for row in rows]

    def replace_remote(
        self, peer: str, sessions: Sequence[RemoteSession], edits: Sequence[tuple[str, FileEdit]]
    ) -> None:
        """Replace all that a neighbour has announced.

        Args:
            peer: The neighbour's short name.
            sessions: Its sessions. Of several with one name, the first is kept.
            edits: Their edits, each with the name of its session.
        """
        self._db.write("DELETE FROM remote_session WHERE peer = ?", peer)
        self._db.write("DELETE FROM remote_edit WHERE peer = ?", peer)
        self._db.write_many(
            "INSERT OR IGNORE INTO remote_session VALUES (?, ?, ?, ?, ?, ?, ?, ?)", sessions
        )
        self._db.write_many(
            "INSERT INTO remote_edit VALUES (?, ?, ?, ?, ?, ?)",
            [(peer, session, *edit) for session, edit in edits],
        )

    def add_edit(self, session_id: int, root: str, edit: FileEdit) -> None:
        """Record that a local session edits a file in the working tree `root`."""
        self._db.write(
            "INSERT OR REPLACE INTO agent_edit VALUES (?, ?, ?, ?, ?, ?)", session_id, root, *edit
        )

    def list_edits(self, session_id: int, since_ms: int, until_ms: int) -> list[FileEdit]:
        """Return the edits that a local session made within a period."""
        rows = self._db.read(
            f"SELECT {_EDIT_COLUMNS} FROM agent_edit"
            " WHERE session_id = ? AND edited_at BETWEEN ? AND ?",
            session_id,
            since_ms,
            until_ms,
        )
        return [FileEdit(*row) for row in rows]

    def add_warning(self, reader: str, editor: str, file: str, now_ms: int) -> bool:
        """Record a collision warning, and return False if it is recorded already.

        Args:
            reader: Identifies the warned agent.
            editor: The address of the session that edited the file.
            file: Identifies the file.
            now_ms: The current time.
        """
        sql = "INSERT OR IGNORE INTO agent_edit_warning VALUES (?, ?, ?, ?)"
        return bool(self._db.write(sql, reader, editor, file, now_ms))

    def prune(self, since_ms: int, until_ms: int) -> None:
        """Delete the local edits and the warnings whose time is outside a period."""
        for table, column in (("agent_edit", "edited_at"), ("agent_edit_warning", "warned_at")):
            self._db.write(
                f"DELETE FROM {table} WHERE {column} NOT BETWEEN ? AND ?", since_ms, until_ms
            )
