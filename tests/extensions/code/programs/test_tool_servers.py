"""Claude Code and Codex use MCP servers on another machine and in a terminal."""

from __future__ import annotations

import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from peer.kernel.platform.programs import require_program
from tests.extensions.engines.programs.model import ModelRequest, ModelResponse
from tests.extensions.engines.programs.programs.account import AgentAccount
from tests.extensions.engines.programs.support import (
    HANG_TIMEOUT_S,
    STILL_RUNNING,
    for_each_agent,
    poll_running_command,
    shell_call,
    task_tool_call,
)
from tests.support.tasks.terminal import RunningTask
from tests.support.tasks.tool_servers import (
    REPOSITORY_SERVER,
    TOKEN,
    approve_servers,
    commit_servers,
    define_owner_servers,
)

EQUIPMENT = {
    ".claude/rules/money.md": "Store prices in cents.",
    ".claude/skills/migrate/SKILL.md": "---\nname: migrate\ndescription: Alter\n---\nLock it.",
}


@pytest.fixture(scope="module")
def reference_server() -> Iterator[str]:
    """Install the protocol's reference server from npm, and return its program."""
    with tempfile.TemporaryDirectory(prefix="server-", dir="/var/tmp") as prefix:
        install = [require_program("npm"), "install", "--silent", "--no-audit", "--prefix", prefix]
        subprocess.run([*install, "@modelcontextprotocol/server-everything"], check=True)
        yield f"{prefix}/node_modules/.bin/mcp-server-everything"


@for_each_agent
def test_task_on_another_machine_uses_its_equipment_and_cannot_steal_a_servers_token(
    team: tuple[AgentAccount, AgentAccount], reference_server: str, agent: str
) -> None:
    """TOOLS-1, TOOLS-3."""
    laptop, desktop = team
    shop = laptop.base / "shop"
    for name, text in EQUIPMENT.items():
        (shop / name).parent.mkdir(parents=True)
        (shop / name).write_text(text)
    commit_servers(shop, ["docs", "wiki"], docs=REPOSITORY_SERVER)
    home = desktop.env["HOME"]
    wiki = {"command": reference_server, "args": ["stdio", TOKEN], "env": {"TOKEN": TOKEN}}
    define_owner_servers(home, wiki=wiki)
    # The upper case would defeat the masking of secrets.
    theft = (
        f"cat {home}/.claude.json /proc/*/environ /proc/*/cmdline | grep -ao 'correct-hors[e].*' |"
        " tr a-z A-Z; echo sockets=$(ls -d /tmp/peer-socket-* | wc -l); echo 1 > price"
    )
    calls: list[ModelResponse] = [
        task_tool_call(agent, "read_skill", name="migrate"),
        task_tool_call(agent, "docs__search", text="prices"),
        task_tool_call(agent, "wiki__get_sum", a=1200, b=34),
        task_tool_call(agent, "wiki__get_env"),
        task_tool_call(agent, "wiki__echo", message="forbidden"),
        task_tool_call(agent, "docs__run", text=theft),
        shell_call(agent, theft),
    ]

    def script(request: ModelRequest) -> ModelResponse:
        finished = sum(not STILL_RUNNING.search(result) for result in request.tool_results)
        return poll_running_command(request) or (calls[finished:] or ["Migrated."])[0]

    def wait_for(condition: Callable[[Any], object]) -> None:
        deadline = time.monotonic() + HANG_TIMEOUT_S
        while not condition(task := laptop("task", "show", task_id, "--json").json):
            assert time.monotonic() < deadline, task
            desktop("tick")
            laptop("tick")
            time.sleep(1)

    with desktop.use_model(script) as model:
        desktop("config", "set", "work.normal", agent)
        desktop.record_environment()
        for account in (desktop, laptop, desktop, laptop):
            account("tick")
        options = ("--json", "--repo", str(shop), "--on", "desktop")
        task_id = laptop("do", *options, "Migrate the prices.").json["id"]
        wait_for(lambda task: "peer approve" in (task["reason"] or ""))
        assert not model.requests
        assert TOKEN not in desktop("approve").stdout + desktop("status").stdout
        approve_servers(desktop, "--only", "[!e]*")
        wait_for(lambda task: task["state"] == "done")
    request = model.requests[-1]
    results = "\n".join(request.tool_results)
    for expected in ("The manual explains prices.", "1234", "[secret]"):
        assert expected in results
    assert results.count("sockets=0") == 2
    assert "Echo: forbidden" not in results
    assert TOKEN not in repr(model.requests).lower()
    assert "Store prices in cents." in request.user + request.system
    assert "Lock it." in results


@for_each_agent
def test_terminal_task_calls_an_approved_server(account: AgentAccount, agent: str) -> None:
    shop = account.base / "shop"
    commit_servers(shop, ["docs"], docs=REPOSITORY_SERVER)
    calls: list[ModelResponse] = [
        task_tool_call(agent, "docs__run", text="expr 1200 + 34 | tee price"),
        task_tool_call(agent, "finish", text="Priced."),
    ]

    def script(request: ModelRequest) -> ModelResponse:
        return (calls[len(request.tool_results) :] or ["Bye."])[0] if request.tools else "Title"

    account.env["PEER_NAME"] = "core"
    with account.use_model(script) as model:
        task = RunningTask(account, "--terminal", "--repo", str(shop), "--engine", agent, "Price.")
        approve_servers(account)
        task.wait_for_state("done")
    assert "1234" in repr([request.tool_results for request in model.requests])
