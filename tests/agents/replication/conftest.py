"""The fixture of an agent with a copy on a second machine."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.agent_machines import create_laptop
from tests.support.copies import Shop


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shop]:
    with closing(Shop(create_laptop(tmp_path, monkeypatch))) as shop:
        shop.tick()
        yield shop
