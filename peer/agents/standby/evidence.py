"""Tell a dead host from a standby that is cut off, and find work that is due (STANDBY-3).

A silent host and a broken connection look the same. The standby therefore trusts the silence only
if it was running all the time, and has had news from elsewhere since.
"""

from __future__ import annotations

from peer.agents.connections.store import CallStore
from peer.agents.replication.copies import AgentCopy, view_copy
from peer.agents.routines.store import RoutineStore
from peer.agents.turns.store import TurnStore
from peer.bus.delivery.heartbeat_age import estimate_silence_ms
from peer.bus.health.liveness import (
    CATCH_UP_MS,
    UNRESPONSIVE_STATES,
    evaluate_liveness,
    find_return_ms,
    list_confirmed_deaths,
)
from peer.home.clock import read_clock
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.neighbours import Neighbour
from peer.home.storage.paths import get_home_root, get_share_directory, list_identities
from peer.trust.governance.authorization import get_authorization
from soma_protocol.governance.documents import Member
from soma_protocol.records import record
from soma_protocol.relay import linked_clusters
from soma_registry import inbox

_LATE_INTERVALS = 1.3  # The failure detector calls a peer late after so many.


@record
class Silence:
    """The time for which an agent's host has sent no heartbeat.

    Attributes:
        host: The host's last heartbeat.
        stamp: Identifies that.
        since_ms: Its wall-clock time.
    """

    host: Neighbour
    stamp: str
    since_ms: int


def is_unresponsive(peer: LocalPeer, row: Neighbour) -> bool:
    """Return whether a neighbour is suspect or dead now, even if it is a steward's machine."""
    state = evaluate_liveness(peer, get_authorization(peer), row, read_clock(peer.clock))
    return state in UNRESPONSIVE_STATES


def find_silence(peer: LocalPeer, agent: Member) -> Silence | None:
    """Return the silence of an agent's host if the failure detector has declared it dead."""
    rows = peer.home.neighbours.all()
    machine, own = rows.get(agent.host), rows.get(agent.name)
    is_declared = peer.home.problems.get_subjects("dead_peer") & {agent.host, agent.name}
    if not (is_declared and machine and is_unresponsive(peer, machine)):
        return None
    if own and (own.lifecycle == "left" or _is_later(peer, own, machine)):
        return None
    stamp = f"{agent.term} {machine.epoch} {machine.seq}"
    return Silence(machine, stamp, _date_heartbeat(peer, machine))


def _is_later(peer: LocalPeer, row: Neighbour, host: Neighbour) -> bool:
    """Return whether a heartbeat was written when the next one of a host was already late.

    Both measures must agree: a heartbeat may be read long after its arrival, and clocks may differ.
    """
    seen_ms = _date_heartbeat(peer, row) - _date_heartbeat(peer, host)
    return min(seen_ms, row.at - host.at) > _LATE_INTERVALS * host.next_tick_ms


def _date_heartbeat(peer: LocalPeer, row: Neighbour) -> int:
    now = read_clock(peer.clock)
    return now.wall_ms - estimate_silence_ms(row, now)


def has_watched(peer: LocalPeer, silence: Silence) -> bool:
    """Return whether a machine has ticked, and had the shared folder, throughout a silence."""
    created_ms = peer.clock.wall_ms() - peer.age_ms
    return max(created_ms, find_return_ms(peer)) <= silence.since_ms


def has_caught_up(peer: LocalPeer, agent: Member, silence: Silence) -> bool:
    """Return whether a silence is more than the lag of a folder after this machine's absence."""
    return has_watched(peer, silence) or bool(
        list_confirmed_deaths(peer) & {agent.host, agent.name}
    )


def is_settled(peer: LocalPeer, silence: Silence, blind_at: int) -> bool:
    """Return whether the host's heartbeats would have arrived since a time without any news."""
    return blind_at <= silence.since_ms or peer.clock.wall_ms() - blind_at >= CATCH_UP_MS


def has_contact(peer: LocalPeer, agent: Member, silence: Silence | None = None) -> bool:
    """Return whether a standby is connected, and has been so since a silent host became late."""
    if not get_share_directory(peer.identity.share):
        return True  # The tick has just asked a git remote or NATS.
    home = get_home_root(peer.folder or "")
    excluded = {agent.host, *(entry.name for _, entry in list_identities(home, "peers", errors=[]))}
    authorization = get_authorization(peer)
    return any(
        not is_unresponsive(peer, row) and (silence is None or _is_later(peer, row, silence.host))
        for name, row in peer.home.neighbours.all().items()
        if name not in excluded and _is_machine(authorization.find_member(name))
    )


def _is_machine(member: Member | None) -> bool:
    if member is None or not member.active or member.host or member.pool:
        return False
    return not linked_clusters(member.roles)


def is_stopped(peer: LocalPeer, agent: Member, copy: AgentCopy | None) -> bool:
    """Return whether a person has halted or paused an agent, or halted its host."""
    authorization = get_authorization(peer)
    if any(authorization.get_halts_for(peer.full_address(n)) for n in (agent.name, agent.host)):
        return True
    if copy is None:
        return False
    with view_copy(peer, copy) as view:
        return bool(view.home.state.get(state_keys.AGENT_PAUSED_AT))


def has_work(peer: LocalPeer, agent: Member, copy: AgentCopy) -> bool:
    """Return whether an agent has mail, a turn or a call to come, or a source to look at."""
    now_ms = peer.clock.wall_ms()
    with view_copy(peer, copy) as view:
        turns, routines = view.home[TurnStore], view.home[RoutineStore]
        if (
            turns.get_running_turn()
            or any(cause.due_at <= now_ms for cause in turns.list_causes("pending", "arrived"))
            or view.home[CallStore].list_open()
            or routines.list_checked()
            or any(0 < routine.next_at <= now_ms for routine in routines.list_all())
        ):
            return True
    address = peer.full_address(agent.name)
    return bool(peer.home.sent.list_open_pages(address)) or inbox.has_pages(peer.share, agent.name)
