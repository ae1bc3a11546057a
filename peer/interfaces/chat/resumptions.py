"""Follow each notification that agents have stopped with one that they work again (NOTIFY-15)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence, Set

from peer.agents.status import AgentSummary, list_agents
from peer.channels.notification import Notification
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.trust.governance.authorization import get_authorization
from peer.trust.members import is_steward
from peer.trust.policy import list_own_machines
from soma_protocol.governance.documents import describe_halts

_STOP_KINDS = ("paused_agent", "silent_machine", "withheld_document")


def add_resumptions(
    peer: LocalPeer, entries: Sequence[Notification], stopped: Set[str]
) -> list[Notification]:
    """Name the agents that each notification stops, and add one for each that works again.

    Args:
        peer: The local machine.
        entries: All other notifications.
        stopped: The agents of whose stop any target has heard.
    """
    has_stop = any(
        entry.stops or (entry.item and entry.item.kind in _STOP_KINDS) for entry in entries
    )
    if not (stopped or has_stop or get_authorization(peer).all_halts):
        return list(entries)
    agents = list_agents(peer)
    entries = [entry._replace(stops=_list_stopped(peer, entry, agents)) for entry in entries]
    entries += _describe_halt(peer, agents)
    stopped = stopped - {name for entry in entries for name in entry.stops}
    return entries + [
        Notification(f"resumed:{agent.name}", f"{agent.name} works again.", resumes=agent.name)
        for agent in agents
        if agent.name in stopped and agent.state in ("idle", "busy")
    ]


def _list_stopped(
    peer: LocalPeer, entry: Notification, agents: Sequence[AgentSummary]
) -> tuple[str, ...]:
    kind, subject = (entry.item.kind, entry.item.subject) if entry.item else ("", "")
    if kind == "silent_machine":
        return tuple(agent.name for agent in agents if agent.machine == subject)
    if kind == "paused_agent":  # One item stands for a machine's agents that have one reason.
        causes = [(agent.machine, agent.reason) for agent in agents if agent.name == subject]
        return tuple(agent.name for agent in agents if (agent.machine, agent.reason) in causes)
    if kind == "withheld_document" and not get_authorization(peer).may_act:
        return tuple(agent.name for agent in agents if agent.is_local)
    return entry.stops


def _describe_halt(peer: LocalPeer, agents: Sequence[AgentSummary]) -> Iterator[Notification]:
    """Yield the halt of this machine's agents, unless the user is a steward and so knows of it."""
    names = tuple(agent.name for agent in agents if agent.is_local and agent.state == "halted")
    machines = (peer.name, *list_own_machines(peer))
    if names and not any(is_steward(peer, peer.full_address(name)) for name in machines):
        halts = get_authorization(peer).get_halts_for(peer.full_address(names[0]))
        reason = one_line("; ".join(describe_halts(halts)), 300)
        text = f"! A steward has halted {', '.join(names)}: {reason}"
        yield Notification("halted", f"{text}\n→ ask the steward to run `peer resume`", stops=names)
