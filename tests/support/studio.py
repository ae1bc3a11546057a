"""A realistic network with a past: five agents on three machines, a guest, and a linked cluster."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from peer.home.clock import SystemClock
from soma_protocol import HOUR_MS
from tests.support.agent_machines import Machine
from tests.support.links import ClusterCli, link_clusters
from tests.support.network import FakeClock

INTERVAL_MS = 30 * 60_000
_AGENTS = {
    "laptop": {"planner": "Turns goals into the week's work"},
    "server": {"books": "Reconciles payments and invoices", "support": "Answers customers' mail"},
    "workshop": {"builder": "Fixes bugs and runs the tests", "scout": "Watches suppliers' prices"},
}


class Studio:
    """The cluster `studio`. Its bridge to `printworks` runs on the founder's laptop."""

    def __init__(self, base: Path, clock: FakeClock) -> None:
        self.clock = clock
        self.laptop = laptop = Machine(base / "laptop")
        laptop.base.mkdir()
        options = ("--cluster", "studio", "--as", "laptop", "--no-passphrase", "--every", "never")
        laptop("init", str(laptop.share), *options)
        self.machines = {"laptop": laptop}
        for name in ("server", "workshop"):
            self.machines[name] = laptop.invite(name, "--mine")
        for host, agents in _AGENTS.items():
            for name, role in agents.items():
                lead = ["--lead"] if host == "laptop" else []
                self.machines[host].add_agent(name, "--role", role, "--every", "never", *lead)
                if host != "laptop":
                    laptop("member", "admit", name)
        self.machines["maria"] = laptop.invite("maria")
        self.partner = ClusterCli(base / "printworks").create_cluster("printworks", "pia")
        self.partner("join", str(self.partner.share), "--name", "press")
        self.partner("member", "admit", "press")
        link_clusters(laptop, self.partner)
        for machine in self.machines.values():
            machine("config", "set", "schedule.cron", "*/30 * * * *")

    def run(self, rounds: int, *, without: str = "") -> None:
        """Tick every half hour, the laptop last, except on the machines with some names."""
        for _ in range(rounds):
            self.clock.advance(INTERVAL_MS)
            self.partner("tick", "--as", "press")
            for name, machine in reversed(self.machines.items()):
                if name not in without.split():
                    machine("tick")


@contextmanager
def simulate_studio(base: Path, hours: float) -> Iterator[Studio]:
    """Create the studio some hours ago. Within the block, commands run on its clock."""
    clock = FakeClock()
    clock.wall = SystemClock().wall_ms() - int(hours * HOUR_MS)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
        patch.setattr("peer.service.scheduling.install.list_schedulers", list)
        patch.setattr("peer.agents.runner.launcher.start_turn", lambda *_: None)
        for method in ("wall_ms", "monotonic_ms", "boot_id"):
            patch.setattr(SystemClock, method, staticmethod(getattr(clock, method)))
        yield Studio(base, clock)
