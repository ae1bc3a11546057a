"""Interactive sessions that submit tasks, wait for answers and die while they hold a task."""

from __future__ import annotations

import re

import pytest

from tests.engines.programs.model import (
    ModelRequest,
    ModelResponse,
    ToolCall,
    serve_model,
)
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.programs.claude import open_claude
from tests.engines.programs.programs.terminal import create_project
from tests.engines.programs.team import (
    QUIET_PERIOD_S,
    OpenAgent,
    Responder,
    is_quoted_once,
    open_agent,
    wait_for_sessions,
)
from tests.support.polling import pause

Machines = tuple[AgentAccount, AgentAccount]
ADD_TASK = "mcp__peer__add_task"
MANUAL_MODE = "--permission-mode=default"  # The scripted model cannot approve commands.


def get_instructions() -> str:
    from peer.coding.sessions.runtime import instructions  # noqa: PLC0415

    return instructions.SESSION_INSTRUCTIONS


def read_context(agent: OpenAgent, prompt: str) -> str:
    """Return all the text of the model's latest request for a prompt."""
    requests = [entry for entry in agent.model.requests if entry.tools and prompt in entry.user]
    return requests[-1].system + requests[-1].history + requests[-1].user


@pytest.mark.parametrize(
    ("tool", "arguments"),
    [(ADD_TASK, {"text": "sleep 5 seconds"}), ("Bash", {"command": "peer do 'sleep 5 seconds'"})],
    ids=["tool", "shell"],
)
def test_end_of_a_submitted_task_wakes_the_idle_session(
    team: Machines, tool: str, arguments: dict[str, str]
) -> None:
    """SESS-8."""
    _, desktop = team
    project = create_project(desktop, "shop")
    with open_agent("claude", desktop, project, MANUAL_MODE, f"--allowedTools={tool}") as agent:
        wait_for_sessions(agent.terminal, desktop, "desktop/shop")
        agent.script.calls_by_prompt["delegate it"] = (tool, arguments)
        agent.submit("delegate it")
        agent.wait_for_turns(2)
    assert is_quoted_once("slept", "\n".join(agent.script.prompts + agent.script.tool_results))


def test_session_waits_for_the_answer_of_codex_within_one_turn(team: Machines) -> None:
    """SESS-47."""
    laptop, desktop = team
    results: list[str] = []
    asker = Responder("blog")  # It only counts the turns.

    def ask_and_wait(request: ModelRequest) -> ModelResponse:
        tools = {name.rpartition("__")[2]: name for name in request.tools}
        results[:] = request.tool_results or results
        if "read_result" not in tools:
            return "Title"
        if not request.tool_results:
            asker.prompts.append(request.user)
            return ToolCall(tools["send_message"], {"to": "desktop/shop", "text": "Which port?"})
        if "answers" in request.tool_results[-1]:
            return "The answer has arrived."
        question_id = re.findall(r"; id (\w+)", request.tool_results[0])[0]
        return ToolCall(tools["read_result"], {"id": question_id})

    with (
        open_agent("codex", desktop, create_project(desktop, "shop")) as codex,
        serve_model(ask_and_wait) as model,
        open_claude(laptop, create_project(laptop, "blog"), model) as terminal,
    ):
        codex.terminal.wait_until(
            lambda: "desktop/shop" in desktop("agent", "sessions", "--json").stdout,
            "the session of Codex",
        )
        OpenAgent(terminal, asker, model).submit("ask the shop")
        terminal.wait_for_text("The answer has arrived.")
        assert laptop("inbox", "--as", "claude", "--json").json == []
    assert "  | shop answers: Which port" in results[-1]


@pytest.mark.parametrize("extra_programs", [{"gemini", "opencode"}], ids=["all"])
@pytest.mark.parametrize(
    ("program", "command"), [("codex", "/compact"), ("gemini", "/clear"), ("opencode", "/new")]
)
def test_model_gets_the_instructions_and_a_briefing_after_losing_its_context(
    team: Machines, program: str, command: str
) -> None:
    _, desktop = team
    with open_agent(program, desktop, create_project(desktop, "shop")) as agent:
        agent.submit("hello")
        agent.wait_for_turns(1)
        agent.terminal.submit(command)
        pause(QUIET_PERIOD_S, "the program runs the command")
        agent.submit("once more")
        context = read_context(agent, "once more")
    assert all(line in context for line in get_instructions().splitlines())
    assert context.count("You are:") == 1


def test_claude_is_reminded_of_its_task_after_compaction_clear_and_restart(team: Machines) -> None:
    """RESTART-1."""
    _, desktop = team
    project = create_project(desktop, "shop")

    def assert_reminded(agent: OpenAgent, prompt: str) -> None:
        agent.submit(prompt)
        context = read_context(agent, prompt)
        assert get_instructions() in context
        assert re.search(rf"- {task_id} (open|running|waiting)\n\| sleep 1 hour", context)
        agent.wait_for_turns(len(agent.script.prompts))

    with open_agent("claude", desktop, project, MANUAL_MODE, f"--allowedTools={ADD_TASK}") as agent:
        wait_for_sessions(agent.terminal, desktop, "desktop/shop")
        agent.script.calls_by_prompt["delegate it"] = (ADD_TASK, {"text": "sleep 1 hour"})
        agent.submit("delegate it")
        agent.wait_for_turns(1)
        agent.script.calls_by_prompt.clear()
        task_id = agent.script.tool_results[0][:8]
        agent.terminal.submit("/compact")
        agent.terminal.wait_for_text("Compacted")
        assert_reminded(agent, "after compaction")
        agent.terminal.submit("/clear")
        assert_reminded(agent, "after clearing")
        # Leaving this block would also kill the detached worker, which quitting must not do.
        agent.terminal.submit("/exit")
        wait_for_sessions(agent.terminal, desktop)
        with open_agent("claude", desktop, project) as successor:
            assert_reminded(successor, "after the restart")
    desktop("task", "cancel", task_id)
