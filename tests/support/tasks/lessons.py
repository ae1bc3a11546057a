"""Helpers for tests of lessons and private records in an in-memory network."""

from __future__ import annotations

from typing import Any

from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.rows import ResultMetadata
from peer.coding.tasks.worker.loop import run_slot
from peer.home.local_peer import LocalPeer
from peer.interfaces.views.knowledge import search_knowledge
from peer.knowledge.insights.recall import Query, RecallHit
from tests.support.homes import tasks as homes

LESSON = "Damp valves stick unless they are greased."


def finish_tasks(peer: LocalPeer, result: str = "Repaired.", lesson: str = LESSON) -> None:
    """Finish every task that can start now, as an agent that calls `finish` would."""
    outcome = AttemptOutcome(result=result, metadata=ResultMetadata(learned=lesson))
    assert run_slot(peer, 0, lambda peer, task: outcome)


def recall(peer: LocalPeer, text: str, **fields: Any) -> tuple[RecallHit, ...]:
    """Return the hits of the owner's full-text search."""
    query = Query(text=text, private=True, **fields)
    return search_knowledge(peer, query, hybrid=False, all_squads=True).hits


def list_lessons(peer: LocalPeer) -> list[dict[str, Any]]:
    return [item.body for item in homes.list_written(peer, "insight")]
