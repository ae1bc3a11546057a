"""The configuration that makes a peer an agent, and the link to the peer that hosts it.

An *agent* is a peer with a directory and a runner. Its *host* is the user's own peer on the same
machine, whose scheduled job and service tick it and whose settings its engines use.

The configuration is kept in the agent's database and not in the settings, so that no environment
variable can change it. The host's name is in a file, so that agents can be listed without opening
their databases.
"""

from __future__ import annotations

import os
from contextlib import suppress

from peer.home.storage import Home, state_keys
from soma_protocol import canonical
from soma_protocol.records import field_names, record

IDLE_AGENTS_PER_TICK = 3  # A tick of their host renews the heartbeats of this many.
HOST_FILE = "host"  # In an agent's identity directory: the name of its host's identity directory.


@record(kw_only=True)
class Routine:
    """Standing work of an agent. Without `every` and `watch`, it runs only by hand.

    Attributes:
        name: Its name, which is unique for the agent.
        text: The request for each of its turns.
        every: An interval such as `6h` or a cron expression, or "".
        when: A shell command that runs at those times. A turn follows only if it prints something.
        watch: The absolute path of a folder whose new and changed files start a turn, or "".
    """

    name: str
    text: str = ""
    every: str = ""
    when: str = ""
    watch: str = ""


@record(kw_only=True)
class AgentConfig:
    """The options of `peer agent add`. Exactly one of `engines`, `command` and `function` is set.

    Attributes:
        directory: The absolute path, without links, in which turns run.
        role: One line that tells the agent and its teammates what it is for.
        engines: Each `ENGINE` or `ENGINE:MODEL`. The later ones are fallbacks.
        command: A shell command.
        function: A Python function as `FILE:NAME`. A relative path starts at `directory`.
        every: The schedule of the routine `heartbeat`: an interval such as `6h`, a cron expression,
            `never`, or None for the default.
        routines: The routines that its owner has defined.
        budget_micro_usd: The limit on the cost of any 24 hours, in millionths of a dollar.
        max_turns: The limit on the turns of any 24 hours.
        timeout_ms: The limit on the duration of one turn.
        hosts: The hosts that an engine's commands may reach.
        ports: The local ports that they may reach.
        mcp_servers: The directory's MCP servers that an engine may use, each as `NAME:HASH`.
        repositories: The absolute paths of the repositories in which it may add tasks.
        is_unconfined: Whether the user has accepted that an engine runs without a sandbox.
        exports_insights: Whether its insights may cross links to other clusters.
        linked_insights: The user's choice of whether it reads the insights of linked clusters, or
            None to leave that to `reads_linked_insights`.
    """

    directory: str
    role: str = ""
    engines: tuple[str, ...] = ()
    command: str = ""
    function: str = ""
    every: str | None = None
    routines: tuple[Routine, ...] = ()
    budget_micro_usd: int = 5_000_000
    max_turns: int = 100
    timeout_ms: int = 30 * 60_000
    hosts: tuple[str, ...] = ()
    ports: tuple[int, ...] = ()
    mcp_servers: tuple[str, ...] = ()
    repositories: tuple[str, ...] = ()
    is_unconfined: bool = False
    exports_insights: bool = True
    linked_insights: bool | None = None

    @property
    def reads_linked_insights(self) -> bool:
        """Whether its turns get linked clusters' insights. By default only sandboxed ones do."""
        if self.linked_insights is not None:
            return self.linked_insights
        return bool(self.engines) and not self.is_unconfined


def is_agent_home(home: Home) -> bool:
    """Return whether the peer with this database is an agent."""
    return home.state.has(state_keys.AGENT_CONFIG)


def load_agent_config(home: Home) -> AgentConfig:
    """Return an agent's configuration. Raise `ValueError` if the peer is not an agent."""
    data = home.state.get(state_keys.AGENT_CONFIG)
    if data is None:
        raise ValueError("the peer is not an agent")
    fields = canonical.decode(data)
    fields["routines"] = [Routine(**routine) for routine in fields["routines"]]
    fields |= {name: tuple(value) for name, value in fields.items() if isinstance(value, list)}
    return AgentConfig(**fields)


def exports_insights(home: Home) -> bool:
    """Return False if the peer with this database is an agent that keeps its insights local."""
    return not is_agent_home(home) or load_agent_config(home).exports_insights


def save_agent_config(home: Home, config: AgentConfig) -> None:
    """Store an agent's configuration. Requires a transaction."""
    home.state.put(state_keys.AGENT_CONFIG, canonical.encode(dump_agent_config(config)))


def dump_agent_config(config: AgentConfig) -> dict[str, object]:
    """Return the fields of a configuration as values that JSON can represent."""
    routines = [
        {name: getattr(routine, name) for name in field_names(routine)}
        for routine in config.routines
    ]
    return {name: getattr(config, name) for name in field_names(config)} | {"routines": routines}


def find_host_folder(folder: str | None) -> str | None:
    """Return the identity directory of an agent's host, or None for any other peer's directory."""
    if folder is not None:
        with suppress(OSError), open(os.path.join(folder, HOST_FILE), encoding="utf-8") as file:
            return os.path.join(os.path.dirname(folder), file.read())
    return None


def list_agent_folders(host_folder: str | None) -> list[str]:
    """Return the identity directories of the agents that a peer hosts, sorted by name."""
    if not host_folder:
        return []
    parent = os.path.dirname(host_folder)
    folders = (os.path.join(parent, name) for name in sorted(os.listdir(parent)))
    # An agent whose addition or removal was interrupted has no identity.
    return [
        folder
        for folder in folders
        if find_host_folder(folder) == host_folder
        and os.path.exists(os.path.join(folder, "identity.json"))
    ]


def stretch_interval_ms(host_interval_ms: int, agent_count: int) -> int:
    """Return the interval between the heartbeats of an idle agent, given that of its host."""
    return host_interval_ms * max(-(-agent_count // IDLE_AGENTS_PER_TICK), 1)
