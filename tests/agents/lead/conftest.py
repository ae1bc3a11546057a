"""An agency on three machines, whose ticks and turns run on a fake clock."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.agent_machines import create_laptop
from tests.support.agents.agency import Agency


@pytest.fixture
def agency(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Agency]:
    with closing(Agency(create_laptop(tmp_path, monkeypatch))) as agency:
        yield agency
