"""Fixtures that run the real version 0.2.0 from the git history."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support import previous_release
from tests.support.upgrade_team import Team


@pytest.fixture(scope="session")
def template_team(tmp_path_factory: pytest.TempPathFactory) -> Team:
    python = previous_release.create_environment(tmp_path_factory.mktemp("release"))
    if python is None:
        pytest.skip("needs version 0.2.0 from the git history; run this in a full clone")
    team = Team(tmp_path_factory.mktemp("template"), python)
    assert previous_release.VERSION in team.kay.execute("--version").stdout
    team.create()
    return team


@pytest.fixture
def team(template_team: Team, tmp_path: Path) -> Team:
    return template_team.copy_to(tmp_path)
