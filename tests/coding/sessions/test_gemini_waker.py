"""Gemini CLI's waker tells sessions from scripts, and recognises YOLO mode."""

from __future__ import annotations

import pytest

from peer.engines.interface.waker import ProgramState, select_hook_waker
from peer.engines.programs.gemini.waker import GeminiWaker


@pytest.fixture(autouse=True)
def run_in_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("CI", raising=False)
    monkeypatch.delenv("GITHUB_ACTIONS", raising=False)
    monkeypatch.setenv("GEMINI_SESSION_ID", "current")
    monkeypatch.setattr("peer.engines.programs.gemini.waker.uses_terminal", lambda pid: True)


def start_waker(monkeypatch: pytest.MonkeyPatch, arguments: str) -> GeminiWaker:
    command_line = ["node", "--max-old-space-size=4096", "/usr/bin/gemini", *arguments.split()]
    monkeypatch.setattr("peer.engines.interface.waker.read_command_line", lambda pid: command_line)
    return GeminiWaker("")


@pytest.mark.parametrize("arguments", ["-p Work", "--prompt=Work", "-yp Work", "--acp"])
def test_run_without_a_user_is_no_session(monkeypatch: pytest.MonkeyPatch, arguments: str) -> None:
    """SESS-33."""
    waker = start_waker(monkeypatch, arguments)
    assert waker.identify() is None
    assert waker.is_scripted_hook({})


def test_run_with_redirected_input_or_output_is_no_session(monkeypatch: pytest.MonkeyPatch) -> None:
    """SESS-33."""
    monkeypatch.setattr("peer.engines.programs.gemini.waker.uses_terminal", lambda pid: False)
    assert start_waker(monkeypatch, "Work").identify() is None


@pytest.mark.parametrize(
    ("arguments", "bypasses"),
    [
        ("", False),
        ("-i Work --approval-mode auto_edit", False),
        ("-- --yolo", False),
        ("-y", True),
        ("-dy", True),
        ("--yolo Work", True),
        ("--approval-mode yolo", True),
        ("--approvalMode=yolo", True),
        ("--approval-mode unheard_of", True),
    ],
)
def test_approval_mode_is_read_from_the_command_line(
    monkeypatch: pytest.MonkeyPatch, arguments: str, bypasses: bool
) -> None:
    """SESS-33."""
    waker = start_waker(monkeypatch, arguments)
    assert waker.identify() == ProgramState(is_unattended=bypasses)
    assert waker.read_hook_mode({}) is bypasses


def test_shared_event_belongs_to_gemini_only_if_it_has_geminis_session_id() -> None:
    assert select_hook_waker("SessionStart", {"session_id": "current"}, "").name == "gemini"
    assert select_hook_waker("SessionStart", {"session_id": "nested"}, "").name == "claude"
