"""The processes of a Claude Code session, with the test in the role of Claude Code."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from peer.coding.sessions.runtime.registry import list_live_sessions
from peer.coding.sessions.storage.agent_sessions import AgentSession
from peer.engines.programs.claude import monitor
from peer.engines.programs.claude.waker import ClaudeWaker
from peer.home.marks import is_served
from peer.home.storage import open_home_in
from tests.support.peer_cli import PeerCli, make_network
from tests.support.polling import WAIT_TIMEOUT_S, wait_until
from tests.support.processes import ChildProcess

AGENT = {"PEER_AGENT": "core@lab", "PEER_PROGRAM": "claude", "PEER_SESSION": "shop"}


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    cli = make_network(tmp_path)
    cli.env |= {"CLAUDE_CONFIG_DIR": str(tmp_path / "claude"), "CLAUDE_CODE_ENTRYPOINT": "cli"}
    cli.env |= {"CLAUDE_CODE_MESSAGING_SOCKET": "", "CLAUDE_PROJECT_DIR": str(tmp_path)}
    return cli


@contextmanager
def start_child(cli: PeerCli, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    """Run a command as a direct child, as Claude Code does, and end it with a signal."""
    with ChildProcess(
        cli.build_argv(*arguments),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=cli.environment | AGENT,
        cwd=cli.base,
        text=True,
    ) as process:
        try:
            yield process
        finally:
            process.terminate()
            process.wait(WAIT_TIMEOUT_S)


def run_hook(cli: PeerCli, event: str, **payload: Any) -> Any:
    with start_child(cli, "hook", event) as process:
        output, _ = process.communicate(json.dumps(payload), timeout=WAIT_TIMEOUT_S)
    assert process.returncode == 0
    return json.loads(output) if output else None


def list_sessions(cli: PeerCli) -> list[AgentSession]:
    with closing(open_home_in(str(cli.get_peer_dir("core")))) as home:
        return list_live_sessions(home)


def wait_for_waker(cli: PeerCli, name: str) -> None:
    wait_until(lambda: [session.waker for session in list_sessions(cli)] == [name], name)


def get_doctor_level(cli: PeerCli) -> str:
    checks = cli.run(["doctor", "--as", "core", "--json"]).json["checks"]
    [level] = [check["severity"] for check in checks if check["check"] == "session core/shop"]
    return str(level)


@pytest.mark.integration
def test_session_is_woken_by_its_monitor_then_its_socket_and_then_only_by_hooks(
    cli: PeerCli,
) -> None:
    """SESS-30: nothing else runs, and no tick is started by hand."""
    folder = str(cli.get_peer_dir("core"))
    with ExitStack() as stack:
        # The path of a socket is limited to about a hundred bytes.
        socket_path = os.path.join(stack.enter_context(tempfile.TemporaryDirectory()), "socket")
        listener = stack.enter_context(socket.create_server(socket_path, family=socket.AF_UNIX))
        listener.settimeout(WAIT_TIMEOUT_S)
        cli.env |= {"CLAUDE_CODE_MESSAGING_SOCKET": socket_path, "CLAUDE_CODE_MESSAGING_TOKEN": "t"}
        abandoned_file = Path(folder, "monitor-99999999.lock")
        abandoned_file.touch()
        server = stack.enter_context(start_child(cli, "mcp"))
        with start_child(cli, "hook", "Monitor") as monitor_process:
            wait_for_waker(cli, "plugin monitor")
            assert not abandoned_file.exists()
            cli("send", "--as", "scout", "core/shop", "first")
            assert monitor_process.stdout is not None
            notice = "".join(monitor_process.stdout.readline() for _ in range(3))
            assert notice.endswith("\n| first\n")
            assert run_hook(cli, "UserPromptSubmit", prompt=notice) is None
            assert get_doctor_level(cli) == "ok"
        assert not monitor.is_running(folder, os.getpid())
        assert run_hook(cli, "Stop", stop_hook_active=False) is None

        cli("send", "--as", "scout", "core/shop", "second")
        with listener.accept()[0] as connection, connection.makefile() as stream:
            login, prompt = map(json.loads, stream)
        assert login == {"type": "auth", "token": "t"}
        run_hook(cli, "UserPromptSubmit", prompt=prompt["message"]["content"])
        run_hook(cli, "StopFailure")

        listener.close()
        cli("send", "--as", "scout", "core/shop", "third")
        wait_for_waker(cli, "")
        assert get_doctor_level(cli) == "warn"
        output = run_hook(cli, "Stop", stop_hook_active=False)
        assert prompt["message"]["content"].endswith("\n| second")
        assert output["hookSpecificOutput"]["additionalContext"].endswith("\n| third")

        server.send_signal(signal.SIGINT)
        assert server.wait(WAIT_TIMEOUT_S) == -signal.SIGINT
    assert list_sessions(cli) == []
    wait_until(lambda: not is_served(folder))


@pytest.mark.integration
def test_session_survives_a_missing_shared_folder_and_a_restart_of_its_server(cli: PeerCli) -> None:
    """SESS-34."""
    away = cli.share.rename(cli.base / "away")
    with start_child(cli, "mcp"):
        wait_until(lambda: list_sessions(cli))
        run_hook(cli, "UserPromptSubmit", session_id="cleared", permission_mode="bypassPermissions")
        [before] = list_sessions(cli)
    with start_child(cli, "mcp"):
        wait_until(lambda: list_sessions(cli))
        [after] = list_sessions(cli)
        assert (after.id, after.handle, after.unattended) == (before.id, "cleared", 1)
        away.rename(cli.share)
        cli("send", "--as", "scout", "core/shop", "hello")
        wait_until(lambda: cli("inbox", "--as", "core", "--offline", "--json").json)


@pytest.mark.parametrize("entry_point", ["sdk-cli", "sdk-py", "sdk-ts", "claude-vscode"])
def test_scripted_run_is_not_a_session(monkeypatch: pytest.MonkeyPatch, entry_point: str) -> None:
    """SESS-34."""
    monkeypatch.setenv("CLAUDE_CODE_ENTRYPOINT", entry_point)
    arguments = ["claude"] if entry_point.startswith("sdk") else ["claude", "-p", "hello"]
    monkeypatch.setattr("peer.engines.interface.waker.read_command_line", lambda pid: arguments)
    assert ClaudeWaker("").identify() is None


@pytest.mark.parametrize(
    ("arguments", "default_mode", "expected"),
    [
        (["claude"], "auto", False),
        (["claude"], "bypassPermissions", True),
        (["claude", "--permission-mode", "plan"], "bypassPermissions", False),
        (["claude", "--permission-mode=bypassPermissions"], "auto", True),
        (["claude", "--dangerously-skip-permissions"], "auto", True),
        (["claude", "--allow-dangerously-skip-permissions"], "auto", True),
        (["claude", '--settings={"permissions":{"defaultMode":"bypassPermissions"}}'], "", True),
        ([], "auto", None),
    ],
)
def test_mode_before_the_first_prompt_comes_from_the_command_line_and_settings(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    arguments: list[str],
    default_mode: str,
    expected: bool | None,
) -> None:
    settings = {"permissions": {"defaultMode": default_mode}}
    (tmp_path / "settings.json").write_text(json.dumps(settings))
    monkeypatch.setenv("CLAUDE_CONFIG_DIR", str(tmp_path))
    monkeypatch.setenv("CLAUDE_PROJECT_DIR", str(tmp_path))
    monkeypatch.setenv("CLAUDE_CODE_ENTRYPOINT", "cli")
    monkeypatch.setattr("peer.engines.interface.waker.read_command_line", lambda pid: arguments)
    waker = ClaudeWaker("")
    state = waker.identify()
    assert state is not None
    assert state.is_unattended is expected
    assert waker.read_hook_mode({"permission_mode": "plan"}) is (expected is not False)
