"""A machine whose agents have no sandbox. `sandbox/test_servers.py` has the other case."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.support.agent_machines import Machine, create_laptop


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    monkeypatch.setenv("PATH", os.environ["PATH"])  # Starting a server may shorten it.
    return create_laptop(tmp_path, monkeypatch)
