"""The progress line of a tick, which appears only on a terminal."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

import pytest

from tests.support.peer_cli import make_network
from tests.support.processes import ChildProcess

pty = pytest.importorskip("pty")


@pytest.mark.integration
def test_tick_shows_and_clears_progress_on_terminal(tmp_path: Path) -> None:
    peer = make_network(tmp_path)
    peer("send", "--as", "core", "scout", "message")
    terminal, side = pty.openpty()
    with ChildProcess(
        [os.fsdecode(arg) for arg in peer.build_argv("tick", "--as", "scout", "--json")],
        stdout=subprocess.PIPE,
        stderr=side,
        env={**peer.environment, "TERM": "xterm"},
    ) as running:
        out, _ = running.communicate(timeout=100)
    os.close(side)
    err = os.read(terminal, 10_000).decode()
    os.close(terminal)
    assert "scout  1 of 1 items processed" in err
    assert err.endswith("\r"), "the line is gone at the end"
    assert json.loads(out)["processed"] == 1


def test_tick_prints_no_progress_without_terminal(tmp_path: Path) -> None:
    peer = make_network(tmp_path)
    peer("send", "--as", "core", "scout", "message")
    result = peer("tick", "--as", "scout")
    assert "1 processed" in result.stdout
    assert result.stderr == ""
