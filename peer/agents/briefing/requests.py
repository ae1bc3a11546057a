"""List an agent's open requests for its briefing, so that it needs no list of its own."""

from __future__ import annotations

from peer.agents.board_rows import describe_wait
from peer.agents.briefing.models import OpenRequest
from peer.agents.request_summaries import SummaryStore, summarize_requests
from peer.agents.turns.store import TurnRecord
from peer.home.local_peer import LocalPeer


def list_open_requests(agent: LocalPeer, turn: TurnRecord) -> list[OpenRequest]:
    """Return `TurnBriefing.requests`."""
    requests = summarize_requests(agent, agent.home[SummaryStore].list_ids(), is_for_agent=True)
    requests.sort(key=lambda each: (each.id == turn.request_id, each.updated_at), reverse=True)
    return [
        OpenRequest(
            id=request.id,
            sender=request.sender,
            title=request.title,
            state=request.state,
            waiting_for=[describe_wait(wait) for wait in request.waiting_for],
        )
        for request in requests
        if request.id != turn.request_id or request.waiting_for
    ]
