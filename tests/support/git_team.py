"""Two homes that share only a repository on a real git server."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.git_servers import HttpsGitServer
from tests.support.peer_cli import PeerCli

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
        self.kay("admit", "scout", "--fingerprint", joined["fingerprint"])
        self.tick()

    def tick(self) -> None:
        """Tick scout and then kay."""
        self.scout("tick")
        self.kay("tick")


@pytest.fixture
def team(tmp_path: Path, https_server: HttpsGitServer) -> GitTeam:
    return GitTeam(tmp_path, https_server.create_repository())
