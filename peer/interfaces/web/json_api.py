"""The dashboard's `/api/...` routes, which return the same JSON as the `--json` option."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from peer.extensions.collective.api import Votes
from peer.extensions.tasks.api import Tasks
from peer.extensions.tasks.dispatch.team_work import list_active_work
from peer.interfaces.api.peer import Peer
from peer.interfaces.views.network import build_peer_rows
from peer.interfaces.web.network import load_report
from peer.interfaces.web.team import load_team

JsonHandler = Callable[..., object]  # Takes the peer, the query and the path parameters.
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


JSON_ROUTES: tuple[tuple[str, JsonHandler], ...] = (
    ("status", lambda peer, query: peer.status()),
    ("team", lambda peer, query: load_team(peer)),
    (
        "peers",
        lambda peer, query: build_peer_rows(peer.local, peer.peers(), list_active_work(peer.local)),
    ),
    ("liveness", lambda peer, query: peer.liveness_history()),
    ("activity", lambda peer, query: peer.activity(_parse_int_param(query, "since", 0))),
    ("action_items", lambda peer, query: peer.action_items()),
    ("approvals", lambda peer, query: peer.approvals()),
    ("proposals", lambda peer, query: Votes(peer).proposals()),
    ("inbox", _get_inbox),
    ("conversations", lambda peer, query: peer.conversations()),
    ("messages/{id}", lambda peer, query, id: peer.thread(id)),
    ("recall", _search_knowledge),
    ("clusters", lambda peer, query: load_report(peer)),
    ("spending", _get_spending),
    ("tasks", lambda peer, query: Tasks(peer).tasks(everything="all" in query, limit=100)),
    ("tasks/{id}", lambda peer, query, id: Tasks(peer).task(id)),
)
