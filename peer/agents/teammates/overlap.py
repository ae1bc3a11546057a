"""Find the open requests of teammates that may be the same work as the reader's own.

Delegated work resembles its origin by design, and a step the one before it. So a request is not
compared with its ancestors and descendants, nor with the steps before or after any of its line.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from peer.agents.teammates.records import TeamRequest
from peer.agents.teammates.team import Team
from peer.agents.turns.causes import get_text
from peer.agents.turns.store import TurnStore
from peer.bus.health.liveness import UNRESPONSIVE_STATES
from peer.bus.mail.sender import find_message
from peer.knowledge.insights.team_work import MAX_OVERLAPS, measure_overlap


def find_similar(team: Team, request_id: str, names: Sequence[str]) -> list[TeamRequest]:
    """Return those requests of some teammates that resemble one of the reader's."""
    store = team.reader.home[TurnStore]
    own = store.find_request(request_id)
    message = find_message(team.reader, own.id) if own and own.requester else None
    if own is None or message is None:
        return []
    text = get_text(message)
    similar = {
        name: [
            each
            for each in team.list_requests(name)
            if not each.request.routine and measure_overlap(text, each.title)
        ]
        for name in names
        if team.observer.assess(name).state not in UNRESPONSIVE_STATES
    }
    if not any(similar.values()):
        return []
    requests = [each for name in names for each in team.list_requests(name, with_hidden=True)]
    parents = {key: parent for each in team.outboxes for key, parent in each.parents.items()}
    parents |= {
        each.request.id: each.request.parent_id for each in requests if each.request.parent_id
    }
    steps = {key: ids for each in team.outboxes for key, ids in each.prerequisites.items()}

    def list_parents(key: str) -> list[str]:
        stored = store.find_request(key)
        parent_id = parents.get(key) or (stored.parent_id if stored else "")
        return [parent_id] if parent_id else []

    def list_origins(key: str) -> set[str]:
        return _follow(key, lambda each: [*list_parents(each), *steps.get(each, ())])

    origins = list_origins(own.id)

    def is_related(key: str) -> bool:
        return key in origins or own.id in list_origins(key)

    return [
        each
        for name in similar
        for each in [each for each in similar[name] if not is_related(each.request.id)][
            :MAX_OVERLAPS
        ]
    ]


def _follow(start: str, list_next: Callable[[str], Iterable[str]]) -> set[str]:
    """Return an id and all that it leads to, even if a peer has forged a cycle."""
    reached, pending = {start}, [start]
    while pending:
        new_ids = {*list_next(pending.pop())} - reached
        reached |= new_ids
        pending += new_ids
    return reached
