"""`peer agent list`: show the user's agents."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.agents.status import AgentSummary, list_agents
from peer.home.local_peer import LocalPeer
from peer.home.text import format_known_cost, format_minute, truncate
from peer.interfaces.formatting import output
from peer.interfaces.formatting.status import format_request_counts
from peer.interfaces.operation import Result, operation
from peer.interfaces.views.status import refresh_standbys
from peer.service.tick.receiving import refresh_presence

_WIDTH = 80
_MIN_ROLE_CHARS = 12


@operation(
    "agent list",
    callers=("agent",),
    is_query=True,
    examples=["peer agent list", "peer agent list --json"],
)
def list_own_agents(peer: LocalPeer) -> Result[Sequence[AgentSummary]]:
    """List your agents on all of your machines.

    Note: Each is shown with its last turn, its daily cost, and its open and failed requests.
    """
    warning = refresh_presence(peer)
    refresh_standbys(peer)
    agents = list_agents(peer)
    return Result(agents, _format_agents(agents), [warning])


def _format_agents(agents: Sequence[AgentSummary]) -> Iterator[str]:
    if not agents:
        yield "No agents yet; add one with `peer agent add NAME DIR --role TEXT`"
        return
    header = ["NAME", "STATE", "LAST TURN (UTC)", "24 H"]
    rows = [
        [
            agent.name if agent.is_local else f"{agent.name} on {agent.machine}",
            agent.state,
            format_minute(agent.last_turn_at or "never"),
            format_known_cost(agent.daily_cost, agent.has_unknown_cost),
        ]
        for agent in agents
    ]
    used = sum(max(map(len, column)) + 2 for column in zip(header, *rows, strict=True))
    role_chars = max((output.get_terminal_width() or _WIDTH) - used, _MIN_ROLE_CHARS)
    for row, agent in zip(rows, agents, strict=True):
        row.append(truncate(agent.role, role_chars))
    yield from output.format_table([*header, "ROLE"], rows)
    for agent in agents:
        if agent.reason:
            yield f"{agent.name}: {output.sanitize_line(agent.reason)}"
        if standby := agent.standby:
            state = (
                "ready" if standby.is_ready else f"not ready; see `peer agent show {agent.name}`"
            )
            yield f"{agent.name}: its standby {standby.machine} is {state}"
        if counts := format_request_counts(agent):
            yield f"{agent.name}: {counts}; see `peer request list {agent.name}`"
