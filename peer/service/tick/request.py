"""Keep a peer up to date for a process that waits, such as the dashboard or a command.

Such a process has no loop of ticks. It calls `request_tick` whenever it polls.
"""

from __future__ import annotations

from threading import Event

from peer.bus.mail.mailbox import poll_for_changes
from peer.home.caller import Caller
from peer.home.local_peer import LocalPeer
from peer.home.marks import is_served
from peer.home.storage import state_keys, statistics
from peer.service.scheduling.service import request_service
from soma_protocol.errors import ShareError
from soma_protocol.records import replace
from soma_registry.drive.access import get_drive

MAX_IDLE_MS = 60_000  # Ticks also retry deliveries, restart workers and notice silent peers.
PAUSED = "this peer is paused; see `peer status`"


def request_tick(peer: LocalPeer, *, in_background: bool = False) -> str:
    """Have a peer ticked if something has arrived: by the service if it runs, or else right here.

    Args:
        peer: The local peer.
        in_background: Whether the caller must not wait for the shared folder. The service is then
            started, and keeps ticking for as long as the calls come every few seconds.

    Returns:
        The reason why the home may be out of date, or "".

    Raises:
        SomaError: The home or the service cannot be used.
    """
    if in_background and peer.folder is not None:
        request_service(peer.folder)
        return ""
    try:
        poll = poll_for_changes(peer.home, peer.identity)
        has_news = poll.changes != (peer.home.state.get(state_keys.REQUESTED_CHANGES) or b"")
        if poll.warning:
            return poll.warning
        if not is_served(peer.folder):
            return _tick_here(peer, poll.changes, has_news=has_news)
    except ShareError as error:
        return str(error)
    if has_news and poll.changes:
        with peer.home.transaction(durable=False):
            peer.home.state.put(state_keys.REQUESTED_CHANGES, poll.changes)
            peer.home.state.put(state_keys.TICK_REQUESTED_AT, peer.clock.wall_ms())
    outage = peer.home.problems.get_outage()
    return str(outage.text) if outage else ""


class Poller:
    """Keeps a peer up to date for a command that waits for a receipt or an answer."""

    def __init__(self, peer: LocalPeer, *, awaits_answer: bool) -> None:
        self._peer = peer
        self._receives_first = awaits_answer and get_drive(peer.raw_share) is not None
        self._polled_ms = peer.clock.monotonic_ms()
        self._is_tick_owed = True  # The first tick may start the recipient's turn.

    def wait_and_sync(self, news: Event, seconds: float) -> None:
        """Wait for news of this machine or for some time, and then have the peer ticked."""
        peer = self._peer
        is_owed, self._is_tick_owed = self._is_tick_owed, False
        news.wait(0 if is_owed else seconds)
        news.clear()
        if is_served(peer.folder):
            # The same news has woken the service, which sees all but the mail in an outbox.
            if peer.clock.monotonic_ms() - self._polled_ms < 1000 * seconds:
                return
        elif self._receives_first and not is_owed and self._receive():
            self._is_tick_owed = True  # If that was the answer, nobody waits for the tidying up.
            return
        request_tick(peer)  # The shared folder may return before the timeout.
        self._polled_ms = peer.clock.monotonic_ms()

    def _receive(self) -> bool:
        from peer.service.tick.receiving import fetch_presence

        last_row_id = statistics.get_last_item_row_id(self._peer.home.db)
        fetch_presence(self._peer)
        return statistics.get_last_item_row_id(self._peer.home.db) != last_row_id


def _tick_here(peer: LocalPeer, changes: bytes, *, has_news: bool) -> str:
    """Tick a peer that has news or has been idle for long, and otherwise only its busy agents.

    The disappearance of processed files counts as news, so a second tick sends the first's effects.
    """
    from peer.service.tick.agents import tick_unattended_agents
    from peer.service.tick.hosts import tick_peer

    state = peer.home.state
    peer = replace(peer, caller=Caller())  # Items that a tick sends are no session's.
    is_recent = 0 <= peer.clock.wall_ms() - state.get(state_keys.LAST_TICK_AT) < MAX_IDLE_MS
    is_current = is_recent and state.get(state_keys.LAST_TICK_RESULT) == "ok"
    # A service may have exited before it served a request.
    is_current &= state.get(state_keys.TICK_REQUESTED_AT) <= state.get(state_keys.TICK_STARTED_AT)
    if is_current and not (has_news or peer.home.received.count_ready_items()):
        tick_unattended_agents(peer)
        return ""
    report = tick_peer(peer)
    if report.state != "busy":
        with peer.home.transaction(durable=False):
            state.put(state_keys.REQUESTED_CHANGES, changes)
    return PAUSED if report.state == "paused" else ""
