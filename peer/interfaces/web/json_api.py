"""The dashboard's `/api/...` routes, which return the same JSON as the `--json` option."""

from __future__ import annotations

from collections.abc import Mapping

from peer.interfaces.api.peer import Peer
from peer.interfaces.views.network import list_members
from peer.interfaces.web.models import JsonHandler
from peer.interfaces.web.team import load_team

Query = Mapping[str, str]


def _get_inbox(peer: Peer, query: Query) -> object:
    return peer.inbox(
        unread="all" not in query, limit=_parse_int_param(query, "limit", 100), offline=True
    )


def _search_knowledge(peer: Peer, query: Query) -> object:
    return peer.recall(query.get("q", ""), limit=_parse_int_param(query, "limit", 20))


def _get_spending(peer: Peer, query: Query) -> object:
    days = _parse_int_param(query, "days", 7)
    return peer.spending(query.get("by", "model"), days=days, offline=True)


def _parse_int_param(query: Query, name: str, default: int) -> int:
    text = query.get(name, "")
    return int(text) if text.isdecimal() and len(text) < 9 else default


JSON_ROUTES: dict[str, JsonHandler] = {
    "status": lambda peer, query: peer.status(),
    "team": lambda peer, query: load_team(peer),
    "peers": lambda peer, query: list_members(peer.local).rows,
    "liveness": lambda peer, query: peer.liveness_history(),
    "activity": lambda peer, query: peer.activity(_parse_int_param(query, "since", 0)),
    "action_items": lambda peer, query: peer.action_items(),
    "approvals": lambda peer, query: peer.approvals(),
    "inbox": _get_inbox,
    "conversations": lambda peer, query: peer.conversations(),
    "messages/{id}": lambda peer, query, id: peer.thread(id),
    "recall": _search_knowledge,
    "spending": _get_spending,
}
