"""The tool for tasks that an agent's turn is offered."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.interfaces.locator import Locator
from peer.interfaces.mcp.main import build_turn_server
from tests.support.agent_machines import ADD, create_laptop


@pytest.mark.parametrize("has_repository", [False, True])
def test_tools_mention_repositories_only_to_an_agent_that_has_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, has_repository: bool
) -> None:
    laptop = create_laptop(tmp_path, monkeypatch)
    (tmp_path / "shop/.git").mkdir(parents=True)
    grant = ("--repo", str(tmp_path / "shop")) if has_repository else ()
    laptop(*ADD, "clerk", str(tmp_path / "clerk"), "--run", "true", *grant, "--yes")
    locator = Locator(home=str(laptop.home), name="clerk", environment={})
    tools = {tool["name"]: tool for tool in build_turn_server(locator, "turn.json").list_tools()}
    arguments = tools["add_task"]["inputSchema"]["properties"].keys()
    assert arguments >= {"text", "goal", "method", "budget", "attach", "risky"}
    assert ("repository" in arguments, "code change" in str(tools)) == (has_repository,) * 2
