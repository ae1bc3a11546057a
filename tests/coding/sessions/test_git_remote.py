"""Connected agents on a machine whose shared folder is a git remote."""

from __future__ import annotations

import pytest

from tests.support.git_team import GitTeam, team
from tests.support.servers.git_servers import https_server

__all__ = ["https_server", "team"]


@pytest.mark.integration
def test_machine_with_two_agents_pushes_once_per_tick(team: GitTeam, https_server) -> None:
    account = {"HOME": str(team.kay.base)}
    for agent in ("claude", "codex"):
        team.kay("connect", agent, "--every", "never", env=account)
    for agent in ("claude", "codex"):
        team.scout("send", f"kay/{agent}", "hello")
    https_server.reset_traffic()
    [report] = team.kay("tick", "--all", "--json").json
    assert (report["received"], https_server.traffic.attempted_pushes) == (2, 1)
