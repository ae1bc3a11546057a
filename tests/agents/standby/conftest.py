"""The fixture with an agent that has a standby."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.standbys import Office, open_office


@pytest.fixture
def office(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Office]:
    with open_office(tmp_path, monkeypatch) as opened:
        yield opened


@pytest.fixture
def prepared(office: Office, monkeypatch: pytest.MonkeyPatch) -> Office:
    """Return an office whose standby takes over unasked, and whose ticks start no process."""
    monkeypatch.setattr("peer.agents.runner.launcher.start_agent_process", lambda *_, **__: None)
    office.pretend_sandbox()
    office.prepare()
    return office
