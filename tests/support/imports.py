"""Observe which modules a command imports."""

from __future__ import annotations

import subprocess
import sys

from peer.platform.programs import restrict_search_path
from tests.support.peer_cli import PeerCli


def list_imports(peer: PeerCli, *args: str) -> set[str]:
    """Return the names of the modules that a command imports."""
    # Coverage and the tests' own PEER_ variables would cause extra imports.
    ignored = ("COVERAGE", "PEER_CHECKS_", "PEER_WORK_SANDBOX", "PEER_WORK_AWAKE")
    env = {k: v for k, v in peer.environment.items() if not k.startswith(ignored)}
    env = restrict_search_path(env)  # A relative PATH entry would cost one more import.
    process = subprocess.run(
        [sys.executable, "-X", "importtime", "-m", "peer", *args],
        capture_output=True,
        text=True,
        env=env,
        cwd=peer.base,
    )
    assert process.returncode == 0, process.stderr
    lines = [line for line in process.stderr.splitlines() if line.startswith("import time:")]
    return {line.rpartition("|")[2].strip() for line in lines}
