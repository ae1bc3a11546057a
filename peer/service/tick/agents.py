"""Tick the agents that a peer hosts, so that one scheduled job serves all of them.

An agent is ticked if anything has arrived or is due for it. The idle ones only have to write their
heartbeats, and take turns at that, so that a job costs about the same however many there are. They
announce a correspondingly longer interval. On a network drive, the host and its agents read each
file once between them, and write their heartbeats together.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress

from peer.agents.peers import is_active_agent, open_hosted_agent
from peer.agents.runner.launcher import end_dead_turn, is_idle
from peer.home import lock
from peer.home.agent_facts import list_agent_folders
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys, statistics
from peer.home.tick_report import TickReport
from peer.service.tick.failures import has_agent_failed, recording_agent_tick, require_not_stalled
from peer.service.tick.prefetch import prefetch_for_tick
from peer.service.tick.runner import (
    IDLE_AGENTS_PER_TICK,
    announce_next_tick,
    run_monitored_tick,
    stretch_interval_ms,
)
from peer.service.tick.tidying import Tidying
from peer.trust.governance.authorization import get_authorization, get_known_paths
from soma_protocol.errors import ShareError, SomaError
from soma_registry import inbox
from soma_registry.batch import get_batching
from soma_registry.changes import detect_changes
from soma_registry.drive.access import get_drive, share_reads


def tick_agent(peer: LocalPeer) -> TickReport:
    """Run one tick of an agent, which starts a turn if one is due."""
    announce_next_tick(peer)
    return run_monitored_tick(peer)


def tick_with_agents(host: LocalPeer) -> TickReport:
    """Tick a peer, its agents that have work, and some of the idle ones.

    Returns:
        The peer's report, with those of the agents in `linked`, and their errors in `problems`.

    Raises:
        ShareError: The shared folder cannot be used.
    """
    with ExitStack() as homes, share_reads(host.raw_share), Tidying() as tidying:
        if get_drive(host.raw_share):
            prefetch_for_tick(host)
            with ExitStack() as previews:  # The host's tick may add or remove agents.
                agents = _open_agents(host, TickReport(host.name), previews)
                _prefetch_for_agents(agents, IDLE_AGENTS_PER_TICK)
        report = run_monitored_tick(host, tidying=tidying)
        agents = _open_agents(host, report, homes)
        _tick_agents(host, agents, report, IDLE_AGENTS_PER_TICK, tidying)
    return report


def tick_unattended_agents(host: LocalPeer) -> None:
    """Tick a peer's agents that have work, unless its daemon does.

    Raises:
        ShareError: The shared folder cannot be used.
    """
    if not lock.is_held(host.folder, lock.DAEMON_LOCK):
        report = TickReport(host.name)
        with ExitStack() as homes, share_reads(host.raw_share), Tidying() as tidying:
            agents = _open_agents(host, report, homes)
            _prefetch_for_agents(agents, 0)
            _tick_agents(host, agents, report, 0, tidying)


def _open_agents(host: LocalPeer, report: TickReport, homes: ExitStack) -> list[LocalPeer]:
    """Open a peer's active agents, beginning with the one whose last tick is the oldest."""
    agents = []
    for folder in list_agent_folders(host.folder):
        with _report_error(report):
            agent = open_hosted_agent(host, folder)
            homes.enter_context(closing(agent.home))
            if is_active_agent(agent):
                agents.append(agent)
            else:
                end_dead_turn(agent)  # It has no more ticks that would clean up its directory.
    return sorted(agents, key=lambda agent: agent.home.state.get(state_keys.LAST_TICK_AT))


def _prefetch_for_agents(agents: list[LocalPeer], certain_count: int) -> None:
    """Start the reads of the first agents' ticks, and those that show if the others have work."""
    for position, agent in enumerate(agents):
        with suppress(SomaError):  # Its tick reports a damaged agent.
            if position < certain_count:
                prefetch_for_tick(agent)
            else:
                inbox.prefetch_inbox(agent.raw_share, agent.name)


def _tick_agents(
    host: LocalPeer,
    agents: list[LocalPeer],
    report: TickReport,
    certain_count: int,
    tidying: Tidying,
) -> None:
    """Tick the agents that have work, and then the first `certain_count` in any case."""
    for position, agent in sorted(enumerate(agents), key=lambda entry: entry[0] < certain_count):
        assert agent.folder is not None
        with _report_error(report), recording_agent_tick(host, agent):
            tidying.settle()  # A turn's process may be waiting for its agent's lock.
            with agent.home.db.pin_data_version(), host.home.db.pin_data_version():
                is_due = position < certain_count or _has_work(agent, host)
            if not is_due:
                report.linked[agent.folder] = _build_idle_report(agent)
                continue
            agent.next_tick_ms = stretch_interval_ms(host.next_tick_ms, len(agents))
            report.linked[agent.folder] = run_monitored_tick(agent, tidying=tidying)
            if report.linked[agent.folder].state == "paused":  # It may have learned of a move.
                end_dead_turn(agent)
            elif report.linked[agent.folder].state == "busy":
                require_not_stalled(agent)


@contextmanager
def _report_error(report: TickReport) -> Iterator[None]:
    try:
        yield
    except ShareError:
        raise
    except SomaError as error:
        report.problems.append(f"an agent's tick failed: {error}")


def _has_work(agent: LocalPeer, host: LocalPeer) -> bool:
    """Return whether an agent's tick could do more than renew a heartbeat that is still valid."""
    home = agent.home
    state = home.state
    age_ms = agent.clock.wall_ms() - state.get(state_keys.LAST_TICK_AT)
    if (
        state.get(state_keys.LAST_TICK_RESULT) != "ok"
        or has_agent_failed(host, agent)
        or not 0 <= age_ms <= max(agent.next_tick_ms - host.next_tick_ms // 2, 0)
        or state.get(state_keys.TURN_ITEM_CURSOR) != statistics.get_last_item_row_id(home.db)
        or home.messages.list_unacknowledged()
        or not is_idle(agent)
    ):
        return True
    members = sorted(get_authorization(host).active_members - {agent.name})
    feeds = home.received.get_feed_positions()
    digests = home.documents.get_digests()
    with get_batching(host.raw_share).snapshot(allow_cached=True):
        changes = detect_changes(host.raw_share, agent.name, members, feeds, digests)
    # A member that has joined by a ticket concerns an agent only once it has written something.
    has_documents = changes.documents and {*changes.documents} - get_known_paths(home)
    return bool(changes.pages or changes.announcements or has_documents)


def _build_idle_report(agent: LocalPeer) -> TickReport:
    state = agent.home.state
    return TickReport(
        agent.name, seq=state.get(state_keys.HEARTBEAT_SEQ), tick=state.get(state_keys.TICK)
    )
