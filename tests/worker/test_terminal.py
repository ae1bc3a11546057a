"""`peer task attach` and `peer do --terminal`, with real tmux and a stand-in for the agent."""

from __future__ import annotations

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import psutil
import pytest

from peer import Peer
from peer.core import lock
from peer.core.task_environment import ATTEMPT_LOCK
from peer.storage.tasks.options import TaskOptions
from peer.tasks.submission import submit
from peer.terminal.keyboard import REMINDER
from peer.worker.loop import run_worker
from peer.worker.methods import make_task_runner
from tests.agents.programs.terminal import Terminal
from tests.sandbox.support import stop_workers
from tests.support.agents.interactive_claude import install_interactive_claude
from tests.support.peer_cli import PeerCli, make_network
from tests.support.polling import wait_until
from tests.support.tasks.terminal import (
    RunningTask,
    kill_attach_process,
    kill_worker,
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


def start_hanging_task(cli: PeerCli) -> RunningTask:
    task = RunningTask(cli, *CLAUDE, "HANG")
    task.wait_until((task.folder / "work/working").exists)
    return task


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
    task = start_hanging_task(cli)
    with task.attach() as terminal:
        terminal.wait_for_text(f"interface of {task.run('show')['attempts'][0]['session_id']}")
        assert [row["attached"] for row in cli("task", "list", "--as", "core", "--json").json] == [
            True
        ]
        with task.attach() as second:
            assert wait_for_exit(second) == 2
        enter(terminal, "tty")
        terminal.wait_for_text("controlling terminal: False")
        terminal.enable_clipboard()
        enter(terminal, "clipboard")
        terminal.wait_for_text("copied")
        assert not terminal.read_clipboard()
        terminal.resize(90, 30)

        def has_new_size() -> bool:
            enter(terminal, "size")
            return "90 columns" in terminal.read_screen()

        terminal.wait_until(has_new_size, "the new size")
        enter(terminal, "quit")
        assert wait_for_exit(terminal) == 0
    shown = task.wait_for_state("done")
    assert (shown["result"], shown["failed_attempts"], len(shown["attempts"])) == ("resumed", 0, 1)
    assert shown["tokens"] == 21


def test_task_continues_when_the_attach_process_is_killed(cli: PeerCli) -> None:
    task = start_hanging_task(cli)
    with task.attach() as terminal:
        terminal.wait_for_text("interface of")
        kill_attach_process(terminal)
        shown = task.wait_for_state("done")
    assert (shown["result"], shown["attached"]) == ("resumed", False)


@pytest.mark.parametrize("action", ["cancel", "halt"])
def test_stop_or_halt_ends_the_interface(cli: PeerCli, action: str) -> None:
    task = start_hanging_task(cli)
    with task.attach() as terminal:
        terminal.wait_for_text("interface of")
        task.run("cancel") if action == "cancel" else cli("halt")
        assert wait_for_exit(terminal) == 0
    states = ["cancelled"] if action == "cancel" else ["waiting", "open"]
    task.wait_until(lambda: task.run("show")["state"] in states)
    with task.attach() as terminal:
        assert wait_for_exit(terminal) == (2 if action == "cancel" else 6)


def test_question_stays_after_a_look_and_is_answered_by_a_prompt(cli: PeerCli) -> None:
    task = RunningTask(cli, *CLAUDE, "ASK")
    task.wait_for_state("needs_input")
    with task.attach() as terminal:
        enter(terminal, "quit")
        wait_for_exit(terminal)
    assert task.wait_for_state("needs_input")["question"] == "Which colour?"
    with task.attach() as terminal:
        enter(terminal, "blue")
        enter(terminal, "quit")
        assert task.wait_for_state("done")["result"] == "resumed"


def test_question_stays_when_the_worker_is_killed_during_a_look(cli: PeerCli) -> None:
    task = RunningTask(cli, *CLAUDE, "ASK")
    task.wait_for_state("needs_input")
    with task.attach() as terminal:
        terminal.wait_for_text("interface of")
        kill_worker(task.id)
        wait_for_exit(terminal)
    cli("tick", "--all")
    shown = task.wait_for_state("needs_input")
    assert (shown["question"], len(shown["attempts"])) == ("Which colour?", 2)


def test_agent_does_not_run_without_its_answer_if_the_user_leaves_before_it_opens(
    cli: PeerCli,
) -> None:
    task = RunningTask(cli, *CLAUDE, "ASK")
    task.wait_for_state("needs_input")
    log = task.read_log()
    with ExitStack() as gate:  # The worker cannot begin before the attach process has gone.
        gate.enter_context(lock.wait_for_lock(str(task.folder), ATTEMPT_LOCK, lambda: None))
        with task.attach() as terminal:
            task.wait_for_state("running")
            kill_attach_process(terminal)
            wait_for_exit(terminal)
            gate.close()
            assert task.wait_for_state("needs_input")["question"] == "Which colour?"
    assert task.read_log() == log


def test_result_in_review_returns_to_review_even_if_all_slots_are_busy(cli: PeerCli) -> None:
    cli("config", "set", "work.slots", "1", "--as", "core")
    task = RunningTask(cli, *CLAUDE, "--review", "Paint")
    task.wait_for_state("review")
    start_hanging_task(cli)
    for lines, result in ((["quit"], "first"), (["finish", "quit"], "by hand")):
        with task.attach() as terminal:
            for line in lines:
                enter(terminal, line)
            wait_for_exit(terminal)
        shown = task.wait_for_state("review")
        assert shown["result"] == result
    assert "rejected" not in [attempt["outcome"] for attempt in shown["attempts"]]


@pytest.mark.parametrize(("text", "state"), [("FAIL", "failed"), ("LIMIT", "waiting")])
def test_user_finishes_a_stopped_session_and_the_check_runs(
    cli: PeerCli, text: str, state: str
) -> None:
    task = RunningTask(cli, *CLAUDE, "--check", "test -f typed", text)
    session = task.wait_for_state(state)["attempts"][0]["session_id"]
    with task.attach("--finish") as terminal:
        terminal.wait_for_text(f"interface of {session}")
        enter(terminal, "quit")
        shown = task.wait_for_state("done")
    assert shown["check"]["status"] == 0
    assert shown["result"] != "resumed"


def test_attach_is_refused_where_it_cannot_work(cli: PeerCli) -> None:
    """ENGINE-6."""
    cli("config", "set", "engines.plain", "false", "--as", "core")
    local = start_hanging_task(cli)
    cli("task", "attach", local.id, "--as", "core", code=2)
    with local.attach(PEER_AGENT="core") as terminal:
        assert wait_for_exit(terminal) == 6
    for arguments in (("--engine", "plain", "Paint"), ("sleep 600 seconds",)):
        with RunningTask(cli, "--no-repo", *arguments).attach() as terminal:
            assert wait_for_exit(terminal) == 2
    with RunningTask(cli, "--no-repo", "--on", "scout", "Paint").attach() as terminal:
        assert wait_for_exit(terminal) == 2
        assert "scout" in terminal.read_screen()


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


def test_attach_skips_the_backoff_of_a_task_whose_worker_died_twice(cli: PeerCli) -> None:
    task = start_terminal_task(cli)
    for _ in range(2):
        kill_workers(cli)
        task.wait_until(lambda: not task.tmux.is_running())
        with task.attach() as terminal:
            terminal.wait_for_text("interface of")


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
        monkeypatch.setattr("peer.worker.terminal_run.IDLE_MS", 3_000)

    with closing(Peer.open(name="core")) as peer, ThreadPoolExecutor() as pool:
        shortened = pool.submit(shorten_idle_time)
        options = TaskOptions(engine="claude", terminal=True)
        task = submit.add_task(peer.local, "Paint", options=options)
        run_worker(peer.local, make_task_runner)
        shortened.result()
        assert peer.task(task.id).state == "needs_input"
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
