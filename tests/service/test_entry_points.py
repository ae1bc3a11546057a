"""The commands that 0.5.0 has installed, or that its running service starts, still work.

The paths and names are spelled out, because they are stored in users' schedulers and settings.
"""

from __future__ import annotations

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from peer.home.version import PEER_COMMAND
from tests.support.peer_cli import ROOT, make_network

RELEASED_COMMAND = ("-E", "-P", str(ROOT / "peer/kernel/base/launcher.py"), "peer")
# The service waits until this succeeds, and then restarts itself.
RELEASED_PROBE = (
    "import sys; sys.path.insert(0, sys.argv[1]);"
    " import peer.interfaces.cli.commands.run, peer.service.daemon.__main__"
)


def test_command_of_a_checkout_is_unchanged_so_that_jobs_and_hooks_stay_current() -> None:
    assert PEER_COMMAND[1:] == RELEASED_COMMAND


@pytest.mark.parametrize(
    "module",
    [
        "peer.agents.runner.__main__",
        "peer.service.daemon.__main__",
        "peer.service.daemon.hand_back",
    ],
)
def test_module_that_a_running_service_starts_exists(module: str) -> None:
    assert find_spec(module)


@pytest.mark.integration
def test_released_job_ticks_and_released_service_accepts_this_installation(tmp_path: Path) -> None:
    cli = make_network(tmp_path)
    cli("send", "--as", "core", "scout", "hello")
    tick = [*RELEASED_COMMAND, "tick", "--as", "scout", "--home", str(cli.home)]
    for arguments in (tick, ["-E", "-P", "-c", RELEASED_PROBE, str(ROOT)]):
        subprocess.run([sys.executable, *arguments], env=cli.environment, check=True)
    assert cli("tick", "--as", "scout", "--json").json["processed"] == 0
    assert "hello" in cli("inbox", "--as", "scout", "--json").stdout
