"""Homes that share only a repository on a real git server."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli
from tests.support.scheduler_tools import FakeSchedulerTools
from tests.support.servers.git_servers import GitServer, HttpsGitServer

INIT_OPTIONS = ("--as", "kay", "--no-passphrase", "--every", "never")


def make_machine(directory: Path) -> PeerCli:
    """Return the command line of a new machine, whose home is in `directory`."""
    directory.mkdir()
    return PeerCli(directory)


def list_texts(machine: PeerCli, *options: str) -> list[str]:
    """Return the sorted texts of all messages that a machine's peer has received."""
    return sorted(message["text"] for message in machine("inbox", "--all", "--json", *options).json)


class GitTeam:
    """The steward kay and the member scout, who have nothing left to tell each other."""

    def __init__(self, directory: Path, url: str) -> None:
        self.url = url
        self.kay = make_machine(directory / "kay")
        self.scout = make_machine(directory / "scout")
        self.kay("init", url, *INIT_OPTIONS)
        joined = self.scout("join", url, "--name", "scout", "--json").json
        self.kay("member", "admit", "scout", "--fingerprint", joined["fingerprint"])
        self.tick()

    def tick(self) -> None:
        """Tick scout and then kay."""
        self.scout("tick")
        self.kay("tick")


@pytest.fixture
def team(tmp_path: Path, https_server: HttpsGitServer) -> GitTeam:
    return GitTeam(tmp_path, https_server.create_repository())


def create_scheduled_team(
    base: Path, server: GitServer, names: Sequence[str]
) -> dict[str, PeerCli]:
    """Create the cluster `lab` with the default schedule, and return its machines by peer name.

    Args:
        base: The directory for the machines.
        server: The server, which gets the repository `team`.
        names: One user's machines, of which the first is the steward. Their schedulers are fake.
    """
    url = server.create_repository()
    machines = {}
    for name in names:
        variables = FakeSchedulerTools(base / name / "tools").environment
        variables["PATH"] += os.pathsep + os.environ["PATH"]
        machines[name] = PeerCli(base / name, variables | server.environment)
    steward = machines[names[0]]
    steward("init", url, "--cluster", "lab", "--as", names[0], "--no-passphrase")
    for name in names[1:]:
        code = steward("member", "invite", name, "--mine", "--json").json["code"]
        machines[name]("join", url, "--code", code)
    for machine in [*machines.values()] * 2:
        machine("tick")
    return machines
