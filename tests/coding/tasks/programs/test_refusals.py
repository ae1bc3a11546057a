"""Claude Code and Codex run their own sandboxes, whose refusals also lead to hints."""

from __future__ import annotations

import pytest

from peer.coding.tasks.operations.task import get_task
from tests.coding.tasks.programs.support import run_task
from tests.engines.programs.model import ModelRequest, ModelResponse
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.support import (
    for_each_agent,
    open_core_peer,
    poll_running_command,
    shell_call,
)


@for_each_agent
@pytest.mark.parametrize(
    "command",
    [
        "curl -fsS https://packages.invalid/a",
        "seq 9000; curl -fs http://packages.invalid/a >/dev/null 2>&1; true",
    ],
    ids=["failing", "silent"],
)
def test_host_that_an_agents_command_was_refused_is_named(
    account: AgentAccount, agent: str, command: str
) -> None:
    def script(request: ModelRequest) -> ModelResponse:
        if not request.tool_results:
            return shell_call(agent, command)
        return poll_running_command(request) or "Done."

    with open_core_peer(account, script) as peer:
        task = get_task(peer.local, run_task(peer, "Download it.", engine=agent).id)
    refusals = task.details["result_metadata"].get("refusals", ())
    assert [(item["kind"], item["subject"]) for item in refusals] == [("host", "packages.invalid")]
