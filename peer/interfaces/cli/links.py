"""Describe each direction of a home's links, and offer the choice of what agents export.

Exporting is an option of each agent. Linking offers to set it for the agents that are on this
machine now, so an agent that is elsewhere or is added later never exports without its own choice.
"""

from __future__ import annotations

import sys
import textwrap
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing

import click

from peer.agents.hosting import list_changed_exports, open_agent, set_export
from peer.agents.status import list_agents
from peer.home.agent_facts import find_host_folder
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import list_identities
from peer.home.text import Row, format_minute
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.knowledge.gossip.status import LinkStatus, list_link_statuses
from peer.platform.terminal import is_terminal
from peer.service.tick.agents import tick_agent
from peer.service.tick.receiving import fetch_presence
from soma_protocol.errors import SomaError
from soma_protocol.records import replace

EXPORT_OPTION = click.option(
    "--export/--no-export",
    default=None,
    help="Let linked clusters read what this machine's agents publish from now on",
)
LATER_AGENTS_NOTE = "an agent that you add later exports only if you give it --export"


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
        yield from _format_exports(agents)
        yield from _format_readers(agents)


def _format_exports(agents: Sequence[Row]) -> Iterator[str]:
    """Yield the agents that export, and a command for each of the others."""
    exporting = [_name_agent(agent) for agent in agents if agent["exports_insights"]]
    yield f"  export their insights and questions: {', '.join(exporting) or 'none'}"
    if exporting:
        yield output.dim("    to stop one: peer agent add NAME --no-export")
    if private := [agent for agent in agents if not agent["exports_insights"]]:
        yield "  keep all that they write in their team, until you run:"
    for agent in private:
        place = "" if agent["is_local"] else f"  # on {agent['machine']}"
        yield output.sanitize_line(f"    peer agent add {agent['name']} --export{place}")


def _name_agent(agent: Row) -> str:
    place = "" if agent["is_local"] else f" (on {agent['machine']})"
    return output.sanitize_line(f"{agent['name']}{place}")


def _format_readers(agents: Sequence[Row]) -> Iterator[str]:
    """Yield the agents that read linked insights, and those that do not with the option for it."""
    names: dict[bool, list[str]] = {True: [], False: []}
    for agent in agents:
        names[bool(agent["reads_linked_insights"])].append(_name_agent(agent))
    yield f"  read linked insights: {', '.join(names[True]) or 'none'}"
    if names[True]:
        yield output.dim("    to stop one: peer agent add NAME --no-read-linked")
    if names[False]:
        yield f"  do not read linked insights: {', '.join(names[False])}"
        yield output.dim("    to let one: peer agent add NAME --read-linked")


def _format_direction(end: LinkStatus, *, has_reverse: bool) -> Iterator[str]:
    """Yield the state of one direction of a link, and its pending items."""
    heading = f"{output.bold(f'{end.source} → {end.cluster}')}  {end.bridge}"
    if end.error is not None:
        since = f" since {format_minute(end.outage_since)}" if end.outage_since else ""
        yield output.dim(f"{end.cluster} is unavailable{since} ({output.sanitize_line(end.error)})")
    others = f"; other bridges: {', '.join(end.other_bridges)}" if end.other_bridges else ""
    if end.has_ended:
        yield f"{heading} has left, so the link has ended"
        yield f"  to clear it: peer network link remove {end.source}"
    elif end.via and end.waiting_for:
        yield f"{heading} waits until a machine of {end.cluster} has synced the link"
    elif end.waiting_for is not None:
        yield f"{heading} waits until {end.waiting_for}@{end.cluster} has synced"
    elif not end.local:
        yield f"{heading} may forward from another machine{others}"
    elif not has_reverse:
        yield f"{heading} forwards nothing; {end.source} does not allow the link"
    elif not end.active:
        yield f"{heading} forwards once {end.source} has admitted the bridge"
    else:
        last = end.last_forwarded_at
        latest = "no items yet" if last is None else f"last item {format_minute(last)}"
        allowance = f"{end.remaining_allowance:,} more allowed this week"
        yield f"{heading} forwards: {latest}, {allowance}{others}"
    if end.via:
        yield f"  through {output.sanitize_line(end.via)}"
    if end.requires_endorsement:
        yield "  its insights reach agents only after a person has endorsed them"
    for row in end.waiting:
        yield f"  {row['count']:,} waiting: {row['reason']}"


def list_links_with_agents(home: str) -> list[LinkStatus]:
    """Return the directions of a home's links, each with the agents of its destination.

    The agents of a cluster in which the home has only a bridge are left out.
    """
    ends = list_link_statuses(home)
    clusters = {end.cluster for end in ends}
    agents = {cluster: _list_cluster_agents(home, cluster) for cluster in clusters}
    return [replace(end, agents=agents[end.cluster]) for end in ends]


def _open_hosts(home: str, clusters: Collection[str]) -> Iterator[LocalPeer]:
    """Yield each peer of a home that can host agents in one of some clusters, while it is open."""
    for folder, identity in list_identities(home, "peers", errors=[]):
        if identity.cluster in clusters and not (identity.for_link or find_host_folder(folder)):
            peer = open_peer(folder, identity)
            with closing(peer.home):
                yield peer


def _list_cluster_agents(home: str, cluster: str) -> tuple[Row, ...]:
    agents: dict[str, Row] = {}
    for host in _open_hosts(home, [cluster]):
        fetch_presence(host)
        for agent in list_agents(host, of_all_users=True):
            if agent.is_local or agent.name not in agents:
                agents[agent.name] = {
                    "name": agent.name,
                    "machine": agent.machine,
                    "is_local": agent.is_local,
                    "exports_insights": agent.exports_insights,
                    "reads_linked_insights": agent.reads_linked_insights,
                }
    return tuple(agents.values())


def offer_export(invocation: Invocation, cluster: str, remote: str, choice: bool | None) -> None:
    """Set whether this machine's agents export. Without a choice, only a terminal is asked.

    An agent that cannot be changed is reported in a warning, with the command that changes it.

    Args:
        invocation: The running command.
        cluster: The cluster of the agents.
        remote: The cluster with which it is being linked.
        choice: The value of `--export`.
    """
    is_asked = not invocation.json and is_terminal(sys.stdin) and is_terminal(sys.stderr)
    if choice is None and not is_asked:
        return
    is_wanted = choice is not False
    for host in _open_hosts(invocation.home, [cluster]):
        folders = list_changed_exports(host, is_wanted=is_wanted)
        if choice is None and not (folders and _confirm_export(folders, remote)):
            continue
        for name, folder in folders.items():
            try:
                set_export(host, name, is_wanted=is_wanted)
            except SomaError as error:
                option = "--export" if is_wanted else "--no-export"
                output.print_warning(
                    f"{name} is unchanged: {error.problem}; run `peer agent add {name} {option}`"
                )
            else:
                agent = open_agent(host, folder)
                with closing(agent.home):
                    tick_agent(agent)  # Bridges read the choice from its heartbeat.


def _confirm_export(names: Collection[str], remote: str) -> bool:
    explanation = (
        f"These agents keep all that they write in their team: {', '.join(names)}. If they export, "
        f"then {remote}, and any cluster that is linked beyond it or later, reads their new "
        "insights and questions to all, and they can write to its members. Their earlier texts "
        "stay here."
    )
    output.print_note(textwrap.fill(explanation, 80))
    return click.confirm("Let them export?", default=False, err=True)


def describe_link_folder(partner: str) -> list[str]:
    """Return the lines that tell a user what the other side of a link folder gets."""
    return textwrap.wrap(
        f"{partner} will get the insights, questions and messages that you export, also earlier "
        "insights without the topic `local`. To verify them, it gets your signed list of members, "
        "roles and links, and it sees when your bridge runs. It gets no cluster key, charter, "
        "alerts or spending. What your other links export passes on to it with their lists of "
        "members, and the reverse.",
        80,
    )


def describe_exports(home: str, cluster: str) -> Iterator[str]:
    """Yield which of a cluster's agents export, and the commands that change it."""
    if agents := _list_cluster_agents(home, cluster):
        yield f"agents of {cluster}"
        yield from _format_exports(agents)
    yield LATER_AGENTS_NOTE
