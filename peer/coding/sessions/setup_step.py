"""The step of `peer setup` that connects the agent programs, and decides on learning (LEARN-1)."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import closing, suppress

import click

from peer.coding.sessions.connect.connect import connect_agent
from peer.coding.sessions.connect.connections import list_installed_agents
from peer.coding.sessions.connect.manual_steps import check_search_path, list_manual_steps
from peer.coding.sessions.export import record_program_directories
from peer.engines.connect.connector import HOME_EXPOSURE, Connector
from peer.home.config.settings import resolve_settings
from peer.home.config.settings_editor import save_setting
from peer.home.local_peer import open_peer
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import ExtraOptions
from peer.interfaces.formatting import output
from peer.interfaces.installation.setup_steps import SetupResult, SetupStep
from peer.interfaces.locator import Locator
from soma_protocol.errors import SomaError

_LEARNING_CHANGE = "save sessions' lessons for your machines (unless --no-learning)"
_LEARNING_EXPLANATION = (
    "Your coding sessions and tasks can teach each other. This saves short lessons,",
    "without your review, with the error line that they explain. Only your machines",
    "get them. Agents from `peer agent add` share with the whole team either way.",
)


@click.command(cls=ExtraOptions)
@click.option("--no-learning", is_flag=True, help="Do not ask your sessions for lessons")
def options(set_up: Callable[..., None], invocation: Invocation, /, **values: object) -> None:
    """Installed agent programs are connected too, as by `peer connect`."""
    set_up(invocation, **values)


class SessionSetup(SetupStep):
    """Connects every installed agent program, and saves a new decision on learning."""

    def __init__(self, home: str, options: Mapping[str, object]) -> None:
        super().__init__(home, options)
        self._agents = list_installed_agents()
        self._connected: list[Connector] = []
        self._learns = False if options.get("no_learning") else None
        self._is_undecided = False

    def plan(self, folder: str | None, *, may_ask: bool) -> None:
        """List the programs. Learning is one of the changes if the user cannot be asked."""
        self.changes += [
            f"connect {agent.title}: tools, hooks and permissions in {agent.directory.resolve()}"
            for agent in self._agents
        ]
        origins = {setting.name: setting.origin for setting in resolve_settings(folder, os.environ)}
        if self._agents and self._learns is None and origins["memory.learn"] == "default":
            self._is_undecided = True
            if not may_ask:
                self.changes.append(_LEARNING_CHANGE)
                self._learns = True

    def ask(self) -> None:
        """Ask for consent to learning, unless the user has decided on it."""
        if self._is_undecided:
            for line in _LEARNING_EXPLANATION:
                output.print_note(line)
            self._learns = click.confirm("Save what your sessions learn?", default=True, err=True)

    def apply(self, folder: str, result: SetupResult) -> None:
        """Save the decision, and connect the programs."""
        identity = result.identity
        locator = Locator(
            home=self.home, network=identity.share, name=identity.name, environment={}
        )
        if self._learns is not None:
            with result.attempt("learning", "the setting memory.learn is not saved"):
                save_setting(folder, "memory.learn", "yes" if self._learns else "no")
        for agent in self._agents:
            with result.attempt(f"connect {agent.name}", f"{agent.title} is not connected"):
                connect_agent(locator, agent, dry_run=False)
                self._connected.append(agent)
                result.todo += list_manual_steps(agent)
        result.fields["agents"] = [agent.name for agent in self._connected]
        if self._connected:
            result.todo += check_search_path()
            titles = ", ".join(agent.title for agent in self._connected)
            result.working.append(("agents", f"connected {titles}"))
            result.notes.append(HOME_EXPOSURE)
        with suppress(SomaError):  # The first tick reports a peer that cannot be opened.
            peer = open_peer(folder, identity, defer_key=True)
            with closing(peer.home):
                record_program_directories(peer)

    def check(self, folder: str, result: SetupResult) -> None:
        """Ask for another setup if none of the connected programs is logged in."""
        logins = {f"login {agent.name}" for agent in self._connected}
        if logins and logins <= {finding.check for finding in result.todo}:
            result.is_blocked = True
