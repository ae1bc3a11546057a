"""Run `peer demo`: sessions that talk, shared memory, and a night of work that ends as merged code.

Three homes share one folder and run the real commands. Only the agents are scripted. Every outcome
that the demo prints is read from those commands or homes, and a step that does not succeed ends the
demo with an error.
"""

from __future__ import annotations

import os
import sys
import textwrap
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

from peer.core.clock import SystemClock, sleep_ms
from peer.core.config.settings_editor import update_settings
from peer.core.local_peer import LocalPeer, open_peer
from peer.demo.common import PrintLine, get_peer_command, prepare_empty_folder
from peer.demo.machine import TIMEOUT_S, Machine, ScriptedSession
from peer.demo.project import AGENT_FILE, CONVENTION, write_project
from peer.platform.programs import find_program, get_console_python
from peer.platform.shell import join_command, quote_argument
from peer.sandbox.probe import SANDBOX_REMEDY, find_sandbox_problem
from peer.storage.paths import list_identities
from peer.views.models import TaskSummary
from peer.views.tasks import list_tasks, summarize_task
from soma_protocol.errors import SomaError

WIDTH = 80
_POLL_INTERVAL_MS = 300
_OUTCOMES = {
    "landed": "passes the tests",
    "check_failed": "fails the tests, and is retried",
}
_SETTLED_STATES = ("done", "needs_input")


def run_demo(path: str | None, print_line: PrintLine) -> dict[str, object]:
    """Run the demo.

    Args:
        path: A new or empty directory, or None for a temporary one. It is kept afterwards.
        print_line: Receives each line of output.

    Returns:
        The `folder`, whether tasks ran in the `sandbox`, the `answer` that a session received, the
        `insight` that was added to a prompt, and the ids of the `merged` tasks.

    Raises:
        UsageError: The directory is not empty or cannot be created.
        SomaError: git is missing, or a step failed.
    """
    if find_program("git") is None:
        raise SomaError("the demo merges code, which needs git; install git and run it again")
    demo = _Demo(Path(prepare_empty_folder(path)), print_line)
    demo.set_up_team()
    summary: dict[str, object] = {"folder": str(demo.folder), "sandbox": demo.choose_sandbox()}
    with ExitStack() as cleanup:
        asker = ScriptedSession(demo.desktop, cleanup)
        expert = ScriptedSession(demo.server, cleanup)
        asker.initialize()
        expert.initialize()
        summary["answer"] = demo.show_conversation(asker, expert)
        summary["insight"] = demo.show_memory(asker)
        demo.show_night()
        summary["merged"] = demo.show_morning()
    demo.print_next_steps()
    return summary


class _Demo:
    """The three machines, and the steps that they take."""

    def __init__(self, folder: Path, print_line: PrintLine) -> None:
        self.folder = folder
        self.laptop = Machine(folder / "laptop")
        self.server = Machine(folder / "server")
        self.desktop = Machine(folder / "desktop")
        self._print_line = print_line

    def set_up_team(self) -> None:
        self._print_paragraph(
            "Your laptop, a desktop and a server share one folder. Here they are three "
            "directories, and scripts play their agents. Everything else is real."
        )
        python = os.path.realpath(get_console_python())
        self._create_repository(python)
        share = str(self.folder / "share")
        names = ("--as", "kay", "--cluster", "demo")
        self.laptop.run_peer("init", share, *names, "--no-passphrase", "--every", "never")
        for machine in (self.server, self.desktop):
            machine.run_git("clone", str(self.laptop.repository), ".")
            code = self.laptop.run_peer("member", "invite", machine.name, "--squad", "dev")["code"]
            machine.run_peer("join", share, "--code", code, "--every", "never")
        self._configure(
            {f"work.{level}": "scripted" for level in ("light", "normal", "hard")}
            | {"engines.scripted": join_command([python, AGENT_FILE]), "memory.semantic": "no"}
            | {"work.read": join_command([python, os.path.join(sys.base_prefix, "lib")])}
        )
        for machine in (self.laptop, self.server, self.desktop):
            machine.run_peer("tick")

    def _create_repository(self, python: str) -> None:
        write_project(self.laptop.repository, python)
        git = self.laptop.run_git
        git("init", "--initial-branch=main")
        git("config", "user.name", "kay")
        git("config", "user.email", "kay@example.org")
        git("config", "commit.gpgsign", "false")
        git("add", ".")
        git("commit", "--message", "Start the shop")

    def _configure(self, settings: dict[str, str]) -> None:
        for machine in (self.laptop, self.server, self.desktop):
            for folder, _ in list_identities(str(machine.home), "peers"):
                update_settings(folder, settings)

    def choose_sandbox(self) -> bool:
        """Return whether the sandbox works, and turn it off in the demo's homes if it does not."""
        with _open_peer(self.desktop) as peer:
            is_working = find_sandbox_problem(peer) is None
        if is_working:
            self._print_paragraph("Tasks run in the sandbox.")
        else:
            self._configure({"work.sandbox": "off"})
            self._print_paragraph(
                "No working sandbox is installed, so the demo has turned it off in its own "
                f"temporary homes. To get one for real tasks, {SANDBOX_REMEDY}."
            )
        return is_working

    def show_conversation(self, asker: ScriptedSession, expert: ScriptedSession) -> str:
        self._print_heading(
            "1. Sessions that talk (both machines have an agent open in the project shop)"
        )
        question = "Which port does the staging database use?"
        answer = "5433, since Monday's migration."
        asker.begin_turn("Ask the server about staging.")
        asker.call_tool("send_message", to=expert.address, text=question, kind="question")
        asker.end_turn()
        self._print_event(asker.address, f'asks {expert.address}: "{question}"')

        self._print_event(expert.address, f'was idle, and wakes: "{expert.wait_for_wake()}"')
        _require_text(expert.call_tool("read_inbox"), question, "the server's inbox")
        inbox = self.server.run_peer("inbox", "--all")
        [question_id] = [message["id"] for message in inbox if message["text"] == question]
        expert.call_tool("reply", id=question_id, text=answer)
        expert.end_turn()

        asker.wait_for_wake()
        _require_text(asker.call_tool("read_inbox"), answer, "the desktop's inbox")
        asker.end_turn()
        self._print_event(asker.address, f'wakes, and reads the reply: "{answer}"')
        return answer

    def show_memory(self, session: ScriptedSession) -> str:
        self._print_heading("2. Shared memory")
        self._type_command("knowledge", "import", "CLAUDE.md")
        for _ in _poll("the imported insight"):
            self.desktop.run_peer("tick")
            if self.desktop.run_peer("knowledge", "search", "cents"):
                break
        prompt = "How should I round the price after a discount?"
        self._print_event(session.address, f'is prompted: "{prompt}"')
        _require_text(session.begin_turn(prompt), CONVENTION, "the desktop's prompt")
        session.end_turn()
        self._print_event(session.address, f'gets the laptop\'s insight with it: "{CONVENTION}"')
        return CONVENTION

    def show_night(self) -> None:
        self._print_heading("3. A night of work")
        tasks = self._type_command("do", "--plan", "plan.toml")["tasks"]
        coordinator = tasks[0]["coordinator"]
        self._print_event(
            "laptop", f"sleeps, while the {coordinator} coordinates {len(tasks)} tasks"
        )
        self._follow_tasks([task["id"] for task in tasks], _SETTLED_STATES)

    def show_morning(self) -> list[str]:
        tasks = self._sync_laptop(_SETTLED_STATES)
        self._print_heading("The next morning")
        for task in tasks:
            if task.state == "needs_input":
                self._print_event("laptop", f'shows the task\'s question: "{task.question}"')
                self._type_command("task", "answer", task.id[:8], "On Sunday.")
                self._follow_tasks([task.id], ("done",))
        self._sync_laptop(("done",))
        merged: list[str] = self._type_command("task", "merge")["merged"]
        self._print_event("laptop", "$ git log --oneline")
        for line in self.laptop.run_git("log", "--oneline").splitlines():
            self._print_event("", line)
        return merged

    def _follow_tasks(self, task_ids: list[str], final_states: tuple[str, ...]) -> None:
        """Print the attempts that the coordinator sees, until all tasks are in a final state."""
        pending = set(task_ids)
        for _ in _poll("its tasks"):
            for task in _read_tasks(self.server):
                if task.id in pending and task.state in final_states:
                    pending.remove(task.id)
                    self._print_attempts(self.server.run_peer("task", "show", task.id))
            if not pending:
                return

    def _print_attempts(self, task: dict[str, Any]) -> None:
        for attempt in task["attempts"]:
            if outcome := _OUTCOMES.get(attempt["outcome"]):
                self._print_event(attempt["worker"], f'task "{task["name"]}" {outcome}')
        if task["state"] == "needs_input":
            self._print_event(task["worker"], f'task "{task["name"]}" has a question for you')

    def _sync_laptop(self, final_states: tuple[str, ...]) -> list[TaskSummary]:
        """Tick the laptop until it shows every task in a final state, and return the tasks."""
        for _ in _poll("the results of its tasks"):
            self.laptop.run_peer("tick")
            tasks = _read_tasks(self.laptop)
            if all(task.state in final_states for task in tasks):
                break
        return tasks

    def _type_command(self, *arguments: str) -> Any:
        """Show a command as typed on the laptop, run it, and return its JSON output."""
        self._print_event("laptop", f"$ {join_command(['peer', *arguments])}")
        return self.laptop.run_peer(*arguments)

    def print_next_steps(self) -> None:
        self._print_heading("To see the tasks and their diffs, or what the team knows:")
        home = quote_argument(str(self.laptop.home))
        for command in ("web", "task list --all", "knowledge search cents"):
            self._print_line(f"  {get_peer_command()} {command} --home {home}")
        self._print_line(f"When you are done, delete {self.folder}")

    def _print_heading(self, text: str) -> None:
        self._print_line("")
        self._print_line(text)

    def _print_event(self, actor: str, text: str) -> None:
        self._print_paragraph(text, f"  {actor:<14}")

    def _print_paragraph(self, text: str, label: str = "") -> None:
        indent = " " * len(label)
        for line in textwrap.wrap(text, WIDTH, initial_indent=label, subsequent_indent=indent):
            self._print_line(line)


@contextmanager
def _open_peer(machine: Machine) -> Iterator[LocalPeer]:
    [(folder, identity)] = list_identities(str(machine.home), "peers")
    peer = open_peer(folder, identity)
    with closing(peer.home):
        yield peer


def _read_tasks(machine: Machine) -> list[TaskSummary]:
    """Return a machine's tasks without starting a process. Raise SomaError if any has failed."""
    with _open_peer(machine) as peer:
        stored = list_tasks(peer, everything=True, label="", limit=100)
        tasks = [summarize_task(peer, task) for task in reversed(stored)]
    for task in tasks:
        if task.state == "failed":
            command = join_command(["task", "show", task.id, "--home", str(machine.home)])
            raise SomaError(f"a task of the demo failed: {task.reason}; see `peer {command}`")
    return tasks


def _require_text(content: str, expected: str, place: str) -> None:
    if expected not in content:
        raise SomaError(f"the demo expected {expected!r} in {place}, but got {content!r}")


def _poll(subject: str) -> Iterator[None]:
    """Yield at intervals until the caller stops. Raise SomaError after `TIMEOUT_S`."""
    clock = SystemClock()
    deadline_ms = clock.monotonic_ms() + TIMEOUT_S * 1000
    while clock.monotonic_ms() < deadline_ms:
        yield
        sleep_ms(_POLL_INTERVAL_MS)
    raise SomaError(f"the demo gave up waiting for {subject} after {TIMEOUT_S} s")
