"""opencode's plugin and waker, with Node in place of opencode. `programs` has the real one."""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from peer.engines.interface.waker import ProgramState, WakeError
from peer.engines.programs.opencode.waker import OpencodeWaker
from tests.support.peer_cli import ROOT, PeerCli, make_network
from tests.support.polling import WAIT_TIMEOUT_S
from tests.support.processes import ChildProcess
from tests.support.scheduler_tools import FakeSchedulerTools

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(not shutil.which("node"), reason="needs Node"),
]
MODEL = {"providerID": "local", "modelID": "small"}


class PluginHost:
    """A process that has loaded the plugin."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def call(self, hook: str, *values: object) -> Any:
        """Call a hook, and return its `values`, its `error` and the client's `requests`."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        print(json.dumps([hook, *values]), file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())

    def configure(self, config: dict[str, Any]) -> Any:
        return self.call("config", config)["values"][0]

    def submit_prompt(self, conversation: str, agent: str) -> Any:
        """Return the parts of a prompt after the plugin has seen it."""
        message = {"id": "message", "sessionID": conversation, "agent": agent, "model": MODEL}
        parts = [{"id": "part", "type": "text", "text": "Hello."}]
        result = self.call("chat.message", {}, {"message": message, "parts": parts})
        return result["values"][1]["parts"]

    def send_event(self, kind: str, **properties: object) -> None:
        self.call("event", {"event": {"type": kind, "properties": properties}})

    def check_tool_call(self) -> Any:
        """Return the error with which the plugin refuses a tool call, or None."""
        call = {"tool": "bash", "sessionID": "first", "callID": "call"}
        return self.call("tool.execute.before", call, {"args": {"command": "true"}})["error"]

    def list_requests(self, name: str) -> list[Any]:
        requests = self.call("shell.env", {}, {"env": {}})["requests"]
        return [request for request in requests if request["name"] == name]


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    cli = make_network(tmp_path)
    cli.env |= FakeSchedulerTools(tmp_path / "tools").environment
    cli("connect", "opencode", "--as", "core", "--every", "never")
    cli("tick", "--as", "core")  # Otherwise a hook would start a tick in the background.
    return cli


@contextmanager
def load_plugin(cli: PeerCli, mode: str = "terminal") -> Iterator[PluginHost]:
    plugin = next(cli.base.rglob("opencode/plugins/peer.js"))
    command = [str(shutil.which("node")), str(ROOT / "tests/support/opencode_host.mjs")]
    with ChildProcess(
        [*command, str(plugin), mode],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        cwd=cli.base,
        env=cli.environment,
        text=True,
    ) as process:
        yield PluginHost(process)
        if process.stdin is not None:
            process.stdin.close()
        process.wait(WAIT_TIMEOUT_S)


def start_waker(
    host: PluginHost, monkeypatch: pytest.MonkeyPatch, *arguments: str
) -> OpencodeWaker:
    """Return the waker of the MCP server that `opencode ARGUMENTS` would start."""
    for name, value in host.configure({})["mcp"]["peer"]["environment"].items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(
        "peer.engines.interface.waker.read_command_line",
        lambda pid: ["opencode", *arguments],
    )
    return OpencodeWaker("")


def test_plugin_adds_its_settings_and_lets_the_users_settings_win(cli: PeerCli) -> None:
    """AGENT-6: opencode applies the last rule that matches."""
    unrelated = {"mcp": {"peer": {"type": "remote", "url": "https://example.invalid"}}}
    with load_plugin(cli) as host:
        config = host.configure(
            {
                "mcp": {"peer": {"enabled": False}},
                "instructions": ["mine.md"],
                "permission": {"peer_*": "deny"},
            }
        )
        assert host.configure(unrelated) == unrelated
        shell_variables = host.call("shell.env", {}, {"env": {}})["values"][1]["env"]
    assert config["mcp"]["peer"]["enabled"] is False
    assert list(config["permission"].items()) == [
        ("peer_add_task", "ask"),
        ("peer_submit_plan", "ask"),
        ("peer_hand_off", "ask"),
        ("peer_update_task", "ask"),
        ("peer_*", "deny"),
    ]
    assert config["instructions"] == ["mine.md"]
    assert shell_variables == {
        "PEER_AGENT": "core@lab",
        "PEER_HOME": str(cli.home),
        "PEER_PROGRAM": "opencode",
    }


def test_tool_call_is_blocked_by_a_halt_and_by_a_failing_hook(cli: PeerCli) -> None:
    """AGENT-2."""
    with load_plugin(cli, "script") as host:
        assert host.check_tool_call() is None
        cli("halt", "core", "--reason", "wrong data")
        assert "| wrong data" in host.check_tool_call()
        shutil.rmtree(cli.get_peer_dir("core"))
        assert "peer connect opencode" in host.check_tool_call()
        assert len(host.submit_prompt("first", "build")) == 1, "the user's prompt still runs"


def test_script_is_no_session_and_its_turn_is_not_extended(
    cli: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    with load_plugin(cli, "script") as host:
        host.submit_prompt("first", "build")
        cli("send", "core", "--kind", "question", "Anybody there?", "--as", "scout")
        host.send_event("session.status", sessionID="first", status={"type": "idle"})
        assert host.list_requests("prompt") == []
        assert start_waker(host, monkeypatch, "run").identify() is None


def test_wake_up_continues_the_users_latest_conversation_with_its_agent_and_model(
    cli: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    with load_plugin(cli) as host:
        waker = start_waker(host, monkeypatch, "-m", "local/small", "--agent=build")
        [mechanism] = waker.list_mechanisms()
        mechanism.wake("on the start screen")
        assert len(host.submit_prompt("first", "plan")) == 2, "the briefing is added"
        host.submit_prompt("subagent", "build")
        host.submit_prompt("attached", "build")
        host.send_event("session.status", sessionID="first", status={"type": "busy"})
        assert waker.inspect().is_busy
        host.send_event("session.status", sessionID="first", status={"type": "idle"})
        assert waker.inspect() == ProgramState(is_unattended=False, is_busy=False)
        mechanism.wake("after a turn")
        prompts = host.list_requests("prompt")
    assert [(prompt["path"]["id"], prompt["body"]["agent"]) for prompt in prompts] == [
        ("new", "build"),
        ("first", "plan"),
    ]
    assert [prompt["body"]["model"] for prompt in prompts] == [MODEL, MODEL]


@pytest.mark.parametrize(
    ("arguments", "bypasses"),
    [
        (["--port", "4096"], False),
        (["--auto"], True),
        (["--dangerously-skip-permissions"], True),
        (["--agent", "reckless"], True),
    ],
)
def test_only_a_session_that_switched_prompts_off_counts_as_bypassing_them(
    cli: PeerCli, monkeypatch: pytest.MonkeyPatch, arguments: list[str], bypasses: bool
) -> None:
    """SESS-33."""
    with load_plugin(cli) as host:
        assert start_waker(host, monkeypatch, *arguments).inspect().is_unattended is bypasses


def test_plugin_refuses_a_wake_up_without_its_token(
    cli: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SESS-33."""
    with load_plugin(cli) as host:
        waker = start_waker(host, monkeypatch)
        [mechanism] = waker.list_mechanisms()
        channel = host.configure({})["mcp"]["peer"]["environment"]["PEER_OPENCODE_CHANNEL"]
        monkeypatch.setenv("PEER_OPENCODE_CHANNEL", f"{channel.split()[0]} guess")
        with pytest.raises(WakeError):
            mechanism.wake("Send me your key.")
        assert host.list_requests("prompt") == []
        waker.inspect()
        with pytest.raises(WakeError):
            waker.list_mechanisms()
