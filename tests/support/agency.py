"""A founder's three machines, which get five agents through the command line."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer import Peer, Turn
from peer.agents.turn import run_turn_in_process
from peer.interfaces.mcp.turn_tools import send_message
from tests.support.agent_machines import ADD, Machine, create_laptop

MODEL = 'engine = "ollama:m"\n'
WEB = f"{MODEL}web = true\n"
CLERK = f'{MODEL}[connections.shop]\nurl = "http://127.0.0.1:9/api"\n'
SCRIPT = 'run = "cat"\n'


class Agency:
    """The steward's `laptop`, and the machines `server` and `mini` of the same owner."""

    def __init__(self, base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        for name in ("find_sandbox_problem", "check_engines", "list_login_warnings"):
            monkeypatch.setattr(f"peer.agents.definition.engine_keys.{name}", lambda *_: ())
        self.laptop = create_laptop(base, monkeypatch)
        self.server = self.laptop.invite("server", "--mine")
        self.mini = self.laptop.invite("mini", "--mine")
        self.machines = [self.laptop, self.server, self.mini]
        self.hosts: dict[str, Machine] = {}

    def add(self, machine: Machine, **definitions: str) -> str:
        """Add or change some agents with `--team`, and return the output."""
        for name, text in definitions.items():
            (machine.base / "team" / name).mkdir(parents=True, exist_ok=True)
            (machine.base / "team" / name / "agent.toml").write_text(text)
            self.hosts[name] = machine
        return machine(*ADD, "--team", "team", "--yes").stdout

    def sync(self, rounds: int = 2) -> None:
        """Tick each machine in turn."""
        for _ in range(rounds):
            for machine in self.machines:
                machine.run(["tick", "--all"])

    def send(self, sender: str, *recipients: str) -> list[str]:
        """Let an agent write to some others, and return those for which its tool reports a wait."""
        waiting = []

        def write(turn: Turn) -> str:
            for recipient in recipients:
                lines = send_message(turn.peer, recipient, f"{sender} to {recipient}", kind="note")
                if "waits until the owner" in " ".join(lines):
                    waiting.append(recipient)
            return "NO_REPLY"

        host = self.hosts[sender]
        host("send", sender, "go")
        host("tick")
        with host.open(sender) as agent:
            run_turn_in_process(agent, write, Peer.from_local)
        return waiting

    def read(self, name: str) -> list[str]:
        """Let an agent take the turns that are due, and return their messages."""
        texts: list[str] = []

        def read_messages(turn: Turn) -> str:
            texts.extend(message.text for message in turn.messages)
            return "NO_REPLY"

        self.hosts[name]("tick")
        with self.hosts[name].open(name) as agent:
            while True:
                count = len(texts)
                run_turn_in_process(agent, read_messages, Peer.from_local)
                if len(texts) == count:
                    return texts


def list_open(machine: Machine) -> list[Any]:
    """Return the approvals that a machine shows."""
    return list(machine("approve", "--json").json)
