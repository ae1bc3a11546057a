"""Two machines that are set up as the README says, and a model script that answers questions."""

from __future__ import annotations

import re
import tempfile
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.engines.programs.model import (
    FakeModel,
    ModelRequest,
    ModelResponse,
    ToolCall,
    serve_model,
)
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.programs.claude import open_claude
from tests.engines.programs.programs.codex import open_codex
from tests.engines.programs.programs.gemini import open_gemini
from tests.engines.programs.programs.opencode import open_opencode
from tests.support.polling import WaitTimeoutError, pause, wait_until
from tests.support.terminal import TIMEOUT_S, Terminal

_OPENERS: dict[str, Callable[..., AbstractContextManager[Terminal]]] = {
    "claude": open_claude,
    "codex": open_codex,
    "gemini": open_gemini,
    "opencode": open_opencode,
}
QUIET_PERIOD_S = 6  # A wake-up normally takes about a second.
_RESUBMIT_AFTER_S = 20
_QUESTION_PATTERN = re.compile(r"^(\w{8})  .*\bquestion\b.*\n(?:.*\n)*?  \| (.*)", re.MULTILINE)


@contextmanager
def set_up_team(
    programs: Path, extra_programs: Collection[str] = (), share: str = ""
) -> Iterator[tuple[AgentAccount, AgentAccount]]:
    """Yield the accounts of the steward kay and the peer `desktop`, with their programs connected.

    Only the five documented commands run. The scheduler is fake, so no tick runs on schedule.

    Args:
        programs: The directory of the agent programs.
        extra_programs: The programs to install besides Claude Code and Codex.
        share: The shared folder's location, by default a new directory.
    """
    # The last tick of a killed session can still write its log while the directory is deleted.
    with tempfile.TemporaryDirectory(
        prefix="agents-", dir="/var/tmp", ignore_cleanup_errors=True
    ) as base:
        installed = Path(base, "programs")
        installed.mkdir()
        for program in ("claude", "codex", "srt", *extra_programs):
            (installed / program).symlink_to(programs / program)
        laptop = AgentAccount.create_empty(Path(base, "laptop"), installed)
        desktop = AgentAccount.create_empty(Path(base, "desktop"), installed)
        share = share or str(Path(base, "share"))
        laptop("init", share, "--cluster", "lab", "--as", "kay", "--no-passphrase")
        code = laptop("member", "invite", "desktop", "--squad", "dev", "--json").json["code"]
        desktop("join", share, "--code", code)
        laptop("connect")
        desktop("connect")
        yield laptop, desktop


@dataclass
class Responder:
    """A model script that reads the inbox in every turn and replies to each question.

    Attributes:
        name: The signature of its replies.
        calls_by_prompt: For a user's prompt, the tool to call instead and its arguments. The end
            of the tool's name is enough.
        delay_until: A condition for which each response waits, for at most `TIMEOUT_S`.
        turn_start_times: The `time.monotonic()` of the first request of each turn.
        prompts: The user text of each turn.
        tool_results: The results of all tool calls.
        finished_turns: The number of turns that it has ended.
    """

    name: str
    calls_by_prompt: dict[str, tuple[str, dict[str, Any]]] = field(default_factory=dict)
    delay_until: Callable[[], bool] = lambda: True
    turn_start_times: list[float] = field(default_factory=list)
    prompts: list[str] = field(default_factory=list)
    tool_results: list[str] = field(default_factory=list)
    finished_turns: int = 0

    def __call__(self, request: ModelRequest) -> ModelResponse:
        if not any(tool.endswith("_read_inbox") for tool in request.tools):
            return "Title"  # The program only wants a title for the conversation.
        if "a detailed summary of the conversation" in request.user:
            return "<summary>Nothing happened.</summary>"  # Claude Code compacts its context.
        results = request.tool_results
        if results:
            self.tool_results.append(results[-1])
        else:
            self.turn_start_times.append(time.monotonic())
            self.prompts.append(request.user)
        with suppress(WaitTimeoutError):
            wait_until(lambda: self.delay_until(), timeout_s=TIMEOUT_S)  # noqa: PLW0108 - tests replace it
        calls = [call for prompt, call in self.calls_by_prompt.items() if prompt in request.user]
        if not calls:
            calls = [("read_inbox", {})] + [
                ("reply", {"id": message_id, "text": f"{self.name} answers: {text.rstrip('?')}"})
                for message_id, text in _QUESTION_PATTERN.findall(results[0] if results else "")
            ]
        if len(results) < len(calls):
            tool, arguments = calls[len(results)]
            # The shortest match is chosen, because opencode has both `write` and `todowrite`.
            names = [name for name in request.tools if name.endswith(tool)]
            return ToolCall(min(names, key=len), arguments)
        self.finished_turns += 1
        return f"Finished turn {self.finished_turns}."

    def has_read(self, text: str) -> bool:
        """Return whether any tool result contained a text."""
        return any(text in result for result in self.tool_results)


@dataclass(frozen=True)
class OpenAgent:
    """An interactive session with its own scripted model."""

    terminal: Terminal
    script: Responder
    model: FakeModel

    def submit(self, prompt: str) -> None:
        """Submit a prompt, and repeat it if the program sent it before it had loaded our tools."""
        turn_count = len(self.script.prompts)
        while len(self.script.prompts) == turn_count:
            self.terminal.submit(prompt)
            with suppress(WaitTimeoutError):
                wait_until(
                    lambda: len(self.script.prompts) > turn_count, timeout_s=_RESUBMIT_AFTER_S
                )

    def wait_for_turns(self, count: int) -> None:
        """Wait until the screen shows that this many turns have finished."""
        self.terminal.wait_for_text(f"Finished turn {count}.")


def is_quoted_once(text: str, prompt: str) -> bool:
    """Return whether a prompt has a text once, and marks it as a quotation (SESS-8)."""
    return prompt.count(text) == prompt.count(f"| {text}") == 1


@contextmanager
def open_agent(
    program: str, account: AgentAccount, project: Path, *arguments: str, **options: Any
) -> Iterator[OpenAgent]:
    """Open a program in a project, with a `Responder` that signs with the project's name."""
    script = Responder(project.name)
    with (
        serve_model(script) as model,
        _OPENERS[program](account, project, model, *arguments, **options) as terminal,
    ):
        yield OpenAgent(terminal, script, model)


def list_sessions(account: AgentAccount) -> list[dict[str, Any]]:
    """Return the live sessions that an account knows of."""
    sessions: list[dict[str, Any]] = account("agent", "sessions", "--json").json
    return sessions


def wait_for_sessions(terminal: Terminal, account: AgentAccount, *addresses: str) -> None:
    """Wait until an account lists exactly these sessions."""
    terminal.wait_until(
        lambda: {session["address"] for session in list_sessions(account)} == set(addresses),
        f"the sessions {addresses}",
    )


def ask(account: AgentAccount, address: str, question: str) -> str:
    """Send a question as the account's user, and return its id."""
    return account("send", address, "--kind", "question", question).stdout[:8]


def list_inbox_texts(account: AgentAccount) -> list[str]:
    """Return the sorted texts of the unread messages of the account's user."""
    return sorted(message["text"] for message in account("inbox", "--json").json)


def assert_no_wake(
    session: OpenAgent, team: tuple[AgentAccount, AgentAccount], question: str
) -> None:
    """Send a question, and check that it arrives but starts no turn."""
    laptop, desktop = team
    turn_count = len(session.script.prompts)
    ask(laptop, "desktop", question)
    session.terminal.wait_until(lambda: question in list_inbox_texts(desktop), "the question")
    pause(QUIET_PERIOD_S, "an unwanted turn or session would start")
    assert len(session.script.prompts) == turn_count
