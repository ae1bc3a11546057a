"""Tasks from `peer do --terminal`, with real tmux and a stand-in for the agent."""

from __future__ import annotations

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import psutil
import pytest

from peer import Peer
from peer.extensions.tasks.operations.task import get_task
from peer.extensions.tasks.storage.options import TaskOptions
from peer.extensions.tasks.submission import submit
from peer.extensions.tasks.terminal.keyboard import REMINDER
from peer.extensions.tasks.worker.loop import run_worker
from peer.extensions.tasks.worker.methods import make_task_runner
from tests.extensions.engines.programs.programs.terminal import Terminal
from tests.extensions.engines.sandbox.support import stop_workers
from tests.support.agents.interactive_claude import install_interactive_claude
from tests.support.peer_cli import PeerCli, make_network
from tests.support.polling import wait_until
from tests.support.tasks.terminal import (
    RunningTask,
    wait_for_exit,
)

pytestmark = [pytest.mark.integration, pytest.mark.timeout(300)]
CLAUDE = ("--no-repo", "--engine", "claude")


@pytest.fixture
def cli(tmp_path: Path) -> Iterator[PeerCli]:
    cli = make_network(tmp_path)
    programs = tmp_path / "programs"
    programs.mkdir()
    install_interactive_claude(programs)
    cli.env |= {"PATH": f"{programs}:{os.environ['PATH']}", "HOME": str(tmp_path / "user")}
    yield cli
    stop_workers(cli.home)


def start_terminal_task(cli: PeerCli) -> RunningTask:
    task = RunningTask(cli, *CLAUDE, "--terminal", "Paint\nsecond-line")
    task.wait_until(lambda: "second-line" in task.read_log())
    return task


def kill_workers(cli: PeerCli) -> None:
    for process in psutil.process_iter(["cmdline"]):
        if {"work", str(cli.home)} <= set(process.info["cmdline"] or ()):
            with suppress(psutil.NoSuchProcess):
                process.kill()


def enter(terminal: Terminal, line: str) -> None:
    terminal.wait_for_text("interface of")
    terminal.press(line, "Enter")


def test_attach_opens_the_running_session_and_the_task_continues_after_it(cli: PeerCli) -> None:
    task = start_terminal_task(cli)
    with task.attach() as terminal:
        terminal.wait_for_text(f"interface of {task.run('show')['attempts'][0]['session_id']}")
        enter(terminal, "tty")
        terminal.wait_for_text("controlling terminal: False")
        terminal.enable_clipboard()
        enter(terminal, "clipboard")
        terminal.wait_for_text("copied")
        assert not terminal.read_clipboard()
        terminal.resize(90, 30)

        def has_new_size() -> bool:
            terminal.press("size", "Enter")  # The banner has scrolled away.
            return "90 columns" in terminal.read_screen()

        terminal.wait_until(has_new_size, "the new size")
        terminal.press("quit", "Enter")
        assert wait_for_exit(terminal) == 0
    shown = task.wait_for_state("done")
    assert (shown["result"], shown["failed_attempts"], len(shown["attempts"])) == ("resumed", 0, 1)


@pytest.mark.parametrize("action", ["cancel", "halt"])
def test_stop_or_halt_ends_the_interface(cli: PeerCli, action: str) -> None:
    task = start_terminal_task(cli)
    with task.attach() as terminal:
        terminal.wait_for_text("interface of")
        task.run("cancel") if action == "cancel" else cli("halt")
        assert wait_for_exit(terminal) == 0
    states = ["cancelled"] if action == "cancel" else ["waiting", "open"]
    task.wait_until(lambda: task.run("show")["state"] in states)


def test_agent_follows_the_log_instead_of_joining_the_session(cli: PeerCli) -> None:
    """ENGINE-6."""
    local = start_terminal_task(cli)
    with local.attach(PEER_AGENT="core") as terminal:
        terminal.wait_for_text("Ctrl-C stops watching")


def test_terminal_task_gets_notes_without_typing_them_and_waits_for_its_user(cli: PeerCli) -> None:
    """ENGINE-6."""
    task = start_terminal_task(cli)
    command_lines = [process.info["cmdline"] for process in psutil.process_iter(["cmdline"])]
    assert not [
        line for line in command_lines if "claude" in repr(line) and "second-" in repr(line)
    ]
    task.run("tell", "!danger")
    task.wait_until(lambda: task.run("show")["notes"][0]["delivered"])
    typed = (task.folder / "work/typed").read_text()
    assert REMINDER in typed
    assert "danger" not in typed
    with task.attach() as terminal:
        enter(terminal, "finish")
        terminal.wait_for_text("goes on when you leave")
        enter(terminal, "size")
        terminal.wait_for_text("160 columns")
        terminal.press("C-\\")
        assert wait_for_exit(terminal) == 0
    assert task.wait_for_state("done")["result"] == "by hand"
    assert not task.tmux.is_running()


@pytest.mark.parametrize("killer", ["tmux", "cancel"])
def test_killed_terminal_task_is_stopped_and_leaves_no_session(cli: PeerCli, killer: str) -> None:
    task = start_terminal_task(cli)
    task.tmux.stop() if killer == "tmux" else task.run("cancel")
    task.wait_for_state("cancelled")
    task.wait_until(lambda: not task.tmux.is_running())


def test_terminal_task_resumes_in_a_new_session_after_its_worker_is_killed(cli: PeerCli) -> None:
    task = start_terminal_task(cli)
    kill_workers(cli)
    task.wait_until(lambda: not task.tmux.is_running())
    with task.attach() as terminal:
        terminal.wait_for_text(f"interface of {task.run('show')['attempts'][0]['session_id']}")
        enter(terminal, "finish")
        enter(terminal, "quit")
        assert task.wait_for_state("done")["result"] == "by hand"


def test_usage_limit_in_an_unwatched_terminal_is_not_a_failure(cli: PeerCli) -> None:
    task = RunningTask(cli, *CLAUDE, "--terminal", "LIMIT")
    assert task.wait_for_state("waiting")["failed_attempts"] == 0


def test_idle_terminal_agent_is_reminded_once_and_then_waits_with_a_question(
    cli: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in cli.environment.items():
        monkeypatch.setenv(name, value)

    def shorten_idle_time() -> None:
        """Wait for the end of the first turn, which a slow machine would take for idleness."""
        projects = cli.base / "user/.claude/projects"
        wait_until(lambda: any("end_turn" in log.read_text() for log in projects.rglob("*.jsonl")))
        monkeypatch.setattr("peer.extensions.tasks.worker.terminal_run.IDLE_MS", 3_000)

    with closing(Peer.open(name="core")) as peer, ThreadPoolExecutor() as pool:
        shortened = pool.submit(shorten_idle_time)
        options = TaskOptions(engine="claude", terminal=True)
        task = submit.add_task(peer.local, "Paint", options=options)
        run_worker(peer.local, make_task_runner)
        shortened.result()
        assert get_task(peer.local, task.id).state == "needs_input"
    typed = cli.get_peer_dir("core") / "tasks" / task.id / "work/typed"
    assert typed.read_text().count(REMINDER) == 1


def test_terminal_option_is_refused_without_tmux_or_a_local_interface(cli: PeerCli) -> None:
    cli("config", "set", "engines.plain", "true", "--as", "core")
    for arguments in (("--on", "scout", "Paint"), ("--engine", "plain", "Paint"), ("noop",)):
        cli("do", "--as", "core", "--no-repo", "--terminal", *arguments, code=2)
    assert cli("agent", "engines", "--as", "core", "--json").json["terminal"]["version"]
    cli.env["PATH"] = str(cli.base / "programs")
    terminal = cli("agent", "engines", "--as", "core", "--json").json["terminal"]
    assert not terminal["installed"]
    refusal = cli("do", "--as", "core", *CLAUDE, "--terminal", "Paint", code=6)
    assert terminal["install"] in refusal.stderr
