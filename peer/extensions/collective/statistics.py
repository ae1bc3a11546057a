"""Cheap queries about votes, for ticks that must not load their store."""

from __future__ import annotations

from peer.home.storage.database import Database


def has_any_vote(db: Database) -> bool:
    """Return whether any proposal or ballot is stored, without the vote store."""
    return any(
        db.read_cached(f"SELECT 1 FROM {table} LIMIT 1")
        for table in ("team_proposal", "team_ballot")
    )


def summarize_votes(db: Database) -> str:
    """Return a text that changes with the proposals, ballots and steward documents."""
    tables = ("team_proposal", "team_ballot", "document")
    counts = ", ".join(f"(SELECT count(*) FROM {table})" for table in tables)
    return repr(tuple(db.read(f"SELECT {counts}")[0]))
