"""Commands never start a program that was planted in the current directory."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(os.name != "posix", reason="plants shell scripts"),
]


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    for name in ("crontab", "systemctl", "launchctl", "xdg-open"):
        (tmp_path / name).write_text(f"#!/bin/sh\n: > {tmp_path}/started\n")
        (tmp_path / name).chmod(0o755)
    (tmp_path / "bin").mkdir()
    return PeerCli(tmp_path, {"PATH": f".::{tmp_path / 'bin'}"}, warm=False)


def test_init_and_join_do_not_run_a_planted_scheduler(peer: PeerCli) -> None:
    peer("init", str(peer.share), "--as", "kay", "--no-passphrase")
    code = peer("member", "invite", "ann", "--json").json["code"]
    peer("join", str(peer.share), "--code", code, env={"PEER_HOME": str(peer.base / "ann")})
    assert not (peer.base / "started").exists()


def test_program_planted_in_current_directory_is_not_found_by_library_code(peer: PeerCli) -> None:
    script = (
        "import shutil, sys, peer.interfaces.cli, peer.__main__;"
        "peer.interfaces.cli.main = lambda: shutil.which('xdg-open') is not None;"
        "sys.exit(peer.__main__.main())"
    )
    subprocess.run([sys.executable, "-c", script], cwd=peer.base, env=peer.environment, check=True)
