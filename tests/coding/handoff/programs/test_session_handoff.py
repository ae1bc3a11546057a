"""`!peer handoff`, typed into a real interactive session."""

from __future__ import annotations

import pytest

from peer.coding.tasks.task_paths import CONVERSATION, FILES
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.programs.terminal import create_project
from tests.engines.programs.team import open_agent, wait_for_sessions
from tests.support.repositories import run_git


@pytest.mark.parametrize("program", ["claude", "codex"])
def test_shell_escape_hands_off_the_session_and_its_next_turn_is_warned(
    team: tuple[AgentAccount, AgentAccount], program: str
) -> None:
    """HANDOFF-11."""
    _, desktop = team
    project = create_project(desktop, "shop")
    run_git(project, "commit", "-q", "--allow-empty", "-m", "start")
    (project / "draft.txt").touch()
    desktop("config", "set", "engines.idle", "sh -c 'sleep 100'")
    with open_agent(program, desktop, project) as agent:
        wait_for_sessions(agent.terminal, desktop, "desktop/shop")
        agent.submit("Round half to even.")
        agent.wait_for_turns(1)
        agent.terminal.press("!")
        agent.terminal.submit("peer handoff --engine idle --yes")
        agent.terminal.wait_until(lambda: desktop("task", "list", "--json").json, "the task")
        [task] = desktop("task", "list", "--json").json
        try:
            [path] = desktop.home.rglob(f"{task['id']}/{FILES}/{CONVERSATION}")
            assert "Round half to even." in path.read_text()
            agent.submit("Go on.")
            agent.terminal.wait_until(
                lambda: any("was handed off" in request.body for request in agent.model.requests),
                "the warning",
            )
        finally:
            desktop("task", "cancel", task["id"])
