"""Add the table of listings. The next tick fills it from the stored tasks."""

from __future__ import annotations

from peer.service.migration.steps.stored_peer import StoredPeer


def add_listings(peer: StoredPeer) -> None:
    """Create the empty table."""
    peer.db.execute(
        "CREATE TABLE listing (row_id INTEGER PRIMARY KEY, id, author, is_local, finished_at, body)"
    )
