"""The input of `simulate`. A scenario file has the same names.

A time or duration is a text such as `30m`, `6h` or `7d`, and a time counts from the start, `0m`.
An agent is named by `NAME@CLUSTER`, or by `NAME` if no other cluster has that name. The name of a
group stands for all of its agents.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Literal

from peer.agents.connections.transport import Call
from peer.agents.definition.config import Routine
from peer.agents.turn import TurnFunction
from peer.agents.turns.store import HEARTBEAT
from peer.home.schedule import parse_optional_schedule, parse_schedule
from peer.home.validation import parse_duration_ms, validate_goal_ids, validate_text
from soma_protocol import limits, names
from soma_protocol.errors import RuleError, UsageError

START_MS = 1_767_571_200_000  # Monday, 5 January 2026, 00:00 UTC.
DEFAULT_CLUSTER = "main"
OWNER = "owner"
BRIDGE_PREFIX = "bridge-"
_ROUTINE_KEYS = ("text", "every", "when", "watch")

Location = tuple[str | int, ...]


ServiceFunction = Callable[[Call], object]


@dataclass(frozen=True)
class StandIn:
    """A function in place of a connection's service.

    Attributes:
        function: A function that takes a `Call`, or `FILE:FUNCTION`, which is loaded once for a
            run. It returns the reply's body, or `(STATUS, BODY)`; a body that is no text is sent as
            JSON. `ConnectionRefusedError` means that the service is down, and any other exception
            that the reply was lost.
        allow: The patterns of the calls that need no approval, as in `agent.toml`.
        mcp: Whether it has tools instead of paths. None of them counts as a read.
        owner: The owner's decision about a held call, ten minutes later. Unless the owner ignores
            them, unknown calls are denied.
    """

    function: str | ServiceFunction
    allow: Sequence[str] = ()
    mcp: bool = False
    owner: Literal["approves", "denies", "ignores"] = "approves"


@dataclass(frozen=True)
class AgentGroup:
    """One agent, or several with the same function. The options are those of `peer agent add`.

    Attributes:
        name: The agent's name. With a `count`, the names are `NAME-1`, `NAME-2` and so on.
        function: A function that takes a `Turn`, or `FILE:FUNCTION`. Each agent works in its own
            temporary directory, which is empty or else a copy of the one that holds the file.
        count: The number of agents, or None for one without a number.
        cluster: The name of their cluster.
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

    def list_timed_routines(self) -> tuple[Routine, ...]:
        """Return the routines that run on a schedule alone."""
        return tuple(
            Routine(name=name, text=table["text"], every=parse_schedule(table["every"]))
            for name, table in self.routines.items()
            if "every" in table and "when" not in table
        )

    def list_omissions(self) -> list[str]:
        """Return a sentence for each `when` and `watch`, which are not simulated."""
        return [
            f"`{key}` of {self.name}'s routine {name} is not simulated, and starts no turn"
            for name, table in self.routines.items()
            for key in ("when", "watch")
            if key in table
        ]

    def list_names(self) -> list[str]:
        """Return the short names of the group's agents."""
        if self.count is None:
            return [self.name]
        return [f"{self.name}-{number}" for number in range(1, self.count + 1)]


@dataclass(frozen=True)
class Cluster:
    """A cluster with its own root, shared folder and owner, whose peer is named `owner`.

    Attributes:
        name: Its name.
        goals: The text of each goal, by id.
        values: The values.
    """

    name: str
    goals: Mapping[str, str] = field(default_factory=dict)
    values: Sequence[str] = ()


@dataclass(frozen=True)
class OwnerMessage:
    """A message that an agent gets from the owner of its cluster.

    Attributes:
        to: An agent or a group.
        text: The text.
        kind: Whether it asks for an answer.
        at: The time of the first message.
        every: The interval at which it is repeated, or "" to send it once.
    """

    to: str
    text: str
    kind: Literal["question", "note"] = "question"
    at: str = "0m"
    every: str = ""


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
        agents: The agents.
        duration: The simulated time.
        clusters: The clusters. The default is one named `main`, without goals.
        links: The pairs of clusters that exchange insights.
        messages: The messages from the owners.
        faults: The outages.
        heartbeat: The interval at which an idle peer ticks. A shorter one detects a dead agent
            sooner, and takes longer to simulate.
    """

    agents: Sequence[AgentGroup]
    duration: str = "1d"
    clusters: Sequence[Cluster] = (Cluster(DEFAULT_CLUSTER),)
    links: Sequence[tuple[str, str]] = ()
    messages: Sequence[OwnerMessage] = ()
    faults: Sequence[Fault] = ()
    heartbeat: str = "2h"

    def find_agents(self, target: str) -> list[tuple[AgentGroup, str]]:
        """Return the group and the full address of each agent that a name stands for.

        Raises:
            UsageError: No agent has the name, or several clusters have it.
        """
        wanted, _, cluster = target.partition("@")
        matches = [
            (group, f"{name}@{group.cluster}")
            for group in self.agents
            if cluster in ("", group.cluster)
            for name in group.list_names()
            if wanted in (name, group.name)
        ]
        if not matches:
            raise UsageError(f"no agent is named {target!r}", "use a name from `agents`")
        if len({group.cluster for group, _ in matches}) > 1:
            raise UsageError(f"several clusters have {target!r}", f"write {target}@CLUSTER")
        return matches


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


def validate_scenario(scenario: Scenario) -> None:
    """Raise `ScenarioError` for the first value that is invalid or contradicts another."""
    for key in ("duration", "heartbeat"):
        with locate_errors(key):
            _check_interval(getattr(scenario, key))
    _validate_clusters(scenario)
    with locate_errors("agents"):
        _require(bool(scenario.agents), "there is no agent", "add one")
    addresses: dict[str, set[str]] = {cluster.name: set() for cluster in scenario.clusters}
    for index, group in enumerate(scenario.agents):
        _validate_group(scenario, index, group)
        with locate_errors("agents", index, "name"):
            _claim_names(group, addresses[group.cluster])
    for index, message in enumerate(scenario.messages):
        _validate_message(scenario, index, message)
    for index, fault in enumerate(scenario.faults):
        _validate_fault(scenario, index, fault)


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


def _check_cluster(scenario: Scenario, name: str) -> None:
    known = [cluster.name for cluster in scenario.clusters]
    _require(name in known, f"no cluster is named {name!r}", f"choose from {', '.join(known)}")


def _validate_clusters(scenario: Scenario) -> None:
    for index, cluster in enumerate(scenario.clusters):
        with locate_errors("clusters", index, "name"):
            names.check_cluster(cluster.name)
            is_new = all(other.name != cluster.name for other in scenario.clusters[:index])
            _require(is_new, f"two clusters are named {cluster.name}", "rename one")
        for goal_id, text in cluster.goals.items():
            with locate_errors("clusters", index, "goals", goal_id):
                validate_goal_ids([goal_id])
                validate_text(text)
        for position, value in enumerate(cluster.values):
            with locate_errors("clusters", index, "values", position):
                _check_line(validate_text(value))
        with locate_errors("clusters", index):
            is_short = max(len(cluster.goals), len(cluster.values)) <= limits.goals_max
            _require(is_short, f"the limit is {limits.goals_max} goals or values", "remove some")
    for index, link in enumerate(scenario.links):
        with locate_errors("links", index):
            for name in link:
                _check_cluster(scenario, name)
            _require(len({*link}) == 2, "a link needs two clusters", "name two different ones")
            is_new = {*link} not in map(set, scenario.links[:index])
            _require(is_new, "these clusters are already linked", "remove one of the links")


def _validate_group(scenario: Scenario, index: int, group: AgentGroup) -> None:
    with locate_errors("agents", index, "cluster"):
        _check_cluster(scenario, group.cluster)
    for key, value in (("count", group.count), ("max_turns", group.max_turns)):
        with locate_errors("agents", index, key):
            _require(value is None or value > 0, f"{value} is too small", "use at least 1")
    with locate_errors("agents", index, "count"):
        groups = [other for other in scenario.agents[: index + 1] if other.cluster == group.cluster]
        bridge_count = sum(group.cluster in link for link in scenario.links)
        is_small = sum(other.count or 1 for other in groups) + bridge_count < limits.members_max
        _require(is_small, f"a cluster has at most {limits.members_max} members", "add clusters")
    with locate_errors("agents", index, "role"):
        _check_line(group.role)
    with locate_errors("agents", index, "every"):
        if group.every is not None:
            parse_optional_schedule(group.every)
    for name, table in group.routines.items():
        _validate_routine(("agents", index, "routines", name), name, table)
    with locate_errors("agents", index, "joins"):
        _check_time(scenario, group.joins)


def _validate_routine(location: Location, name: str, table: Mapping[str, str]) -> None:
    for key, value in table.items():
        with locate_errors(*location, key):
            _require(key in _ROUTINE_KEYS, "unknown key", f"use {' or '.join(_ROUTINE_KEYS)}")
            (parse_schedule if key == "every" else validate_text)(value)
    with locate_errors(*location):
        _require(name != HEARTBEAT, "this routine is built in", "set the agent's `every` instead")
        _require("text" in table, "it has no text", "add one")


def _claim_names(group: AgentGroup, taken: set[str]) -> None:
    for name in group.list_names():
        names.check_name(name)
        is_reserved = name in (OWNER, "all") or name.startswith(BRIDGE_PREFIX)
        is_reserved = is_reserved or bool(names.get_worker_pool(name))
        _require(not is_reserved, f"the name {name} is reserved", "choose another")
        _require(name not in taken, f"{group.cluster} has two agents named {name}", "rename one")
        taken.add(name)


def _validate_message(scenario: Scenario, index: int, message: OwnerMessage) -> None:
    with locate_errors("messages", index, "to"):
        recipients = scenario.find_agents(message.to)
    with locate_errors("messages", index, "text"):
        validate_text(message.text)
    with locate_errors("messages", index, "at"):
        _check_time(scenario, message.at)
        for group, address in recipients:
            has_joined = parse_time_ms(group.joins) <= parse_time_ms(message.at)
            _require(has_joined, f"{address} joins only at {group.joins}", "set a later `at`")
    if message.every:
        with locate_errors("messages", index, "every"):
            _check_interval(message.every)


def _validate_fault(scenario: Scenario, index: int, fault: Fault) -> None:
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
            scenario.find_agents(fault.agent)
    elif fault.link:
        with locate_errors("faults", index, "link"):
            is_linked = {*fault.link} in map(set, scenario.links)
            _require(is_linked, "these clusters are not linked", "use a pair from `links`")
    else:
        with locate_errors("faults", index, "folder"):
            _check_cluster(scenario, fault.folder)
