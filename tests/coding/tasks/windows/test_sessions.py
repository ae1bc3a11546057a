"""A connected session on Windows is woken by a message, and its tools are blocked by a halt."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from peer.platform.process_trees import signal_process_tree, start_process_tree
from peer.platform.processes import KILL
from peer.platform.programs import require_program
from peer.platform.shell import build_shell_command
from tests.support.polling import wait_until
from tests.support.portable_account import open_account

pytestmark = [
    pytest.mark.integration,
    pytest.mark.windows,
    pytest.mark.timeout(300),
]
# Like Claude Code, this is the parent of both the MCP server and the plugin's monitor.
HOST = """
const { spawn } = require("node:child_process");
const [server, [shell, ...monitor]] = JSON.parse(process.argv[1]);
spawn(server.command, server.args, { env: { ...process.env, ...server.env } });
spawn(shell, monitor).stdout.on("data", (line) => require("node:fs").writeFileSync("notice", line));
"""


def test_connected_session_is_woken_by_a_message_and_blocked_by_a_halt(tmp_path: Path) -> None:
    with open_account(tmp_path) as account:
        directory = tmp_path / "claude"
        account.env["CLAUDE_CONFIG_DIR"] = str(directory)
        account("connect", "claude")
        plugin = directory / "skills/peer/.claude-plugin/plugin.json"
        server = json.loads((directory / ".claude.json").read_bytes())["mcpServers"]["peer"]
        (monitor,) = json.loads(plugin.read_bytes())["experimental"]["monitors"]
        hooks = json.loads((directory / "settings.json").read_bytes())["hooks"]
        before_tool = build_shell_command(hooks["PreToolUse"][0]["hooks"][0]["command"])
        payload = json.dumps({"session_id": "a", "tool_name": "Bash", "tool_input": {}})

        children = json.dumps([server, build_shell_command(monitor["command"])])
        with start_process_tree(
            [require_program("node"), "-e", HOST, children],
            cwd=account.base,
            env=account.env | {"CLAUDE_CODE_ENTRYPOINT": "cli", "CLAUDE_CODE_SESSION_ID": "a"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        ) as host:
            try:
                wait_until(lambda: list(account.base.glob("home/peers/*/session-*.lock")))
                account("send", "claude", "Why?", "--kind=question")
                wait_until((account.base / "notice").exists)
            finally:
                signal_process_tree(host, KILL)

        allowed = account.run(before_tool, payload)
        assert allowed.returncode == 0, allowed.stderr
        assert "deny" not in allowed.stdout
        account("halt")
        blocked = json.loads(account.run(before_tool, payload).stdout)
        assert blocked["hookSpecificOutput"]["permissionDecision"] == "deny"
        account("connect", "claude", "--remove")
        assert not plugin.exists()
