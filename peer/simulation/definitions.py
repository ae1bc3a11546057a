"""Give the agents of a scenario their configurations, through the reader of `agent.toml`.

A team's agent keeps its rights, and counts as sandboxed if it would be, so the real rules decide
whose messages reach it. A function takes the place of a command, and without a budget of a model.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from peer.agents.definition.config import HEARTBEAT, AgentConfig
from peer.agents.definition.declaration import AgentRequest
from peer.agents.definition.document import parse_definition, parse_routine
from peer.agents.definition.mailboxes import check_mail_routine, parse_address
from peer.agents.turn import Turn, TurnFunction
from peer.home.config.toml_lines import KeyPath
from peer.home.local_peer import LocalPeer
from peer.simulation.engines import EngineRunner
from peer.simulation.functions import check_function, copy_workspace
from peer.simulation.scenario import AgentGroup, Scenario, StandIn, Team
from peer.simulation.scenario_file import locate_errors
from peer.simulation.stand_ins import SimulatedServices, load_stand_in
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

PLACEHOLDER = "[{} is not simulated]"  # With an agent's name.
_RUNNER = "simulated"


class SimulatedDefinition(NamedTuple):
    """The definition of a group's agents.

    Attributes:
        config: Their configuration. Its directory is the one to copy, or "".
        function: The function that takes their turns, as in `install_function`.
        services: The stand-ins of their connections.
        runs_engine: Whether their real engine takes their turns instead of the function.
    """

    config: AgentConfig
    function: str | TurnFunction
    services: SimulatedServices
    runs_engine: bool = False


class DefinitionReader:
    """Defines the agents of one run.

    Attributes:
        omissions: A sentence for each part of the definitions so far that is not simulated.
    """

    def __init__(
        self, scenario: Scenario, host: LocalPeer, folder: Path, engines: EngineRunner | None
    ) -> None:
        """Prepare to check definitions for a simulated host, with trial copies in a new folder.

        Without `engines`, no model runs.
        """
        self._engines = engines
        self.omissions: list[str] = []
        self._scenario = scenario
        self._host = host
        self._folder = folder
        # Agents that name the same stand-in share its state.
        self._load_once: Callable[[Any], Callable[..., Any]] = cache(load_stand_in)
        self._definitions: dict[tuple[str, int, str], SimulatedDefinition] = {}

    def read(self, entry: tuple[str, int], group: AgentGroup) -> SimulatedDefinition:
        """Return the definition for one of `Layout.groups`, or raise `FieldError`."""
        key = (*entry, group.name)
        if key not in self._definitions:
            trial = self._folder / str(len(self._definitions))
            if entry[0] == "teams":
                team = self._scenario.teams[entry[1]]
                definition = self._read_member(entry, team, group.name, trial)
            else:
                definition = self._read_group(entry, group, trial)
            config = self._remove_events(group.name, definition.config)
            self._definitions[key] = definition._replace(config=config)
        return self._definitions[key]

    def check_stand_ins(self) -> None:
        """Raise `FieldError` if a team has a stand-in for none of its agents' connections."""
        used = {
            (table, index, connection.name)
            for (table, index, _), definition in self._definitions.items()
            for connection in definition.config.connections
        }
        for index, team in enumerate(self._scenario.teams):
            for name in (name for name in team.connections if ("teams", index, name) not in used):
                with locate_errors("teams", index, "connections", name):
                    raise UsageError("the team has no such connection", "correct the name")

    def _read_group(self, entry: KeyPath, group: AgentGroup, trial: Path) -> SimulatedDefinition:
        with locate_errors(*entry, "function"):
            check_function(group.function, trial)
        request = AgentRequest(self._host, group.name, str(trial), None, {})
        mailboxes = [name for name, stand_in in group.connections.items() if stand_in.address]
        for name in mailboxes:
            with locate_errors(*entry, "connections", name, "address"):
                parse_address(group.connections[name].address)
        services = self._load_services(entry, group.connections, mailboxes)
        routines = []
        for name, table in group.routines.items():
            with locate_errors(*entry, "routines", name):
                routines.append(parse_routine(request, name, table))
                if routines[-1].mail and routines[-1].mailbox not in mailboxes:
                    raise UsageError("`mail` names no mailbox", "give its stand-in an `address`")
                if routines[-1].mail:
                    check_mail_routine(routines[-1], routines[:-1], services.list_connections())
        config = AgentConfig(
            directory="",
            role=group.role,
            lead=group.lead,
            function=_RUNNER,
            every=group.every,
            routines=tuple(routines),
            connections=services.list_connections(),
            max_turns=group.max_turns,
            exports_insights=group.export,
            linked_insights=group.read_linked,
            answer_linked=group.answer_linked,
            answer_files=tuple(group.answer_files),
        )
        return SimulatedDefinition(config, group.function, services)

    def _read_member(
        self, entry: KeyPath, team: Team, name: str, trial: Path
    ) -> SimulatedDefinition:
        directory = os.path.realpath(os.path.join(team.directory, name))
        with locate_errors(*entry, "directory"):
            config = parse_definition(AgentRequest(self._host, name, directory, None, {}))
        for connection in config.connections:
            with locate_errors(*entry, "connections", connection.name):
                if connection.name not in team.connections and not connection.imap:
                    raise UsageError(f"{name} has this connection", "give it a `function`")
        mailboxes = [connection.name for connection in config.connections if connection.imap]
        stand_ins = {
            each.name: team.connections.get(each.name, StandIn()) for each in config.connections
        }
        services = self._load_services(entry, stand_ins, mailboxes)
        runner = "command" if config.command else "function"
        advice = ""
        if not (config.command or config.function):
            if self._engines is not None:
                with locate_errors(*entry, "standbys"):
                    if name in team.standbys:
                        problem = f"{name}'s real engine cannot run with a standby"
                        raise UsageError(problem, "rehearse it without a budget")
                with locate_errors(*entry, "directory"):
                    copy_workspace(Path(directory), trial)
                config, omissions = self._engines.check_agent(entry, name, config, stand_ins)
                self.omissions += omissions
                return SimulatedDefinition(config, _answer_with_placeholder, services, True)
            runner = "model"
            advice = "; to run the model, add --budget DOLLARS"
            config = replace(config, engines=(_RUNNER,))
        function: str | TurnFunction = os.path.join(directory, config.function)
        if name in team.functions:
            with locate_errors(*entry, "functions", name):
                function = self._load_once(team.functions[name])
            self.omissions.append(
                f"{name}'s {runner} does not run; a stand-in takes its turns{advice}"
            )
        elif not config.function:
            function = _answer_with_placeholder
            self.omissions.append(
                f"{name}'s {runner} does not run, so its turns only return a placeholder; "
                f"name a stand-in as `functions.{name}`{advice}"
            )
        with locate_errors(*entry, "directory"):
            check_function(function, trial, directory)
        return SimulatedDefinition(config, function, services)

    def _load_services(
        self, entry: KeyPath, stand_ins: Mapping[str, StandIn], mailboxes: Sequence[str]
    ) -> SimulatedServices:
        functions = {}
        for name, stand_in in stand_ins.items():
            with locate_errors(*entry, "connections", name, "function"):
                if name in mailboxes and stand_in.function:
                    raise UsageError("a mailbox is simulated without one", "remove it")
                if name not in mailboxes and not stand_in.function:
                    raise UsageError("it is missing", "add it")
                if stand_in.function:
                    functions[name] = self._load_once(stand_in.function)
        return SimulatedServices(stand_ins, functions)

    def _remove_events(self, name: str, config: AgentConfig) -> AgentConfig:
        """Return a configuration with only the routines that a schedule or a mail starts."""
        self.omissions += (
            f"`{key}` of {name}'s routine {routine.name} is not simulated, and starts no turn"
            for routine in config.routines
            for key in ("when", "watch")
            if getattr(routine, key)
        )
        routines = tuple(
            replace(routine, watch="")
            for routine in config.routines
            if routine.mail or (routine.every and not routine.when) or routine.name == HEARTBEAT
        )
        return replace(config, routines=routines)


def _answer_with_placeholder(turn: Turn[Any]) -> str:
    return PLACEHOLDER.format(turn.agent)
