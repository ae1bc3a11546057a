"""Run a scripted agent for the real worker, in the worker's process and on its clock.

Only the agent's program and the MCP transport are left out. The prompt, the tools, the budget and
the treatment of the result are those of any other agent.
"""

from __future__ import annotations

from collections.abc import Callable

from click import unstyle

from peer.api.peer import Peer
from peer.integrations.mcp.runner import ToolHandler
from peer.integrations.mcp.task_tools import AttemptTools
from peer.simulation.week.agents import AgentRun, Tools
from peer.tasks.lifecycle.outcome import AttemptOutcome
from peer.worker.agent_run import check_budget
from peer.worker.attempt import Attempt
from peer.worker.prompt import build_prompt

ENGINE = "scripted"
_MICRO_USD_PER_TOKEN = 10


class _TaskTools:
    """Calls the handlers of a task's MCP tools directly."""

    def __init__(self, peer: Peer, attempt: Attempt) -> None:
        self._peer = peer
        self._tools = AttemptTools(attempt.name.partition("/")[2], lambda: peer)

    def call(self, name: str, **arguments: object) -> str:
        """Call a tool that the agents of all tasks have, and return its output."""
        handlers: dict[str, ToolHandler] = {
            "finish": self._tools.finish,
            "recall": self._tools.recall,
        }
        self._tools.check_running()
        return unstyle("\n".join(handlers[name](self._peer, **arguments)))


def run_scripted_agent(
    peer: Peer, attempt: Attempt, agent: Callable[[str, Tools], AgentRun]
) -> AttemptOutcome:
    """Run one attempt of a task with a scripted agent, and record its cost.

    Args:
        peer: The peer that runs the task.
        attempt: The attempt.
        agent: Takes the prompt and the tools, and calls the tool `finish`.
    """
    if (outcome := check_budget(attempt.peer, attempt.task)) is not None:
        return outcome
    store = peer.home.tasks
    now_ms = attempt.peer.clock.wall_ms()
    with peer.home.transaction():
        run_id = store.start_run(attempt.task, ENGINE, "", None, now_ms)
    cost = agent(build_prompt(attempt, None), _TaskTools(peer, attempt)).cost
    with peer.home.transaction():
        store.update_run(run_id, None, cost // _MICRO_USD_PER_TOKEN, cost)
        store.end_run(run_id, "", now_ms)
    task = store.get_by_row_id(attempt.task.row_id)
    return AttemptOutcome(result=task.result or "", metadata=task.result_metadata)
