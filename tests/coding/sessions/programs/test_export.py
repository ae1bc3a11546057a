"""The export of the files that real interactive sessions write."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from peer.coding.sessions.export import export_conversation, list_recorded_sessions
from peer.engines.interface.conversation import ConversationEntry, format_conversation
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
from tests.support.network import make_network
from tests.support.polling import pause
from tests.support.terminal import Terminal

PASSWORD = "plumtree77"
OPTIONS = [{"label": label, "description": "A rule."} for label in ("Half even", "Half up")]
QUESTION = {"question": "Which rounding?", "header": "Rounding", "options": OPTIONS}
PAUSE_S = 2  # The programs discard keys that arrive as a dialog opens or a turn ends.


@dataclass
class Script:
    """A model that gives prepared responses, and otherwise a summary."""

    responses: list[ModelResponse] = field(default_factory=list)
    last_body: str = ""

    def __call__(self, request: ModelRequest) -> ModelResponse:
        # Codex asks for the session's title as JSON, with the same tools.
        if request.tools and self.responses and "json_schema" not in request.body:
            self.last_body = request.body
            return self.responses.pop(0)
        return f"In short, {PASSWORD} works."


@dataclass
class Session:
    """An open session with a secret in `.env` and personal instructions."""

    program: str
    project: Path
    terminal: Terminal
    script: Script

    def submit(self, prompt: str, *responses: ModelResponse, until: str = "") -> None:
        self.script.responses[:] = responses
        self.terminal.submit(prompt)
        self.terminal.wait_for_text(until or str(responses[-1]))
        pause(PAUSE_S, "the program saves its transcript")

    def press(self, *keys: str) -> None:
        for key in keys:
            self.terminal.press(key)
            pause(PAUSE_S, "the program saves its transcript")

    def export(self) -> list[ConversationEntry]:
        top = str(self.project)
        (recorded,) = list_recorded_sessions(top)
        peer = make_network().peers["core"]
        conversation = export_conversation(peer, self.program, recorded.session_id, top)
        kinds = {omission.kind for omission in conversation.omissions}
        assert not kinds & {"conversation", "unreadable", "version"}
        return list(conversation.entries)


@pytest.fixture(params=["claude", "codex"])
def session(
    request: pytest.FixtureRequest, account: AgentAccount, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Session]:
    project = create_project(account, "shop")
    (project / ".env").write_text(f"# OUTPUT\nDATABASE={PASSWORD}\n")
    directories = {}
    for variable, name in (
        ("CLAUDE_CONFIG_DIR", ".claude/CLAUDE"),
        ("CODEX_HOME", ".codex/AGENTS"),
    ):
        rules = Path(account.env["HOME"], f"{name}.md")
        rules.parent.mkdir(exist_ok=True)
        rules.write_text("PERSONAL")
        directories[variable] = str(rules.parent)
    script = Script()
    with (
        serve_model(script) as model,
        open_claude(account, project, model, "--allowedTools=Bash", "--permission-mode=default")
        if request.param == "claude"
        else open_codex(account, project, model) as terminal,
    ):
        for variable, directory in directories.items():
            monkeypatch.setenv(variable, directory)
        yield Session(request.param, project, terminal, script)


def test_rewound_and_compacted_session_exports_only_its_conversation(session: Session) -> None:
    """HANDOFF-1, HANDOFF-2, HANDOFF-3."""
    command = f"cat {session.project}/.env"
    call = ToolCall("exec_command", {"cmd": command})
    if session.program == "claude":
        call = ToolCall("Bash", {"command": command})
    session.submit("Store cents.", call, f"It is {PASSWORD}.")
    assert "OUTPUT" in session.script.last_body
    assert "PERSONAL" in session.script.last_body
    session.submit("ABANDONED", "ABANDONED too")
    if session.program == "claude":
        session.submit("/rewind", until="Rewind")
        session.press("Up", "Enter", "Enter", "C-u")
    else:
        session.press("Escape", "Escape", "Enter", "C-u")
    session.submit("Add taxes.", "Added them.")
    session.submit("/compact", until="ompacted")
    session.submit("Add tests.", "Tested it.")

    entries = session.export()
    prompts = [text for kind, text in entries if kind == "user"]
    assert prompts == ["Store cents.", "Add taxes.", "Add tests."]
    assert ["[secret] works" in text for kind, text in entries if kind == "summary"] == [True]
    text = format_conversation(entries)
    assert "cat .env" in text
    assert not re.search(f"{PASSWORD}|OUTPUT|PERSONAL|ABANDONED|{session.project.parents[1]}", text)


def test_answer_in_a_dialog_and_approved_plan_are_exported(session: Session) -> None:
    """HANDOFF-3."""
    session.submit("/plan", until="lan mode")
    call = ToolCall("request_user_input", {"questions": [QUESTION | {"id": "rounding"}]})
    if session.program == "claude":
        call = ToolCall("AskUserQuestion", {"questions": [QUESTION | {"multiSelect": False}]})
    session.submit("Ask me.", call, "Noted that.", until="Half up")
    session.press("Enter", "Enter")
    session.terminal.wait_for_text("Noted that.")
    plan = "Migrate the ledger first."
    responses: list[ModelResponse] = [f"<proposed_plan>\n{plan}\n</proposed_plan>"]
    if session.program == "claude":
        path = re.findall(r"/[\w./-]+/plans/[\w-]+\.md", session.script.last_body)[0]
        responses = [
            ToolCall("Write", {"file_path": path, "content": plan}),
            ToolCall("ExitPlanMode"),
        ]
    session.submit("Plan it.", *responses, "Starting now.", until="1. Yes")
    assert plan in format_conversation(session.export())
    session.press("Enter")
    session.terminal.wait_for_text("Starting now.")
    pause(PAUSE_S, "the program saves its transcript")

    prompts = [text for kind, text in session.export() if kind == "user"]
    assert prompts[1].endswith("Half even")
    assert prompts[-1].endswith(plan if session.program == "claude" else "Implement the plan.")
