"""Sessions that reach a usage limit, continue with another vendor and return (`make acceptance`).

The laptop and the server are separate Unix users who share a git remote. Claude Code, Codex, cron,
sshd and the sandbox are real. Only the models are scripted. The test runs no tick and changes no
setting. tests/coding/handoff/test_crashes.py kills the two commands at many more points.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from threading import Event
from typing import Any

import pytest

from tests.acceptance.machines import ANSWERS, TIMEOUT_S, Site, User, invite, run_as_root, set_up
from tests.engines.programs.model import (
    ModelRequest,
    ModelResponse,
    ToolCall,
    serve_model,
)
from tests.engines.programs.programs.claude import PROMPT_SIGN
from tests.engines.programs.programs.codex import wait_for_codex
from tests.engines.programs.support import (
    download_source,
    poll_running_command,
    shell_call,
)
from tests.engines.programs.usage_limits import build_usage_headers, reject_request
from tests.support.polling import pause, wait_until
from tests.support.terminal import Terminal

pytestmark = [pytest.mark.integration, pytest.mark.timeout(1800)]

MODULE = "schedule/__init__.py"
SECRET = "plum-orchard-lantern"  # No format identifies it.
PERSONAL_RULE = "Address me as captain."
DECISION = "We decided that a week starts on Tuesday."
SUMMARY = "The database has been examined."
OTHER_VENDOR = {"claude": "codex", "codex": "claude"}
GIT_STATE = "git for-each-ref refs/heads refs/stash; git symbolic-ref HEAD; git ls-files --stage"


@dataclass
class Change:
    """The scripts of both models for one function, which the laptop starts and the server ends."""

    function: str = ""
    is_limited: bool = False
    is_compacting: bool = False
    is_finished: bool = False
    may_edit: Event = field(default_factory=Event)
    may_finish: Event = field(default_factory=Event)
    laptop_requests: list[ModelRequest] = field(default_factory=list)
    server_requests: list[ModelRequest] = field(default_factory=list)

    @property
    def report(self) -> str:
        """The last message of the server's agent."""
        return f"{self.function} now counts from the agreed day."

    def has_returned_turns(self) -> bool:
        """Return whether the original conversation has seen the server's tool call."""
        requests = [request for request in self.laptop_requests if "Go ahead." in request.body]
        return any("touch ~outpost" in request.body for request in requests)

    def answer_laptop(self, request: ModelRequest) -> ModelResponse:
        self.laptop_requests.append(request)
        if self.is_limited:
            return reject_request(build_usage_headers(100, "rejected"))
        if self.is_compacting:
            return f"{SUMMARY} Its password is {SECRET}."
        if not request.tools:
            return "A title"
        if poll := poll_running_command(request):
            return poll
        if match := re.search(r"read_result for (\w+)", request.user):
            [tool] = [tool for tool in request.tools if tool.endswith("read_result")]
            return "I have caught up." if request.tool_results else ToolCall(tool, {"id": match[1]})
        if "unread" in request.user or "What happened" in request.user:
            [tool] = [tool for tool in request.tools if tool.endswith("read_inbox")]
            return "I have caught up." if request.tool_results else ToolCall(tool)
        return self._start_change(request)

    def _start_change(self, request: ModelRequest) -> ModelResponse:
        if "Go ahead" in request.user:
            self.is_limited = True
            stub = f"\\n\\ndef {self.function}(\\n"  # The project's tests now fail.
            return call_shell(request, f"printf '{stub}' >>{MODULE}; echo new >{self.function}.md")
        if DECISION in request.user:
            return "Noted for later."
        if not request.tool_results:
            return call_shell(request, "cat .env")
        return f"I can log in with {SECRET} now."

    def answer_server(self, request: ModelRequest) -> ModelResponse:
        self.server_requests.append(request)
        if poll := poll_running_command(request):
            return poll
        if "edit-complete" not in request.history + "".join(request.tool_results):
            assert self.may_edit.wait(TIMEOUT_S)
            edit = f"sed -i 's/^def {self.function}($/&): return 1/' {MODULE}"
            escape = "touch ~outpost/escaped"
            return call_shell(request, f"cat .env; {escape}; {edit}; printf edit-%s complete")
        assert self.may_finish.wait(TIMEOUT_S)
        if not request.tool_results or "edit-complete" in request.tool_results[-1]:
            return ToolCall("mcp__peer__finish", {"text": self.report})
        self.is_finished = True
        return self.report


@dataclass
class Team:
    """The two machines, and the change on which their models work."""

    laptop: User
    server: User
    change: Change


@pytest.fixture(scope="module")
def team(site: Site) -> Iterator[Team]:
    def answer_laptop(request: ModelRequest) -> ModelResponse:
        return machines.change.answer_laptop(request)

    def answer_server(request: ModelRequest) -> ModelResponse:
        return machines.change.answer_server(request)

    with serve_model(answer_laptop) as first, serve_model(answer_server) as second:
        laptop = site.add_machine("commuter", first.url, "claude", "codex")
        server = site.add_machine("outpost", second.url, "claude", "codex")
        machines: Team = Team(laptop, server, Change())
        laptop.append(".profile", "export CLAUDE_CODE_OAUTH_TOKEN=any\n")  # A subscription.
        laptop.run("""sed -i 's/"primaryApiKey": "any", //' ~/.claude.json""")
        laptop.append(".claude/CLAUDE.md", PERSONAL_RULE)
        laptop.append(".codex/AGENTS.md", PERSONAL_RULE)
        download_source("schedule==1.2.2", laptop.project)
        run_as_root("chown", "-R", f"{laptop.name}:", laptop.project)
        laptop.append("project/.peer.toml", 'check = "python3 -B -m unittest -q test_schedule"\n')
        laptop.append("project/.gitignore", ".env\n")
        laptop.append("project/.env", f"DATABASE_PASSWORD={SECRET}\n")
        laptop.run("git init -q -b main && git add . && git commit -qm 'Import schedule'")
        laptop.run("echo later >>README.rst && git stash -q")
        set_up(laptop, "peer setup")
        invite(laptop, f"server --mine --move-to {site.create_remote('handoff')}", server)
        yield machines
        laptop.power_off()
        server.power_off()


@pytest.mark.parametrize("program", ["claude", "codex"])
@pytest.mark.parametrize("history", ["whole", "compacted"])
def test_limited_session_continues_with_the_other_vendor_and_returns(
    team: Team, program: str, history: str
) -> None:
    laptop = team.laptop
    change = team.change = Change(f"count_{program}_{history}")
    with work_until_limit(team, program, compact=history == "compacted") as session:
        wait_patiently(lambda: "peer handoff" in laptop.type("peer status"))
        git_state = laptop.run(GIT_STATE)
        request_count = len(change.laptop_requests)
        hand_off(laptop, OTHER_VENDOR[program])
        assert len(change.laptop_requests) == request_count

        with laptop.close_lid():
            check_arrival(team, OTHER_VENDOR[program])
            assert (SUMMARY in change.server_requests[0].user) == (history == "compacted")
            change.may_edit.set()
            change.may_finish.set()
            wait_patiently(lambda: change.is_finished)
            wait_patiently(lambda: list_tasks(team.server)[0]["state"] == "done")
        change.is_limited = False
        edit_first_line(team)
        laptop.type("peer handoff back", ANSWERS)
        check_return(team, git_state)

        session.submit("What happened meanwhile?")
        session.wait_until(change.has_returned_turns, "the other agent's turns")
        assert any(change.report in request.body for request in change.laptop_requests)
    assert "peer handoff back" not in laptop.type("peer status")


@pytest.mark.parametrize("program", ["claude", "codex"])
def test_handoff_survives_a_kill_at_each_step(team: Team, program: str) -> None:
    engine = OTHER_VENDOR[program]
    laptop = team.laptop
    change = team.change = Change(f"count_{program}_killed")
    task_count = len(list_tasks(laptop))
    with work_until_limit(team, program):
        git_state = laptop.run(GIT_STATE)
        laptop.reboot()
    with confirm(laptop, f"peer handoff --engine {engine}"):
        wait_patiently(lambda: len(list_tasks(laptop)) > task_count)
        laptop.reboot()
    hand_off(laptop, engine)
    assert len(list_tasks(laptop)) == task_count + 1

    with laptop.switch_off():
        check_arrival(team, engine)
        change.may_edit.set()
        wait_patiently(lambda: "edit-complete" in change.server_requests[-1].body)
        request_count = len(change.server_requests)
        team.server.reboot()
        wait_patiently(lambda: len(change.server_requests) > request_count)
        assert DECISION in change.server_requests[-1].body
    laptop.reboot()
    edit_first_line(team)
    with laptop.open("peer handoff back") as terminal:  # The agent is still working.
        wait_for_prompt(terminal)
        laptop.reboot()
    assert laptop.run(f"tail -n 1 {MODULE}") == f"def {change.function}(\n"
    screen = laptop.type("peer handoff back", ANSWERS)
    change.may_finish.set()
    check_return(team, git_state)

    change.is_limited = False
    with laptop.open(screen.splitlines()[-1]) as session:  # The command that resumes it.
        session.wait_until(change.has_returned_turns, "the other agent's turns")
    assert "peer handoff" not in laptop.type("peer status")


@contextmanager
def work_until_limit(team: Team, program: str, *, compact: bool = False) -> Iterator[Terminal]:
    """Yield a session that has read a secret, heard a decision and written half a function."""
    change = team.change
    team.laptop.run("git reset -q --hard; git clean -qf; echo staged >>README.rst; git add -u")
    options = {
        "claude": "--permission-mode default --allowedTools Bash",
        "codex": "--sandbox danger-full-access",  # The server must not inherit this.
    }
    with team.laptop.open(f"{program} {options[program]}") as session:
        if program == "codex":
            wait_for_codex(session)
        else:
            session.wait_for_text(PROMPT_SIGN)
        say(session, f"We will add {change.function}. Look around first.", "I can log in")
        assert any(SECRET in "".join(request.tool_results) for request in change.laptop_requests)
        say(session, DECISION, "Noted for later")
        if compact:
            change.is_compacting = True
            say(session, "/compact", "ompacted")
            change.is_compacting = False
        say(session, "Go ahead.", "hit your")
        yield session


def hand_off(laptop: User, engine: str) -> None:
    screen = laptop.type(f"peer handoff --engine {engine}", ANSWERS)
    assert "may sleep" in " ".join(screen.split())


def check_arrival(team: Team, engine: str) -> None:
    """Check the first request of the server's agent, and the files that it could read."""
    wait_patiently(lambda: team.change.server_requests)
    request = team.change.server_requests[0]
    assert shell_call(engine, "").tool in request.tools
    assert DECISION in request.user
    assert SECRET not in request.body
    # Only the output counts. A search fails if Claude Code removes its lock directory meanwhile.
    assert team.server.run(f"find ~ -name {team.change.function}.md || true")
    search = "grep -rlsF -D skip --exclude-dir node_modules '{}' ~ || true"
    assert team.server.run(search.format(DECISION))
    assert not team.server.run(search.format(SECRET))
    assert not team.server.run(search.format(PERSONAL_RULE))


def edit_first_line(team: Team) -> None:
    team.laptop.run(f"sed -i '1i # Edited on the train.' {MODULE}")


def check_return(team: Team, git_state: str) -> None:
    """Check that both edits are uncommitted changes, and that nothing private has travelled."""
    change = team.change
    lines = team.laptop.run(f"cat {MODULE}").splitlines()
    assert (lines[0], lines[-1]) == ("# Edited on the train.", f"def {change.function}(): return 1")
    status = team.laptop.run("git status --porcelain").splitlines()
    assert status == ["M  README.rst", f" M {MODULE}", f"?? {change.function}.md"]
    assert team.laptop.run(GIT_STATE) == git_state
    assert not (team.server.home / "escaped").exists()
    for private_text in (SECRET, PERSONAL_RULE, str(team.laptop.home)):
        assert any(private_text in request.body for request in change.laptop_requests)
        assert not any(private_text in request.body for request in change.server_requests)


def call_shell(request: ModelRequest, command: str) -> ToolCall:
    return shell_call("claude" if "Bash" in request.tools else "codex", command)


def say(session: Terminal, prompt: str, reply: str) -> None:
    session.submit(prompt)
    session.wait_for_text(reply)
    pause(2, "the turn ends")


@contextmanager
def confirm(user: User, command: str) -> Iterator[None]:
    """Start a command and agree to its question, without waiting for its end."""
    with user.open(command) as terminal:
        wait_for_prompt(terminal)
        terminal.press("y", "Enter")
        yield


def wait_for_prompt(terminal: Terminal) -> None:
    terminal.wait_until(
        lambda: re.search(r"(?i)\[y/n\]", terminal.read_screen()), "a question", TIMEOUT_S
    )


def list_tasks(user: User) -> Any:
    return json.loads(user.run("peer task list --all --json"))


def wait_patiently(condition: Callable[[], object]) -> None:
    wait_until(condition, timeout_s=TIMEOUT_S, interval_s=2)
