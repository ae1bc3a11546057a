"""Lay out a scenario's clusters, links and agents, and check the references between its tables."""

from __future__ import annotations

from collections import Counter, defaultdict
from hashlib import sha256

from peer.agents.teams import read_team
from peer.home.config.toml_lines import KeyPath
from peer.simulation.scenario import (
    MAX_CLUSTERS,
    OWNER,
    AgentGroup,
    Fault,
    IncomingMail,
    OwnerMessage,
    Scenario,
    Team,
    parse_time_ms,
    require,
)
from peer.simulation.scenario_file import locate_errors
from soma_protocol import limits, names
from soma_protocol.errors import UsageError
from soma_protocol.governance.documents import is_below

BRIDGE_PREFIX = "bridge-"
MAX_AGENTS = 100_000
MAX_STANDBYS = 10  # Each adds three peers that tick every five minutes.
_LEAVES_PREFIX = "*."
_MAX_LISTED_CLUSTERS = 8


class Layout:
    """The clusters, links and agents of a scenario, with its hierarchies written out.

    Attributes:
        clusters: By name, the index of the scenario's entry that defines each cluster.
        links: All links, by the set of their clusters.
        groups: A copy of each group for each of its clusters, after the table and the index of its
            entry in the scenario. A team's agent is a group that has only a name.
        omissions: The sentences about subdirectories of teams that are not agents.
        machines: The names of the host and the standby of each agent that has one, by its address.
    """

    def __init__(self) -> None:
        self.clusters: dict[str, int] = {}
        self.links: dict[frozenset[str], tuple[str, str]] = {}
        self.groups: list[tuple[tuple[str, int], AgentGroup]] = []
        self.omissions: list[str] = []
        self.machines: dict[str, tuple[str, str]] = {}
        self._regions: set[str] = set()
        self._member_counts: Counter[str] = Counter()
        self._addresses: set[str] = set()
        self._agents: dict[str, list[tuple[AgentGroup, str]]] = defaultdict(list)  # By target.
        self._placements: dict[str, set[str]] = defaultdict(set)  # Each short name's `cluster`.

    def add_cluster(self, name: str, index: int) -> None:
        """Add a cluster of the entry `index`. Raise `RuleError` or `UsageError` for a bad name."""
        names.check_cluster(name)
        require(name not in self.clusters, f"two clusters are named {name}", "rename one")
        is_small = len(self.clusters) < MAX_CLUSTERS
        require(is_small, f"the limit is {MAX_CLUSTERS:,} clusters", "remove some")
        self.clusters[name] = index
        self._regions.update(_list_regions(name))

    def add_link(self, link: tuple[str, str]) -> None:
        """Link two clusters, or raise `UsageError`."""
        for name in link:
            self.check_cluster(name)
            self.reserve_members(name, 1)
        require(len({*link}) == 2, "a link needs two clusters", "name two different ones")
        is_new = frozenset(link) not in self.links
        require(is_new, "these clusters are already linked", "remove one of the links")
        self.links[frozenset(link)] = link

    def add_group(self, group: AgentGroup, entry: tuple[str, int], cluster: str) -> None:
        """Put an entry's group in a cluster. Raise `RuleError` or `UsageError` for a bad name."""
        placed = group.model_copy(update={"cluster": cluster})
        self.groups.append((entry, placed))
        for name in group.list_names():
            _check_agent_name(name)
            address = f"{name}@{cluster}"
            is_new = address not in self._addresses
            require(is_new, f"{cluster} has two agents named {name}", "rename one")
            is_small = len(self._addresses) < MAX_AGENTS
            require(is_small, f"the limit is {MAX_AGENTS:,} agents", "use fewer")
            self._addresses.add(address)
            for target in {name, group.name}:
                self._placements[target].add(group.cluster)
                self._agents[target].append((placed, address))
                self._agents[f"{target}@{cluster}"].append((placed, address))

    def add_machines(self, address: str) -> None:
        """Give an agent a host and a standby, or raise `UsageError`. Add all groups first."""
        number, cluster = len(self.machines) + 1, address.partition("@")[2]
        require(number <= MAX_STANDBYS, f"the limit is {MAX_STANDBYS} standbys", "use fewer")
        self.reserve_members(cluster, 2)
        self.machines[address] = (f"host-{number}", f"standby-{number}")
        for name in self.machines[address]:
            is_free = f"{name}@{cluster}" not in self._addresses
            require(is_free, f"its machine is named {name}, like an agent", "rename that agent")

    def reserve_members(self, cluster: str, count: int) -> None:
        """Count further members of a cluster, and raise `UsageError` if they do not fit."""
        self._member_counts[cluster] += count
        is_small = self._member_counts[cluster] < limits.members_max
        require(is_small, f"a cluster has at most {limits.members_max} members", "add clusters")

    def check_cluster(self, name: str) -> None:
        """Raise `UsageError` unless a cluster has this name."""
        if name not in self.clusters:
            choices = ", ".join([*self.clusters][:_MAX_LISTED_CLUSTERS])
            if (remainder := len(self.clusters) - _MAX_LISTED_CLUSTERS) > 0:
                choices += f" and {remainder} more"
            raise UsageError(f"no cluster is named {name!r}", f"choose from {choices}")

    def find_clusters(self, target: str) -> list[str]:
        """Return the clusters that a name or `*.REGION` stands for, or raise `UsageError`."""
        region = target.removeprefix(_LEAVES_PREFIX)
        if region == target:
            self.check_cluster(target)
            return [target]
        require(region in self._regions, f"no cluster is below {region!r}", "give it a `fan_out`")
        below = [name for name in self.clusters if is_below(name, region)]
        return [name for name in below if name not in self._regions]

    def find_agents(self, target: str) -> list[tuple[AgentGroup, str]]:
        """Return the group and the full address of each agent that a name stands for.

        Raises:
            UsageError: No agent has the name, or groups in different clusters have it.
        """
        name, _, place = target.partition("@")
        clusters = self.find_clusters(place) if place and name in self._agents else ()
        keys = [f"{name}@{cluster}" for cluster in clusters] if place else [name]
        matches = [match for key in keys for match in self._agents.get(key, ())]
        require(
            bool(matches), f"no agent is named {target!r}", "use a name from `agents` or a team"
        )
        if not place and len(self._placements[name]) > 1:
            raise UsageError(f"several clusters have {name!r}", f"write {name}@CLUSTER")
        return matches

    def compute_level(self, cluster: str) -> int:
        """Return the number of clusters above one, which is 0 for a root."""
        return sum(region in self.clusters for region in _list_regions(cluster))


def _list_regions(cluster: str) -> list[str]:
    labels = cluster.split(".")
    return [".".join(labels[start:]) for start in range(1, len(labels))]


def name_bridge(remote: str) -> str:
    """Return the name of a cluster's bridge to the cluster `remote`."""
    name = BRIDGE_PREFIX + remote
    if "." not in name and len(name) <= limits.name_chars_max:
        return name
    label = name.partition(".")[0][: limits.name_chars_max - 9]
    return f"{label}-{sha256(remote.encode()).hexdigest()[:8]}"


def build_layout(scenario: Scenario) -> Layout:
    """Return a scenario's layout, or raise `FieldError` if a value contradicts another."""
    layout = Layout()
    _add_clusters(scenario, layout)
    require(scenario.agents or scenario.teams, "there is no agent", "add one", "agents")
    for index, group in enumerate(scenario.agents):
        _check_time(scenario, group.joins, "agents", index, "joins")
        is_exported = group.export or not group.answer_linked
        require(is_exported, "it needs `export`", "set that too", "agents", index, "answer_linked")
        with locate_errors("agents", index, "cluster"):
            clusters = layout.find_clusters(group.cluster)
        for cluster in clusters:
            with locate_errors("agents", index, "count"):
                layout.reserve_members(cluster, group.count or 1)
            with locate_errors("agents", index, "name"):
                layout.add_group(group, ("agents", index), cluster)
    for index, team in enumerate(scenario.teams):
        _add_team(layout, index, team)
    for entry, group in layout.groups:
        if group.standby:
            with locate_errors(*entry, "standbys" if entry[0] == "teams" else "standby"):
                layout.add_machines(f"{group.name}@{group.cluster}")
    for index, message in enumerate(scenario.messages):
        check_arrival(scenario, layout, ("messages", index), message)
    for index, fault in enumerate(scenario.faults):
        _check_time(scenario, fault.at, "faults", index, "at")
        _check_target(layout, index, fault)
    return layout


def _check_time(scenario: Scenario, text: str, *location: str | int) -> None:
    is_inside = parse_time_ms(text) < parse_time_ms(scenario.duration)
    require(is_inside, f"{text} is not before the end", "choose a longer `duration`", *location)


def _add_clusters(scenario: Scenario, layout: Layout) -> None:
    for index, cluster in enumerate(scenario.clusters):
        with locate_errors("clusters", index, "name"):
            layout.add_cluster(cluster.name, index)
        with locate_errors("clusters", index, "fan_out"):
            for name in cluster.list_descendants():
                layout.add_cluster(name, index)
                layout.add_link((name.partition(".")[2], name))
    for index, link in enumerate(scenario.links):
        with locate_errors("links", index):
            layout.add_link(link)


def _add_team(layout: Layout, index: int, team: Team) -> None:
    with locate_errors("teams", index, "cluster"):
        clusters = layout.find_clusters(team.cluster)
    with locate_errors("teams", index, "directory"):
        members, omissions = read_team(team.directory)
        layout.omissions += omissions
        for cluster in clusters:
            layout.reserve_members(cluster, len(members))
            for name in members:
                group = AgentGroup(name, "", standby=name in team.standbys)
                layout.add_group(group, ("teams", index), cluster)
    fix = f"use {' or '.join(members)}"
    for name in team.functions:
        with locate_errors("teams", index, "functions", name):
            require(name in members, "the team has no such agent", fix)
    for name in team.standbys:
        require(name in members, f"the team has no agent {name!r}", fix, "teams", index, "standbys")


def _check_agent_name(name: str) -> None:
    names.check_name(name)
    is_reserved = name in (OWNER, "all") or name.startswith(BRIDGE_PREFIX)
    is_reserved = is_reserved or bool(names.get_worker_pool(name))
    require(not is_reserved, f"the name {name} is reserved", "choose another")


def check_arrival(
    scenario: Scenario, layout: Layout, entry: KeyPath, message: OwnerMessage | IncomingMail
) -> list[str]:
    """Return the addresses that get a message or a mail in time, or raise `FieldError`."""
    with locate_errors(*entry, "to"):
        recipients = layout.find_agents(message.to)
    _check_time(scenario, message.at, *entry, "at")
    for group, address in recipients:
        has_joined = parse_time_ms(group.joins) <= parse_time_ms(message.at)
        problem = f"{address} joins only at {group.joins}"
        require(has_joined, problem, "set a later `at`", *entry, "at")
    return [address for _, address in recipients]


def _check_target(layout: Layout, index: int, fault: Fault) -> None:
    if fault.agent:
        with locate_errors("faults", index, "agent"):
            agents = layout.find_agents(fault.agent)
        for group, address in agents:
            problem, fix = f"{address} has no standby", "give it one, or remove `cut_off`"
            require(group.standby or not fault.cut_off, problem, fix, "faults", index, "cut_off")
            is_early = group.standby and parse_time_ms(fault.at) < parse_time_ms(group.joins)
            problem = f"{address} joins only at {group.joins}"
            require(not is_early, problem, "set a later `at`", "faults", index, "at")
    elif fault.link:
        with locate_errors("faults", index, "link"):
            is_linked = frozenset(fault.link) in layout.links
            require(is_linked, "these clusters are not linked", "use a pair from `links`")
    else:
        with locate_errors("faults", index, "folder"):
            layout.check_cluster(fault.folder)
