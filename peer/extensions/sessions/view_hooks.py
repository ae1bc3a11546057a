"""Show the open sessions, and those that are stuck."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from peer.extensions.sessions.listing import Session, format_short_table, list_sessions
from peer.extensions.sessions.views import list_stuck_session_items
from peer.home.local_peer import LocalPeer
from peer.home.text import Row
from peer.interfaces.views.hooks import (
    StatusPlace,
    ViewHooks,
)
from peer.interfaces.views.models import ActionItem, Status


class SessionViewHooks(ViewHooks):
    """The sessions of the cluster."""

    def list_action_items(self, peer: LocalPeer, *, summarize: bool) -> Iterable[ActionItem]:
        """Return an item for each stuck session of the user."""
        return list_stuck_session_items(peer)

    def describe_status(self, peer: LocalPeer) -> Row:
        """Return the live `sessions` of the cluster."""
        return {"sessions": [session.to_json() for session in list_sessions(peer)]}

    def format_status(self, status: Status) -> Mapping[StatusPlace, Iterable[str]]:
        """Return a short table of the sessions."""
        return {"tables": format_short_table([*map(Session.from_row, status.details["sessions"])])}
