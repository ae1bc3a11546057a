"""Cheap queries about votes, for ticks that must not load their store."""

from __future__ import annotations

from peer.kernel.storage.database import Database


def has_any_vote(db: Database) -> bool:
    """Return whether any proposal, ballot or vote result is stored, without the vote store."""
    return any(
        db.read_cached(f"SELECT 1 FROM {table} LIMIT 1")
        for table in ("proposal", "ballot", "vote_result")
    )


def summarize_votes(db: Database) -> str:
    """Return a text that changes with the proposals, ballots, results and steward documents."""
    tables = ("proposal", "ballot", "vote_result", "document")
    counts = ", ".join(f"(SELECT count(*) FROM {table})" for table in tables)
    return repr(tuple(db.read(f"SELECT {counts}")[0]))
