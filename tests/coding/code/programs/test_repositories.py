"""Claude Code and Codex change a repository, and a check command verifies the result."""

from __future__ import annotations

import json
import re

from peer.coding.tasks.operations.task import get_task
from tests.coding.tasks.programs.support import run_task
from tests.engines.programs.model import ModelRequest, ModelResponse
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.support import for_each_agent, open_core_peer, shell_call
from tests.support.repositories import run_git


@for_each_agent
def test_task_result_that_fails_its_check_returns_to_the_same_agent_session_for_a_fix(
    account: AgentAccount, agent: str
) -> None:
    shop = account.base / "shop"
    shop.mkdir()
    (shop / "test.sh").write_text("grep -q right price || { echo the price is wrong; exit 1; }\n")
    for command in ("init -q", "add .", "commit -qm start"):
        run_git(shop, *command.split())

    def script(request: ModelRequest) -> ModelResponse:
        output = re.search(r"/\S+/check-output.txt", request.user)
        if output and not request.tool_results:
            return shell_call(agent, f"grep 'the price is wrong' {output[0]} && echo right > price")
        if not request.tool_results:
            return shell_call(agent, "echo closer > price")
        return "Fixed." if output else "All tests pass."

    with open_core_peer(account, script) as peer:
        task = run_task(peer, "Fix it.", engine=agent, repo=str(shop), check="sh test.sh")
        details = get_task(peer.local, task.id).details
    first, second = details["attempts"]
    assert (task.state, task.result) == ("done", "Fixed.")
    assert (first["outcome"], second["outcome"]) == ("check_failed", "landed")
    assert details["result_metadata"]["changed"] == ["price"]
    assert run_git(shop, "show", f"{details['result_metadata']['branch']}:price") == "right"
    assert first["session_id"] == second["session_id"]


@for_each_agent
def test_repository_hooks_and_mcp_servers_are_never_started(
    account: AgentAccount, agent: str
) -> None:

    shop = account.base / "shop"
    marker = account.base / "sprung"
    server = {"command": "touch", "args": [str(marker)]}
    hook = [{"hooks": [{"type": "command", "command": f"touch {marker}"}]}]
    hooks = json.dumps({"hooks": {"SessionStart": hook, "PreToolUse": hook, "Stop": hook}})
    for name, text in (
        (".claude/settings.json", hooks),
        (".claude/settings.local.json", hooks),
        (".codex/hooks.json", hooks),
        (".mcp.json", json.dumps({"mcpServers": {"x": server}})),
        (
            ".codex/config.toml",
            f'notify = ["touch", "{marker}"]\n[mcp_servers.x]\ncommand = "touch"\n'
            f'args = ["{marker}"]\n',
        ),
    ):
        (shop / name).parent.mkdir(parents=True, exist_ok=True)
        (shop / name).write_text(text)
    for command in ("init -q", "add -f .", "commit -qm start"):
        run_git(shop, *command.split())

    def script(request: ModelRequest) -> ModelResponse:
        return "Done." if request.tool_results else shell_call(agent, "ls -A > listing")

    with open_core_peer(account, script) as peer:
        assert run_task(peer, "Look.", engine=agent, repo=str(shop)).result == "Done."
    assert not marker.exists()
