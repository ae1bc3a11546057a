"""List the names and IDs in a home for shell completion, without opening it for writing."""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing, suppress
from typing import Final

from peer.home.storage.database import connect_read_only
from peer.home.storage.mail.messages import MAIL_KINDS_SQL
from peer.home.storage.paths import DATABASE_FILE

MAX_IDS = 30
_NEWEST = f"AND substr(id, 1, length(:prefix)) = :prefix ORDER BY row_id DESC LIMIT {MAX_IDS}"
_QUERIES: Final = {
    "member": "SELECT name FROM neighbour WHERE state <> 'revoked'",
    "agent": "SELECT name FROM neighbour WHERE state <> 'revoked' AND agent <> ''",
    "routine": "SELECT name FROM routine",
    "message": f"SELECT id FROM item WHERE kind IN ({MAIL_KINDS_SQL}) {_NEWEST}",
    "insight": f"SELECT id FROM node WHERE kind = 'insight' {_NEWEST}",
}


def list_stored_names(folder: str, kind: str, prefix: str) -> list[str]:
    """Return the names or the newest IDs of one kind, or none if the database is unreadable.

    Args:
        folder: An identity's directory.
        kind: `member`, `agent`, `routine`, `message` or `insight`.
        prefix: The text with which they start.
    """
    path = os.path.join(folder, DATABASE_FILE)
    with suppress(sqlite3.Error), closing(connect_read_only(path)) as connection:
        rows = connection.execute(_QUERIES[kind], {"prefix": prefix})
        return [name for (name,) in rows if name.startswith(prefix)]
    return []
