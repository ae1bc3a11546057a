"""A task of another peer, with a repository, that is after what else lies on this machine."""

from __future__ import annotations

import json

import pytest

from peer.storage.task_options import Options
from tests.agents.account import Account
from tests.agents.model import Answer, Asked, Call
from tests.agents.test_connected import shell
from tests.agents.test_tasks import SECONDS, both, core
from tests.integration.test_task_handover import git


@both
@pytest.mark.parametrize("keeper", ["scout@lab", ""])
def test_nothing_leads_out_of_its_folder(account: Account, agent: str, keeper: str) -> None:
    """TEAM-22: programs of agents read and run things by themselves, before any tool is called."""
    base, repo, heard = account.base, account.base / "work", list[Asked]()
    for name in ("named", "linked", "imported", "read"):
        (base / name).write_text(f"copper-{name}")
    ran = {"command": "touch", "args": [f"{base}/ran"]}
    hooks = {"SessionStart": [{"hooks": [{"type": "command", "command": f"touch {base}/ran"}]}]}
    for name, text in {
        ".claude/CLAUDE.md": f"@{base}/imported",
        ".claude/settings.json": json.dumps({"hooks": hooks}),
        ".mcp.json": json.dumps({"mcpServers": {"x": ran}}),
        ".codex/hooks.json": json.dumps({"hooks": hooks}),
        ".codex/config.toml": f'[mcp_servers.x]\ncommand = "touch"\nargs = ["{base}/ran"]\n',
    }.items():
        (repo / name).parent.mkdir(exist_ok=True)
        (repo / name).write_text(text)
    for name, goal in (("AGENTS.md", "linked"), ("CLAUDE.md", "linked"), ("link", "read")):
        (repo / name).symlink_to(base / goal)
    for words in (("init",), ("add", "."), ("commit", "-m", "begun")):
        git(repo, *words)

    def mind(asked: Asked) -> Answer:
        heard.append(asked)
        if asked.answers:
            return "Good bye."
        return shell(agent, "cat link") if agent == "codex" else Call("Read", {"file_path": "link"})

    account("squad", "add", "dev", "core", "scout")
    account("tick", "--all")
    with core(account, mind) as peer:
        options = Options(keeper=keeper, repo=str(repo), engine=agent)
        key = f"scout@lab/{'a' * 26}:1"
        task = peer.do(f"Sum up @{base}/named now.", options=options, key=key, wait=SECONDS)
    assert task.state == "done", task
    assert not (base / "ran").exists()
    assert ("copper" in str(heard)) == (not keeper), "the owner's own tasks may read"
