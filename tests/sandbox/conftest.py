"""Fixtures for tests of the real sandbox, which need no agent program.

`make sandbox` installs `srt` for them. Without it they are skipped, unless REQUIRE_SANDBOX is set.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from peer.core.programs import find_program
from tests.integration.typist import ROOT, Typist, settled

SRT_DIRECTORY = ROOT / "build/sandbox/node_modules/.bin"


@pytest.fixture
def unconfined() -> Iterator[Typist]:
    """A user with default settings and three peers, on a machine without a sandbox."""
    # Other tests live in /dev/shm, which a sandbox replaces with its own.
    with tempfile.TemporaryDirectory(prefix="sandbox-", dir="/var/tmp") as directory:
        base = Path(directory)
        account = settled(base)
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


@pytest.fixture
def account(unconfined: Typist) -> Typist:
    """The same user on a machine with a sandbox."""
    programs = (str(SRT_DIRECTORY / "srt"), "node", "bwrap", "socat", "rg", "curl")
    if not all(map(find_program, programs)):
        reason = "install bubblewrap, socat, ripgrep and curl, and run `make sandbox`"
        if os.environ.get("REQUIRE_SANDBOX"):
            pytest.fail(reason)
        pytest.skip(reason)
    unconfined.env["PATH"] = f"{SRT_DIRECTORY}:{unconfined.env['PATH']}"
    return unconfined
