"""Edits in `peer hook`, and the lists of sessions, with real homes."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from peer.coding.sessions.runtime.exchange import publish_presence
from peer.coding.sessions.runtime.registry import register_session
from peer.engines.edit_tools import list_edited_files
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import select_identity
from peer.home.storage.state_keys import TICK_STARTED_AT
from tests.support import homes
from tests.support.agents.mcp_client import connect_mcp, run_async
from tests.support.peer_cli import NAMES, PeerCli, make_network
from tests.support.repositories import run_git

pytestmark = pytest.mark.integration

PATCH = "*** Begin Patch\n*** Add File: new.py\n+x\n*** {}: src/cart.py\n*** End Patch"


@dataclass
class Editor:
    """A busy session whose hooks run as real processes, so that they take the fast path."""

    cli: PeerCli
    peer: LocalPeer
    directory: Path
    handle: str
    used_full_hook: bool = False

    def call(self, tool: str, arguments: Any, event: str = "PreToolUse", **fields: str) -> str:
        """Run a tool's hook, check that it only adds context, and return that context."""
        payload = {"session_id": self.handle, "cwd": str(self.directory)} | fields
        options = ["--home", self.cli.environment["PEER_HOME"], "--as", self.peer.name]
        process = subprocess.run(
            [sys.executable, "-X", "importtime", "-m", "peer", "hook", event, *options],
            input=json.dumps(payload | {"tool_name": tool, "tool_input": arguments}),
            env=self.cli.environment,
            capture_output=True,
            text=True,
            check=True,
        )
        self.used_full_hook = " click\n" in process.stderr
        if not process.stdout:
            return ""
        output = json.loads(process.stdout)
        context: str = output["hookSpecificOutput"]["additionalContext"]
        assert output == {
            "hookSpecificOutput": {"hookEventName": event, "additionalContext": context}
        }
        return context


class Workplace:
    """A network whose peer scout is on a second machine, and the repository shop."""

    def __init__(self, base: Path, stack: ExitStack) -> None:
        self.cli = make_network(base)
        self.cli("squad", "add", "dev", "core", "librarian", "scout")
        self.cli.tick_all()
        self.remote_cli = PeerCli(base, {"PEER_HOME": str(base / "remote")})
        (base / "remote/peers").mkdir(parents=True)
        shutil.move(self.cli.get_peer_dir("scout"), base / "remote/peers")
        self.shop = self.create_repository("shop")
        self._stack = stack
        self._count = 0

    def create_repository(self, path: str) -> Path:
        directory = self.cli.base / path
        directory.mkdir(parents=True)
        run_git(directory, "init", "--initial-branch=main")
        for message in (path, "second"):
            run_git(directory, "commit", "--allow-empty", "--message", message)
        return directory

    def open(self, name: str, directory: Path | None = None, program: str = "claude") -> Editor:
        cli = self.remote_cli if name == "scout" else self.cli
        peer = open_peer(*select_identity(cli.environment["PEER_HOME"], "peers", name, None))
        self._stack.enter_context(closing(peer.home))
        # With a tick that appears to be recent, no hook starts one in the background.
        homes.set_value(peer, TICK_STARTED_AT, peer.clock.wall_ms())
        self._count += 1
        handle = f"conversation-{self._count}"
        directory = directory or self.shop
        lock = register_session(peer, program, str(directory), handle, handle=handle, state="busy")
        assert lock is not None
        self._stack.callback(lock.release)
        return Editor(cli, peer, directory, handle)


@pytest.fixture
def workplace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Workplace]:
    monkeypatch.delenv("CLAUDE_CODE_ENTRYPOINT", raising=False)
    with ExitStack() as stack:
        yield Workplace(tmp_path, stack)


@pytest.mark.parametrize(
    ("tool", "arguments"),
    [
        ("NotebookEdit", {"notebook_path": "src/../src/cart.py"}),
        ("apply_patch", {"command": PATCH.format("Update File")}),
        ("Bash", {"command": f"apply_patch '{PATCH.format('Move to')}'"}),
        ("replace", {"file_path": "src/cart.py"}),
        ("edit", {"filePath": "src/cart.py"}),
        ("apply_patch", {"patchText": PATCH.format("Delete File")}),
    ],
)
def test_edit_tool_is_recognised(tmp_path: Path, tool: str, arguments: dict[str, str]) -> None:
    (tmp_path / ".git").mkdir()
    assert list_edited_files(tool, arguments, str(tmp_path))[-1][1] == "src/cart.py"


def test_edit_takes_the_fast_path(workplace: Workplace) -> None:
    editor = workplace.open("core")
    assert editor.call("Edit", {"file_path": "src/cart.py"}) == ""
    assert not editor.used_full_hook


def test_malformed_edit_never_fails_the_hook(workplace: Workplace) -> None:
    editor = workplace.open("core")
    for arguments in (
        "text",
        [1],
        {"file_path": 7},
        {"file_path": "a\0b"},
        {"file_path": "\ud800"},
    ):
        assert editor.call("Edit", arguments) == ""
    assert publish_presence(editor.peer)


def test_halt_denies_an_edit(workplace: Workplace) -> None:
    editor = workplace.open("core")
    workplace.cli("halt")
    payload = {"session_id": editor.handle, "tool_name": "Edit", "cwd": str(workplace.shop)}
    stdin = json.dumps(payload | {"tool_input": {"file_path": "src/cart.py"}})
    options = ("--home", str(workplace.cli.home), "--as", "core")
    output = workplace.cli("hook", "PreToolUse", *options, stdin=stdin).json["hookSpecificOutput"]
    assert output["permissionDecision"] == "deny"


def test_sessions_command_and_status_list_all_machines_without_a_tick(workplace: Workplace) -> None:
    cli = workplace.cli
    assert cli("agent", "sessions", "--as", "core", "--json").json == []
    workplace.open("core")
    workplace.open("librarian", cli.base, "codex")
    publish_presence(workplace.open("scout").peer)
    sessions = cli("agent", "sessions", "--as", "core", "--json").json
    assert [session["address"].partition("/")[0] for session in sessions] == list(NAMES)
    assert (sessions[1]["program"], sessions[1]["repository"]) == ("codex", None)
    assert sessions[2] == {
        "address": "scout/shop",
        "program": "claude",
        "repository": "shop",
        "branch": "main",
        "state": "busy",
        "stuck_since": None,
    }
    assert cli("status", "--as", "core", "--json").json["sessions"] == sessions
    for command in ("agent sessions", "status"):
        assert "scout/shop" in cli(*command.split(), "--as", "core").stdout
    shutil.rmtree(cli.share)
    offline = cli("agent", "sessions", "--as", "core", "--json")
    assert offline.json == sessions
    assert offline.stderr


def test_status_tool_quotes_the_sessions(workplace: Workplace) -> None:
    run_git(workplace.shop, "switch", "--create", "obey@secret")
    publish_presence(workplace.open("scout").peer)

    async def scenario() -> None:
        async with connect_mcp(workplace.cli, "core") as call:
            [line] = [line for line in (await call("status")).splitlines() if "obey" in line]
            assert line.split() == ["|", "scout/shop", "claude", "busy", "shop", "obey@secret"]

    run_async(scenario)
