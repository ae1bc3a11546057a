"""Claude Code and Codex ask a task's submitter, and the dashboard shows their transcripts."""

from __future__ import annotations

from peer.coding.tasks.operations.task import get_task
from peer.coding.tasks.waiting import wait_for_task
from peer.engines.interface.transcript import read_transcript
from tests.coding.tasks.programs.support import run_task
from tests.engines.programs.model import ModelRequest, ModelResponse, ToolCall
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.support import (
    HANG_TIMEOUT_S,
    for_each_agent,
    open_core_peer,
    shell_call,
)
from tests.support.web_client import ParsedPage, WebClient


@for_each_agent
def test_answer_resumes_the_session_and_the_task_page_shows_both_turns(
    account: AgentAccount, agent: str
) -> None:
    """TEAM-50."""
    responses: list[ModelResponse] = [
        shell_call(agent, "echo $((6 * 7)) | tee draft"),
        ToolCall("mcp__peer__ask_submitter", {"question": "Which colour?"}),
        "I will wait.",
        shell_call(agent, "cat draft; exit 3"),
        ToolCall("mcp__peer__finish", {"text": "It is blue."}),
        "Good bye.",
    ]
    requests = list[ModelRequest]()

    def script(request: ModelRequest) -> ModelResponse:
        requests.append(request)
        return responses[len(requests) - 1]

    with open_core_peer(account, script) as peer:
        task = run_task(peer, "Paint it.", engine=agent)
        assert (task.state, task.question, task.result) == ("needs_input", "Which colour?", None)
        account("task", "answer", task.id, "Cobalt blue.", "--as", "core")
        task = get_task(peer.local, wait_for_task(peer.local, task.id, HANG_TIMEOUT_S).id)
        page = ParsedPage(WebClient(account, "core").log_in().get(f"/tasks/{task.id}")).text
    assert (task.state, task.result, task.details["failed_attempts"]) == ("done", "It is blue.", 0)
    assert "Cobalt blue." in requests[3].user
    first, second = task.details["attempts"]
    assert first["session_id"] == second["session_id"]

    steps, _ = read_transcript(task.details["folder"], 1 << 20)
    assert ["Cobalt blue." in step.text for step in steps if step.kind == "note"] == [True]
    results = [step for step in steps if step.kind in ("result", "error")]
    assert [step.kind for step in results] == ["result", "result", "error", "result"]
    assert "42" in results[2].text
    for text in ("tee draft", "Which colour?", "I will wait.", "Cobalt blue.", "Good bye."):
        assert text in page
