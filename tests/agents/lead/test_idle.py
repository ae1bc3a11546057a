"""The modules that an idle tick of a team with a lead imports."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.agent_machines import create_laptop
from tests.support.imports import list_imports

UNNEEDED = ("agents.lead", "agents.oversight", "agents.teammates", "agents.turns.sight")


@pytest.mark.integration
def test_idle_tick_imports_no_code_about_the_team(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    laptop = create_laptop(tmp_path, monkeypatch)
    laptop.add_agent("boss", "--lead")
    laptop.add_agent("writer")
    for _ in range(3):
        laptop("tick", "--all")
    imported = list_imports(laptop, "tick", "--all")
    assert "peer.agents.runner.launcher" in imported
    prefixes = tuple(f"peer.{package}" for package in UNNEEDED)
    assert [name for name in imported if name.startswith(prefixes)] == []
