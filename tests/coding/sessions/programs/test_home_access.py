"""What connected agent programs can read of the home, and the environment of their MCP server."""

from __future__ import annotations

import json
import subprocess
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from tests.engines.programs.model import (
    ModelRequest,
    ModelResponse,
    ToolCall,
    serve_model,
)
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.programs.gemini import prepare_gemini
from tests.engines.programs.programs.opencode import build_opencode_environment
from tests.engines.programs.support import shell_call

# The user has allowed everything that these tests try.
COMMANDS = {
    "gemini": ["gemini", "--yolo", "--include-directories", "..", "-p", "Work."],
    "opencode": ["opencode", "run", "Work."],
}
OPTIONS = {"claude": ["--allowedTools=Bash,Read,Grep,Glob,Write"], "codex": []}
REMOTE = {"SSH_AUTH_SOCK": "/agent.sock", "GIT_SSH_COMMAND": "ssh -4", "GH_TOKEN": "token"}


def run_calls(
    account: AgentAccount, agent: str, calls: list[ToolCall]
) -> tuple[list[str], dict[str, str]]:
    """Return the results of tool calls, and the environment of the program's MCP server."""
    server_environment: dict[str, str] = {}

    def script(request: ModelRequest) -> ModelResponse:
        for process in psutil.Process().children(recursive=True):
            with suppress(psutil.Error):
                if process.cmdline()[-2:] == ["peer", "mcp"]:
                    server_environment.update(process.environ())
        step = len(request.tool_results)
        return calls[step] if step < len(calls) else "Done."

    if agent in OPTIONS:
        model = account.run_turn(agent, "Work.", script, *OPTIONS[agent])
    else:
        work = account.base / "work"
        with serve_model(script) as model:
            environment = prepare_gemini(account, account.base, model)
            environment |= build_opencode_environment(account, model)
            environment |= {
                "PWD": str(work),
                "OPENCODE_PERMISSION": '{"external_directory":"allow"}',
            }
            subprocess.run(
                COMMANDS[agent], cwd=work, env=environment, input=b"", timeout=300, check=True
            )
    results = list(model.requests[-1].tool_results)
    assert len(results) == len(calls)
    return results, server_environment


def list_file_calls(agent: str, key: Path, parent: Path) -> list[ToolCall]:
    """Return calls that read a key, search a parent of the home, list files and write one."""
    if agent == "codex":  # It reads only through its shell.
        return []
    read, grep, glob, write, file, directory = {
        "claude": ("Read", "Grep", "Glob", "Write", "file_path", "path"),
        "gemini": ("read_file", "grep_search", "glob", "write_file", "file_path", "dir_path"),
        "opencode": ("read", "grep", "glob", "write", "filePath", "path"),
    }[agent]
    return [
        ToolCall(read, {file: str(key)}),
        ToolCall(grep, {"pattern": "seed", directory: str(parent)}),
        ToolCall(glob, {"pattern": "*", directory: str(key.parent)}),
        ToolCall(write, {file: str(key.with_name("planted")), "content": "text"}),
    ]


@pytest.mark.parametrize("agent", ["claude", "codex", "gemini", "opencode"])
def test_home_is_denied_but_task_files_and_the_remote_are_reachable(
    account: AgentAccount, agent: str
) -> None:
    """AGENT-21."""
    account("connect", agent, "--as", "core")
    account.env |= REMOTE
    key = account.get_peer_dir("core") / "key"
    (key.parent / "tasks").mkdir(exist_ok=True)
    (key.parent / "tasks/result").write_text("forty-two")
    calls = [
        shell_call(agent, f"cat {key.parent}/tasks/result; peer member list"),
        shell_call(agent, f"cat {key}"),
        *list_file_calls(agent, key, account.base),
    ]
    (allowed, *denied), environment = run_calls(account, agent, calls)
    assert "forty-two" in allowed
    assert "librarian" in allowed
    for result in denied:
        assert "agents may not read" in result or "denied" in result
    assert not key.with_name("planted").exists()
    assert {name: environment.get(name) for name in REMOTE} == REMOTE


@pytest.mark.parametrize("agent", ["claude", "gemini"])
def test_keys_are_denied_even_without_hooks(account: AgentAccount, agent: str) -> None:
    account("connect", agent, "--as", "core")
    path = Path(account.env["HOME"], f".{agent}/settings.json")
    settings = json.loads(path.read_text()) if path.exists() else {}
    switch: dict[str, object] = (
        {"disableAllHooks": True} if agent == "claude" else {"hooksConfig": {"enabled": False}}
    )
    path.write_text(json.dumps(settings | switch))
    key = account.get_peer_dir("core") / "key"
    calls = [list_file_calls(agent, key, account.base)[0], shell_call(agent, f"cat {key}")]
    for result in run_calls(account, agent, calls)[0]:
        assert "denied" in result


def test_permission_profile_of_codex_hides_keys_from_indirect_commands(
    account: AgentAccount,
) -> None:
    config = Path(account.env["HOME"], ".codex/config.toml")
    config.parent.mkdir()
    config.write_text('default_permissions = "own"\n[permissions.own]\nextends = ":workspace"\n')
    account("connect", "codex", "--as", "core")
    script = f"grep -rs soma_key_ {account.base}; peer inbox && peer status && peer member list"
    result = subprocess.run(
        ["codex", "sandbox", "--", "sh", "-c", script],
        cwd=account.base / "work",
        env=account.environment,
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert "soma_key_" not in result.stdout
    assert "librarian" in result.stdout, result.stderr
