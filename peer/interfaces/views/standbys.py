"""The action items and the remedies that concern the standbys of the user's agents (STANDBY-2)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.agents.replication.status import find_current_copy
from peer.agents.standby_status import StandbyStatus
from peer.agents.status import AgentSummary
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.interfaces.views.models import make_action_item


def list_standby_items(peer: LocalPeer, agent: AgentSummary) -> Iterator[ActionItem]:
    """Yield an item for a takeover that holds an agent's calls, and for an unready standby."""
    name, standby = agent.name, agent.standby
    if agent.rival_hosts:
        rivals = " and ".join(agent.rival_hosts)
        text = f"{agent.machine} has taken over {name}; its calls are held until {rivals} stops it"
        remedy = f"start {rivals}, or decide each changing call with `peer approve`"
        if standby and standby.replaced_at:
            remedy += f"; {suggest_return(standby)}"
        yield make_action_item(peer, "taken_over", name, text, remedy, severity="warn")
    if standby and not standby.is_ready and standby.machine not in agent.rival_hosts:
        cause, _, remedy = standby.problems[0].partition("; ")
        text = f"{standby.machine} is not ready to take over {name}: {cause}"
        remedy = remedy or f"see `peer agent show {name}`"
        if standby.is_responding and standby.machine != peer.name:
            remedy = f"on {standby.machine}: {remedy}"
        yield make_action_item(peer, "standby", name, text, remedy, severity="warn")


def suggest_return(standby: StandbyStatus) -> str:
    """Return the step that moves an agent back to the machine which it has left."""
    return f"to move it back, run `{standby.move_command}` on {standby.machine}"


def describe_takeover(agent: AgentSummary) -> str:
    """Return how a standby continues an agent whose host is silent, or "" if none would."""
    name, standby = agent.name, agent.standby
    if standby is None or not standby.is_responding:
        return ""
    machine = standby.machine
    if standby.approval:
        return f"let {machine} take over {name} with `peer approve {standby.approval}`"
    if standby.is_asking:
        return (
            f"{machine} has your decision about {name}; if you denied the takeover, "
            f"`{standby.move_command}` there still makes it"
        )
    if standby.is_ready:
        return f"{machine} takes over {name} when work is due, and asks first if that is not safe"
    if standby.is_listed:
        return f"{machine} is not ready, and so asks you before it takes over {name}"
    return ""


def suggest_replacement(peer: LocalPeer, machine: str, agents: Sequence[AgentSummary]) -> str:
    """Return the remedy for a silent machine that hosts some of the user's agents."""
    takeovers = {agent.name: describe_takeover(agent) for agent in agents}
    steps = [*filter(None, takeovers.values())]
    if not (names := [name for name, takeover in takeovers.items() if not takeover]):
        return "; ".join(steps)
    has_copies = all(find_current_copy(peer, name) for name in names)
    place = peer.name if has_copies else "a machine that has a copy"
    commands = ", ".join(f"`peer agent move {name} ~/agents/{name}`" for name in names)
    return "; ".join(
        [*steps, f"start {machine} again, or if it is lost, run on {place} {commands}"]
    )
