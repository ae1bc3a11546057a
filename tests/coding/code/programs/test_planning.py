"""Claude Code and Codex draft a plan in a repository."""

from __future__ import annotations

from pathlib import Path

from peer.coding.tasks.operations.do import do
from peer.coding.tasks.operations.task import answer_task, get_task
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.waiting import wait_for_task
from peer.coding.tasks.wire.tasks import PLAN
from tests.engines.programs.model import ModelRequest, ModelResponse, ToolCall
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.support import (
    HANG_TIMEOUT_S,
    for_each_agent,
    open_core_peer,
    shell_call,
)
from tests.support.repositories import repo
from tests.support.tasks.drafts import DRAFT

__all__ = ["repo"]


@for_each_agent
def test_planner_reads_asks_and_corrects_its_draft(
    account: AgentAccount, repo: Path, agent: str
) -> None:
    spec = repo.parent / "spec.md"
    spec.write_text("SAVE10\n")
    responses: list[ModelResponse] = [
        shell_call(agent, "ls; cat ../inputs/files/spec.md; touch planner.txt"),
        ToolCall("mcp__peer__ask_submitter", {"question": "Can codes be combined?"}),
        "I will wait.",
        ToolCall("mcp__peer__finish", {"text": f"{DRAFT}\nwishes = 3"}),
        "Good bye.",
        f"Here is the corrected plan:\n\n```toml\n{DRAFT}\n```\n\nShall I start?",
    ]
    requests = list[ModelRequest]()

    def script(request: ModelRequest) -> ModelResponse:
        requests.append(request)
        return responses[len(requests) - 1]

    options = TaskOptions(engine=agent, repo=str(repo))
    with open_core_peer(account, script) as peer:
        task = do(
            peer.local,
            "Add codes.",
            method=PLAN,
            options=options,
            attach=[str(spec)],
            wait=HANG_TIMEOUT_S,
        )
        assert task.question == "Can codes be combined?"
        task = get_task(
            peer.local,
            wait_for_task(
                peer.local, answer_task(peer.local, task.id, "Never.").id, HANG_TIMEOUT_S
            ).id,
        )
    assert (task.state, task.result, task.commit) == ("review", DRAFT, None)
    assert task.details["draft"]["error"] is None
    assert all(text in str(requests[1].tool_results) for text in ("price.txt", "SAVE10"))
    assert "Never." in requests[3].user
    assert "wishes" in requests[5].user
    assert len({attempt["session_id"] for attempt in task.details["attempts"]}) == 1
