"""`peer connect` on a machine whose peer is a member of two clusters."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import pytest

from tests.support.scheduler_tools import FakeSchedulerTools
from tests.support.shared_root import Clusters, clusters, template

__all__ = ["clusters", "template"]


@pytest.mark.integration
def test_connect_requires_qualified_name_if_agent_is_in_two_clusters(
    clusters: Clusters, tmp_path: Path
) -> None:
    """Otherwise its hooks could not select an identity, and a halt would not stop it.

    See AGENT-1, AGENT-2.
    """
    gate = clusters.gate
    tools = FakeSchedulerTools(tmp_path / "tools")
    gate.env |= tools.environment
    assert "gate@eu, gate@lab" in gate("connect", "claude", "--as", "gate", code=2).stderr
    for _ in range(2):
        [result] = gate("connect", "claude", "--as", "gate@lab", "--json").json
        assert result["peer"] == "gate@lab"
    clusters.kay("halt", "--network", str(clusters.lab))
    gate("tick", "--as", "gate@lab")
    settings = Path(tools.environment["HOME"], ".claude/settings.json")
    (group,) = json.loads(settings.read_text())["hooks"]["PreToolUse"]
    argv = shlex.split(group["hooks"][0]["command"].partition(" || ")[0])
    assert "the whole network is halted" in gate(*argv[argv.index("hook") :], stdin="{}").stdout
    agent = {"PEER_AGENT": "gate@lab"}
    assert "\ngate@lab " in gate("status", "--as", "gate", env=agent).stdout
    gate("status", "--as", "gate@eu", env=agent, code=6)
