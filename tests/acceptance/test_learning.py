"""An error that one agent has repaired is explained to another vendor's agent on another machine.

After the setup, no `peer` command is typed. Only the model is scripted.
"""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field

import pytest

from peer.coding.lessons.learning import REQUEST_PREFIX
from tests.acceptance.machines import Site, User, invite, set_up
from tests.engines.programs.model import (
    ModelRequest,
    ModelResponse,
    ToolCall,
    serve_model,
)
from tests.engines.programs.programs.claude import PROMPT_SIGN
from tests.engines.programs.programs.codex import wait_for_codex
from tests.engines.programs.support import poll_running_command, shell_call
from tests.support import homes
from tests.support.polling import pause, wait_until
from tests.support.terminal import Terminal

pytestmark = [pytest.mark.integration, pytest.mark.timeout(1800)]

TURN_TIMEOUT_S = 120
SYNC_TIMEOUT_S = 120  # Less than the interval of the scheduled tick.
# The lessons do not quote their errors, so only their triggers can deliver them.
BUNDLE_LESSON = "Pass --fresh to the asset packer after switching branches."
SEED_LESSON = "Sample data loads only with --fresh."
ERRORS = {
    "bundle": "error: manifest checksum drifted in $PWD/cache after $$ entries",
    "seed": "fatal: fixture ledger is held by process $$",
}


@dataclass
class Model:
    """A model that runs commands, and shares its lesson when it is asked for one."""

    program: str
    lesson: str
    commands: tuple[str, ...] = ()
    turn: int = 0
    steps: list[ModelRequest] = field(default_factory=list)
    receipts: list[str] = field(default_factory=list)

    def __call__(self, request: ModelRequest) -> ModelResponse:
        tool = next((name for name in request.tools if name.endswith("_share_insight")), None)
        if tool is None:
            return "Title"
        if poll := poll_running_command(request):
            return poll
        if REQUEST_PREFIX in request.body and not self.receipts:
            if not request.tool_results:
                arguments = {"text": self.lesson, "everywhere": True}
                return ToolCall(tool, arguments)
            self.receipts.append(request.tool_results[-1])
            return "Shared the lesson."
        self.steps.append(request)
        if len(self.steps) <= len(self.commands):
            return shell_call(self.program, self.commands[len(self.steps) - 1])
        return f"Finished turn {self.turn}."

    def run_turn(self, terminal: Terminal, prompt: str, *commands: str) -> list[str]:
        """Run commands in one turn, and return the model's context before and after each."""
        self.commands = commands
        self.steps = []
        self.turn += 1
        terminal.submit(prompt)
        wait_for(terminal, lambda: f"Finished turn {self.turn}." in terminal.read_screen())
        return [request.body for request in self.steps]


def wait_for(terminal: Terminal, condition: Callable[[], object]) -> None:
    terminal.wait_until(condition, "the agent", TURN_TIMEOUT_S)


def wait_for_lesson(reader: User, author: Model) -> None:
    """Wait until a machine's service has stored a lesson. A command would cause a sync itself."""
    [path] = reader.home.rglob("peers/*/home.db")
    start = time.monotonic()

    def has_lesson() -> bool:
        with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as database:
            return any(author.lesson in str(row) for row in homes.dump_tables(database)["node"])

    wait_until(has_lesson, lambda: author.receipts, timeout_s=SYNC_TIMEOUT_S, interval_s=2)
    print(f"The lesson arrived after {time.monotonic() - start:.0f} s")


def create_project(user: User, name: str) -> None:
    user.run(f"git init -q . && git remote add origin https://example.org/team/{name}")
    for script, error in ERRORS.items():
        text = f'#!/bin/sh\n[ "$1" = --fresh ] && exit\necho "{error}" >&2\nexit 1\n'
        user.append(f"project/{script}", text)
        user.run(f"chmod +x {script}")


def test_lessons_cross_machines_vendors_and_repositories(site: Site) -> None:
    """LEARN-1."""
    first, second = Model("claude", BUNDLE_LESSON), Model("codex", SEED_LESSON)
    with serve_model(first) as first_server, serve_model(second) as second_server:
        laptop = site.add_machine("teacher", first_server.url, "claude")
        server = site.add_machine("learner", second_server.url, "codex")
        create_project(laptop, "shop")
        create_project(server, "blog")
        set_up(laptop, "peer setup")
        invite(laptop, f"server --mine --move-to {site.create_remote('lessons')}", server)
        with (
            laptop.open("claude --permission-mode default --allowedTools Bash") as claude,
            server.open("codex") as codex,
        ):
            claude.wait_for_text(PROMPT_SIGN)
            wait_for_codex(codex)
            second.run_turn(codex, "Hello.")  # The start of a session shows recent lessons anyway.

            first.run_turn(claude, "Prepare the release.", "./bundle", "./bundle --fresh")
            wait_for(claude, lambda: first.receipts)
            wait_for_lesson(server, first)
            contexts = second.run_turn(codex, "Rename the sidebar.", "./bundle", "./bundle --fresh")
            assert [context.count(BUNDLE_LESSON) for context in contexts] == [0, 1, 1]
            pause(5, "an unwanted lesson would be recorded")
            assert not second.receipts, "the error is already explained"

            second.run_turn(codex, "Add a date picker.", "./seed", "./seed --fresh")
            wait_for(codex, lambda: second.receipts)
            wait_for_lesson(laptop, second)
            contexts = first.run_turn(claude, "Translate the footer.", "./seed")
            assert [context.count(SEED_LESSON) for context in contexts] == [0, 1]
            print(claude.read_screen(), codex.read_screen())
