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

# It stands in for a model, and succeeds only if its prompt has the writer's instructions and notes.
ENGINE = """#!/bin/sh
case "$1" in *"Never invent a figure"*"prices in euros"*) echo drafted;; *) exit 1;; esac
"""


@pytest.fixture
def peer(root: Path, tmp_path: Path) -> PeerCli:
    """Return a user who has run the commands of the README."""
    search_path = os.pathsep.join([sysconfig.get_path("scripts"), *os.get_exec_path()])
    peer = PeerCli(tmp_path, {"HOME": str(tmp_path), "PATH": search_path})
    peer("init", str(peer.share), "--no-passphrase", "--every", "never")
    readme = (root / "sample_network/README.md").read_text(encoding="utf-8")
    commands, _ = re.findall(r"(?s)```sh\n(.*?)```", readme)

    subprocess.run(["sh", "-ec", commands], cwd=root, env=peer.environment, check=True)
    return peer


def test_copied_agents_answer_after_the_commands_of_the_readme(peer: PeerCli) -> None:
    [answer] = [row for row in peer("inbox", "--all", "--json").json if row["kind"] == "answer"]
    assert re.fullmatch(r"disk: .*\d+ %.*\nexpert: 400 kettles are in stock.", answer["text"])


@pytest.mark.extensions("engines")
def test_copied_writer_gets_its_instructions_and_notes(peer: PeerCli, tmp_path: Path) -> None:
    engine = tmp_path / "engine"
    engine.write_text(ENGINE)
    engine.chmod(0o755)
    peer("config", "set", "engines.model", str(engine))
    writer = str(tmp_path / "agents/writer")
    peer("agent", "add", "writer", writer, "--engine", "model", "--no-sandbox", "--yes")
    assert "drafted" in peer("send", "writer", "Announce the sale.", "--wait", "answer").stdout
