"""Describe and format each direction of a home's links, with the agents that it affects."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing

from peer.agents.status import list_agents
from peer.home.agent_facts import find_host_folder
from peer.home.local_peer import open_peer
from peer.home.storage.paths import list_identities
from peer.home.text import Row, format_minute
from peer.interfaces.formatting import output
from peer.knowledge.gossip.status import LinkStatus, list_link_statuses
from peer.service.tick.receiving import fetch_presence
from soma_protocol.records import replace


def format_unused_bridges(addresses: Sequence[str]) -> Iterator[str]:
    """Yield a removal hint for each peer whose link no longer exists."""
    for address in addresses:
        yield (
            f"{address} is the bridge of a removed link; to remove it: peer member leave --as "
            f"{address}"
        )


def format_links(ends: Sequence[LinkStatus]) -> Iterator[str]:
    """Yield each link direction, and the agents of each cluster."""
    directions = {(end.source, end.cluster) for end in ends}
    for end in ends:
        yield from _format_direction(end, has_reverse=(end.cluster, end.source) in directions)
    for cluster, agents in {end.cluster: end.agents for end in ends if end.agents}.items():
        yield f"agents of {cluster}"
        yield from _format_choice(agents, "exports_insights", "export insights", "--export")
        reading = "read linked insights"
        yield from _format_choice(agents, "reads_linked_insights", reading, "--read-linked")


def _format_choice(agents: Sequence[Row], field: str, action: str, option: str) -> Iterator[str]:
    """Yield the agents that do something, and those that do not with the option for it."""
    names: dict[bool, list[str]] = {True: [], False: []}
    for agent in agents:
        place = "" if agent["is_local"] else f" (on {agent['machine']})"
        names[bool(agent[field])].append(output.sanitize_line(f"{agent['name']}{place}"))
    yield f"  {action}: {', '.join(names[True]) or 'none'}"
    if names[True]:
        negated = option.replace("--", "--no-")
        yield output.dim(f"    to stop one: peer agent add NAME {negated}")
    if names[False]:
        yield f"  do not {action}: {', '.join(names[False])}"
        yield output.dim(f"    to let one: peer agent add NAME {option}")


def _format_direction(end: LinkStatus, *, has_reverse: bool) -> Iterator[str]:
    """Yield the state of one direction of a link, and its pending items."""
    heading = f"{output.bold(f'{end.source} → {end.cluster}')}  {end.bridge}"
    if end.error is not None:
        since = f" since {format_minute(end.outage_since)}" if end.outage_since else ""
        yield output.dim(f"{end.cluster} is unavailable{since} ({output.sanitize_line(end.error)})")
    others = f"; other bridges: {', '.join(end.other_bridges)}" if end.other_bridges else ""
    if end.waiting_for is not None:
        yield f"{heading} waits until {end.waiting_for}@{end.cluster} has synced"
    elif not end.local:
        yield f"{heading} may forward from another machine{others}"
    elif not has_reverse:
        yield f"{heading} forwards nothing; {end.source} does not allow the link"
    elif not end.active:
        yield f"{heading} forwards once its peer in {end.source} is admitted"
    else:
        last = end.last_forwarded_at
        latest = "no items yet" if last is None else f"last item {format_minute(last)}"
        allowance = f"{end.remaining_allowance:,} more allowed this week"
        yield f"{heading} forwards: {latest}, {allowance}{others}"
    if end.requires_endorsement:
        yield "  its insights reach agents only after a person has endorsed them"
    for row in end.waiting:
        yield f"  {row['count']:,} waiting: {row['reason']}"


def list_links_with_agents(home: str) -> list[LinkStatus]:
    """Return the directions of a home's links, each with the agents of its destination.

    The agents of a cluster in which the home has only a bridge are left out.
    """
    ends = list_link_statuses(home)
    agents: dict[str, dict[str, Row]] = {end.cluster: {} for end in ends}
    for folder, identity in list_identities(home, "peers", errors=[]):
        if identity.cluster in agents and not (identity.for_link or find_host_folder(folder)):
            peer = open_peer(folder, identity)
            with closing(peer.home):
                fetch_presence(peer)
                for agent in list_agents(peer, of_all_users=True):
                    if agent.is_local or agent.name not in agents[identity.cluster]:
                        agents[identity.cluster][agent.name] = {
                            "name": agent.name,
                            "machine": agent.machine,
                            "is_local": agent.is_local,
                            "exports_insights": agent.exports_insights,
                            "reads_linked_insights": agent.reads_linked_insights,
                        }
    return [replace(end, agents=tuple(agents[end.cluster].values())) for end in ends]
