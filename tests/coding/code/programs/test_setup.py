"""Claude Code and Codex use what setup has installed, and reach an approved port."""

from __future__ import annotations

from peer.coding.tasks.operations.do import do
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.waiting import wait_for_task
from peer.trust.approvals.decisions import decide, list_pending
from tests.engines.programs.model import ModelRequest, ModelResponse
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.support import (
    HANG_TIMEOUT_S,
    for_each_agent,
    open_core_peer,
    shell_call,
)
from tests.support.polling import wait_until
from tests.support.repositories import run_git
from tests.support.servers.tcp import query_port, serve_tcp
from tests.support.tasks.checks import write_config


@for_each_agent
def test_agent_uses_the_setup_and_reaches_only_the_approved_port(
    account: AgentAccount, agent: str
) -> None:
    """SETUP-3, SETUP-9."""
    shop = account.base / "shop"
    shop.mkdir()

    def script(request: ModelRequest) -> ModelResponse:
        command = f"(cat ~/installed; {query_port(port)}; {query_port(other_port)}) >result; wait"
        return "Done." if request.tool_results else shell_call(agent, command)

    with serve_tcp() as port, serve_tcp() as other_port, open_core_peer(account, script) as peer:
        write_config(shop, setup="echo package >~/installed", ports=[port])
        task = do(peer.local, "Work.", options=TaskOptions(engine=agent, repo=str(shop)))
        wait_until(lambda: list_pending(peer.local))
        [request] = list_pending(peer.local)
        decide(peer.local, request, approve=True)
        task = wait_for_task(peer.local, task.id, HANG_TIMEOUT_S)
    assert run_git(shop, "show", f"{task.commit}:result") == "package\nPING"
