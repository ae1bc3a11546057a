"""Real agent programs receive an insight when they meet its file or its error."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from tests.coding.tasks.programs.support import run_task
from tests.engines.programs.model import (
    ModelRequest,
    ModelResponse,
    ToolCall,
    serve_model,
)
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.programs.claude import open_claude
from tests.engines.programs.programs.codex import open_codex
from tests.engines.programs.programs.gemini import open_gemini
from tests.engines.programs.programs.opencode import open_opencode
from tests.engines.programs.programs.terminal import create_project
from tests.engines.programs.support import for_each_agent, open_core_peer, shell_call
from tests.support.terminal import Terminal

PROMPT = "Raise the tax rate."
ERROR = "OperationalError: database is locked"
NOTES = ("ledger.py is generated from LEDGER_TEMPLATE.", f"If you get `{ERROR}`, set SHOP_DB.")
FAILING_SCRIPT = f"echo '{ERROR}' >&2; exit 3"
OPENERS: dict[str, tuple[Callable[..., AbstractContextManager[Terminal]], tuple[str, ...]]] = {
    "claude": (open_claude, ("--permission-mode", "acceptEdits", "--allowedTools", "Bash")),
    "codex": (open_codex, ("--sandbox", "workspace-write")),
    "gemini": (open_gemini, ("--yolo",)),
    "opencode": (open_opencode, ()),
}


class Steps:
    """A model that makes given calls. The notes are shared only once its conversation has begun.

    Attributes:
        counts: For each request, how often it contained the file's note and the error's.
    """

    def __init__(self, account: AgentAccount, author: str, *calls: ToolCall) -> None:
        self._share = lambda text: account("knowledge", "add", "--as", author, "--everywhere", text)
        self._calls = list(calls)
        self.counts: list[tuple[int, int]] = []

    def __call__(self, request: ModelRequest) -> ModelResponse:
        if not request.tools or "Do not answer the request" in request.system + request.user:
            return "Title"
        for note in () if self.counts else NOTES:
            self._share(note)
        text = "\n".join([request.system, request.history, request.user, *request.tool_results])
        self.counts.append((text.count("LEDGER_TEMPLATE"), text.count("SHOP_DB")))
        return self._calls.pop(0) if self._calls else "All steps are done."


def read_call(program: str, path: Path) -> ToolCall:
    return {
        "claude": ToolCall("Read", {"file_path": str(path)}),
        "codex": shell_call("codex", f"sed -n '1,80p' {path.name}"),
        "gemini": ToolCall("read_file", {"file_path": str(path)}),
        "opencode": ToolCall("read", {"filePath": str(path)}),
    }[program]


@pytest.mark.parametrize("program", OPENERS)
def test_session_has_each_note_once_before_its_next_step(
    machines: tuple[AgentAccount, AgentAccount], program: str
) -> None:
    """TRIGGER-1."""
    desktop = machines[1]
    desktop("connect", program)
    project = create_project(desktop, "shop")
    (project / "ledger.py").write_text("rate = 1\n")
    (project / "check.sh").write_text(FAILING_SCRIPT)
    calls = [read_call(program, project / "ledger.py"), shell_call(program, "sh check.sh")]
    steps = Steps(desktop, "desktop", *calls, *calls)
    open_program, arguments = OPENERS[program]
    with serve_model(steps) as model, open_program(desktop, project, model, *arguments) as terminal:
        terminal.submit(PROMPT)
        terminal.wait_for_text("All steps are done.")
    assert steps.counts[:5] == [(0, 0), (1, 0), (1, 1), (1, 1), (1, 1)]


@for_each_agent
def test_task_gets_each_note_once_if_it_has_hooks(account: AgentAccount, agent: str) -> None:
    """TRIGGER-1."""
    calls = [shell_call(agent, "echo 2 > ledger.py"), shell_call(agent, FAILING_SCRIPT)]
    steps = Steps(account, "core", *calls)
    with open_core_peer(account, steps) as peer:
        assert run_task(peer, PROMPT, engine=agent).state == "done"
    expected = [(1, 0), (1, 1)] if agent == "claude" else [(0, 0), (0, 0)]
    assert steps.counts == [(0, 0), *expected]
