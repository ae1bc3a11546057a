"""Run a tick as `peer tick` and `peer run` do: record it, and start the processes that it needs."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext, suppress
from functools import partial

from peer.bus.delivery.key_state import is_restored, require_not_paused
from peer.bus.health.self_checks import enable_builtin_checks
from peer.home.agent_facts import find_host_folder, is_agent_home, list_agent_folders
from peer.home.local_peer import LocalPeer
from peer.home.marks import JOB_INTERVAL_MS, SCHEDULED, has_mark, is_served
from peer.home.processes.wakeups import wake_listeners
from peer.home.tick_report import TickReport
from peer.service.tick.channels import CHANNEL_JOBS
from peer.service.tick.jobs import Postponer, Tick
from peer.service.tick.phases import run_locked_tick
from peer.service.tick.recorder import COUNTER_NAMES, TickRecorder, log_problems
from peer.service.tick.tidying import Tidying
from peer.trust.governance.admissions import expects_joiners
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.refresh import refresh_documents
from soma_protocol.errors import (
    HomeError,
    HumanNeededError,
)
from soma_registry.drive.access import get_drive
from soma_registry.steward_documents import LISTING_KEYS

IDLE_AGENTS_PER_TICK = 3  # A tick of a host renews the heartbeats of this many agents.
AGENT_TICKER = "peer.service.tick.agents"  # The `Ticker` of the processes that a tick starts.


def run_monitored_tick(
    peer: LocalPeer,
    *,
    is_retry: bool = False,
    is_alone: bool = False,
    tidying: Tidying | None = None,
) -> TickReport:
    """Run one tick and record its outcome in the log and in the home.

    Returns and raises the same as `peer.service.tick.phases.run_tick`.

    Args:
        peer: The local peer.
        is_retry: Whether this is a retry during a known outage, whose continuation is not reported.
        is_alone: Whether to leave a bridge's other identities unticked.
        tidying: Completes the tick's last writes. By default, they are durable on return.
    """
    tick_linked = None if is_alone else _run_linked_tick
    report = TickReport(peer.name)
    try:
        with nullcontext(tidying) if tidying else Tidying() as ticks:
            postponer = _DrivePostponer(peer, report, ticks)
            with ticks.lock(peer) as acquired:
                if acquired:
                    with TickRecorder(peer, report, is_retry=is_retry):
                        run_locked_tick(peer, report, tick_linked, postponer)
                else:
                    report.state = "busy"
            if not postponer.is_postponing:
                _start_due_turn(peer, report)
    finally:
        _wake_waiting_processes(peer, report)
        _start_background_work(Tick(peer, report, is_alone=is_alone))
    return report


def _start_due_turn(peer: LocalPeer, report: TickReport) -> None:
    if report.state != "paused" and is_agent_home(peer.home):
        from peer.agents.runner.launcher import has_due_process, start_turn

        if (drive := get_drive(peer.raw_share)) and has_due_process(peer):
            # The orders were listed for the whole round, perhaps before this tick began (HALT-5).
            drive.forget(*LISTING_KEYS)
            drive.prefetch(LISTING_KEYS)
            peer.last_polled_ms.clear()
            refresh_documents(peer)
        elif report.state == "busy":  # The other tick may have yet to read a revocation.
            refresh_documents(peer)
        start_turn(peer, AGENT_TICKER)


def _wake_waiting_processes(peer: LocalPeer, report: TickReport) -> None:
    if any(getattr(report, name) for name in COUNTER_NAMES):
        wake_listeners(peer.folder)


class _DrivePostponer(Postponer):
    """Postpones a tick's last writes on a network drive, and starts its turn before them."""

    def __init__(self, peer: LocalPeer, report: TickReport, tidying: Tidying) -> None:
        self._peer = peer
        self._report = report
        self._tidying = tidying
        self.is_postponing = False

    def release_waiters(self) -> None:
        """Wake the processes that wait for the tick's news, and start the turn that is due."""
        peer = self._peer
        # Only a tick whose writes have succeeded may end an outage.
        self.is_postponing = bool(get_drive(peer.raw_share)) and not peer.home.problems.get_outage()
        if self.is_postponing:
            self._tidying.begin(peer)
            _wake_waiting_processes(peer, self._report)
            _start_due_turn(peer, self._report)

    def postpone(
        self, lane: str, step: Callable[[], None], is_outdated: Callable[[], bool] = bool
    ) -> None:
        """Run a step, and leave its writes to `Tidying`."""
        if self.is_postponing:
            repeat = partial(self._repeat, step)
            self._tidying.postpone(self._peer, lane, step, repeat, is_outdated)
        else:
            step()

    def _repeat(self, step: Callable[[], None]) -> None:
        peer, report = self._peer, self._report
        known_count = len(report.problems)
        if get_authorization(peer).withheld_orders:  # A later tick has found that out (HALT-7).
            return
        try:
            require_not_paused(peer)
            step()
        except HumanNeededError as error:
            report.state, report.required_action = "paused", str(error)
        log_problems(peer, report.tick, report.problems[known_count:])


def _run_linked_tick(peer: LocalPeer) -> TickReport:
    """Tick a bridge's other identity as its own scheduled job would."""
    enable_builtin_checks(peer)
    announce_next_tick(peer)
    return run_monitored_tick(peer, is_alone=True)


def _start_background_work(tick: Tick) -> None:
    """Start the processes that the tick's results need. They do not need the shared folder."""
    with suppress(HomeError):
        if is_restored(tick.peer.home):  # The old machine may still be reading the chat.
            return
        tick.run_jobs(CHANNEL_JOBS)
        tick.run_stage("ended")
        if tick.peer.is_resident or expects_joiners(tick.peer):
            from peer.service.scheduling.demand import update_service_demand

            update_service_demand(tick.peer)


def announce_next_tick(peer: LocalPeer) -> None:
    """Set the interval to the next tick that the peer's heartbeats announce, from its schedule.

    Does nothing while the service runs the peer, because it announces its own interval.
    """
    if not is_served(peer.folder):
        step_ms = JOB_INTERVAL_MS if has_mark(peer.folder, SCHEDULED) else 1
        interval_ms = peer.schedule.compute_max_wait_ms(peer.clock.wall_ms(), step_ms)
        agent_count = len(list_agent_folders(find_host_folder(peer.folder)))
        peer.next_tick_ms = stretch_interval_ms(interval_ms, agent_count)


def stretch_interval_ms(host_interval_ms: int, agent_count: int) -> int:
    """Return the interval between the heartbeats of an idle agent, given that of its host."""
    return host_interval_ms * max(-(-agent_count // IDLE_AGENTS_PER_TICK), 1)
