"""The evening and the morning: a wish is typed, the peer has a goal of its own, a person reads."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.agents.account import AgentAccount
from tests.agents.model import ModelRequest, ModelResponse, ToolCall
from tests.agents.test_tasks import SECONDS, both, core

PROPOSAL = {
    "action": "do",
    "goal": "docs",
    "on": "the README",
    "method": "agent",
    "details": "Find stale version numbers in the README.",
    "risk": "low",
    "because": ["docs"],
    "progress": "just begun",
}
RISKY = PROPOSAL | {"on": "the release", "details": "Publish the mended README.", "risk": "high"}


@both
def test_a_wish_and_a_goal_of_its_own_are_a_story_in_the_morning(
    account: AgentAccount, agent: str, capsys: pytest.CaptureFixture[str]
) -> None:
    def mind(asked: ModelRequest) -> ModelResponse:
        if "You decide what core does next" in asked.user:
            assert "mcp__peer__add_task" not in asked.tools
            said = RISKY if "Version 0.0.9" in asked.user else PROPOSAL
            # Claude Code holds a model to a schema with a tool.
            formed = "StructuredOutput" in asked.tools and not asked.tool_results
            return ToolCall("StructuredOutput", said) if formed else json.dumps(said)
        if "stale version numbers" in asked.user:
            return "Version 0.0.9 stands in line 12."
        return "The invoices of May are sorted."

    account.add_steward_mailbox()
    folder = account("brain", "--as", "core", "--json").json["folder"]
    (Path(folder) / "GOALS.md").write_text("- docs: they say what is true\n")
    account("config", "set", "brain.every", "60", "--as", "core")
    for name in ("core", "kay"):
        account("config", "set", "work.normal", agent, "--as", name)
    with core(account, mind) as peer:
        account("do", "--wait", "Sort the invoices of May.", "--as", "kay")
        account("tick", "--as", "core")  # as its schedule does
        for label in ("think", "brain"):
            [task] = peer.tasks(everything=True, label=label)
            assert peer.wait_for(task, SECONDS).state == "done"
        assert "waits for a steward's yes" in account("think", "--as", "core").stdout
    for name in ("core", "kay"):
        account("tick", "--as", name)
    told = account("report", "--as", "kay").stdout
    with capsys.disabled():
        print(f"\n\nThe morning after a night with {agent}:\n\n{told}")
    assert "2 tasks were done, for " in told
    assert "| The invoices of May are sorted." in told
    assert "| Version 0.0.9 stands in line 12." in told
    assert "! core wants to run by agent: Publish the mended README." in told
