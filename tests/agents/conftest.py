"""The fixtures that build teams of agents."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.support.agents.office import Office
from tests.support.turns import Team


@pytest.fixture
def make_team(tmp_path: Path) -> Iterator[Callable[..., Team]]:
    with ExitStack() as stack:
        yield lambda **functions: stack.enter_context(closing(Team(tmp_path, **functions)))


@pytest.fixture
def office() -> Office:
    return Office()
