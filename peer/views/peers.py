"""The other members with their announced work, for `peer member list` and the dashboard."""

from __future__ import annotations

from collections.abc import Sequence

from peer.core.local_peer import LocalPeer
from peer.core.text import Row
from peer.tasks.dispatch.engine_offers import list_peer_engines
from peer.tasks.dispatch.team_work import AnnouncedWork
from peer.views.models import Neighbour


def build_peer_rows(
    peer: LocalPeer, neighbours: Sequence[Neighbour], work: Sequence[AnnouncedWork]
) -> list[Row]:
    """Return each member's JSON object, with its announced `work` and its offered `engines`.

    The engines are None if the member's heartbeats do not tell.
    """
    return [
        neighbour.to_json()
        | {
            "engines": list_peer_engines(peer, neighbour.name),
            "work": [
                {"id": entry.id, "state": entry.state, "text": entry.text}
                for entry in work
                if entry.peer == neighbour.name
            ],
        }
        for neighbour in neighbours
    ]
