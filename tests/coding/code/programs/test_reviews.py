"""Claude Code and Codex review each other's work in a repository."""

from __future__ import annotations

import re
from pathlib import Path

from peer.coding.tasks.operations.task import get_task
from tests.coding.tasks.programs.support import run_task
from tests.engines.programs.model import ModelRequest, ModelResponse, ToolCall
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.support import for_each_agent, open_core_peer, shell_call
from tests.support.repositories import repo, run_git

__all__ = ["repo"]


@for_each_agent
def test_reviewer_reads_the_diff_and_the_author_continues_its_session(
    account: AgentAccount, repo: Path, agent: str
) -> None:
    """REVIEW-1, REVIEW-4."""
    author = "codex" if agent == "claude" else "claude"

    def script(request: ModelRequest) -> ModelResponse:
        steps = len(request.tool_results)
        if diff := re.search(r"The change is in (\S+\.diff)", request.user):
            if not steps:
                return shell_call(agent, f"cat {diff[1]} price.txt; echo mine > reviewer.txt")
            verdict = "accept" if "+right" in str(request.tool_results) else "reject\nBE-EXACT"
            finish = ToolCall("mcp__peer__finish", {"text": f"VERDICT: {verdict}"})
            return finish if steps == 1 else "Good bye."
        # Only a new session would be sent the task's text again.
        if "| BE-EXACT" in request.user and "Fix the price." not in request.user:
            return "Corrected." if steps else shell_call(author, "echo right > price.txt")
        return "Written." if steps else shell_call(author, "echo roughly > price.txt")

    account("config", "set", "work.normal", agent, "--as", "core")
    with open_core_peer(account, script) as peer:
        task = run_task(peer, "Fix the price.", engine=author, repo=str(repo), reviewer="core")
        details = get_task(peer.local, task.id).details
    assert [attempt["outcome"] for attempt in details["attempts"]] == ["rejected", "landed"]
    assert run_git(repo, "ls-tree", "--name-only", task.commit or "").split() == ["price.txt"]
    assert run_git(repo, "show", f"{task.commit}:price.txt").strip() == "right"


@for_each_agent
def test_agent_reads_the_uncommitted_change_in_both_ways_that_its_prompt_names(
    account: AgentAccount, repo: Path, agent: str
) -> None:
    """MERGE-11."""

    def script(request: ModelRequest) -> ModelResponse:
        if request.tool_results:
            text = f"Seen {str(request.tool_results).count('+draft')} times."
            finish = ToolCall("mcp__peer__finish", {"text": text})
            return finish if len(request.tool_results) == 1 else "Good bye."
        ways = re.search(r"`(git show \w+)` or in (\S+\.diff)", request.user)
        return shell_call(agent, f"{ways[1]}; cat {ways[2]}") if ways else "No change."

    (repo / "price.txt").write_text("draft\n")
    with open_core_peer(account, script) as peer:
        task = run_task(
            peer, "Review it.", kind="report", engine=agent, repo=str(repo), uncommitted=True
        )
    assert (task.result, task.is_unmerged) == ("Seen 2 times.", False)
