"""Show the open sessions, and those that are stuck."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from peer.extensions.sessions.listing import Session, format_short_table, list_sessions
from peer.extensions.sessions.storage.agent_sessions import AgentSessionStore
from peer.extensions.sessions.storage.presence import PresenceStore
from peer.extensions.sessions.views import list_stuck_session_items
from peer.interfaces.views.hooks import (
    StatusPlace,
    ViewHooks,
)
from peer.interfaces.views.models import ActionItem, BriefingEntry, Status
from peer.kernel.base.caller import UNREGISTERED
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import Row
from peer.kernel.tick.receiving import fetch_presence
from soma_protocol.errors import HomeError

if TYPE_CHECKING:
    from peer.interfaces.api.peer import Peer


def fetch_updates(peer: Peer, is_repeat: bool) -> None:
    """Read the heartbeats, because other machines' sessions would time out between ticks."""
    if is_repeat and peer.home[PresenceStore].list_remote_peers():
        with suppress(HomeError):  # An agent's sandbox can read the home, but not write to it.
            fetch_presence(peer.local)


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

    def list_briefing_entries(self, peer: LocalPeer) -> Mapping[str, Sequence[BriefingEntry]]:
        """Return the address of the calling session."""
        session = peer.home[AgentSessionStore].get(peer.caller.session_id or UNREGISTERED)
        if session is None:
            return {}
        return {
            "identity": [BriefingEntry(f"this session's address is {peer.name}/{session.name}")]
        }
