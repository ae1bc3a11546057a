"""Interactive Claude Code and Codex at a permission dialog, at a usage limit, and killed."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.engines.programs.model import (
    ModelRequest,
    ModelResponse,
    ToolCall,
    serve_model,
)
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.programs.claude import open_claude
from tests.engines.programs.programs.codex import open_codex
from tests.engines.programs.programs.terminal import create_project
from tests.engines.programs.team import list_sessions
from tests.engines.programs.usage_limits import build_usage_headers, reject_request
from tests.support.polling import pause
from tests.support.processes import end_processes
from tests.support.servers.json_server import serve_json
from tests.support.terminal import Terminal

Team = tuple[AgentAccount, AgentAccount]


def respond(request: ModelRequest) -> ModelResponse:
    """Ask for a permission and then reach the limit, unless the prompt says that it was reset."""
    if not request.tools or request.user.rstrip().endswith("It was reset."):
        return "Done."
    if request.tool_results:
        return reject_request(build_usage_headers(100, "rejected"))
    if "Bash" in request.tools:
        return ToolCall("Bash", {"command": "touch a"})
    escalation = {"sandbox_permissions": "require_escalated", "justification": "It writes."}
    return ToolCall("exec_command", {"cmd": "touch a", **escalation})


def wait_for_state(terminal: Terminal, account: AgentAccount, *states: str) -> None:
    terminal.wait_until(
        lambda: tuple(row["state"] for row in list_sessions(account)) == states, f"{states}"
    )


def list_stuck(account: AgentAccount) -> list[str]:
    items = account.run(["status", "--json"]).json["action_items"]
    return [item["subject"] for item in items if item["kind"] == "stuck_session"]


@contextmanager
def open_at_dialog(program: str, account: AgentAccount) -> Iterator[Terminal]:
    account.env |= {"ANTHROPIC_API_KEY": "", "CLAUDE_CODE_OAUTH_TOKEN": "any"}
    project = create_project(account, "shop")
    with (
        serve_model(respond) as model,
        open_claude(account, project, model, "--permission-mode", "default")
        if program == "claude"
        else open_codex(account, project, model) as terminal,
    ):
        wait_for_state(terminal, account, "idle")
        terminal.submit("Begin.")
        terminal.wait_for_text("1. Yes")
        wait_for_state(terminal, account, "waiting")
        pause(2, "the programs discard keys that arrive as a dialog opens")
        yield terminal


@pytest.mark.parametrize("program", ["claude", "codex"])
def test_session_waits_reaches_its_limit_recovers_and_dies(team: Team, program: str) -> None:
    laptop, desktop = team
    with open_at_dialog(program, desktop) as terminal:
        terminal.press("Enter")
        wait_for_state(terminal, laptop, "limited")
        assert list_stuck(desktop) == ["desktop/shop"]
        terminal.submit("It was reset.")
        wait_for_state(terminal, desktop, "idle")
        terminal.submit("/model")
        pause(7, "the watcher takes a step")
        assert list_stuck(desktop) == []
        terminal.press("Escape")
        pause(2, "the dialog closes")
        terminal.submit("Begin again.")
        wait_for_state(terminal, desktop, "waiting")
        if program == "claude":
            os.kill(terminal.pid, signal.SIGHUP)
        else:
            end_processes(terminal.list_processes)
        wait_for_state(terminal, desktop)
        assert list_stuck(desktop) == ["desktop/shop"]


@pytest.mark.parametrize("program", ["claude", "codex"])
def test_open_dialog_notifies_and_quitting_is_no_alarm(team: Team, program: str) -> None:
    _, desktop = team
    with serve_json(lambda body: (200, {})) as (url, requests):
        desktop("config", "set", "notify.urls", url.replace("http", "json"))
        with open_at_dialog(program, desktop) as terminal:
            pause(100, "the session must wait this long before it is reported")
            terminal.wait_until(lambda: requests, "the notification")
            terminal.press("Escape")
            pause(1, "the dialog closes")
            terminal.submit("/quit")
            wait_for_state(terminal, desktop)
            terminal.wait_until(lambda: not list_stuck(desktop), "the last hook")
    assert str(requests).count("peer handoff --session shop") == 1
