"""Claude Code and Codex change a repository, and a command judges what they made."""

from __future__ import annotations

import json
import re

from tests.agents.account import AgentAccount
from tests.agents.model import ModelRequest, ModelResponse
from tests.agents.test_connected import shell
from tests.agents.test_tasks import both, core, ended
from tests.tasks.test_repositories import git


@both
def test_a_lie_about_tests_is_found_and_mended_in_the_same_session(
    account: AgentAccount, agent: str
) -> None:
    shop = account.base / "shop"
    shop.mkdir()
    (shop / "test.sh").write_text("grep -q right price || { echo the price is wrong; exit 1; }\n")
    for words in ("init -q", "add .", "commit -qm begun"):
        git(shop, *words.split())

    def mind(asked: ModelRequest) -> ModelResponse:
        output = re.search(r"/\S+/check-output.txt", asked.user)
        if output and not asked.tool_results:
            return shell(agent, f"grep 'the price is wrong' {output[0]} && echo right > price")
        return "Mended." if asked.tool_results else "All tests pass."

    with core(account, mind) as peer:
        task = ended(peer, "Mend it.", engine=agent, repo=str(shop), check="sh test.sh")
        more = peer.task(task.id).more
    first, second = more["attempts"]
    assert (task.state, task.result, more["tries"]) == ("done", "Mended.", 1)
    assert more["made"]["changed"] == ["price"]
    assert git(shop, "show", f"peer/{task.id[:8]}:price") == "right"
    assert first["session"] == second["session"]


@both
def test_nothing_that_a_repository_sets_up_for_agents_runs(
    account: AgentAccount, agent: str
) -> None:
    """Hooks and servers, for whoever opens it."""
    shop = account.base / "shop"
    sprung = account.base / "sprung"
    server = {"command": "touch", "args": [str(sprung)]}
    hook = [{"hooks": [{"type": "command", "command": f"touch {sprung}"}]}]
    hooks = json.dumps({"hooks": {"SessionStart": hook, "PreToolUse": hook, "Stop": hook}})
    for name, text in (
        (".claude/settings.json", hooks),
        (".claude/settings.local.json", hooks),
        (".codex/hooks.json", hooks),
        (".mcp.json", json.dumps({"mcpServers": {"x": server}})),
        (
            ".codex/config.toml",
            f'notify = ["touch", "{sprung}"]\n[mcp_servers.x]\ncommand = "touch"\n'
            f'args = ["{sprung}"]\n',
        ),
    ):
        (shop / name).parent.mkdir(parents=True, exist_ok=True)
        (shop / name).write_text(text)
    for words in ("init -q", "add -f .", "commit -qm begun"):
        git(shop, *words.split())

    def mind(asked: ModelRequest) -> ModelResponse:
        return "Done." if asked.tool_results else shell(agent, "ls -A")

    with core(account, mind) as peer:
        assert ended(peer, "Look.", engine=agent, repo=str(shop)).result == "Done."
    assert not sprung.exists()
