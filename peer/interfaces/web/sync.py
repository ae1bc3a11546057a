"""Sync with the shared folder while a page of the dashboard is visible.

Each open event stream calls `DashboardSync.poll`, so the work stops with the last page. At most one
round runs at a time, in a thread, so that a slow folder delays no page. A round requests a tick.
A round also lets extensions request the data of the visible pages. It alone looks for an
outage and for applicants, because pages are built without the shared folder.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from threading import Thread

from peer.agents.replication.receive import refresh_copies
from peer.home.action_item import ActionItem
from peer.home.clock import Clock
from peer.home.safe_call import call_safely
from peer.home.text import one_line
from peer.interfaces.api.peer import Peer
from peer.interfaces.views.action_items import list_share_findings
from peer.interfaces.views.hooks import refresh_views
from peer.interfaces.web.messages import COMPOSE_PATH
from peer.interfaces.web.models import PAGES
from peer.service.tick.request import PAUSED, request_tick
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.remote_members import fetch_missing_rosters
from soma_protocol.errors import HomeError

THREAD_NAME = "dashboard-sync"
MIN_PAUSE_MS = 2_000
RETRY_PAUSE_MS = 10_000
MAX_PAUSE_MS = 60_000
STALLED_ROUND_MS = 30_000
# Each millisecond of a round delays the next by this much, to spare a slow drive or a git host.
_PAUSE_PER_ROUND_MS = 10
_MAX_PROBLEM_CHARS = 300
_HALTED = "this machine is halted, so it processes no new messages"


class DashboardSync:
    """Paces the rounds of one dashboard. Only the server's event loop may call `poll`.

    Attributes:
        findings: The action items that the latest look at the shared folder has found.
    """

    def __init__(self, open_peer: Callable[[], Peer], clock: Clock) -> None:
        self.findings: Sequence[ActionItem] = ()
        self._open_peer = open_peer
        self._clock = clock
        self._thread: Thread | None = None
        self._started_ms = self._round_due_ms = clock.monotonic_ms()
        self._problem = ""
        self._visible_pages: set[str] = set()

    def poll(self, page: str = "") -> str:
        """Start a round if one is due, and return why pages may be out of date, or "".

        Args:
            page: The path of the visible page.
        """
        self._visible_pages.add(page)
        now_ms = self._clock.monotonic_ms()
        if self._thread is not None and self._thread.is_alive():
            if now_ms - self._started_ms > STALLED_ROUND_MS:
                return "the sync with the shared folder has not finished yet"
        elif now_ms >= self._round_due_ms:
            self._started_ms = now_ms
            self._thread = Thread(target=self._run_round, name=THREAD_NAME, daemon=True)
            self._thread.start()
        return self._problem

    def look(self, peer: Peer) -> None:
        """Update the `findings`. This waits for the shared folder."""
        self.findings = list_share_findings(peer.local)

    def _run_round(self) -> None:
        try:
            problem = call_safely(self._sync_peer)
        except HomeError as error:
            problem = error
        self._problem = one_line(str(problem), _MAX_PROBLEM_CHARS)
        now_ms = self._clock.monotonic_ms()
        pause_ms = _PAUSE_PER_ROUND_MS * (now_ms - self._started_ms)
        min_pause_ms = MIN_PAUSE_MS if problem in ("", _HALTED) else RETRY_PAUSE_MS
        self._round_due_ms = now_ms + min(max(pause_ms, min_pause_ms), MAX_PAUSE_MS)

    def _sync_peer(self) -> str:
        """Bring the home up to date, and return the reason if that is impossible."""
        with self._open_peer() as peer:
            refresh_views(peer.local)
            self.look(peer)
            warning = refresh_copies(peer.local)
            paths, self._visible_pages = self._visible_pages, set()
            if COMPOSE_PATH in paths:
                fetch_missing_rosters(peer.local)
            for page_set in PAGES.load_all():
                page_set.sync(peer, paths)
            problem = request_tick(peer.local) or warning or ""
            if not problem and any(item.kind == "outage" for item in self.findings):
                self.look(peer)  # The tick has ended it.
            if problem in ("", PAUSED) and get_authorization(peer.local).halts:
                return _HALTED
            return problem
