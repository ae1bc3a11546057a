"""The waker for Codex, against a fake daemon and hand-written transcripts."""

from __future__ import annotations

import json
import os
import socket
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pytest

from peer import Peer
from peer.coding.sessions.runtime.registry import register_session
from peer.coding.sessions.tools.middleware import WakerMiddleware
from peer.engines.interface.waker import ProgramState, WakeError, select_hook_waker
from peer.engines.programs.codex import threads
from peer.engines.programs.codex.waker import CodexWaker
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.mcp.main import build_server
from tests.support.agents.codex_daemon import FakeDaemon, FakeThread, serve_daemon
from tests.support.agents.mcp_client import run_async
from tests.support.peer_cli import make_network

Json = dict[str, Any]
SANDBOXED = {
    "approval_policy": "on-request",
    "approvals_reviewer": "user",
    "permission_profile": {"type": "managed", "file_system": {"type": "restricted"}},
}
UNCONFINED = SANDBOXED | {"permission_profile": {"type": "disabled"}}
TURN = {"type": "turn_context", "payload": SANDBOXED}
FULL_ACCESS = {
    "type": "event_msg",
    "payload": {"type": "thread_settings_applied", "thread_settings": UNCONFINED},
}


@pytest.fixture
def waker(tmp_path: Path) -> CodexWaker:
    return CodexWaker(str(tmp_path))


@pytest.fixture
def terminal() -> Iterator[socket.socket]:
    """Return the port on which an open terminal listens."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener


@pytest.fixture
def daemon(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeDaemon]:
    """Return a daemon that appears to have started this process."""
    monkeypatch.setenv("CODEX_HOME", str(tmp_path))
    monkeypatch.setattr(threads, "read_command_line", lambda pid: ["codex", "app-server"])
    with serve_daemon(tmp_path) as daemon:
        daemon.load_thread("other", FakeThread({"peer/process": {"pid": 1}}, terminal_port=1))
        yield daemon


@pytest.fixture
def thread(daemon: FakeDaemon, waker: CodexWaker, terminal: socket.socket) -> FakeThread:
    """Return the waker's own thread, which was opened ten minutes ago and has had no prompt."""
    thread = FakeThread(waker.get_server_capabilities(), terminal.getsockname()[1])
    daemon.load_thread("own", thread)
    set_age(daemon.codex_home / "thread-writer-locks/own.lock", 600)
    set_age(daemon.codex_home / "thread-writer-locks", 600)
    return thread


def set_age(path: Path, age_s: int) -> None:
    os.utime(path, (time.time() - age_s,) * 2)


def write_transcript(directory: Path, thread_id: str, *records: Json, **header: object) -> Path:
    path = directory / f"sessions/2026/01/02/rollout-2026-01-02T03-04-05-{thread_id}.jsonl"
    path.parent.mkdir(parents=True, exist_ok=True)
    payload = {"originator": "codex-tui", "source": "cli", "thread_source": "user"} | header
    lines = [{"type": "session_meta", "payload": payload}, *records]
    path.write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    return path


def test_server_wakes_only_its_own_thread_before_the_first_prompt(
    waker: CodexWaker, daemon: FakeDaemon, thread: FakeThread
) -> None:
    """SESS-34."""
    assert waker.identify() == ProgramState(session_id="own", is_unattended=False, is_busy=False)
    waker.list_mechanisms()[0].wake("notice")
    assert (thread.queue, daemon.threads["other"].queue) == (["notice"], [])


@pytest.mark.parametrize(
    "fields", [{"parentThreadId": "other"}, {"threadSource": "thread_title"}, {"originator": "sdk"}]
)
def test_thread_that_no_user_opened_is_no_session(
    waker: CodexWaker, thread: FakeThread, fields: Json
) -> None:
    """SESS-34."""
    thread.fields = fields
    assert waker.identify() is None


def test_idle_thread_sends_no_requests(
    waker: CodexWaker, daemon: FakeDaemon, thread: FakeThread
) -> None:
    state = waker.identify()
    daemon.methods.clear()
    assert waker.inspect() == state
    assert daemon.methods == []
    assert not waker.has_changed()


def test_thread_is_closed_once_its_terminal_has_gone(
    waker: CodexWaker, daemon: FakeDaemon, thread: FakeThread, terminal: socket.socket
) -> None:
    """SESS-34."""
    waker.identify()
    [mechanism] = waker.list_mechanisms()
    terminal.close()
    daemon.methods.clear()
    assert waker.inspect() is None
    with pytest.raises(WakeError):
        mechanism.wake("notice")
    assert thread.queue == []
    assert "thread/resume" not in daemon.methods, "that would keep the thread loaded"


@pytest.mark.parametrize(("age_s", "is_open"), [(0, False), (120, True)])
def test_replaced_thread_is_closed_unless_it_outlasts_the_unload_delay(
    waker: CodexWaker, daemon: FakeDaemon, thread: FakeThread, age_s: int, is_open: bool
) -> None:
    """SESS-34."""
    waker.identify()
    daemon.load_thread("new", FakeThread({}, thread.terminal_port))
    set_age(daemon.codex_home / "thread-writer-locks/new.lock", age_s)
    assert waker.has_changed()
    assert (waker.inspect() is not None) == is_open


@pytest.mark.parametrize(
    "settings",
    [
        {"approvalPolicy": "never"},
        {"approvalPolicy": {"granular": {}}},
        {"approvalsReviewer": "auto_review"},
        {"sandbox": {"type": "dangerFullAccess"}},
        {"sandbox": {"type": "somethingNew"}},
    ],
)
def test_change_to_a_mode_without_prompts_stops_a_wake_that_was_already_allowed(
    waker: CodexWaker, thread: FakeThread, settings: Json
) -> None:
    """SESS-33."""
    waker.identify()
    thread.settings = settings
    with pytest.raises(WakeError):
        waker.list_mechanisms()[0].wake("notice")
    assert thread.queue == []
    assert waker.inspect() == ProgramState(session_id="own", is_unattended=True, is_busy=False)


@pytest.mark.parametrize(
    "change", [{"trustStatus": "modified"}, {"enabled": False}, {"command": "another hook"}]
)
def test_thread_has_no_waker_until_the_halt_hook_runs(
    waker: CodexWaker, daemon: FakeDaemon, thread: FakeThread, change: Json
) -> None:
    """SESS-33."""
    trusted_hook = daemon.hooks["PreToolUse"]
    daemon.hooks["PreToolUse"] = trusted_hook | change
    assert waker.identify() is not None
    with pytest.raises(WakeError):
        waker.list_mechanisms()

    daemon.hooks["PreToolUse"] = trusted_hook
    (daemon.codex_home / "config.toml").touch()
    waker.inspect()
    assert waker.list_mechanisms()


@pytest.mark.parametrize("method", ["hooks/list", "thread/resume"])
@pytest.mark.parametrize("result", [None, {}, {"data": [7]}])
def test_changed_protocol_leaves_a_session_without_a_waker(
    waker: CodexWaker, daemon: FakeDaemon, thread: FakeThread, method: str, result: object
) -> None:
    daemon.overrides[method] = result
    state = waker.identify()
    assert state is not None
    assert state.is_unattended is None
    with pytest.raises(WakeError):
        waker.list_mechanisms()


@pytest.mark.parametrize(
    ("header", "is_scripted"),
    [({}, False), ({"originator": "codex_exec"}, True), ({"source": "exec"}, True)],
)
def test_hook_tells_a_script_from_a_terminal_by_its_transcript(
    tmp_path: Path, header: Json, is_scripted: bool
) -> None:
    payload = {"transcript_path": str(write_transcript(tmp_path, "own", **header))}
    waker = select_hook_waker("SessionStart", payload, str(tmp_path))
    assert waker.name == "codex"
    assert waker.is_scripted_hook(payload) == is_scripted
    assert waker.is_scripted_hook({"transcript_path": None})


@pytest.mark.parametrize(
    ("mode", "records", "is_unattended"),
    [
        ("default", [FULL_ACCESS, TURN], False),
        ("bypassPermissions", [TURN], True),
        ("default", [TURN, FULL_ACCESS], True),
        # A tool's output can contain anything, including the text of a record.
        ("default", [FULL_ACCESS, {"type": "response_item", "payload": TURN}], True),
        ("default", [{"type": "turn_context", "payload": {}}], None),
        ("default", [], None),
    ],
)
def test_hook_mode_includes_the_latest_sandbox_setting(
    waker: CodexWaker, tmp_path: Path, mode: str, records: list[Json], is_unattended: object
) -> None:
    """SESS-33."""
    path = write_transcript(tmp_path, "own", *records)
    payload = {"permission_mode": mode, "transcript_path": str(path)}
    assert waker.read_hook_mode(payload) is is_unattended


@pytest.mark.integration
def test_server_of_a_subagent_announces_itself_and_acts_for_the_users_thread(
    waker: CodexWaker, tmp_path: Path
) -> None:
    """SESS-34."""
    peer = make_network(tmp_path)
    with click.Context(click.Command("mcp")):
        server = build_server(
            Invocation(home=str(peer.home), network=None, name="core", json=False)
        )
    server.middleware.append(WakerMiddleware(waker))

    async def scenario() -> None:
        async with pytest.importorskip("mcp").Client(server) as client:
            assert client.server_capabilities.experimental == waker.get_server_capabilities()
            metadata = {"threadId": "subagent", "sessionId": "own"}
            await client.call_tool("send_message", {"to": "scout", "text": "Hi."}, meta=metadata)

    with Peer.open(home=str(peer.home), name="core") as core:
        lock = register_session(
            core.local, "codex", str(tmp_path), "own", name="shop", handle="own"
        )
        assert lock is not None
        try:
            run_async(scenario)
        finally:
            lock.release()
    [message] = peer("inbox", "--as", "scout", "--json").json
    assert message["from_session"] == "shop"
