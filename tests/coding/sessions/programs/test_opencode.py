"""Real opencode after `peer connect`: wake-ups, halts, identity and scripted runs."""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.engines.programs.model import (
    ModelRequest,
    ModelResponse,
    ModelScript,
    ToolCall,
    serve_model,
)
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.programs.opencode import build_opencode_environment
from tests.engines.programs.programs.terminal import create_project
from tests.engines.programs.team import (
    OpenAgent,
    ask,
    assert_no_wake,
    is_quoted_once,
    list_inbox_texts,
    list_sessions,
    open_agent,
    wait_for_sessions,
)
from tests.support.servers.ports import reserve_port

Team = tuple[AgentAccount, AgentAccount]


@pytest.fixture
def team(machines: Team) -> Team:
    """Return two machines, of which the second has connected only opencode."""
    machines[1]("connect", "opencode")
    return machines


@contextmanager
def open_shop(team: Team, *arguments: str, **variables: str) -> Iterator[OpenAgent]:
    """Open opencode in the project shop, and wait until the session is listed."""
    desktop = team[1]
    project = desktop.base / "work/shop"
    if not project.exists():
        create_project(desktop, "shop")
    with open_agent("opencode", desktop, project, *arguments, **variables) as shop:
        wait_for_sessions(shop.terminal, desktop, "desktop/shop")
        yield shop


def run_script(
    account: AgentAccount, project: Path, script: ModelScript, *arguments: str
) -> list[ModelRequest]:
    """Run `opencode run` for one prompt, and return the model's requests."""
    with serve_model(script) as model:
        subprocess.run(
            ["opencode", "run", *arguments, "Work."],
            cwd=project,
            env=build_opencode_environment(account, model) | {"PWD": str(project)},
            stdin=subprocess.DEVNULL,
            timeout=300,
            check=True,
        )
    return model.requests


def build_shell_call(command: str) -> tuple[str, dict[str, Any]]:
    return "bash", {"command": command, "description": "Run a command"}


@pytest.mark.parametrize("server", ["none", "open", "password"])
def test_fresh_session_answers_questions_and_keeps_a_half_typed_prompt(
    team: Team, server: str
) -> None:
    laptop, desktop = team
    arguments = () if server == "none" else ("--port", str(reserve_port()))
    variables = {"OPENCODE_SERVER_PASSWORD": "secret"} if server == "password" else {}
    with open_shop(team, *arguments, **variables) as shop:
        shop.terminal.type_text("half typed")
        for number in (1, 2, 3):
            ask(laptop, "desktop/shop", f"question {number}?")
            shop.wait_for_turns(number)
        assert list_inbox_texts(laptop) == [f"shop answers: question {n}" for n in (1, 2, 3)]
        assert "half typed" in shop.terminal.read_screen()
        assert is_quoted_once("question 1?", "\n".join(shop.script.prompts))
        shop.terminal.wait_until(
            lambda: (
                [(session["program"], session["state"]) for session in list_sessions(laptop)]
                == [("opencode", "idle")]
            ),
            "the idle session on the other machine",
        )
        shop.terminal.press("C-c", "C-c")
        wait_for_sessions(shop.terminal, desktop)


def test_question_during_a_turn_is_answered_after_it_in_the_same_mode(team: Team) -> None:
    laptop, desktop = team
    with open_shop(team) as shop:
        shop.script.delay_until = lambda: "meanwhile?" in list_inbox_texts(desktop)
        shop.script.calls_by_prompt["Check the status."] = ("peer_status", {})
        shop.terminal.press("Tab")
        shop.terminal.wait_for_text("Plan ·")
        shop.terminal.submit("Check the status.")
        shop.terminal.wait_until(lambda: shop.script.prompts, "the turn")
        assert [session["state"] for session in list_sessions(desktop)] == ["busy"]
        ask(laptop, "desktop", "meanwhile?")
        shop.terminal.wait_until(lambda: shop.script.tool_results, "the tool call")
        shop.script.delay_until = lambda: True
        shop.wait_for_turns(2)
        assert list_inbox_texts(laptop) == ["shop answers: meanwhile"]
        assert "a peer of lab" in shop.script.prompts[0], "the briefing"
        assert "Build ·" not in shop.terminal.read_screen()


def test_wake_up_uses_the_conversation_agent_and_model_from_the_command_line(team: Team) -> None:
    laptop, desktop = team
    run_script(desktop, create_project(desktop, "shop"), lambda request: "An earlier answer.")
    with open_shop(team, "--continue", "--agent", "plan", "--model", "local/other") as shop:
        ask(laptop, "desktop", "which mode?")
        shop.wait_for_turns(1)
        shop.terminal.wait_for_text("▣  Plan · other")
        assert "An earlier answer." in shop.terminal.read_screen()


@pytest.mark.parametrize(
    ("arguments", "permission"), [(["--auto"], {}), ([], "allow"), ([], {"*": "allow"})]
)
def test_session_without_prompts_is_woken_only_after_the_user_opts_in(
    team: Team, arguments: list[str], permission: object
) -> None:
    """SESS-33."""
    laptop, desktop = team
    config = create_project(desktop, "shop") / "opencode.json"
    config.write_text(json.dumps({"permission": permission}))
    with open_shop(team, *arguments) as shop:
        assert_no_wake(shop, team, "before the opt-in?")
        desktop("config", "set", "sessions.wake", "always")
        ask(laptop, "desktop", "after the opt-in?")
        shop.wait_for_turns(1)


def test_task_tools_need_permission_and_a_halt_stops_all_tools(team: Team) -> None:
    """AGENT-2, AGENT-6."""
    laptop, desktop = team
    with open_shop(team) as shop:
        shop.script.calls_by_prompt["Add a task."] = ("peer_add_task", {"text": "Work."})
        shop.terminal.submit("Add a task.")
        shop.terminal.wait_for_text("Permission required")
        shop.terminal.press("Escape")
        shop.terminal.wait_until(
            lambda: list_sessions(desktop)[0]["state"] == "idle", "the end of the turn"
        )

        laptop("halt", "desktop", "--reason", "wrong data")
        shop.terminal.wait_until(
            lambda: "halted" in desktop.run(["status"]).stdout, "the arrival of the halt"
        )
        shop.script.calls_by_prompt["Touch it."] = build_shell_call("touch ran")
        shop.terminal.submit("Touch it.")
        shop.wait_for_turns(1)
        assert shop.script.has_read("| wrong data")
        assert not (desktop.base / "work/shop/ran").exists()


def test_shell_commands_are_sent_as_the_session_and_the_answer_wakes_it(team: Team) -> None:
    laptop, _ = team
    with open_shop(team) as shop:
        shop.script.calls_by_prompt["Ask kay."] = build_shell_call(
            "peer send kay --kind question 'Which port?'; echo \"[$PEER_OPENCODE_CHANNEL]\""
        )
        shop.terminal.submit("Ask kay.")
        shop.wait_for_turns(1)
        assert shop.script.has_read("[]"), "the shell does not have the plugin's token"
        [question] = laptop("inbox", "--json").json
        assert (question["from"], question["from_session"]) == ("desktop", "shop")
        laptop("message", "reply", question["id"], "Port 8080.")
        shop.wait_for_turns(2)
        assert shop.script.has_read("| Port 8080.")


def test_scripted_run_has_tools_and_the_users_rules_but_is_no_session(team: Team) -> None:
    laptop, desktop = team
    rules = Path(desktop.env["HOME"], ".claude/CLAUDE.md")
    rules.parent.mkdir(exist_ok=True)
    rules.write_text("Never push.")

    def script(request: ModelRequest) -> ModelResponse:
        if not request.tool_results:
            return ToolCall("peer_send_message", {"to": "kay", "text": "hello"})
        assert list_sessions(desktop) == []
        ask(laptop, "desktop", "anybody there?")
        return "Done."

    first, _ = run_script(desktop, create_project(desktop, "shop"), script)
    assert "Never push." in first.system
    assert "call submit_plan once" in first.system
    assert list_inbox_texts(laptop) == ["hello"]
    assert list_inbox_texts(desktop) == ["anybody there?"]


def test_tools_are_blocked_without_the_peer_until_it_is_disconnected(team: Team) -> None:
    """AGENT-2."""
    _, desktop = team
    project = create_project(desktop, "shop")

    def script(request: ModelRequest) -> ModelResponse:
        return "Done." if request.tool_results else ToolCall(*build_shell_call("touch ran"))

    shutil.rmtree(desktop.get_peer_dir("desktop"))
    [refusal] = run_script(desktop, project, script)[-1].tool_results
    assert "peer connect opencode" in refusal
    assert not (project / "ran").exists()

    desktop("connect", "opencode", "--remove")
    request = run_script(desktop, project, script)[-1]
    assert (project / "ran").exists()
    assert not any(tool.startswith("peer_") for tool in request.tools)
