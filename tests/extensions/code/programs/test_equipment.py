"""Real agent programs get the user's customisations in a sandboxed task."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.extensions.tasks.equipment.loader import load_equipment
from peer.extensions.tasks.equipment.sources import HomeSource
from tests.extensions.engines.programs.model import ModelRequest, ModelResponse, ToolCall
from tests.extensions.engines.programs.programs.account import AgentAccount
from tests.extensions.engines.programs.support import for_each_agent, task_tool_call
from tests.extensions.tasks.contract.engine_rig import EngineRig
from tests.support.tasks.equipment import (
    PERSONAL_FILES,
    PERSONAL_MARKS,
    REPOSITORY_FILES,
    REPOSITORY_MARKS,
    create_project,
    write_files,
)
from tests.support.tasks.terminal import RunningTask
from tests.support.tasks.tool_servers import REPOSITORY_SERVER, approve_servers, commit_servers


@for_each_agent
def test_own_task_has_all_eight_customisations_in_its_first_request(
    account: AgentAccount, agent: str
) -> None:
    """EQUIP-1, EQUIP-3. Codex gets a subagent only as instructions."""
    account.env["PEER_NAME"] = "core"
    shop = create_project(account.base)
    commit_servers(shop, ["docs"], docs=REPOSITORY_SERVER)
    write_files(Path(account.env["HOME"]), PERSONAL_FILES)
    rig = EngineRig(agent, account)

    def script(request: ModelRequest) -> ModelResponse:
        return "Bye." if request.tool_results else rig.call_task_tool("finish", text="Fine.")

    with rig.use_model(script) as model:
        task_id = rig.submit("Look around.", "--repo", str(shop))
        rig.wait_for(task_id, lambda task: task["reason_code"] == "access_needed")
        approve_servers(account)
        task = rig.wait_for(task_id)
    first = model.requests[0]
    assert [mark for mark in REPOSITORY_MARKS + PERSONAL_MARKS if mark not in first.user] == []
    assert "mcp__peer__docs__search" in first.tools
    assert ("Agent" in first.tools) == (agent == "claude")
    assert {lack["kind"] for lack in task["lacks"]} == (set() if agent == "claude" else {"engine"})
    assert (task["state"], task["result_metadata"]["sandbox"]) == ("done", "on")


@for_each_agent
def test_terminal_run_gets_long_rules_in_full_with_skills_and_subagents(
    account: AgentAccount, agent: str
) -> None:
    long_rule = {"AGENTS.md": "Keep this long-rule in mind at all times.\n" * 1_000}
    shop = create_project(account.base, REPOSITORY_FILES | long_rule)
    write_files(
        Path(account.env["HOME"]),
        PERSONAL_FILES | {".claude/rules/long.md": long_rule["AGENTS.md"]},
    )
    delegation = {"subagent_type": "task:critic", "description": "Review", "prompt": "Review."}
    steps = [task_tool_call(agent, "read_notes"), task_tool_call(agent, "finish", text="Fine.")]
    if agent == "claude":
        steps.insert(1, ToolCall("Agent", delegation))

    def script(request: ModelRequest) -> ModelResponse:
        if not request.tools or "subagent-prompt" in request.system:
            return "side-answer"
        return steps.pop(0) if steps else "Bye."

    with account.use_model(script) as model:
        options = ("--terminal", "--repo", str(shop), "--engine", agent)
        RunningTask(account, *options, "Look around.").wait_for_state("done")
    results = max((request.tool_results for request in model.requests), key=len)
    assert [mark for mark in REPOSITORY_MARKS + PERSONAL_MARKS if mark not in results[0]] == []
    assert results[0].count("long-rule") == 2_000
    assert agent != "claude" or "side-answer" in results[1]
    # The definition in the working directory, which could have hooks, is not loaded.
    assert not any("- critic:" in request.body for request in model.requests)


@for_each_agent
def test_variable_or_profile_overrides_the_configured_model(
    account: AgentAccount, agent: str
) -> None:
    account.env |= {"PEER_NAME": "core", "ANTHROPIC_MODEL": "preferred"}
    home = Path(account.env["HOME"])
    write_files(home, {".claude/settings.json": '{"model": "haiku"}'})
    with account.use_model(lambda request: "Done.") as model:
        config = home / ".codex/config.toml"
        config.write_text(f'profile = "x"\n{config.read_text()}[profiles.x]\nmodel = "preferred"\n')
        task = account("do", "--json", "--no-repo", "--engine", agent, "Look around.").json
        EngineRig(agent, account).wait_for(task["id"])
    assert task["model"] == model.requests[0].model == "preferred"


@pytest.mark.parametrize("agent", ["claude", "codex", "gemini"])
def test_files_of_peer_connect_count_as_no_customisation(
    account: AgentAccount, agent: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    account("connect", agent, "--as", "core")
    monkeypatch.setenv("HOME", account.env["HOME"])
    equipment = load_equipment(HomeSource(account.env))
    assert (equipment.files, equipment.lacks) == ([], [])
