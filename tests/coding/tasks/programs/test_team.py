"""Open sessions of Claude Code and Codex on two machines work together with no key pressed.

Each test starts from `init`, `invite`, `join` and one `connect` per machine.
"""

from __future__ import annotations

import pytest

from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.programs.terminal import create_project
from tests.engines.programs.support import for_each_agent
from tests.engines.programs.team import (
    ask,
    is_quoted_once,
    list_inbox_texts,
    open_agent,
    wait_for_sessions,
)

Team = tuple[AgentAccount, AgentAccount]


@for_each_agent
def test_fresh_session_answers_twenty_questions_and_keeps_a_half_typed_prompt(
    team: Team, agent: str
) -> None:
    laptop, desktop = team
    with open_agent(agent, desktop, create_project(desktop, "shop")) as shop:
        shop.terminal.type_text("a half-typed prompt")
        for number in range(1, 21):
            ask(laptop, "desktop", f"question {number:02}?")
            shop.wait_for_turns(number)

        answers = [f"shop answers: question {number:02}" for number in range(1, 21)]
        shop.terminal.wait_until(lambda: list_inbox_texts(laptop) == answers, "all answers")
        assert len(shop.script.prompts) == 20
        for number, prompt in enumerate(shop.script.prompts, 1):
            assert is_quoted_once(f"question {number:02}?", prompt)
        assert not any("half-typed" in prompt for prompt in shop.script.prompts)
        screen = shop.terminal.read_screen().lower()
        assert not any(word in screen for word in ("error", "failed", "blocked", "problem"))

        shop.terminal.submit(" is now complete")
        shop.wait_for_turns(21)
        assert "a half-typed prompt is now complete" in shop.script.prompts[-1]


@pytest.mark.parametrize("agents", [("codex", "codex"), ("claude", "codex")], ids="-".join)
def test_each_question_reaches_the_session_of_its_project(
    team: Team, agents: tuple[str, str]
) -> None:
    laptop, desktop = team
    with (
        open_agent(agents[0], desktop, create_project(desktop, "shop")) as shop,
        open_agent(agents[1], desktop, create_project(desktop, "blog")) as blog,
    ):
        wait_for_sessions(shop.terminal, laptop, "desktop/shop", "desktop/blog")
        ask(laptop, "desktop/shop", "prices?")
        shop.wait_for_turns(1)
        ask(laptop, "desktop/blog", "comments?")
        blog.wait_for_turns(1)
        # Without a session in the address, the sender's repository decides.
        in_shop = AgentAccount(create_project(laptop, "shop"), laptop.environment)
        ask(in_shop, "desktop", "stock?")
        shop.wait_for_turns(2)

        answers = ["blog answers: comments", "shop answers: prices", "shop answers: stock"]
        shop.terminal.wait_until(lambda: list_inbox_texts(laptop) == answers, "all answers")
        assert (len(shop.script.prompts), len(blog.script.prompts)) == (2, 1)


@pytest.mark.parametrize(
    ("asker", "answerer", "is_remote"),
    [("claude", "codex", True), ("codex", "claude", True), ("claude", "codex", False)],
    ids=["claude-asks-codex", "codex-asks-claude", "on-one-machine"],
)
def test_session_asks_another_program_and_continues_when_the_answer_arrives(
    team: Team, asker: str, answerer: str, is_remote: bool
) -> None:
    laptop, desktop = team
    account = laptop if is_remote else desktop
    with (
        open_agent(answerer, desktop, create_project(desktop, "api")) as api,
        open_agent(asker, account, create_project(account, "app")) as app,
    ):
        app.script.calls_by_prompt["Find the port."] = (
            "send_message",
            {"to": "desktop/api", "text": "which port?"},
        )
        api.script.delay_until = lambda: app.script.finished_turns > 0
        app.submit("Find the port.")

        app.wait_for_turns(2)
        assert app.script.has_read("| api answers: which port")
        assert is_quoted_once("api answers: which port", app.script.prompts[-1])
        assert len(api.script.prompts) == 1


@for_each_agent
def test_finished_task_wakes_the_session_that_submitted_it(team: Team, agent: str) -> None:
    _, desktop = team
    arguments = ["--allowedTools=mcp__peer__add_task"] if agent == "claude" else []
    with open_agent(agent, desktop, create_project(desktop, "shop"), *arguments) as shop:
        shop.script.calls_by_prompt["Delegate it."] = ("add_task", {"text": "sleep 5 seconds"})
        shop.submit("Delegate it.")
        if agent == "codex":
            shop.terminal.wait_for_text("Allow")
            shop.terminal.press("Enter")

        shop.wait_for_turns(2)
        [task] = desktop("task", "list", "--all", "--json").json
        assert task["state"] == "done"
        assert task["id"][:8] in shop.script.prompts[-1]
