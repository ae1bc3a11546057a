"""Real agents, with a model that says what a test wants: only `make agents` runs these.

It names the folder with their programs in AGENTS; without that nothing here is collected.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.agents.account import AgentAccount

PROGRAMS = os.environ.get("AGENTS", "")
collect_ignore_glob = [] if PROGRAMS else ["test_*.py"]


@pytest.fixture
def account() -> Iterator[AgentAccount]:
    """Somebody new at a machine, in a network of three peers."""
    # Not in /dev/shm, where other tests live: the sandbox of Codex has a /dev of its own.
    with tempfile.TemporaryDirectory(prefix="agents-", dir="/var/tmp") as base:
        yield AgentAccount.create(Path(base), Path(PROGRAMS).resolve())
