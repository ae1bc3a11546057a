"""The step of `peer setup` that connects agent programs, and decides on learning (LEARN-1).

A program's settings belong to the user, so it is connected only if it already was, or if the user
agrees at the terminal (AGENT-11).
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import closing, suppress

import click

from peer.coding.sessions.connect.connect import connect_agent
from peer.coding.sessions.connect.manual_steps import check_search_path, list_manual_steps
from peer.coding.sessions.export import record_program_directories
from peer.engines.connect.connections import is_connected, list_installed_agents
from peer.engines.connect.connector import HOME_EXPOSURE, Connector
from peer.home.config.settings import resolve_settings
from peer.home.config.settings_editor import save_setting
from peer.home.local_peer import open_peer
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import ExtraOptions
from peer.interfaces.cli.prompts import shorten_paths
from peer.interfaces.formatting import output
from peer.interfaces.installation.setup_steps import SetupResult, SetupStep
from peer.interfaces.locator import Locator
from soma_protocol.errors import SomaError

_CONNECT_NOTE = "for coding, `peer connect` adds tools and hooks to your own sessions"
_CONNECT_EXPLANATION = "Optional, for your own coding sessions; your agents do not need it:"
_LEARNING_CHANGE = "save sessions' lessons for your machines (unless --no-learning)"
_LEARNING_EXPLANATION = (
    "Your coding sessions and tasks can teach each other. This saves short lessons,",
    "without your review, with the error line that they explain. Only your machines",
    "get them. Agents from `peer agent add` share with the whole team either way.",
)


@click.command(cls=ExtraOptions)
@click.option("--no-learning", is_flag=True, help="Do not ask your sessions for lessons")
def options(set_up: Callable[..., None], invocation: Invocation, /, **values: object) -> None:
    """--yes skips the offer to run `peer connect`."""
    set_up(invocation, **values)


class SessionSetup(SetupStep):
    """Refreshes the home's connections, offers the others, and saves a new decision on learning."""

    def __init__(self, home: str, options: Mapping[str, object]) -> None:
        super().__init__(home, options)
        installed = list_installed_agents()
        self._agents = [agent for agent in installed if _is_connected(agent, home)]
        self._offered = [agent for agent in installed if agent not in self._agents]
        self._learns = False if options.get("no_learning") else None
        self._is_undecided = False

    def plan(self, folder: str | None, *, may_ask: bool) -> None:
        """List the connections. Learning is one of the changes if the user cannot be asked."""
        self.changes += map(_describe_connection, self._agents)
        origins = {setting.name: setting.origin for setting in resolve_settings(folder, os.environ)}
        self._is_undecided = self._learns is None and origins["memory.learn"] == "default"
        if self._agents and self._is_undecided and not may_ask:
            self.changes.append(_LEARNING_CHANGE)
            self._learns = True

    def ask(self) -> list[str]:
        """Offer the other programs, and ask for consent to learning if a program is connected."""
        changes = []
        if self._offered:
            offers = list(map(_describe_connection, self._offered))
            output.print_note(_CONNECT_EXPLANATION)
            for offer in offers:
                output.print_note(f"  - {shorten_paths(offer)}")
            if click.confirm("Connect your coding sessions?", default=False, err=True):
                changes = offers
                self._agents += self._offered
                self._offered = []
        if self._agents and self._is_undecided:
            for line in _LEARNING_EXPLANATION:
                output.print_note(line)
            self._learns = click.confirm("Save what your sessions learn?", default=True, err=True)
        return changes

    def apply(self, folder: str, result: SetupResult) -> None:
        """Save the decision, and connect the programs."""
        identity = result.identity
        locator = Locator(
            home=self.home, network=identity.share, name=identity.name, environment={}
        )
        if self._learns is not None:
            with result.attempt("learning", "the setting memory.learn is not saved"):
                save_setting(folder, "memory.learn", "yes" if self._learns else "no")
        connected = []
        for agent in self._agents:
            with result.attempt(f"connect {agent.name}", f"{agent.title} is not connected"):
                connect_agent(locator, agent, dry_run=False)
                connected.append(agent)
                result.todo += list_manual_steps(agent)
        result.fields["agents"] = [agent.name for agent in connected]
        if connected:
            result.todo += check_search_path()
            titles = ", ".join(agent.title for agent in connected)
            result.working.append(("agents", f"connected {titles}"))
            result.notes.append(HOME_EXPOSURE)
        if self._offered:
            result.notes.append(_CONNECT_NOTE)
        with suppress(SomaError):  # The first tick reports a peer that cannot be opened.
            peer = open_peer(folder, identity, defer_key=True)
            with closing(peer.home):
                record_program_directories(peer)


def _is_connected(agent: Connector, home: str) -> bool:
    """Return whether a program is connected to a home. An unreadable file shows no consent."""
    try:
        return is_connected(agent, home)
    except SomaError:
        return False


def _describe_connection(agent: Connector) -> str:
    return f"connect {agent.title}: tools, hooks and permissions in {agent.directory.resolve()}"
