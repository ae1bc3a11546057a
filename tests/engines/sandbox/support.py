"""Helpers that run tasks through the command line."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import psutil
import pytest

from peer.engines.sandbox import probe
from peer.home.local_peer import open_peer
from peer.home.storage.paths import select_identity
from peer.platform.programs import find_program
from tests.support.peer_cli import ROOT, PeerCli
from tests.support.polling import wait_until
from tests.support.processes import end_processes, find_processes
from tests.support.repositories import run_git

Json = dict[str, Any]
HANG_TIMEOUT_S = 300
SRT_DIRECTORY = ROOT / "build/sandbox/node_modules/.bin"
# It records how it was started, then reports success as Claude Code does.
STUB_CLAUDE = """#!/bin/sh
read -r prompt
printf '%s\\n' "$prompt" > "$HOME/prompt"
printf '%s\\n' "$@" > "$HOME/arguments"
env > "$HOME/environment"
{commands}
echo '{{"type": "result", "result": "done"}}'
"""


def require_sandbox() -> None:
    """Skip the test if the sandbox is not installed, or fail it if REQUIRE_SANDBOX is set."""
    programs = (str(SRT_DIRECTORY / "srt"), "node", "bwrap", "socat", "rg", "curl")
    if not all(map(find_program, programs)):
        reason = "install bubblewrap, socat, ripgrep and curl, and run `make sandbox`"
        if os.environ.get("REQUIRE_SANDBOX"):
            pytest.fail(reason)
        pytest.skip(reason)


def skip_probe(account: PeerCli) -> None:
    """Record that the sandbox works with the current settings, which saves starting it once."""
    with pytest.MonkeyPatch.context() as patch:
        for name, value in account.env.items():
            patch.setenv(name, value)
        patch.setattr(probe, "run_probe", lambda peer: None)
        for name in ("core", "scout"):
            peer = open_peer(*select_identity(str(account.home), "peers", name, None))
            with closing(peer.home):
                probe.find_sandbox_problem(peer)


def wait_for_workers[T](
    account: PeerCli, read: Callable[[], T], satisfies: Callable[[T], object] = bool
) -> T:
    """Wait for a condition, but read it only when the workers have ended or run for a while.

    Reading runs commands, so frequent calls would cost more CPU time than the task.
    """

    def read_after_workers() -> T:
        psutil.wait_procs(find_processes(account.home), timeout=3)
        return read()

    return wait_until(read_after_workers, satisfies=satisfies, timeout_s=HANG_TIMEOUT_S)


def user_home(account: PeerCli) -> Path:
    return Path(account.env["HOME"])


def install_program(account: PeerCli, name: str, script: str) -> Path:
    """Put a script on the user's PATH."""
    path = user_home(account) / "bin" / name
    path.write_text(script)
    path.chmod(0o755)
    return path


def install_claude(account: PeerCli, commands: str = "") -> None:
    install_program(account, "claude", STUB_CLAUDE.format(commands=commands))


def commit_all(repository: Path) -> None:
    run_git(repository, "init", "--initial-branch", "main")
    run_git(repository, "add", "--force", ".")
    run_git(repository, "commit", "--message", "Start")


def join_squad(account: PeerCli) -> None:
    account("squad", "add", "dev", "core", "scout", env={"PEER_NAME": ""})
    account("tick", "--all", env={"PEER_NAME": ""})


def has_ended(task: Json) -> bool:
    return task["state"] in ("done", "failed", "review", "needs_input")


def run_task(
    account: PeerCli,
    *arguments: str,
    env: dict[str, str] | None = None,
    until: Callable[[Json], object] = has_ended,
) -> Json:
    """Submit a task as core, tick the peers until a condition holds, and return its details."""
    task_id = account("do", "--json", *arguments, env=env).json["id"]

    def show_and_tick() -> Json:
        task = dict(account("task", "show", task_id, "--json").json)
        if "--on" in arguments and not until(task):
            account("tick", "--all", env={"PEER_NAME": ""})
        return task

    return wait_for_workers(account, show_and_tick, until)


def run_shell(account: PeerCli, command: str, *options: str) -> str:
    """Run a shell task that must succeed, and return its output."""
    task = run_task(account, "--method", "shell", *options, f"{command}; true")
    assert task["state"] == "done", task
    return str(task["result"])


def stop_workers(home: Path) -> None:
    """Kill the background workers of a home, which may still be writing when a test ends."""
    end_processes(lambda: find_processes(home))
