"""Interactive Codex: finding the right thread, and the cases in which it must not be woken."""

from __future__ import annotations

import pytest

from tests.engines.programs.model import ModelRequest, ModelResponse
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.programs.terminal import create_project
from tests.engines.programs.team import (
    QUIET_PERIOD_S,
    OpenAgent,
    ask,
    assert_no_wake,
    list_inbox_texts,
    list_sessions,
    open_agent,
    wait_for_sessions,
)
from tests.support.polling import pause

Team = tuple[AgentAccount, AgentAccount]


def run_slash_command(session: OpenAgent, account: AgentAccount, command: str) -> None:
    """Run a command once the Stop hook has ended, because Codex refuses it during a turn."""
    session.terminal.wait_until(lambda: list_sessions(account)[0]["state"] == "idle", "the hook")
    pause(2, "the hook's process exits")
    session.terminal.submit(command)


def test_two_fresh_sessions_in_one_directory_are_woken_separately(team: Team) -> None:
    """SESS-34: Codex would start the second MCP server only at its first tool call."""
    laptop, desktop = team
    project = create_project(desktop, "shop")
    with open_agent("codex", desktop, project) as first:
        wait_for_sessions(first.terminal, desktop, "desktop/shop")
        with open_agent("codex", desktop, project) as second:
            wait_for_sessions(second.terminal, desktop, "desktop/shop", "desktop/shop-2")
            ask(laptop, "desktop/shop-2", "second?")
            second.wait_for_turns(1)
            assert first.script.prompts == []
            ask(laptop, "desktop/shop", "first?")
            first.wait_for_turns(1)
            assert len(second.script.prompts) == 1


def test_session_follows_its_terminal_through_new_quit_and_resume(team: Team) -> None:
    """SESS-34: the daemon keeps each abandoned thread and its MCP server for a minute."""
    laptop, desktop = team
    project = create_project(desktop, "shop")
    with open_agent("codex", desktop, project) as shop:
        ask(laptop, "desktop", "before?")
        shop.wait_for_turns(1)
        run_slash_command(shop, desktop, "/new")
        shop.terminal.wait_for_text("Use current Git worktree")
        shop.terminal.press("Enter")
        pause(QUIET_PERIOD_S, "the new session has the same address as the old one")
        wait_for_sessions(shop.terminal, desktop, "desktop/shop")
        ask(laptop, "desktop/shop", "after new?")
        shop.wait_for_turns(2)

        run_slash_command(shop, desktop, "/quit")
        shop.terminal.wait_for_text("codex resume")
        assert_no_wake(shop, team, "after quit?")
        assert list_sessions(desktop) == []

        with open_agent("codex", desktop, project, "resume", "--last") as resumed:
            resumed.terminal.wait_until(
                lambda: "shop answers: after quit" in list_inbox_texts(laptop), "the answer"
            )
            wait_for_sessions(resumed.terminal, desktop, "desktop/shop")


@pytest.mark.parametrize(
    "option", ["--dangerously-bypass-approvals-and-sandbox", "--sandbox=danger-full-access"]
)
def test_session_without_prompts_is_woken_only_after_the_user_opts_in(
    team: Team, option: str
) -> None:
    """SESS-33."""
    laptop, desktop = team
    with open_agent("codex", desktop, create_project(desktop, "shop"), option) as shop:
        wait_for_sessions(shop.terminal, desktop, "desktop/shop")
        assert_no_wake(shop, team, "before the first prompt?")
        shop.terminal.submit("Hello.")
        shop.wait_for_turns(1)
        assert_no_wake(shop, team, "after the first prompt?")

        desktop("config", "set", "sessions.wake", "always")
        ask(laptop, "desktop", "after the opt-in?")
        shop.wait_for_turns(2)


def test_session_is_not_woken_after_its_user_grants_full_access(team: Team) -> None:
    """SESS-33: no hook reports the change."""
    _, desktop = team
    with open_agent("codex", desktop, create_project(desktop, "shop")) as shop:
        wait_for_sessions(shop.terminal, desktop, "desktop/shop")
        shop.terminal.submit("/permissions")
        shop.terminal.wait_for_text("Full Access")
        shop.terminal.press("3")
        shop.terminal.wait_for_text("continue anyway")
        shop.terminal.press("Enter")
        shop.terminal.wait_for_text(": Full Access")
        assert_no_wake(shop, team, "anybody there?")


def test_session_is_not_woken_until_its_hooks_are_trusted(team: Team) -> None:
    """SESS-33: without hooks, a halt could not stop the woken turn."""
    _, desktop = team
    with open_agent("codex", desktop, create_project(desktop, "shop"), trust_hooks=False) as shop:
        wait_for_sessions(shop.terminal, desktop, "desktop/shop")
        assert_no_wake(shop, team, "anybody there?")
        assert "/hooks" in desktop.run(["doctor"]).stdout

        with open_agent("codex", desktop, create_project(desktop, "blog"), trust_hooks=True):
            shop.wait_for_turns(1)
        [last_request] = [request for request in shop.model.requests if request.tool_results][-1:]
        assert "a peer of lab" in last_request.system, "the hooks ran in the woken turn"


def test_mail_extends_the_turn_if_the_daemon_cannot_be_reached(team: Team) -> None:
    laptop, desktop = team
    with open_agent("codex", desktop, create_project(desktop, "shop")) as shop:
        wait_for_sessions(shop.terminal, desktop, "desktop/shop")
        [socket_link] = desktop.base.rglob("app-server-control.sock")
        socket_link.unlink()
        assert_no_wake(shop, team, "anybody there?")
        assert "Codex daemon" in desktop.run(["doctor"]).stdout

        shop.script.calls_by_prompt["Check the status."] = ("peer__status", {})
        shop.script.delay_until = lambda: "during the turn?" in list_inbox_texts(desktop)
        shop.terminal.submit("Check the status.")
        shop.terminal.wait_until(lambda: shop.script.prompts, "the turn")
        ask(laptop, "desktop", "during the turn?")
        shop.terminal.wait_until(lambda: shop.script.finished_turns, "the end of the turn")
        shop.script.delay_until = lambda: True
        shop.terminal.wait_until(
            lambda: "shop answers: during the turn" in list_inbox_texts(laptop), "the answer"
        )


def test_shell_and_subagent_act_for_their_own_session(team: Team) -> None:
    """SESS-34: a subagent has its own thread and MCP server."""
    laptop, desktop = team
    with open_agent("codex", desktop, create_project(desktop, "shop")) as shop:
        wait_for_sessions(shop.terminal, desktop, "desktop/shop")
        shop.script.calls_by_prompt |= {
            "Delegate it.": ("spawn_agent", {"message": "Report to kay."}),
            "Report to kay.": ("peer__send_message", {"to": "kay", "text": "from the subagent"}),
            "Use the shell.": ("exec_command", {"cmd": "peer agent sessions --json"}),
        }
        shop.terminal.submit("Delegate it.")
        shop.terminal.wait_until(lambda: list_inbox_texts(laptop), "the subagent's message")
        [message] = laptop("inbox", "--json").json
        assert message["from_session"] == "shop"
        assert len(list_sessions(desktop)) == 1

        shop.terminal.submit("Use the shell.")
        shop.terminal.wait_until(lambda: shop.script.has_read("desktop/shop"), "the command")


def test_scripted_run_is_no_session_and_is_not_extended(team: Team) -> None:
    laptop, desktop = team

    def script(request: ModelRequest) -> ModelResponse:
        ask(laptop, "desktop", "anybody there?")
        pause(QUIET_PERIOD_S, "an unwanted turn or session would start")
        assert list_sessions(desktop) == []
        return "Done."

    assert len(desktop.run_turn("codex", "Work.", script).requests) == 1
    assert list_inbox_texts(desktop) == ["anybody there?"]
