"""Three machines on a shifted clock. The agent `books` runs on the server, and has a standby."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from peer.agents.definition.config import AgentConfig
from peer.home.clock import SystemClock
from tests.support.agent_machines import Machine
from tests.support.moves import Shop
from tests.support.servers.json_server import Json, serve_json

INTERVAL_MS = 60_000


class Office(Shop):
    """A shop with a third machine, `mini`. The steward's key is on the laptop."""

    def __init__(
        self, base: Path, monkeypatch: pytest.MonkeyPatch, url: str, requests: list[Json]
    ) -> None:
        self.offset_ms = 0
        for method in ("wall_ms", "monotonic_ms"):
            read = getattr(SystemClock, method)
            monkeypatch.setattr(
                SystemClock, method, lambda clock, read=read: read(clock) + self.offset_ms
            )
        monkeypatch.setattr(
            "peer.home.schedule.Schedule.compute_max_wait_ms", lambda *_: INTERVAL_MS
        )
        monkeypatch.setattr("peer.agents.standby.readiness.is_scheduled", lambda _: True)
        super().__init__(base, monkeypatch, url, requests)
        self.mini = self.laptop.invite("mini", "--mine")
        self.machines: tuple[Machine, ...] = (self.server, self.laptop, self.mini)
        self.pass_ticks(1)

    def pretend_sandbox(self) -> None:
        """Let the agent's command count as an engine in a sandbox."""
        self._monkeypatch.setattr(AgentConfig, "has_sandbox", property(lambda _: True))
        self._monkeypatch.setattr("peer.agents.standby.readiness.check_runner", lambda *_: ())

    def pass_ticks(self, count: int, *machines: Machine) -> None:
        """Let some intervals pass, after each of which some machines tick, by default all."""
        for _ in range(count):
            self.offset_ms += INTERVAL_MS
            for machine in machines or self.machines:
                machine("tick")

    def prepare(self, machine: Machine | None = None) -> Any:
        """Make a machine the standby, by default mini, and return the command's result."""
        machine = machine or self.mini
        directory = str(machine.base / "books")
        result = machine("agent", "move", "books", directory, "--standby", "--yes", "--json").json
        if not result["admitted"]:
            self.laptop("member", "admit", "books")
        self.pass_ticks(1)
        return result

    def find_host(self, machine: Machine | None = None) -> str:
        """Return the agent's host in the view of a machine, by default the laptop."""
        rows = (machine or self.laptop)("agent", "list", "--json").json
        return str(next(row["machine"] for row in rows if row["name"] == "books"))

    def list_approvals(self, machine: Machine, kind: str) -> list[Any]:
        """Return a machine's open approvals of one kind."""
        return [row for row in machine("approve", "--json").json if row["kind"] == kind]


@contextmanager
def open_office(base: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Office]:
    """Yield an office whose service accepts every request."""
    with serve_json(lambda _: (200, "refunded")) as (url, requests):
        yield Office(base, monkeypatch, url, requests)


def has_agent(machine: Machine) -> bool:
    """Return whether `books` is a peer in a machine's home, whatever the roster says."""
    return any(machine.home.glob("peers/books.*/identity.json"))


def read_standby(machine: Machine) -> Any:
    """Return the standby of `books` as a machine lists it."""
    rows = machine("agent", "list", "--json").json
    return next(row["standby"] for row in rows if row["name"] == "books")


def change_definition(office: Office, edit: Callable[[str], str]) -> None:
    """Apply an edit of the agent's definition on the server, and let all machines learn of it."""
    path = office.directory / "agent.toml"
    path.write_text(edit(path.read_text()))
    office.server("agent", "add", "books", "--yes")
    office.pass_ticks(3)
