"""Interactive sessions of Claude Code, which answer messages without a key press."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from peer.coding.sessions.runtime.notices import contains_wake_notice
from peer.coding.sessions.runtime.registry import list_live_sessions
from peer.home.storage import open_home_in
from tests.engines.programs.model import (
    ErrorResponse,
    ModelRequest,
    ModelResponse,
    ToolCall,
    serve_model,
)
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.programs.claude import open_claude
from tests.engines.programs.programs.terminal import create_project
from tests.engines.programs.team import (
    OpenAgent,
    Responder,
    list_inbox_texts,
    list_sessions,
)
from tests.support.polling import pause
from tests.support.terminal import TIMEOUT_S

QUIET_PERIOD_S = 4  # Several times as long as a wake-up takes.
Override = Callable[[ModelRequest], ModelResponse | None]


@dataclass(frozen=True)
class Team:
    """The steward's machine, and a machine on which Claude Code is connected."""

    laptop: AgentAccount
    desktop: AgentAccount

    @contextmanager
    def open_session(
        self, project: str, *arguments: str, override: Override = lambda request: None
    ) -> Iterator[OpenAgent]:
        """Open Claude Code with a `Responder`, unless `override` answers a request itself."""
        script = Responder(project)
        directory = create_project(self.desktop, project)
        with (
            serve_model(lambda request: override(request) or script(request)) as model,
            open_claude(self.desktop, directory, model, *arguments) as terminal,
        ):
            terminal.wait_until(lambda: self.find_waker(project), "the session's registration")
            yield OpenAgent(terminal, script, model)

    def ask(self, text: str, session: str = "shop") -> str:
        """Send a question as the steward, and return its id."""
        sent = self.laptop("send", f"desktop/{session}", text, "--kind", "question", "--json")
        return str(sent.json["ids"][0])

    def wait_for_answer(self, agent: OpenAgent, text: str) -> None:
        answer = f"{agent.script.name} answers: {text}"
        agent.terminal.wait_until(lambda: answer in list_inbox_texts(self.laptop), repr(answer))

    def wait_until_idle(self, agent: OpenAgent) -> None:
        """Wait until the first turn is over, and its last hook can no longer extend it."""
        agent.wait_for_turns(1)
        agent.terminal.wait_until(
            lambda: list_sessions(self.desktop)[0]["state"] == "idle", "the end of the turn"
        )

    def assert_not_woken(self, agent: OpenAgent, text: str) -> None:
        """Assert that a message reaches the home by itself, but begins no turn."""
        turns = len(agent.script.prompts)
        agent.terminal.wait_until(
            lambda: text in self.desktop("inbox", "--offline", "--json").stdout, "the delivery"
        )
        pause(QUIET_PERIOD_S, "an unwanted turn or session would start")
        assert len(agent.script.prompts) == turns

    def find_waker(self, name: str) -> str:
        """Return a session's wake-up mechanism. This is much faster than `peer doctor`."""
        with closing(open_home_in(str(self.desktop.get_peer_dir("desktop")))) as home:
            sessions = list_live_sessions(home)
        return next((session.waker for session in sessions if session.name == name), "")

    def find_check(self, session: str) -> dict[str, Any] | None:
        """Return the result of `peer doctor` for a session."""
        checks = self.desktop.run(["doctor", "--json"]).json["checks"]
        return next((check for check in checks if check["check"].endswith(f"/{session}")), None)


@pytest.fixture
def team(machines: tuple[AgentAccount, AgentAccount]) -> Team:
    machines[1]("connect", "claude")
    return Team(*machines)


def test_fresh_session_answers_twenty_questions_without_a_key_press(team: Team) -> None:
    """SESS-30."""
    with team.open_session("shop") as agent:
        for number in range(20):
            team.ask(f"number {number}")
            team.wait_for_answer(agent, f"number {number}")
        agent.terminal.wait_for_text("Finished turn")
        screen = agent.terminal.read_screen()
    assert "Monitor event" in screen
    assert not any(word in screen.lower() for word in ("error", "problem", "blocked"))
    assert any("| number" in prompt for prompt in agent.script.prompts)
    assert len(list_inbox_texts(team.laptop)) == 20


def test_wake_up_costs_one_model_request(team: Team) -> None:
    """SESS-8: the notice carries the message, so neither a tool call nor a second turn follows."""
    with team.open_session("shop", override=lambda request: "Understood.") as agent:
        team.ask("is the cellar dry")
        agent.terminal.wait_for_text("Understood.")
        pause(2 * QUIET_PERIOD_S, "an unwanted turn or session would start")
        [request] = [request for request in agent.model.requests if request.tools]
    assert "| is the cellar dry" in request.user
    assert list_inbox_texts(team.desktop) == []


def test_trace_on_both_machines_shows_the_wake_up_and_the_answer(team: Team) -> None:
    """SESS-57."""

    def list_events(machine: AgentAccount) -> list[str]:
        events = [
            event["what"] for event in machine("message", "trace", item_id, "--json").json["events"]
        ]
        return [event for event in events if event in expected]

    expected = ["routed", "woken", "read", "answered"]
    with team.open_session("shop") as agent:
        item_id = team.ask("traced")
        team.wait_for_answer(agent, "traced")
        agent.terminal.wait_until(lambda: list_events(team.laptop) == expected, "the receipt")
    assert list_events(team.desktop) == expected


def test_half_typed_prompt_survives_a_wake_up(team: Team) -> None:
    with team.open_session("shop") as agent:
        agent.terminal.type_text("the first half")
        team.ask("ready")
        team.wait_for_answer(agent, "ready")
        agent.wait_for_turns(1)
        agent.terminal.submit(" and the second")
        agent.wait_for_turns(2)
    assert "the first half and the second" in agent.script.prompts[1]


def test_each_of_two_projects_gets_its_own_questions(team: Team) -> None:
    with team.open_session("shop") as shop, team.open_session("blog") as blog:
        team.ask("prices")
        team.ask("posts", "blog")
        team.wait_for_answer(shop, "prices")
        team.wait_for_answer(blog, "posts")
        assert not shop.script.has_read("posts")
        assert not blog.script.has_read("prices")
        shop.terminal.kill_program()  # This session ran the daemon that receives the mail.
        shop.terminal.wait_until(lambda: not shop.terminal.list_processes(), "its processes' end")
        team.ask("stock")
        team.wait_for_answer(blog, "stock")


@pytest.mark.parametrize("source", ["option", "settings"])
def test_session_in_bypass_mode_is_woken_only_after_the_user_opts_in(
    team: Team, source: str
) -> None:
    path = Path(team.desktop.env["HOME"], ".claude/settings.json")
    settings = json.loads(path.read_text()) | {"skipDangerousModePermissionPrompt": True}
    if source == "settings":
        settings["permissions"]["defaultMode"] = "bypassPermissions"
    path.write_text(json.dumps(settings))
    arguments = ["--dangerously-skip-permissions"] if source == "option" else []
    with team.open_session("shop", *arguments) as agent:
        team.ask("ready")
        team.assert_not_woken(agent, "ready")
        assert "bypasses permission prompts" in team.desktop("status", "--json").stdout
        team.desktop("config", "set", "sessions.wake", "always")
        team.wait_for_answer(agent, "ready")


def test_idle_session_that_switches_to_bypass_mode_is_not_woken(team: Team) -> None:
    """SESS-33."""
    settings = '--settings={"skipDangerousModePermissionPrompt": true}'
    arguments = ("--allow-dangerously-skip-permissions", "--permission-mode=default", settings)
    with team.open_session("shop", *arguments) as agent:
        agent.terminal.submit("hello")
        team.wait_until_idle(agent)
        for mode in ("accept edits on", "plan mode on", "bypass permissions on"):
            agent.terminal.press("BTab")
            agent.terminal.wait_for_text(mode)
        team.ask("ready")
        team.assert_not_woken(agent, "ready")
        agent.terminal.wait_for_text("was not woken")


def test_halted_peer_is_woken_only_after_it_resumes(team: Team) -> None:
    with team.open_session("shop") as agent:
        team.laptop("halt", "desktop")
        team.ask("ready")
        pause(2 * QUIET_PERIOD_S, "an unwanted turn or session would start")
        assert agent.script.prompts == []
        team.laptop("resume", "desktop")
        team.wait_for_answer(agent, "ready")


def test_message_from_untrusted_peer_reaches_no_turn(team: Team) -> None:
    team.laptop("join", str(team.laptop.base.parent / "share"), "--name", "stranger")
    team.laptop("member", "admit", "stranger")
    team.laptop("squad", "add", "builders", "desktop")
    team.laptop("tick", "--all")
    with team.open_session("shop") as agent:
        team.laptop("send", "--as", "stranger", "desktop", "secrets", "--kind", "question")
        team.assert_not_woken(agent, "secrets")
        agent.terminal.submit("hello")
        agent.wait_for_turns(1)
    request = next(request for request in agent.model.requests if request.tools)
    assert not contains_wake_notice(request.system + request.user)
    assert "secrets" not in request.user
    assert not agent.script.has_read("secrets")


def test_broken_mechanisms_fall_back_to_the_socket_and_then_to_the_end_of_a_turn(
    team: Team,
) -> None:
    """SESS-30."""

    def ignore_reminder(request: ModelRequest) -> str | None:
        return "Hello." if request.user.rstrip().endswith("hello") else None

    with team.open_session("shop", override=ignore_reminder) as agent:
        terminal = agent.terminal
        terminal.wait_until(lambda: team.find_waker("shop") == "plugin monitor", "the monitor")
        for process in terminal.list_processes():
            if "Monitor" in process.cmdline():
                process.send_signal(signal.SIGSTOP)  # It keeps its lock, but prints nothing.
        team.ask("first")
        team.wait_for_answer(agent, "first")
        team.wait_until_idle(agent)
        assert "Another Claude session" in agent.script.prompts[0]
        status_file = Path(team.desktop.env["HOME"], f".claude/sessions/{terminal.pid}.json")
        os.unlink(json.loads(status_file.read_text())["messagingSocketPath"])
        team.ask("second")
        team.assert_not_woken(agent, "second")
        check = team.find_check("shop")
        assert check is not None
        assert check["severity"] == "warn"
        assert "end of a turn" in check["text"]
        terminal.submit("hello")
        team.wait_for_answer(agent, "second")
        assert "Stop hook" in agent.script.prompts[1]
        assert "problem" not in terminal.read_screen()


@pytest.mark.parametrize("event", ["escape", "api error", "permission dialog"])
def test_session_is_woken_after_a_turn_that_did_not_end_normally(team: Team, event: str) -> None:
    """SESS-30."""
    has_begun = threading.Event()
    has_ended = threading.Event()

    def disturb_turn(request: ModelRequest) -> ModelResponse | None:
        if contains_wake_notice(request.user) or has_ended.is_set() or not request.tools:
            return None
        has_begun.set()
        if event == "escape":
            has_ended.wait(TIMEOUT_S)
        if event == "api error":
            return ErrorResponse(400)
        return ToolCall("Bash", {"command": "touch file"})

    with team.open_session("shop", "--permission-mode=default", override=disturb_turn) as agent:
        agent.terminal.submit("work")
        agent.terminal.wait_until(has_begun.is_set, "the turn")
        if event != "escape":
            agent.terminal.wait_for_text("API Error" if event == "api error" else "Do you want")
        team.ask("ready")
        if event != "api error":
            team.assert_not_woken(agent, "ready")
            agent.terminal.press("Escape")
        team.wait_for_answer(agent, "ready")
        has_ended.set()


def test_shell_tools_and_hooks_keep_their_session_after_clear(team: Team) -> None:
    """SESS-34: the reply to a message from the agent's shell wakes the same session."""

    def send_from_shell(request: ModelRequest) -> ModelResponse | None:
        if not request.tools or "ask kay" not in request.user:
            return None
        if request.tool_results:
            return "I asked."
        return ToolCall("Bash", {"command": "cd / && peer send kay 'when?' --kind question"})

    arguments = ("--permission-mode=default", "--allowedTools=Bash")
    with team.open_session("shop", *arguments, override=send_from_shell) as agent:
        agent.terminal.submit("/clear")
        pause(QUIET_PERIOD_S, "the new session starts")
        agent.terminal.submit("ask kay")
        agent.terminal.wait_for_text("I asked.")
        [question] = team.laptop("inbox", "--json").json
        assert "shop" in json.dumps(question)
        team.laptop("message", "reply", question["id"], "at noon")
        agent.terminal.wait_until(lambda: agent.script.has_read("at noon"), "the reply")
        assert [session["address"] for session in list_sessions(team.desktop)] == ["desktop/shop"]


def test_scripted_run_is_no_session_and_is_not_prolonged(team: Team) -> None:
    """SESS-34."""
    sessions = []

    def script(request: ModelRequest) -> str:
        team.ask("ready")
        team.desktop("tick")
        pause(QUIET_PERIOD_S, "an unwanted turn or session would start")
        sessions.extend(list_sessions(team.desktop))
        return "The only answer."

    with serve_model(script) as model:
        result = subprocess.run(
            ["claude", "-p", "hello"],
            cwd=create_project(team.desktop, "shop"),
            env=team.desktop.environment | {"ANTHROPIC_BASE_URL": model.url},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
        )
    assert result.stdout.strip() == "The only answer."
    assert (len(model.requests), sessions) == (1, [])
    assert list_inbox_texts(team.desktop) == ["ready"]
