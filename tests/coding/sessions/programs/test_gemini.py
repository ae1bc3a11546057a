"""Real Gemini CLI after `peer connect`: mail at the end of a turn, halts, identity and scripts."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.engines.programs.model import (
    ModelRequest,
    ModelResponse,
    ToolCall,
    serve_model,
)
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.programs.gemini import prepare_gemini
from tests.engines.programs.programs.terminal import create_project
from tests.engines.programs.team import (
    OpenAgent,
    ask,
    is_quoted_once,
    list_inbox_texts,
    list_sessions,
    open_agent,
    wait_for_sessions,
)

Team = tuple[AgentAccount, AgentAccount]


@pytest.fixture
def team(machines: Team) -> Team:
    """Return two machines, of which the second has connected only Gemini CLI."""
    machines[1]("connect", "gemini")
    return machines


@contextmanager
def open_shop(team: Team, *arguments: str) -> Iterator[OpenAgent]:
    """Open Gemini CLI in the project shop, and wait until the session is listed."""
    desktop = team[1]
    with open_agent("gemini", desktop, create_project(desktop, "shop"), *arguments) as shop:
        wait_for_sessions(shop.terminal, desktop, "desktop/shop")
        yield shop


def ask_during_a_turn(shop: OpenAgent, team: Team, question: str) -> None:
    """Submit a prompt, and hold up its turn until a question has arrived."""
    laptop, desktop = team
    turn_count = len(shop.script.prompts)
    result_count = len(shop.script.tool_results)
    shop.script.calls_by_prompt["Check the status."] = ("peer_status", {})
    shop.script.delay_until = lambda: question in list_inbox_texts(desktop)
    shop.terminal.submit("Check the status.")
    shop.terminal.wait_until(lambda: len(shop.script.prompts) > turn_count, "the turn")
    ask(laptop, "desktop/shop", question)
    shop.terminal.wait_until(lambda: len(shop.script.tool_results) > result_count, "the tool call")
    shop.script.delay_until = lambda: True


def wait_until_idle(shop: OpenAgent, account: AgentAccount) -> None:
    shop.terminal.wait_until(lambda: list_sessions(account)[0]["state"] == "idle", "the turn's end")


def test_session_is_listed_and_answers_at_the_end_of_a_turn_without_a_permission_prompt(
    team: Team,
) -> None:
    laptop, desktop = team
    with open_shop(team) as shop:
        wait_for_sessions(shop.terminal, laptop, "desktop/shop")
        assert list_sessions(laptop)[0]["program"] == "gemini"
        ask_during_a_turn(shop, team, "meanwhile?")
        shop.wait_for_turns(2)
        assert "a peer of lab" in shop.script.prompts[0], "the briefing"
        assert is_quoted_once("meanwhile?", shop.script.prompts[1])
        assert list_inbox_texts(laptop) == ["shop answers: meanwhile"]
        wait_until_idle(shop, desktop)

        ask(laptop, "desktop/shop", "while idle?")
        shop.terminal.wait_until(lambda: list_inbox_texts(desktop), "the question")
        shop.terminal.submit("Hello.")
        shop.wait_for_turns(3)
        assert "read_inbox" in shop.script.prompts[2], "the reminder"
        assert shop.script.has_read("| while idle?")
        wait_until_idle(shop, desktop)
        shop.terminal.submit("/quit")
        wait_for_sessions(shop.terminal, desktop)


def test_yolo_session_has_its_identity_is_not_extended_and_obeys_a_halt(team: Team) -> None:
    """SESS-33, AGENT-2."""
    laptop, desktop = team
    with open_shop(team, "--yolo") as shop:
        shop.script.calls_by_prompt["Tell kay."] = (
            "run_shell_command",
            {"command": "peer send kay hello; peer member invite thief"},
        )
        shop.terminal.submit("Tell kay.")
        shop.wait_for_turns(1)
        [note] = laptop("inbox", "--json").json
        assert (note["from"], note["from_session"]) == ("desktop", "shop")
        assert shop.script.has_read("is an agent and ")
        wait_until_idle(shop, desktop)

        ask_during_a_turn(shop, team, "meanwhile?")
        shop.wait_for_turns(2)
        wait_until_idle(shop, desktop)
        assert len(shop.script.prompts) == 2

        laptop("halt", "desktop", "--reason", "wrong data")
        shop.terminal.wait_until(
            lambda: "halted" in desktop.run(["status"]).stdout, "the arrival of the halt"
        )
        shop.script.calls_by_prompt["Touch it."] = ("run_shell_command", {"command": "touch ran"})
        shop.terminal.submit("Touch it.")
        shop.wait_for_turns(3)
        assert shop.script.has_read("| wrong data")
        assert not (desktop.base / "work/shop/ran").exists()


@pytest.mark.parametrize("arguments", [["-p", "Work."], []], ids=["option", "pipe"])
def test_scripted_run_has_the_text_tools_but_is_not_listed_or_extended(
    team: Team, arguments: list[str]
) -> None:
    """SESS-33, AGENT-6."""
    laptop, desktop = team
    project = create_project(desktop, "shop")

    def script(request: ModelRequest) -> ModelResponse:
        if not request.tool_results:
            return ToolCall("mcp_peer_send_message", {"to": "kay", "text": "hello"})
        assert list_sessions(desktop) == []
        ask(laptop, "desktop", "anybody there?")
        return "Done."

    with serve_model(script) as model:
        environment = prepare_gemini(desktop, project, model)
        command = ["gemini", *arguments]
        subprocess.run(command, cwd=project, env=environment, input=b"Go.", timeout=300, check=True)
    first, _ = model.requests
    assert "mcp_peer_add_task" not in first.tools, "a script cannot answer a permission prompt"
    assert list_inbox_texts(laptop) == ["hello"]
    assert list_inbox_texts(desktop) == ["anybody there?"]


def test_disconnected_program_has_no_tools_or_briefing(team: Team) -> None:
    _, desktop = team
    project = create_project(desktop, "shop")
    desktop("connect", "gemini", "--remove")
    with serve_model(lambda request: "Done.") as model:
        environment = prepare_gemini(desktop, project, model)
        command = ["gemini", "-p", "Work."]
        subprocess.run(command, cwd=project, env=environment, input=b"", timeout=300, check=True)
    [request] = model.requests
    assert not any(tool.startswith("mcp_peer_") for tool in request.tools)
    assert "a peer of lab" not in request.user
