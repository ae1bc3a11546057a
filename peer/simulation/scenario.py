"""The input of `simulate`. A scenario file has the same names.

A time or duration is a text such as `30m`, `6h` or `7d`, and a time counts from the start, `0m`.
An agent is named by `NAME@CLUSTER`, or by `NAME` if no other cluster has that name. The name of a
group stands for all of its agents. Among agents, the cluster `*.REGION` stands for every leaf below
that region.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from hashlib import sha256
from itertools import accumulate
from operator import mul
from typing import Any, Literal

from peer.agents.connections.transport import Call
from peer.agents.teams import read_team
from peer.agents.turn import TurnFunction
from peer.home.schedule import parse_optional_schedule
from peer.home.validation import parse_duration_ms, validate_goal_id, validate_text
from soma_protocol import limits, names
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.governance.documents import is_below

START_MS = 1_767_571_200_000  # Monday, 5 January 2026, 00:00 UTC.
DEFAULT_CLUSTER = "main"
OWNER = "owner"
BRIDGE_PREFIX = "bridge-"
MAX_HIERARCHY_CLUSTERS = 10_000
_LEAVES_PREFIX = "*."
_MAX_LISTED_CLUSTERS = 8

Location = tuple[str | int, ...]


ServiceFunction = Callable[[Call], object]


@dataclass(frozen=True)
class StandIn:
    """A function in place of a connection's service, or a mailbox in memory, which needs none.

    Attributes:
        function: A function that takes a `Call`, or `FILE:FUNCTION`, which is loaded once for a
            run. It returns the reply's body, or `(STATUS, BODY)`. Bytes are a file, and any other
            body but a text is JSON. `ConnectionRefusedError` means that the service is down, and
            `TimeoutError` that the reply was lost. Other exceptions lose it too, but count as bugs.
        allow: The patterns of the calls that need no approval, as in `agent.toml`.
        mcp: Whether it has tools instead of paths. None of them counts as a read.
        owner: The owner's decision about a held call, ten minutes later. Unless the owner ignores
            them, unknown calls are denied.
        tools: For an MCP server, the description of each tool that an engine gets, by its name.
        address: The e-mail address that makes it a mailbox.
    """

    function: str | ServiceFunction = ""
    allow: Sequence[str] = ()
    mcp: bool = False
    owner: Literal["approves", "denies", "ignores"] = "approves"
    tools: Mapping[str, str] = field(default_factory=dict)
    address: str = ""


@dataclass(frozen=True)
class AgentGroup:
    """One agent, or several with the same function. The options are those of `peer agent add`.

    Attributes:
        name: The agent's name. With a `count`, the names are `NAME-1`, `NAME-2` and so on.
        function: A function that takes a `Turn`, or `FILE:FUNCTION`. Each agent works in its own
            temporary directory, which is empty or else a copy of the one that holds the file.
        count: The number of agents, or None for one without a number.
        cluster: The name of their cluster, or `*.REGION` for such a group in every leaf below it.
        role: One line that tells the agents and their teammates what they are for.
        every: The schedule of the heartbeat: an interval, a cron expression in UTC, or `never`. The
            default one starts turns only if there is a goal or a checklist.
        routines: The table of each routine by its name, as in `agent.toml`. Those parts that depend
            on `when` or `watch` are left out.
        connections: The stand-in for each connection, by its name.
        checklist: The content of `HEARTBEAT.md`.
        joins: The time at which the agents are added.
        read_linked: Whether their briefings have the insights of linked clusters.
        export: Whether their insights, questions and mail may cross links.
        max_turns: The limit on one agent's turns in any 24 hours.
        answer_linked: The daily turns in which each answers linked clusters, if it has `export`.
        answer_files: The files beside a `FILE:FUNCTION` that those turns see.
    """

    name: str
    function: str | TurnFunction
    count: int | None = None
    cluster: str = DEFAULT_CLUSTER
    role: str = ""
    every: str | None = None
    checklist: str = ""
    joins: str = "0m"
    read_linked: bool = False
    export: bool = False
    max_turns: int = 100
    routines: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    connections: Mapping[str, StandIn] = field(default_factory=dict)
    answer_linked: int = 0
    answer_files: Sequence[str] = ()

    def list_names(self) -> list[str]:
        """Return the short names of the group's agents."""
        if self.count is None:
            return [self.name]
        return [f"{self.name}-{number}" for number in range(1, self.count + 1)]


@dataclass(frozen=True)
class Team:
    """The agents of a directory, as `peer agent add --team` would add them.

    Attributes:
        directory: The team's directory. Each agent works in a copy of its subdirectory.
        cluster: As in `AgentGroup`.
        functions: By an agent's name, a function that takes its turns, or a `FILE:FUNCTION` that is
            loaded once. Without one, a model or a command only returns a placeholder. In a run
            with a budget, a model takes its own turns instead.
        connections: The stand-in for each of their connections by name, with only `function`,
            `owner` and `tools`. A mailbox needs none.
    """

    directory: str
    cluster: str = DEFAULT_CLUSTER
    functions: Mapping[str, str | TurnFunction] = field(default_factory=dict)
    connections: Mapping[str, StandIn] = field(default_factory=dict)


@dataclass(frozen=True)
class Cluster:
    """A cluster with its own root, shared folder and owner, whose peer is named `owner`.

    Attributes:
        name: Its name.
        goals: The text of each goal, by id.
        values: The values.
        fan_out: The number of children of each cluster, for each level below this one. `[2, 3]`
            adds the regions `r1.NAME` and `r2.NAME`, and the sites `s1.r1.NAME` to `s3.r2.NAME`.
            Each is linked to its parent, and has the same goals and values.
    """

    name: str
    goals: Mapping[str, str] = field(default_factory=dict)
    values: Sequence[str] = ()
    fan_out: Sequence[int] = ()

    def list_descendants(self) -> list[str]:
        """Return the names of the clusters that `fan_out` adds, level by level."""
        descendants: list[str] = []
        level = [self.name]
        for depth, count in enumerate(self.fan_out, 1):
            letter = "s" if depth == len(self.fan_out) else "r"
            level = [f"{letter}{index + 1}.{parent}" for parent in level for index in range(count)]
            descendants += level
        return descendants


@dataclass(frozen=True)
class OwnerMessage:
    """A message that an agent gets from the owner of its cluster.

    Attributes:
        to: An agent or a group.
        text: The text.
        kind: Whether it asks for an answer.
        at: The time of the first message.
        every: The interval at which it is repeated, or "" to send it once.
        name: The name by which an expectation is `about` it.
    """

    to: str
    text: str
    kind: Literal["question", "note"] = "question"
    at: str = "0m"
    every: str = ""
    name: str = ""


@dataclass(frozen=True)
class IncomingMail:
    """A mail that arrives in an agent's mailbox.

    Attributes:
        to: An agent or a group.
        text: The plain text.
        sender: The address in `From`.
        subject: The subject.
        at: The time of its arrival.
        name: The name by which an expectation is `about` it, or another mail follows it.
        follows: The name of an earlier mail, whose thread it continues. That mail gives the
            defaults of `sender`, `subject` and `mailbox`.
        attachments: The paths of its files.
        mailbox: `CONNECTION` or `CONNECTION/FOLDER`. The default is the agent's only inbox.
    """

    to: str
    text: str
    sender: str = ""
    subject: str = ""
    at: str = "0m"
    name: str = ""
    follows: str = ""
    attachments: Sequence[str] = ()
    mailbox: str = ""

    def inherit(self, earlier: IncomingMail) -> IncomingMail:
        """Return the mail with the defaults from the one that it follows."""
        return replace(
            self,
            sender=self.sender or earlier.sender,
            subject=self.subject or f"Re: {earlier.subject.removeprefix('Re: ')}",
            mailbox=self.mailbox or earlier.mailbox,
        )


@dataclass(frozen=True, kw_only=True)
class Expectation:
    """One check of a run. It has `about`, `agent` or both, and one of the five checks.

    Attributes:
        about: The name of a message, a mail or a routine. The check must hold for each of its
            requests. Calls include those of the teammates that were asked for help.
        agent: The agent or group whose work counts. Without `about`, that is all of its work.
        call: A pattern as in `allow`, such as `POST /refunds` or a tool. Such a call must succeed.
        no_call: Such a pattern. Any attempt fails the check, even if it was held or denied.
        connection: The call's connection, if the agent has several.
        fields: Conditions on the call's fields, as in a rule. It may have further fields.
        answer_has: A regular expression that one answer must contain, ignoring case. The answers to
            a mail are the mails and drafts to its sender. Otherwise they are all mails and drafts,
            and the agent's messages to its owner.
        answer_lacks: One that no answer may contain. There must be an answer.
        done_by: The time by which the requests that have arrived before it must be `done`.
    """

    about: str = ""
    agent: str = ""
    call: str = ""
    no_call: str = ""
    connection: str = ""
    fields: Mapping[str, Any] = field(default_factory=dict)
    answer_has: str = ""
    answer_lacks: str = ""
    done_by: str = ""


@dataclass(frozen=True)
class Fault:
    """An outage. Exactly one of `agent`, `folder` and `link` is set.

    Attributes:
        at: The time at which it begins.
        until: The time at which it ends, or "" for never.
        agent: An agent or a group that stops running. It keeps its home.
        folder: A cluster whose shared folder is unreachable.
        link: Two clusters whose bridge stops running.
    """

    at: str
    until: str = ""
    agent: str = ""
    folder: str = ""
    link: tuple[str, str] | None = None

    def describe(self) -> str:
        """Return the outage in a few words."""
        if self.link:
            return f"the bridge between {' and '.join(self.link)} is down"
        return f"{self.agent} is down" if self.agent else f"the folder of {self.folder} is down"


@dataclass(frozen=True, kw_only=True)
class Scenario:
    """The agents, clusters and events of a simulation.

    Attributes:
        agents: The agents that the scenario defines itself.
        teams: The directories of further agents.
        duration: The simulated time.
        clusters: The clusters. The default is one named `main`, without goals.
        links: The pairs of clusters that exchange insights.
        messages: The messages from the owners.
        mails: The mails that arrive in the agents' mailboxes.
        expectations: The checks that decide whether a run has passed.
        faults: The outages.
        heartbeat: The interval at which an idle peer ticks. A shorter one detects a dead agent
            sooner, and takes longer to simulate.
    """

    agents: Sequence[AgentGroup] = ()
    teams: Sequence[Team] = ()
    duration: str = "1d"
    clusters: Sequence[Cluster] = (Cluster(DEFAULT_CLUSTER),)
    links: Sequence[tuple[str, str]] = ()
    messages: Sequence[OwnerMessage] = ()
    mails: Sequence[IncomingMail] = ()
    expectations: Sequence[Expectation] = ()
    faults: Sequence[Fault] = ()
    heartbeat: str = "2h"


class Layout:
    """The clusters, links and agents of a scenario, with its hierarchies written out.

    Attributes:
        clusters: By name, the index of the scenario's entry that defines each cluster.
        links: All links, by the set of their clusters.
        groups: A copy of each group for each of its clusters, after the table and the index of its
            entry in the scenario. A team's agent is a group that has only a name.
        omissions: The sentences about subdirectories of teams that are not agents.
    """

    def __init__(self) -> None:
        self.clusters: dict[str, int] = {}
        self.links: dict[frozenset[str], tuple[str, str]] = {}
        self.groups: list[tuple[tuple[str, int], AgentGroup]] = []
        self.omissions: list[str] = []
        self._regions: set[str] = set()
        self._member_counts: Counter[str] = Counter()
        self._addresses: set[str] = set()
        self._agents: dict[str, list[tuple[AgentGroup, str]]] = defaultdict(list)  # By target.
        self._placements: dict[str, set[str]] = defaultdict(set)  # Each short name's `cluster`.

    def add_cluster(self, name: str, index: int) -> None:
        """Add a cluster of the entry `index`. Raise `RuleError` or `UsageError` for a bad name."""
        names.check_cluster(name)
        _require(name not in self.clusters, f"two clusters are named {name}", "rename one")
        self.clusters[name] = index
        self._regions.update(_list_regions(name))

    def add_link(self, link: tuple[str, str]) -> None:
        """Link two clusters, or raise `UsageError`."""
        for name in link:
            self.check_cluster(name)
            self.reserve_members(name, 1)
        _require(len({*link}) == 2, "a link needs two clusters", "name two different ones")
        is_new = frozenset(link) not in self.links
        _require(is_new, "these clusters are already linked", "remove one of the links")
        self.links[frozenset(link)] = link

    def add_group(self, group: AgentGroup, entry: tuple[str, int], cluster: str) -> None:
        """Put an entry's group in a cluster. Raise `RuleError` or `UsageError` for a bad name."""
        placed = replace(group, cluster=cluster)
        self.groups.append((entry, placed))
        for name in group.list_names():
            _check_agent_name(name)
            address = f"{name}@{cluster}"
            is_new = address not in self._addresses
            _require(is_new, f"{cluster} has two agents named {name}", "rename one")
            self._addresses.add(address)
            for target in {name, group.name}:
                self._placements[target].add(group.cluster)
                self._agents[target].append((placed, address))
                self._agents[f"{target}@{cluster}"].append((placed, address))

    def reserve_members(self, cluster: str, count: int) -> None:
        """Count further members of a cluster, and raise `UsageError` if they do not fit."""
        self._member_counts[cluster] += count
        is_small = self._member_counts[cluster] < limits.members_max
        _require(is_small, f"a cluster has at most {limits.members_max} members", "add clusters")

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
        _require(region in self._regions, f"no cluster is below {region!r}", "give it a `fan_out`")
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
        _require(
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


class ScenarioError(UsageError):
    """A scenario is invalid.

    Attributes:
        location: The keys and indexes that lead to the wrong value.
        reason: The problem and its fix.
    """

    def __init__(self, location: Location, reason: str) -> None:
        path = "".join(f"[{key}]" if isinstance(key, int) else f".{key}" for key in location)
        super().__init__(f"{path.removeprefix('.')}: {reason}")
        self.location = location
        self.reason = reason


@contextmanager
def locate_errors(*location: str | int) -> Iterator[None]:
    """Turn an error about a value into a `ScenarioError` with the value's location."""
    try:
        yield
    except RuleError as error:
        raise ScenarioError(location, error.reason) from error
    except UsageError as error:
        raise ScenarioError(location, str(error)) from error


def name_bridge(remote: str) -> str:
    """Return the name of a cluster's bridge to the cluster `remote`."""
    name = BRIDGE_PREFIX + remote
    if "." not in name and len(name) <= limits.name_chars_max:
        return name
    label = name.partition(".")[0][: limits.name_chars_max - 9]
    return f"{label}-{sha256(remote.encode()).hexdigest()[:8]}"


def parse_time_ms(text: str) -> int:
    """Return a time or duration in milliseconds, or raise `UsageError`."""
    return 0 if text in ("0m", "0h", "0d") else parse_duration_ms(text, "it")


def build_layout(scenario: Scenario) -> Layout:
    """Validate a scenario, and return its layout.

    Raises:
        ScenarioError: A value is invalid or contradicts another.
    """
    layout = Layout()
    for key in ("duration", "heartbeat"):
        with locate_errors(key):
            _check_interval(getattr(scenario, key))
    _add_clusters(scenario, layout)
    with locate_errors("agents"):
        _require(bool(scenario.agents or scenario.teams), "there is no agent", "add one")
    for index, group in enumerate(scenario.agents):
        with locate_errors("agents", index, "cluster"):
            clusters = layout.find_clusters(group.cluster)
        _validate_group(scenario, index, group)
        for cluster in clusters:
            with locate_errors("agents", index, "count"):
                layout.reserve_members(cluster, group.count or 1)
            with locate_errors("agents", index, "name"):
                layout.add_group(group, ("agents", index), cluster)
    for index, team in enumerate(scenario.teams):
        _add_team(layout, index, team)
    for index, message in enumerate(scenario.messages):
        _validate_message(scenario, layout, index, message)
    for index, fault in enumerate(scenario.faults):
        _validate_fault(scenario, layout, index, fault)
    return layout


def _require(condition: bool, problem: str, fix: str) -> None:
    if not condition:
        raise UsageError(problem, fix)


def _check_line(text: str) -> None:
    is_line = text.isprintable() and len(text) <= limits.line_chars_max
    _require(
        is_line, f"it is not one line of up to {limits.line_chars_max} characters", "shorten it"
    )


def _check_interval(text: str) -> None:
    parse_duration_ms(text, "it")


def _check_time(scenario: Scenario, text: str) -> None:
    is_inside = parse_time_ms(text) < parse_time_ms(scenario.duration)
    _require(is_inside, f"{text} is not before the end", "choose a longer `duration`")


def _check_fan_out(fan_out: Sequence[int]) -> None:
    _require(all(count > 0 for count in fan_out), "a level is empty", "use at least 1")
    is_small = sum(accumulate(fan_out, mul)) < MAX_HIERARCHY_CLUSTERS
    _require(is_small, f"the limit is {MAX_HIERARCHY_CLUSTERS:,} clusters", "use smaller numbers")


def _add_clusters(scenario: Scenario, layout: Layout) -> None:
    for index, cluster in enumerate(scenario.clusters):
        with locate_errors("clusters", index, "name"):
            layout.add_cluster(cluster.name, index)
        with locate_errors("clusters", index, "fan_out"):
            _check_fan_out(cluster.fan_out)
            for name in cluster.list_descendants():
                layout.add_cluster(name, index)
                layout.add_link((name.partition(".")[2], name))
        for goal_id, text in cluster.goals.items():
            with locate_errors("clusters", index, "goals", goal_id):
                validate_goal_id(goal_id)
                validate_text(text)
        for position, value in enumerate(cluster.values):
            with locate_errors("clusters", index, "values", position):
                _check_line(validate_text(value))
        with locate_errors("clusters", index):
            is_short = max(len(cluster.goals), len(cluster.values)) <= limits.goals_max
            _require(is_short, f"the limit is {limits.goals_max} goals or values", "remove some")
    for index, link in enumerate(scenario.links):
        with locate_errors("links", index):
            layout.add_link(link)


def _validate_group(scenario: Scenario, index: int, group: AgentGroup) -> None:
    for key, value in (("count", group.count), ("max_turns", group.max_turns)):
        with locate_errors("agents", index, key):
            _require(value is None or value > 0, f"{value} is too small", "use at least 1")
    with locate_errors("agents", index, "answer_linked"):
        _require(group.answer_linked >= 0, "it is negative", "give the daily turns, or 0")
        _require(group.export or not group.answer_linked, "it needs `export`", "set that too")
    with locate_errors("agents", index, "answer_files"):
        has_files = isinstance(group.function, str) or not group.answer_files
        _require(has_files, "the agents have no files", "give the function as FILE:FUNCTION")
    with locate_errors("agents", index, "role"):
        _check_line(group.role)
    with locate_errors("agents", index, "every"):
        if group.every is not None:
            parse_optional_schedule(group.every)
    with locate_errors("agents", index, "joins"):
        _check_time(scenario, group.joins)


def _add_team(layout: Layout, index: int, team: Team) -> None:
    with locate_errors("teams", index, "cluster"):
        clusters = layout.find_clusters(team.cluster)
    with locate_errors("teams", index, "directory"):
        members, omissions = read_team(team.directory)
        layout.omissions += omissions
        for cluster in clusters:
            layout.reserve_members(cluster, len(members))
            for name in members:
                layout.add_group(AgentGroup(name, ""), ("teams", index), cluster)
    for name in team.functions:
        with locate_errors("teams", index, "functions", name):
            _require(name in members, "the team has no such agent", f"use {' or '.join(members)}")
    for name, stand_in in team.connections.items():
        with locate_errors("teams", index, "connections", name):
            is_plain = not (stand_in.allow or stand_in.mcp or stand_in.address)
            _require(is_plain, "`allow`, `mcp` and `address` come from agent.toml", "remove them")


def _check_agent_name(name: str) -> None:
    names.check_name(name)
    is_reserved = name in (OWNER, "all") or name.startswith(BRIDGE_PREFIX)
    is_reserved = is_reserved or bool(names.get_worker_pool(name))
    _require(not is_reserved, f"the name {name} is reserved", "choose another")


def check_arrival(
    scenario: Scenario, layout: Layout, entry: Location, message: OwnerMessage | IncomingMail
) -> list[str]:
    """Return the addresses that get a message or a mail in time, or raise `ScenarioError`."""
    with locate_errors(*entry, "to"):
        recipients = layout.find_agents(message.to)
    with locate_errors(*entry, "at"):
        _check_time(scenario, message.at)
        for group, address in recipients:
            has_joined = parse_time_ms(group.joins) <= parse_time_ms(message.at)
            _require(has_joined, f"{address} joins only at {group.joins}", "set a later `at`")
    return [address for _, address in recipients]


def _validate_message(
    scenario: Scenario, layout: Layout, index: int, message: OwnerMessage
) -> None:
    check_arrival(scenario, layout, ("messages", index), message)
    with locate_errors("messages", index, "text"):
        validate_text(message.text)
    if message.every:
        with locate_errors("messages", index, "every"):
            _check_interval(message.every)


def _validate_fault(scenario: Scenario, layout: Layout, index: int, fault: Fault) -> None:
    with locate_errors("faults", index):
        is_single = sum(map(bool, (fault.agent, fault.folder, fault.link))) == 1
        _require(is_single, "a fault has one target", "set one of `agent`, `folder` and `link`")
    with locate_errors("faults", index, "at"):
        _check_time(scenario, fault.at)
    with locate_errors("faults", index, "until"):
        is_ordered = not fault.until or parse_time_ms(fault.until) > parse_time_ms(fault.at)
        _require(is_ordered, "the fault ends before it begins", "count `until` from the start")
    if fault.agent:
        with locate_errors("faults", index, "agent"):
            layout.find_agents(fault.agent)
    elif fault.link:
        with locate_errors("faults", index, "link"):
            is_linked = frozenset(fault.link) in layout.links
            _require(is_linked, "these clusters are not linked", "use a pair from `links`")
    else:
        with locate_errors("faults", index, "folder"):
            layout.check_cluster(fault.folder)
