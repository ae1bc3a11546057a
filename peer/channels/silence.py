"""Choose the one machine that reports another's death (NOTIFY-12).

Each survivor knows a different part of the waiting work, so any of them may be the only one to
notice. They take turns: the first reports at once and tells the others, and each further one waits
long enough to hear of that. A steward's machine is last, because it may be off unnoticed.

A standby's approval, or the note about its takeover, replaces that report (STANDBY-9).
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import NamedTuple

from peer.agents.standby.approval import is_takeover_denied
from peer.agents.standby_record import find_live_standby, list_spared_agents
from peer.channels.notification import Notification
from peer.channels.state_keys import NOTIFIER_SILENCE
from peer.channels.wire import MAX_SILENCES, NotifierState, Silence
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.members import is_own_machine, is_steward
from soma_protocol.governance.documents import Member

_MARGIN_MS = 2 * 60_000
_MAX_TURN_MS = 20 * 60_000


class _Observation(NamedTuple):
    heartbeat_at: int = -1
    noticed_at: int = 0
    is_reported_here: bool = False


def build_silence_notification(
    peer: LocalPeer, states: Mapping[str, NotifierState], item: ActionItem
) -> Notification:
    """Return the notification about a dead machine, and take it on if it is this one's turn."""
    machine, now_ms = item.subject, peer.clock.wall_ms()
    authorization = get_authorization(peer)
    rows = peer.home.neighbours.all().values()
    times = [row.at for row in rows if machine in (row.name, authorization.get_host(row.name))]
    heartbeat_at = max(times, default=0)
    seen = _load_observation(peer, machine)
    if heartbeat_at > seen.heartbeat_at:
        seen = _Observation(heartbeat_at, now_ms)
    reporters = frozenset(
        address
        for address, state in states.items()
        for silence in state.silences
        if silence.machine == machine and silence.heartbeat_at >= heartbeat_at
    )
    turn_at_ms = min(seen.noticed_at, now_ms) + _compute_wait_ms(peer, states)
    if any(agent.host == machine for agent in list_spared_agents(peer)):
        turn_at_ms += peer.next_tick_ms + _MARGIN_MS  # The next tick may take over, or ask.
    if not reporters and now_ms >= turn_at_ms:
        seen = seen._replace(is_reported_here=True)
    with peer.home.transaction(durable=False):
        peer.home.state.put(NOTIFIER_SILENCE[machine], json.dumps(seen))
    advice, *rest = item.remedy.split("`")  # Each command gets a line, from which it is copied.
    return Notification(
        f"{item.kind}:{machine}:{seen.heartbeat_at}",
        "\n".join([f"! {item.text}", f"→ {advice.strip()}:", *rest[::2]]),
        item,
        senders=frozenset() if seen.is_reported_here else reporters,
        at_ms=now_ms,
        is_urgent=True,
        held_until_ms=0 if seen.is_reported_here or reporters else turn_at_ms,
    )


def is_left_to_standbys(peer: LocalPeer, machine: str) -> bool:
    """Return whether the user hears of a dead machine from the standbys of all of its agents."""
    roster = get_authorization(peer).roster
    members = roster.members if roster else ()
    agents = [member for member in members if member.active and member.host == machine]
    return bool(agents) and all(_is_left_to_standby(peer, agent) for agent in agents)


def _is_left_to_standby(peer: LocalPeer, agent: Member) -> bool:
    if agent.spare is None:
        return False
    if agent.spare.host != peer.name:  # It reports the death itself if it does not ask.
        row = peer.home.neighbours.all().get(agent.spare.host or "")
        return row is not None and row.state in ("alive", "late")
    standby = find_live_standby(peer, agent)
    return standby is not None and bool(standby.loss) and not is_takeover_denied(peer, standby)


def _compute_wait_ms(peer: LocalPeer, states: Mapping[str, NotifierState]) -> int:
    """Return the time that the machines before this one need to notice a death and say so."""
    own_rank = (is_steward(peer, peer.address), peer.address)
    wait_ms = 0
    for address, state in states.items():
        row = peer.home.neighbours.all().get(peer.short_name(address))
        is_earlier = (is_steward(peer, address), address) < own_rank
        may_report = is_earlier and state.targets and is_own_machine(peer, address)
        if may_report and row and row.state in ("alive", "late"):
            wait_ms += min(3 * row.next_tick_ms + _MARGIN_MS, _MAX_TURN_MS)
    return wait_ms


def _load_observation(peer: LocalPeer, machine: str) -> _Observation:
    return _Observation(*json.loads(peer.home.state.get(NOTIFIER_SILENCE[machine]) or "[]"))


def list_reported_silences(peer: LocalPeer) -> tuple[Silence, ...]:
    """Return the latest deaths that this machine has taken on."""
    silences = [
        Silence(machine, seen.heartbeat_at)
        for machine in sorted(peer.home.state.list_suffixes(NOTIFIER_SILENCE))
        if (seen := _load_observation(peer, machine)).is_reported_here
    ]
    return tuple(sorted(silences, key=lambda silence: silence.heartbeat_at)[-MAX_SILENCES:])


def has_dead_host(peer: LocalPeer) -> bool:
    """Return whether a machine with the user's agents is dead, so that work may become overdue."""
    authorization = get_authorization(peer)
    hosts = set(map(authorization.get_host, authorization.list_agents()))
    dead = hosts & peer.home.problems.get_subjects("dead_peer")
    return any(is_own_machine(peer, peer.full_address(name)) for name in dead)
