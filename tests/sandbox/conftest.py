"""Fixtures for tests of the real sandbox, which need no agent program.

`make sandbox` installs `srt` for them. Without it they are skipped, unless REQUIRE_SANDBOX is set.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from peer.platform.programs import find_program
from tests.sandbox.support import stop_workers
from tests.support.peer_cli import ROOT, PeerCli, make_network

SRT_DIRECTORY = ROOT / "build/sandbox/node_modules/.bin"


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
    programs = (str(SRT_DIRECTORY / "srt"), "node", "bwrap", "socat", "rg", "curl")
    if not all(map(find_program, programs)):
        reason = "install bubblewrap, socat, ripgrep and curl, and run `make sandbox`"
        if os.environ.get("REQUIRE_SANDBOX"):
            pytest.fail(reason)
        pytest.skip(reason)
    unconfined.env["PATH"] = f"{SRT_DIRECTORY}:{unconfined.env['PATH']}"
    return unconfined
