"""An overnight run: a user's task and a task proposed by the brain appear in the report."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.agents.model import ModelRequest, ModelResponse, ToolCall
from tests.agents.programs.account import AgentAccount
from tests.agents.support import HANG_TIMEOUT_S, for_each_agent, open_core_peer

PROPOSAL = {
    "action": "do",
    "goal": "docs",
    "on": "the README",
    "method": "agent",
    "details": "Find stale version numbers in the README.",
    "risk": "low",
    "causes": ["docs"],
    "progress": "just started",
}
RISKY = PROPOSAL | {"on": "the release", "details": "Publish the fixed README.", "risk": "high"}


@for_each_agent
def test_morning_report_lists_user_task_agent_planned_task_and_pending_approval(
    account: AgentAccount, agent: str, capsys: pytest.CaptureFixture[str]
) -> None:
    def script(request: ModelRequest) -> ModelResponse:
        if "You plan the next task for core" in request.user:
            assert "mcp__peer__add_task" not in request.tools
            proposal = RISKY if "Version 0.0.9" in request.user else PROPOSAL
            # Claude Code enforces a schema through a tool.
            uses_schema_tool = "StructuredOutput" in request.tools and not request.tool_results
            return (
                ToolCall("StructuredOutput", proposal) if uses_schema_tool else json.dumps(proposal)
            )
        if "stale version numbers" in request.user:
            return "Version 0.0.9 stands in line 12."
        return "The invoices of May are sorted."

    account.add_steward_mailbox()
    folder = account("autonomy", "brain", "--as", "core", "--json").json["folder"]
    (Path(folder) / "GOALS.md").write_text("- docs: they say what is true\n")
    account("config", "set", "brain.every", "60", "--as", "core")
    for name in ("core", "kay"):
        account("config", "set", "work.normal", agent, "--as", name)
    with open_core_peer(account, script) as peer:
        account.record_environment("--as", "core")
        account("do", "--wait", "Sort the invoices of May.", "--as", "kay")
        account("tick", "--as", "core")  # The scheduler would do this.
        for label in ("think", "brain"):
            [task] = peer.tasks(everything=True, label=label)
            assert peer.wait_for(task, HANG_TIMEOUT_S).state == "done"
        assert "needs a steward's approval" in account("autonomy", "plan", "--as", "core").stdout
    for name in ("core", "kay"):
        account("tick", "--as", name)
    report = account("status", "report", "--as", "kay").stdout
    with capsys.disabled():
        print(f"\n\nThe morning after a night with {agent}:\n\n{report}")
    assert "2 tasks done" in report
    assert "| The invoices of May are sorted." in report
    assert "| Version 0.0.9 stands in line 12." in report
    assert "! core requests approval to run a task (agent): Publish the fixed README." in report
