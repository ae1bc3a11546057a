"""Let the service hear of new mail at once, with one `IDLE` session for each routine.

A watch only makes polls earlier. It reports no failure: whenever it stops polling, the checks that
ticks start take over, in the user's environment, and they tell the owner.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from threading import Event, Thread

from peer.agents.connections.mailbox.account import open_session
from peer.agents.connections.mailbox.login import LoginRejectedError
from peer.agents.connections.mailbox.polling import poll_mailbox
from peer.agents.connections.permissions import find_connection
from peer.agents.definition.config import Connection, Routine
from peer.agents.routines.checks import may_check
from peer.agents.routines.store import RoutineStore
from peer.agents.turns.store import TurnStore
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage import state_keys
from soma_protocol.errors import SomaError

_IDLE_S = 30  # A dead session is noticed by the poll that follows.
_LEASE_MS = 40_000  # The time for which a watch's poll spares the ticks theirs.
_PAUSE_S = 2
_MAX_RETRY_S = 60


class MailWatch:
    """The thread that watches the folder of one routine."""

    def __init__(self, agent: LocalPeer, routine: Routine, notify: Callable[[], None]) -> None:
        """Start the thread, which calls `notify` when the agent needs a tick."""
        self._routine = routine
        self._notify = notify
        self._stopped = Event()
        self._retry_s = _PAUSE_S
        Thread(target=self._run, args=(agent,), daemon=True).start()

    def stop(self) -> None:
        """Let the thread end without another poll."""
        self._stopped.set()

    def _run(self, shared: LocalPeer) -> None:
        assert shared.folder is not None
        with suppress(SomaError):  # The agent has been removed.
            agent = open_peer(shared.folder, shared.identity, defer_key=True)
            with closing(agent.home):
                while not self._stopped.is_set():
                    delay_s = _PAUSE_S
                    try:
                        if connection := self._find_working_connection(agent):
                            self._follow_folder(agent, connection)
                    except LoginRejectedError:
                        delay_s = _MAX_RETRY_S
                    except SomaError, OSError:  # Servers end sessions often, and restart quickly.
                        delay_s, self._retry_s = self._retry_s, min(2 * self._retry_s, _MAX_RETRY_S)
                    self._stopped.wait(delay_s)

    def _find_working_connection(self, agent: LocalPeer) -> Connection | None:
        """Return the mailbox once a check has succeeded, so that no wrong password is repeated."""
        routine = agent.home[RoutineStore].find(self._routine.name)
        has_problem = agent.home.state.has(state_keys.CONNECTION_PROBLEM[self._routine.mailbox])
        if routine is None or routine.failures or has_problem or routine.mail_cursors == "{}":
            return None
        is_active = not self._stopped.is_set() and may_check(agent)
        return find_connection(agent, self._routine.mailbox) if is_active else None

    def _follow_folder(self, agent: LocalPeer, connection: Connection) -> None:
        with open_session(agent, connection) as session:
            while self._find_working_connection(agent) == connection:
                last_uid = poll_mailbox(
                    agent, connection, session, self._routine.name, delay_ms=_LEASE_MS
                )
                if agent.home[TurnStore].list_causes("pending"):
                    self._notify()
                if session.select(self._routine.mail_folder).uidnext - 1 <= last_uid:
                    session.wait_for_mail(_IDLE_S)
                    self._retry_s = _PAUSE_S
