"""Machines that add agents through the command line, and take their turns in this process."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from peer import Peer, Turn
from peer.agents.turn import run_turn_in_process
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import select_identity
from peer.trust.policy import Action, allows
from tests.support.peer_cli import PeerCli

ADD = ("agent", "add")


class Machine(PeerCli):
    """The commands of one home."""

    def add_agent(self, name: str, *options: str, code: int = 0) -> Any:
        """Add an agent that runs a command in a new directory, and return the JSON result."""
        arguments = (name, str(self.base / name), "--run", "cat", "--yes", "--json", *options)
        result = self("agent", "add", *arguments, code=code)
        return None if code else result.json

    def invite(self, name: str, *options: str) -> Machine:
        """Return a new machine that has joined with an invitation from this one."""
        code = self("member", "invite", name, *options, "--json").json["code"]
        other = Machine(self.base.parent / name)
        other.base.mkdir()
        other("join", str(self.share), "--code", code, "--every", "never")
        self("tick")
        other("tick")
        return other

    @contextmanager
    def open(self, name: str) -> Iterator[LocalPeer]:
        """Yield one of the home's peers."""
        peer = open_peer(*select_identity(str(self.home), "peers", name, None))
        with closing(peer.home):
            yield peer

    def list_trusted(self, name: str, *candidates: str) -> list[str]:
        """Return those candidates that a local peer trusts after a tick."""
        self.run(["tick", "--as", name])
        with self.open(name) as peer:
            return [other for other in candidates if allows(peer, Action.SHOW_TEXT, other)]

    def take_turn(self, name: str) -> list[str]:
        """Tick the machine, let an agent take a turn if one is due, and return its messages."""
        texts: list[str] = []

        def read_messages(turn: Turn) -> str:
            texts.extend(message.text for message in turn.briefing.messages)
            return "Done."

        self("tick")
        with self.open(name) as agent:
            run_turn_in_process(agent, read_messages, Peer.from_local)
        return texts


def create_laptop(base: Path, monkeypatch: pytest.MonkeyPatch, *options: str) -> Machine:
    """Return the machine of the steward kay. No machine gets a job or starts a turn's process."""
    monkeypatch.setattr("peer.service.scheduling.install.list_schedulers", list)
    monkeypatch.setattr("peer.agents.runner.launcher.start_turn", lambda *_: None)
    laptop = Machine(base / "laptop")
    laptop.base.mkdir()
    laptop(
        "init",
        str(laptop.share),
        "--cluster",
        "lab",
        "--no-passphrase",
        "--every",
        "never",
        *options,
        env={"USER": "kay", "LOGNAME": "kay"},
    )
    return laptop
