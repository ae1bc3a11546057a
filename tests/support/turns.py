"""A team of agents in one home, with a fake clock, whose turns are functions in this process."""

from __future__ import annotations

import atexit
import os
import shutil
import tempfile
from collections.abc import Callable, Hashable, Iterable
from copy import copy
from pathlib import Path
from typing import Any

from peer import Call, Peer, Turn, TurnBriefing
from peer.agents.connections.clients import send_approved_calls
from peer.agents.connections.states import list_due_calls
from peer.agents.connections.transport import Reply, ToolListing, Transport
from peer.agents.definition.config import (
    AgentConfig,
    Connection,
    load_agent_config,
    save_agent_config,
)
from peer.agents.routines.slots import sync_routines
from peer.agents.turn import TurnFunction, run_turn_in_process
from peer.agents.turns.store import TurnRecord
from peer.home.agent_facts import HOST_FILE
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.membership.stewards.admission import sign_member_changes
from peer.membership.stewards.signing import get_roster_and_draft
from soma_protocol.governance.documents import AGENT_ROLE_PREFIX
from soma_protocol.records import replace
from tests.support import homes
from tests.support.network import FakeClock, FolderNetwork, FolderTemplate

OWNER = "core"
# Building a team costs as much as a typical test, so later tests get a copy of the first one.
_templates: dict[Hashable, FolderTemplate] = {}


def _get_template_key(names: Iterable[str]) -> Hashable:
    """Return all that a new team depends on. Its heartbeats announce the programs on PATH."""
    variables = {item for item in os.environ.items() if item[0].startswith(("PEER_", "PATH"))}
    return tuple(names), frozenset(variables)


class AcceptingService:
    """A service that accepts every call."""

    def connect(self) -> ToolListing:
        return ToolListing(())

    def send(self, call: Call, idempotency_key: str) -> Reply:
        return Reply("Refunded.", False, 200)

    def close(self) -> None:
        pass


class Team:
    """The user's peer `core`, and agents that it hosts.

    Attributes:
        briefings: The briefing of each turn that an agent has taken, by its name.
        prompts: The same as text.
        services: The stand-in for each connection, by its name.
    """

    def __init__(self, base: Path, **functions: TurnFunction) -> None:
        self.functions = functions
        self.services: dict[str, Transport] = {}
        self.briefings: dict[str, list[TurnBriefing]] = {name: [] for name in functions}
        self.prompts: dict[str, list[str]] = {name: [] for name in functions}
        if template := _templates.get(key := _get_template_key(functions)):
            self._copy(template, base)
        else:
            self._build(base)
            _templates[key] = self._save_template()

    @property
    def clock(self) -> FakeClock:
        """The clock of all peers."""
        return self.network.clock

    def _build(self, base: Path) -> None:
        functions = self.functions
        self.network = FolderNetwork(base, (OWNER, *functions))
        signing = self.network.signing()
        current, draft = get_roster_and_draft(signing, signing.load_catalog())
        role = AGENT_ROLE_PREFIX + OWNER
        agents = [member for member in draft.members if member.name in functions]
        changes = {member.name: replace(member, roles=(role,)) for member in agents}
        sign_member_changes(signing, current, draft, changes)
        for name in functions:
            (base / name).mkdir()
            Path(self.network.folder(name), HOST_FILE).write_text(
                Path(self.network.folder(OWNER)).name, encoding="utf-8"
            )
            self.network.open(name)
            self.configure(name)
        self.run(2)

    def _save_template(self) -> FolderTemplate:
        directory = Path(tempfile.mkdtemp(prefix="team-"))
        atexit.register(shutil.rmtree, directory, ignore_errors=True)
        self.network.close()
        for name in ("home", "share"):
            shutil.copytree(self.network.base / name, directory / name)
        for name in self.network.names:
            self.network.open(name)
        return FolderTemplate(directory, self.network.base, copy(self.clock))

    def _copy(self, template: FolderTemplate, base: Path) -> None:
        self.network = FolderNetwork(base, (OWNER, *self.functions), template=template)
        for name in self.functions:
            (base / name).mkdir()
            home = self[name].home
            with home.transaction():
                config = replace(load_agent_config(home), directory=str(base / name))
                save_agent_config(home, config)

    def __getitem__(self, name: str) -> LocalPeer:
        return self.network.peers[name]

    def api(self, name: str = OWNER) -> Peer:
        """Return the Python API of a peer, as its user would have it."""
        return Peer(self.network.folder(name), self[name].identity, local=self[name])

    def configure(self, name: str, **options: Any) -> None:
        """Replace an agent's options, as `peer agent add` does."""
        home = self[name].home
        defaults: dict[str, Any] = {
            "directory": str(self.network.base / name),
            "function": "agent.py:turn",
        }
        with home.transaction():
            save_agent_config(home, AgentConfig(**(defaults | options)))
            homes.set_value(home, state_keys.AGENT_ADDED_AT, self.clock.wall_ms())
            sync_routines(home, self[name].settings.schedule.zone, self.clock.wall_ms())

    def set_zone(self, name: str, zone: str) -> None:
        """Change the time zone of an agent's schedules."""
        settings = self[name].settings
        self[name].settings = replace(settings, schedule=replace(settings.schedule, zone=zone))

    def run(self, rounds: int = 1, step_ms: int = 10_000) -> None:
        """Advance the clock, tick every peer and let each agent take a turn, `rounds` times."""
        for _ in range(rounds):
            self.clock.advance(step_ms)
            for name in self.functions:
                self.network.tick(name)
                if list_due_calls(self[name]):
                    send_approved_calls(self[name], self._open_transport)
                    self.network.tick(name)
                take_turn = self._record(name)
                if run_turn_in_process(
                    self[name], take_turn, Peer.from_local, self._open_transport
                ):
                    self.network.tick(name)
            self.network.tick(OWNER)

    def _open_transport(self, connection: Connection) -> Transport:
        return self.services[connection.name]

    def _record(self, name: str) -> Callable[[Turn], str | None]:
        def take_turn(turn: Turn) -> str | None:
            self.briefings[name].append(turn.briefing)
            self.prompts[name].append(turn.prompt)
            return self.functions[name](turn)

        return take_turn

    def list_turns(self, name: str) -> list[TurnRecord]:
        """Return an agent's turns, oldest first."""
        return homes.list_turns(self[name])

    def list_texts(self, name: str) -> list[list[str]]:
        """Return the texts of the messages of each turn of an agent."""
        return [[message.text for message in entry.messages] for entry in self.briefings[name]]

    def read_inbox(self) -> list[tuple[str, str]]:
        """Return the kind and the text of each unread message of the user."""
        return [(message.kind, message.text) for message in self.api().inbox(offline=True)]

    def close(self) -> None:
        """Close all homes."""
        self.network.close()
