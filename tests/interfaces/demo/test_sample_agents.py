"""Tests that the agents of `sample_network/` work when they are copied as its README says."""

from __future__ import annotations

import os
import re
import subprocess
import sysconfig
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli

pytestmark = [pytest.mark.integration, pytest.mark.posix]


@pytest.fixture
def peer(root: Path, tmp_path: Path) -> PeerCli:
    """Return a user who has run the commands of the README."""
    search_path = os.pathsep.join([sysconfig.get_path("scripts"), *os.get_exec_path()])
    peer = PeerCli(tmp_path, {"HOME": str(tmp_path), "PATH": search_path})
    peer("init", str(peer.share), "--no-passphrase", "--every", "never")
    readme = (root / "sample_network/README.md").read_text(encoding="utf-8")
    [commands] = re.findall(r"(?s)```sh\n(.*?)```", readme)

    subprocess.run(["sh", "-ec", commands], cwd=root, env=peer.environment, check=True)
    return peer


def test_copied_agents_answer_after_the_commands_of_the_readme(peer: PeerCli) -> None:
    [answer] = [row for row in peer("inbox", "--all", "--json").json if row["kind"] == "answer"]
    assert answer["text"] == "expert: 400 kettles are in stock."
