"""Tick the agents that a peer hosts, so that one scheduled job serves all of them.

An agent is ticked if anything has arrived or is due for it. The idle ones only have to write their
heartbeats, and take turns at that, so that a job costs about the same however many there are. They
announce a correspondingly longer interval. The host and its agents read each heartbeat once between
them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager

from peer.agents.peers import is_active_agent, open_hosted_agent
from peer.agents.runner.launcher import end_dead_turn, is_idle
from peer.home import lock
from peer.home.agent_facts import list_agent_folders
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys, statistics
from peer.home.tick_report import TickReport
from peer.service.tick.runner import (
    IDLE_AGENTS_PER_TICK,
    announce_next_tick,
    run_monitored_tick,
    stretch_interval_ms,
)
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import ShareError, SomaError
from soma_registry.batch import get_batching
from soma_registry.changes import detect_changes
from soma_registry.heartbeat_cache import HeartbeatCache


def tick_agent(peer: LocalPeer) -> TickReport:
    """Run one tick of an agent, which starts a turn if one is due."""
    announce_next_tick(peer)
    return run_monitored_tick(peer)


@contextmanager
def share_heartbeats(host: LocalPeer, agents: Iterable[LocalPeer] = ()) -> Iterator[None]:
    """Let a host and some of its agents read each heartbeat once for all ticks in the block.

    A nested block adds its agents to the round of the outer one.
    """
    cache = host.heartbeat_cache or HeartbeatCache(host.clock.monotonic_ms)
    joining = [peer for peer in (host, *agents) if peer.heartbeat_cache is None]
    for peer in joining:
        peer.heartbeat_cache = cache
    try:
        yield
    finally:
        for peer in joining:
            peer.heartbeat_cache = None


def tick_agents(
    host: LocalPeer, report: TickReport, max_idle_ticks: int = IDLE_AGENTS_PER_TICK
) -> None:
    """Tick a peer's agents that have work, and some of the idle ones.

    Args:
        host: The peer.
        report: Gets the report of each agent in `linked`, and their errors in `problems`.
        max_idle_ticks: How many of those whose last ticks are the oldest are ticked in any case.

    Raises:
        ShareError: The shared folder cannot be used.
    """
    with ExitStack() as stack:
        agents = []
        for folder in list_agent_folders(host.folder):
            with _report_error(report):
                agent = open_hosted_agent(host, folder)
                stack.enter_context(closing(agent.home))
                if is_active_agent(agent):
                    agents.append((folder, agent))
                else:
                    end_dead_turn(agent)  # It has no more ticks that would clean up its directory.
        agents.sort(key=lambda entry: entry[1].home.state.get(state_keys.LAST_TICK_AT))
        stack.enter_context(share_heartbeats(host, [agent for _, agent in agents]))
        for position, (folder, agent) in enumerate(agents):
            with _report_error(report):
                with agent.home.db.pin_data_version(), host.home.db.pin_data_version():
                    is_due = position < max_idle_ticks or _has_work(agent, host)
                if is_due:
                    agent.next_tick_ms = stretch_interval_ms(host.next_tick_ms, len(agents))
                    report.linked[folder] = run_monitored_tick(agent)
                    if report.linked[folder].state == "paused":  # It may have learned of a move.
                        end_dead_turn(agent)
                else:
                    report.linked[folder] = _build_idle_report(agent)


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
        scan = detect_changes(
            host.raw_share, agent.name, members, feeds, digests, agent.heartbeat_cache
        )
    return bool(scan.change_digest)


def _build_idle_report(agent: LocalPeer) -> TickReport:
    state = agent.home.state
    return TickReport(
        agent.name, seq=state.get(state_keys.HEARTBEAT_SEQ), tick=state.get(state_keys.TICK)
    )


def tick_unattended_agents(host: LocalPeer) -> None:
    """Tick a peer's agents that have work, unless its daemon does.

    Raises:
        ShareError: The shared folder cannot be used.
    """
    if not lock.is_held(host.folder, lock.DAEMON_LOCK):
        tick_agents(host, TickReport(host.name), max_idle_ticks=0)
