"""Fixtures for tests of the real sandbox, which need no agent program.

`make sandbox` installs `srt` for them. Without it they are skipped, unless REQUIRE_SANDBOX is set.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.engines.sandbox.support import (
    SRT_DIRECTORY,
    require_sandbox,
    skip_probe,
    stop_workers,
)
from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def unconfined() -> Iterator[PeerCli]:
    """Return a user with default settings and three peers, on a machine without a sandbox."""
    # Other tests live in /dev/shm, which a sandbox replaces with its own.
    with tempfile.TemporaryDirectory(
        prefix="sandbox-", dir="/var/tmp", ignore_cleanup_errors=True
    ) as directory:
        base = Path(directory)
        account = make_network(base)
        (base / "user/bin").mkdir(parents=True)
        account.env |= {
            "HOME": str(base / "user"),
            "PATH": f"{base / 'user/bin'}:{os.environ['PATH']}",
            "PEER_MEMORY_INJECT": "words",  # Loading the embedding model takes seconds.
            "PEER_NAME": "core",
            "PEER_WORK_SANDBOX": "",
        }
        for name in ("core", "scout"):
            account("config", "set", "work.shell", "yes", "--as", name)
        yield account
        stop_workers(account.home)


@pytest.fixture
def account(unconfined: PeerCli) -> PeerCli:
    """Return the same user on a machine with a sandbox."""
    require_sandbox()
    unconfined.env["PATH"] = f"{SRT_DIRECTORY}:{unconfined.env['PATH']}"
    skip_probe(unconfined)
    return unconfined
