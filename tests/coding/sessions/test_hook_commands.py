"""The hooks that are written for PowerShell can be removed again, and block a tool if they fail."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from peer.engines.connect import hook_settings
from peer.engines.connect.connector import load_connector
from peer.engines.connect.hook_settings import HookEntry
from peer.engines.edit_tools import BEFORE_TOOL_EVENTS
from peer.platform.programs import find_program

HOOK = HookEntry("settings.json", "PreToolUse", 20)
PLACEHOLDERS = {"home": "C:\\Kay's $home", "name": "kay@lab", "file": HOOK.file, "agent": "gemini"}


@pytest.fixture(autouse=True)
def _use_windows_without_git(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hook_settings, "HAS_WINDOWS_SHELLS", True)
    monkeypatch.setattr("peer.engines.programs.claude.connect.find_git_shell", lambda name: None)


def find_entry(agent: str) -> HookEntry:
    return next(
        hook
        for hook in load_connector(agent).entries
        if isinstance(hook, HookEntry) and hook.event in BEFORE_TOOL_EVENTS
    )


def read_hook(text: str) -> dict[str, str]:
    [[group]] = json.loads(text)["hooks"].values()
    return dict(*group["hooks"])


@pytest.mark.parametrize(
    ("agent", "field"), [("claude", "command"), ("codex", "commandWindows"), ("gemini", "command")]
)
def test_powershell_hook_is_added_once_and_removed(agent: str, field: str) -> None:
    placeholders = PLACEHOLDERS | {"agent": agent}
    entry = find_entry(agent)
    text = entry.add_to("", placeholders)
    assert read_hook(text)[field].startswith("& ")
    assert " --home 'C:\\Kay''s $home' " in read_hook(text)[field]
    assert entry.add_to(text, placeholders) == text
    assert entry.event not in entry.remove_from(text, placeholders)


def test_claudes_hook_moves_to_git_bash_once_that_is_installed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    placeholders = PLACEHOLDERS | {"agent": "claude"}
    entry = find_entry("claude")
    text = entry.add_to("", placeholders)
    assert read_hook(text)["shell"] == "powershell"
    monkeypatch.setattr("peer.engines.programs.claude.connect.find_git_shell", lambda name: name)
    hook = read_hook(entry.add_to(text, placeholders))
    assert "shell" not in hook
    assert " || " in hook["command"]


@pytest.mark.integration
@pytest.mark.parametrize(
    ("program", "exit_code", "output"),
    [
        ([sys.executable, "-c", "print(input())"], 0, b"{}"),
        ([sys.executable, "-c", "raise OSError"], 2, b""),
        (["/uninstalled/python"], 2, b""),
    ],
)
def test_powershell_passes_the_payload_and_turns_any_failure_into_a_block(
    monkeypatch: pytest.MonkeyPatch, program: list[str], exit_code: int, output: bytes
) -> None:
    powershell = find_program("pwsh") or pytest.skip("needs PowerShell 7")
    monkeypatch.setattr(hook_settings, "PEER_COMMAND", program)
    command = read_hook(HOOK.add_to("", PLACEHOLDERS))["command"]
    result = subprocess.run(
        [powershell, "-NoProfile", "-NonInteractive", "-Command", command],
        input=b"{}\n",
        capture_output=True,
    )
    assert (result.returncode, result.stdout.strip()) == (exit_code, output)
    assert (b"`peer connect gemini`" in result.stderr) is bool(exit_code)
