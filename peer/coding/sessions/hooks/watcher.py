"""Keep an agent's session registered, and wake it when mail arrives (SESS-30 to SESS-33).

The watcher is a thread of the session's MCP server, which every agent program starts. It holds the
session's lock, and has the service receive the peer's mail (`request_tick`). After each
change to the home, and every few seconds, it takes one step:

1. It registers or ends the session, according to the program's waker.
2. It checks the outcome of the previous wake-up. A mechanism that began no turn counts as broken,
   and the next one is used. With none left, the hooks deliver mail at the end of a turn.
3. If the session is idle, it asks `peer.coding.sessions.runtime.waking` for a wake-up and
   delivers the notice.
4. It exchanges heartbeats, which list the sessions and their edits
   (`peer.coding.sessions.runtime.exchange`).
"""

from __future__ import annotations

import os
import sys
import threading
from contextlib import suppress

from peer.coding.sessions.hooks.current_session import NAME_VARIABLE
from peer.coding.sessions.runtime import registry, waking
from peer.coding.sessions.runtime.exchange import PresenceSync, publish_presence
from peer.coding.sessions.runtime.routing import route_messages
from peer.coding.sessions.storage.agent_sessions import AgentSession, AgentSessionStore
from peer.coding.sessions.storage.wakes import WakeStore
from peer.engines.interface.waker import ProgramState, WakeError, WakeMechanism, Waker
from peer.home.caller import UNREGISTERED
from peer.home.clock import Clock, SystemClock
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.safe_call import call_safely
from peer.interfaces.locator import Locator
from peer.platform.processes import describe_process, find_host_pid
from peer.service.daemon.upgrade import is_installation_replaced
from peer.service.daemon.waiter import EventWaiter
from peer.service.tick.request import request_tick
from soma_protocol.errors import HomeError
from soma_protocol.records import record

HOME_POLL_INTERVAL_MS = 500
STEP_INTERVAL_MS = 5_000
# The time that a program is given to connect to a server that is ready, and to start its wake-up
# mechanisms. An earlier wake-up would be wasted on a turn without the tools.
STARTUP_GRACE_MS = 2_000
WAKE_TIMEOUT_MS = 20_000  # For a hook to show that the turn began.
BROKEN_MECHANISM_RETRY_MS = 15 * 60_000
# No hook reports an interrupted turn. If the program does not report it either, a session that has
# been silent for this long is woken anyway; a program that is still busy queues the notice.
MAX_SILENT_TURN_MS = 3 * 60_000
_EAGER_IDENTIFY_MS = 30_000  # For this long, an unidentified session is checked at every poll.
_STATE_SETTLE_MS = 2_000  # A hook and the program do not report a new state at the same moment.
_EXTENSION_TIMEOUT_MS = 10_000  # For a hook to record that it has extended a turn.
_STARTUP_TIMEOUT_S = 10
_STOP_TIMEOUT_S = 15


@record
class _Attempt:
    """A wake-up that has been delivered, and the monotonic time by which its turn must begin."""

    wake_id: int
    mechanism: WakeMechanism
    deadline_ms: int


@record
class _Failure:
    """The reason why a mechanism is broken, and the monotonic time at which to try it again."""

    reason: str
    retry_at_ms: int


class SessionController:
    """The registration and the wake-ups of one session. It has no thread and never sleeps."""

    def __init__(self, waker: Waker, clock: Clock) -> None:
        self._waker = waker
        self._clock = clock
        self._lock: registry.SessionLock | None = None
        self._attempt: _Attempt | None = None
        self._failures: dict[str, _Failure] = {}

    @property
    def session_id(self) -> int:
        """The id of the session, or `UNREGISTERED`. Any thread may read it."""
        lock = self._lock
        return UNREGISTERED if lock is None else lock.session_id

    def step(self, peer: LocalPeer, *, may_wake: bool = True) -> None:
        """Bring the session's row up to date, and wake the session if it is due.

        Args:
            peer: The local peer, with current settings.
            may_wake: False while the session is starting.
        """
        if self._lock is None and not self._register(peer):
            return
        route_messages(peer)
        state = self._waker.inspect()
        # The row is read second, so that it shows a turn that began during the inspection.
        session = peer.home[AgentSessionStore].get(self.session_id)
        if state is None or session is None or session.ended_at is not None:
            registry.record_exit(peer, self.session_id)
            self.end(peer)
            return
        self._store_state(peer, session, state)
        is_busy = session.state == "busy" if state.is_busy is None else state.is_busy
        self._check_attempt(peer, is_busy=is_busy)
        self._fail_lost_wakes(peer)
        if not may_wake:
            return
        mechanism = self._select_mechanism(peer)
        if self._is_idle(peer, state):
            while mechanism is not None and not self._try_wake(peer, mechanism):
                mechanism = self._select_mechanism(peer)

    def end(self, peer: LocalPeer | None) -> None:
        """End the session. Without a peer, another process notices that the lock is free."""
        lock = self._lock
        self._lock = None
        self._attempt = None
        if lock is not None:
            lock.release()
            if peer is not None:
                registry.end_dead_sessions(peer)

    def _register(self, peer: LocalPeer) -> bool:
        """Register the session if the program has an open one, and return whether it did."""
        waker = self._waker
        state = waker.identify()
        if state is None:
            return False
        instance = state.session_id or ""
        name = None
        if waker.has_own_process:
            instance = describe_process(find_host_pid())
            name = os.environ.get(NAME_VARIABLE)
        changes = _to_changes(state)
        earlier = peer.home[AgentSessionStore].find_by_instance(waker.name, instance)
        if earlier is not None and waker.has_own_process:
            changes = {}  # The MCP server was restarted, and hooks know more than it does.
        self._lock = registry.register_session(
            peer, waker.name, os.getcwd(), instance, name=name, **changes
        )
        return self._lock is not None

    def _store_state(self, peer: LocalPeer, session: AgentSession, state: ProgramState) -> None:
        """Store the program's own report, which also reveals an interrupted turn."""
        changes = _to_changes(state)
        if state.is_busy is False and _get_silence_ms(peer, session) >= _STATE_SETTLE_MS:
            changes["state"] = "idle"
        registry.update_session(peer, session.id, **changes)
        is_limited = session.stuck == "limited" if state.is_limited is None else state.is_limited
        if state.is_limited:
            registry.record_stuck(peer, session.id, "limited")
        elif state.waiting_since_ms and not is_limited:
            registry.record_stuck(peer, session.id, "waiting", state.waiting_since_ms)
        elif session.stuck and not is_limited:
            with peer.home.db.atomic():  # A hook may just have reported a limit.
                current = peer.home[AgentSessionStore].get(session.id)
                if current is not None and current.stuck == session.stuck:
                    registry.record_stuck(peer, session.id, "")

    def _is_idle(self, peer: LocalPeer, state: ProgramState) -> bool:
        session = peer.home[AgentSessionStore].get(self.session_id)
        if session is None:
            return False
        if session.state == "idle":
            return True
        return state.is_busy is None and _get_silence_ms(peer, session) >= MAX_SILENT_TURN_MS

    def _check_attempt(self, peer: LocalPeer, *, is_busy: bool) -> None:
        """Judge the mechanism of the last wake-up once its outcome is known."""
        attempt = self._attempt
        if attempt is None:
            return
        mechanism = attempt.mechanism
        now_ms = self._clock.monotonic_ms()
        wake = peer.home[WakeStore].get(attempt.wake_id)
        if wake is None or wake.state != "pending":
            self._attempt = None
            self._failures.pop(mechanism.name, None)
        elif is_busy:  # The notice is queued behind a turn or a dialog.
            self._attempt = _Attempt(attempt.wake_id, mechanism, now_ms + WAKE_TIMEOUT_MS)
        elif now_ms >= attempt.deadline_ms:
            self._record_failure(peer, attempt.wake_id, mechanism, "its notice began no turn")

    def _fail_lost_wakes(self, peer: LocalPeer) -> None:
        """Free the causes of wake-ups that no process is delivering, so that they wake again.

        An error can interrupt this watcher after a claim. A hook can be killed after one, and a
        program can refuse to extend a turn; the session is then idle with its extension pending.
        """
        session = peer.home[AgentSessionStore].get(self.session_id)
        for wake in peer.home[WakeStore].list_pending(self.session_id):
            if wake.mechanism == waking.END_OF_TURN:
                is_overdue = abs(peer.clock.wall_ms() - wake.sent_at) >= _EXTENSION_TIMEOUT_MS
                is_lost = is_overdue and session is not None and session.state == "idle"
            else:
                is_lost = self._attempt is None or self._attempt.wake_id != wake.id
            if is_lost:
                waking.fail_wake(peer, wake.id)

    def _select_mechanism(self, peer: LocalPeer) -> WakeMechanism | None:
        """Return the best mechanism that is not broken, and store it for hooks and the doctor."""
        problems = [
            f"the {name} failed: {failure.reason}" for name, failure in self._failures.items()
        ]
        try:
            mechanisms = self._waker.list_mechanisms()
        except WakeError as error:
            mechanisms = []
            problems = [str(error)]
        now_ms = self._clock.monotonic_ms()
        working = [mechanism for mechanism in mechanisms if mechanism.name not in self._failures]
        registry.update_session(
            peer,
            self.session_id,
            waker=working[0].name if working else "",
            waker_problem="; ".join(problems),
        )
        due = [
            mechanism
            for mechanism in mechanisms
            if mechanism.name in self._failures
            and now_ms >= self._failures[mechanism.name].retry_at_ms
        ]
        return next(iter(working + due), None)

    def _try_wake(self, peer: LocalPeer, mechanism: WakeMechanism) -> bool:
        """Deliver a wake-up if one is due, and return False if the mechanism failed."""
        wake = waking.claim_wake(peer, self.session_id, mechanism.name)
        if wake is None:
            return True
        self._attempt = _Attempt(wake.id, mechanism, self._clock.monotonic_ms() + WAKE_TIMEOUT_MS)
        try:
            mechanism.wake(self._waker.escape_mentions(wake.notice))
        except (WakeError, OSError) as error:
            self._record_failure(peer, wake.id, mechanism, str(error))
            return False
        return True

    def _record_failure(
        self, peer: LocalPeer, wake_id: int, mechanism: WakeMechanism, reason: str
    ) -> None:
        if waking.fail_wake(peer, wake_id):
            retry_at_ms = self._clock.monotonic_ms() + BROKEN_MECHANISM_RETRY_MS
            self._failures[mechanism.name] = _Failure(reason, retry_at_ms)
        self._attempt = None


def _to_changes(state: ProgramState) -> registry.SessionChanges:
    changes: registry.SessionChanges = {}
    if state.session_id is not None:
        changes["handle"] = state.session_id
    if state.is_unattended is not None:
        changes["unattended"] = state.is_unattended
    return changes


def _get_silence_ms(peer: LocalPeer, session: AgentSession) -> int:
    """Return the time since a session's last activity. A clock that was set back counts too."""
    return abs(peer.clock.wall_ms() - session.active_at)


class SessionWatcher:
    """The thread that runs a `SessionController` for as long as the MCP server."""

    def __init__(self, locator: Locator, waker: Waker) -> None:
        self._locator = locator
        self._clock = SystemClock()
        self._waker = waker
        self._controller = SessionController(waker, self._clock)
        self._presence = PresenceSync()
        self._waiter = EventWaiter()
        self._has_started = threading.Event()
        self._is_stopping = False
        self._thread = threading.Thread(target=self._run, name="session-watcher", daemon=True)
        self._started_ms = self._clock.monotonic_ms()
        self._wake_from_ms: int | None = None
        self._last_error = ""

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def allow_waking(self) -> None:
        """Report that the MCP server is ready to serve its tools."""
        self._wake_from_ms = self._clock.monotonic_ms() + STARTUP_GRACE_MS

    def stop(self) -> None:
        """End the session and its daemon, and wait for both. A signal handler may call this."""
        self._is_stopping = True
        self._waiter.wake()
        self._thread.join(_STOP_TIMEOUT_S)

    def get_session_id(self) -> int:
        """Return the id of the session, or `UNREGISTERED`, after the first attempt to register."""
        self._has_started.wait(_STARTUP_TIMEOUT_S)
        return self._controller.session_id

    def _should_run(self) -> bool:
        # After an upgrade the tools refuse every call, so the session must not attract mail.
        return not self._is_stopping and not is_installation_replaced()

    def _run(self) -> None:
        try:
            while self._should_run():
                # Wakers parse the output of programs that change often, so any error is retried.
                try:
                    error = call_safely(self._watch_home)
                except HomeError as home_error:
                    error = home_error
                if error is not None:
                    self._report_error(error)
                    self._has_started.set()
                    self._waiter.wait(STEP_INTERVAL_MS)
        finally:
            self._controller.end(None)
            self._has_started.set()

    def _watch_home(self) -> None:
        """Open the peer, and take steps until the watcher stops or the peer's files change."""
        folder, identity = self._locator.identity()
        peer = open_peer(folder, identity, clock=self._clock)
        version: int | None = None
        step_at_ms = 0
        try:
            while not self._is_stopping:
                previous_version = version
                version = peer.home.db.get_data_version()
                has_changed = version != previous_version or self._waker.has_changed()
                if has_changed or self._clock.monotonic_ms() >= step_at_ms:
                    if not self._should_run() or peer.is_outdated():
                        if is_installation_replaced():  # The program itself keeps running.
                            registry.record_exit(peer, self._controller.session_id)
                        return
                    wait_ms = self._step(peer)
                    step_at_ms = self._clock.monotonic_ms() + wait_ms
                self._waiter.wait(HOME_POLL_INTERVAL_MS)
            if self._controller.session_id != UNREGISTERED:
                self._controller.end(peer)
                publish_presence(peer)
        finally:
            peer.home.close()

    def _step(self, peer: LocalPeer) -> int:
        """Take one step, and return the time until the next one in milliseconds."""
        uptime_ms = self._clock.monotonic_ms() - self._started_ms
        wake_from_ms = self._wake_from_ms
        may_wake = wake_from_ms is not None and self._clock.monotonic_ms() >= wake_from_ms
        self._controller.step(peer, may_wake=may_wake)
        self._has_started.set()
        self._last_error = ""
        if self._controller.session_id == UNREGISTERED:
            self._presence.step(peer)  # The session may just have ended.
            return 0 if uptime_ms < _EAGER_IDENTIFY_MS else STEP_INTERVAL_MS
        request_tick(peer, in_background=True)
        wait_ms = min(self._presence.step(peer), STEP_INTERVAL_MS)
        return wait_ms if may_wake else 0

    def _report_error(self, error: Exception) -> None:
        """Write an error to the program's log of the MCP server, unless it is a repetition."""
        if str(error) != self._last_error:
            self._last_error = str(error)
            with suppress(OSError, ValueError):
                sys.stderr.write(f"peer: cannot watch this session's inbox: {error}\n")
