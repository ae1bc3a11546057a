"""Collision warnings reach the models of real interactive sessions on two machines."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.extensions.engines.programs.model import (
    FakeModel,
    ModelRequest,
    ModelResponse,
    ToolCall,
    serve_model,
)
from tests.extensions.engines.programs.programs.account import AgentAccount
from tests.extensions.engines.programs.programs.claude import open_claude
from tests.extensions.engines.programs.programs.codex import open_codex
from tests.extensions.engines.programs.programs.gemini import open_gemini
from tests.extensions.engines.programs.programs.opencode import open_opencode
from tests.extensions.engines.programs.programs.terminal import Terminal, create_project
from tests.extensions.engines.programs.team import list_sessions

Team = tuple[AgentAccount, AgentAccount]
WARNING = "edit collision"
PROMPT = "change the cart"
# Each program may edit files without asking, because nobody answers its dialogs.
OPENERS: dict[str, tuple[Callable[..., AbstractContextManager[Terminal]], tuple[str, ...]]] = {
    "claude": (open_claude, ("--permission-mode", "acceptEdits")),
    "codex": (open_codex, ("--sandbox", "workspace-write")),
    # Codex selects its tools by the start of the model's name.
    "codex:patch": (open_codex, ("--sandbox", "workspace-write", "-m", "gpt-5.5-scripted")),
    "codex:code": (open_codex, ("--sandbox", "workspace-write", "-m", "gpt-6-sol-scripted")),
    "gemini": (open_gemini, ("--approval-mode", "auto_edit")),
    "opencode": (open_opencode, ()),
}


@pytest.fixture
def extra_programs(first: str, second: str) -> set[str]:
    """Install Gemini CLI and opencode only where they are used, because they connect slowly."""
    return {first, second} & {"gemini", "opencode"}


def build_edit(program: str, path: Path, text: str) -> ToolCall:
    """Return the call with which a program's model writes a line to a file."""
    patch = f"*** Begin Patch\n*** Add File: {path.name}\n+{text}\n*** End Patch"
    return {
        "claude": ToolCall("Write", {"file_path": str(path), "content": f"{text}\n"}),
        "codex": ToolCall("exec_command", {"cmd": f"apply_patch <<'EOF'\n{patch}\nEOF"}),
        "codex:patch": ToolCall("apply_patch", text=patch),
        "codex:code": ToolCall("exec", text=f"await tools.apply_patch({json.dumps(patch)})"),
        "gemini": ToolCall("write_file", {"file_path": str(path), "content": f"{text}\n"}),
        "opencode": ToolCall("write", {"filePath": str(path), "content": f"{text}\n"}),
    }[program]


def edit_twice(program: str, path: Path, request: ModelRequest) -> ModelResponse:
    """Write one file twice, and then end the turn."""
    if "Do not answer the request" in request.system + request.user:
        return "Title"
    if not request.tools and program != "codex:code":
        return "Title"
    if path.exists() and path.read_text() == "second\n":
        return "Finished editing."
    assert len(request.tool_results) < 3
    return build_edit(program, path, "second" if path.exists() else "first")


@contextmanager
def run_editor(
    program: str, account: AgentAccount, project: Path, session_count: int
) -> Iterator[FakeModel]:
    """Open a session, let it edit `cart.py`, and keep it open.

    The prompt is typed once the account lists `session_count` sessions.
    """
    open_program, arguments = OPENERS[program]
    with (
        serve_model(partial(edit_twice, program, project / "cart.py")) as model,
        open_program(account, project, model, *arguments) as terminal,
    ):
        terminal.wait_until(lambda: len(list_sessions(account)) == session_count, "the session")
        terminal.submit(PROMPT)
        terminal.wait_for_text("Finished editing.")
        yield model


def count_warnings(model: FakeModel) -> int:
    """Return the largest number of warnings in any request. Programs put them in various roles."""
    return max(
        "\n".join([request.system, request.user, *request.tool_results]).count(WARNING)
        for request in model.requests
    )


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("codex:code", "codex:patch"),
        ("codex", "codex:code"),
        ("codex", "claude"),
        ("claude", "codex"),
        ("opencode", "gemini"),
        ("gemini", "opencode"),
    ],
)
def test_model_is_warned_once_about_an_edit_on_another_machine(
    team: Team, first: str, second: str
) -> None:
    """SESS-24: both edits succeed, and no tick runs on schedule."""
    laptop, desktop = team
    original = create_project(desktop, "shop")
    clone = laptop.base / "work" / "copy"
    subprocess.run(["git", "clone", "--quiet", str(original), str(clone)], check=True)
    with (
        run_editor(first, desktop, original, 1) as first_model,
        run_editor(second, laptop, clone, 2) as second_model,
    ):
        assert count_warnings(first_model) == 0
        assert count_warnings(second_model) == 1
        assert "cart.py: session desktop/shop" in str(second_model.requests)
