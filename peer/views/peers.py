"""The other members with their announced work, for `peer peers --json` and the dashboard's API."""

from __future__ import annotations

from collections.abc import Sequence

from peer.core.text import Row
from peer.tasks.team_work import AnnouncedWork
from peer.views.models import Neighbour


def build_peer_rows(neighbours: Sequence[Neighbour], work: Sequence[AnnouncedWork]) -> list[Row]:
    """Return each member's JSON object, with the work that it has announced under `work`."""
    return [
        neighbour.to_json()
        | {
            "work": [
                {"id": entry.id, "state": entry.state, "text": entry.text}
                for entry in work
                if entry.peer == neighbour.name
            ]
        }
        for neighbour in neighbours
    ]
