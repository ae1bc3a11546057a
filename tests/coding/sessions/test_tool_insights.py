"""Insights that arrive with a tool call, through the fast path and the full hook."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from peer import Peer
from peer.coding.lessons.selection.selector import select_insights
from peer.coding.lessons.triggers.tool_calls import read_outcome
from peer.coding.sessions.hooks import fast_hook, tool_insights
from tests.support.peer_cli import make_network

ERROR = "OperationalError: database is locked"
LEDGER = "billing/ledger.py"
CHECK = {"command": "make check"}


class Agent:
    """A conversation in the repository shop, which has a note on a file and one on an error."""

    def __init__(self, base: Path) -> None:
        self.cli = make_network(base)
        self.root = self.create_checkout("shop")
        self.used_full_hook = False
        self.share(f"{LEDGER} is generated from a TEMPLATE.")
        self.share(f"If you get `{ERROR}`, set SHOP_DB.")

    def create_checkout(self, name: str) -> Path:
        root = self.cli.base / name
        (root / ".git").mkdir(parents=True)
        (root / ".git/HEAD").write_text("ref: refs/heads/main\n")
        (root / ".git/config").write_text(f'[remote "origin"]\nurl = https://example.org/{name}\n')
        (root / "billing").mkdir()
        (root / LEDGER).touch()
        return root

    def share(self, text: str) -> None:
        with Peer.open(home=str(self.cli.home), name="core") as peer:
            peer.share(text, repository="example.org/shop")
        self.cli("tick", "--as", "core")

    def call(self, event: str, tool: str, arguments: Any, **fields: Any) -> str:
        payload = {"session_id": "abc", "cwd": str(self.root), "tool_name": tool}
        stdin = json.dumps(payload | {"tool_input": arguments} | fields)
        argv = ["hook", event, "--home", str(self.cli.home), "--as", "core"]
        with mock.patch.object(fast_hook, "read_input", return_value=stdin):
            self.used_full_hook = not fast_hook.can_skip_hook(argv)
        return self.cli(*argv, stdin=stdin).stdout if self.used_full_hook else ""

    def read(self, path: str | Path = LEDGER, **fields: Any) -> str:
        return self.call("PreToolUse", "Read", {"file_path": str(self.root / path)}, **fields)


@pytest.fixture
def agent(tmp_path: Path) -> Agent:
    return Agent(tmp_path)


@pytest.mark.costly
@pytest.mark.parametrize(
    ("event", "tool", "arguments"),
    [
        ("PreToolUse", "Read", {"file_path": LEDGER}),
        ("PreToolUse", "read", {"filePath": LEDGER}),
        ("AfterTool", "read_file", {"file_path": LEDGER}),
        ("PreToolUse", "Bash", {"command": "cd billing && sed -n '1,9p' ledger.py|head"}),
        ("PreToolUse", "apply_patch", {"command": f"*** Begin Patch\n*** Update File: {LEDGER}"}),
    ],
)
def test_note_arrives_once_with_its_file(
    agent: Agent, event: str, tool: str, arguments: Any
) -> None:
    """TRIGGER-1."""
    assert (agent.read("billing/tax.py"), agent.used_full_hook) == ("", False)
    assert "TEMPLATE" in agent.call(event, tool, arguments)
    assert (agent.call(event, tool, arguments), agent.used_full_hook) == ("", False)


@pytest.mark.parametrize(
    ("event", "fields"),
    [
        ("PostToolUseFailure", {"error": f"Exit code 1\n\ud800 {ERROR}"}),
        ("PostToolUse", {"tool_response": {"stdout": ERROR, "stderr": ""}}),
        ("PostToolUse", {"tool_response": ERROR, "turn_id": "1"}),
        ("PostToolUse", {"tool_response": {"output": ERROR, "exit_code": 1}}),
        ("AfterTool", {"tool_response": {"llmContent": f"Output: {ERROR}\nExit Code: 1"}}),
    ],
)
def test_note_arrives_once_with_its_error(agent: Agent, event: str, fields: dict[str, Any]) -> None:
    """TRIGGER-1."""
    assert "SHOP_DB" in agent.call(event, "Bash", CHECK, **fields)
    assert not agent.call(event, "Bash", CHECK, **fields)


def test_unknown_or_only_quoted_error_stays_on_the_fast_path(agent: Agent) -> None:
    agent.call("PostToolUseFailure", "Bash", CHECK, error="OperationalError: no such table")
    assert not agent.used_full_hook
    agent.call("PostToolUse", "Bash", {"command": "rg 'a|locked' | head"}, tool_response=ERROR)
    assert not agent.used_full_hook


@pytest.mark.costly
def test_file_gets_the_notes_of_its_own_repository(agent: Agent) -> None:
    other = agent.create_checkout("firmware")
    assert not agent.read(other / LEDGER)
    assert (agent.read(other / LEDGER), agent.used_full_hook) == ("", False)
    assert "TEMPLATE" in agent.read(cwd=str(other))


@pytest.mark.costly
def test_note_is_repeated_for_a_subagent_and_after_compaction(agent: Agent) -> None:
    assert "TEMPLATE" in agent.read()
    assert "TEMPLATE" in agent.read(agent_id="helper")
    assert "TEMPLATE" in agent.call("SubagentStart", "", {}, agent_id="reviewer")
    agent.call("SessionStart", "", {}, source="compact", cwd=str(agent.cli.base))
    agent.read("billing/tax.py")
    assert "TEMPLATE" in agent.read()


@pytest.mark.costly
def test_new_note_arrives_for_a_file_that_was_read_before(agent: Agent) -> None:
    agent.read()
    agent.cli("knowledge", "add", "--as", "core", "--everywhere", "Amounts in ledger.py are CENTS.")
    assert "CENTS" in agent.read()


def test_parallel_calls_show_a_note_once(agent: Agent, monkeypatch: pytest.MonkeyPatch) -> None:
    outputs = []

    def select_slowly(*arguments: Any) -> Any:
        selection = select_insights(*arguments)
        monkeypatch.setattr(tool_insights, "select_insights", select_insights)
        outputs.append(tool_insights._take_selection(*arguments))
        return selection

    monkeypatch.setattr(tool_insights, "select_insights", select_slowly)
    outputs.append(agent.read())
    assert "".join(outputs).count("TEMPLATE") == 1


@pytest.mark.parametrize(
    ("output", "has_failed"),
    [
        (ERROR, True),
        ("ok. 12 passed; 0 failed", False),
        ("test_errors.py ...\n3 passed", False),
        ("10 failed", True),
        ("", False),
    ],
)
def test_failure_is_inferred_without_an_exit_code(output: str, has_failed: bool) -> None:
    assert read_outcome("PostToolUse", {}, CHECK, output).has_failed == has_failed
