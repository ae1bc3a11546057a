"""Helpers that run tasks through the command line."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import psutil
import pytest

from peer.extensions.engines.sandbox import probe
from peer.home.local_peer import open_peer
from peer.home.storage.paths import select_identity
from peer.platform.programs import find_program
from tests.support.peer_cli import ROOT, PeerCli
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


def poll_after_workers(account: PeerCli) -> Iterator[None]:
    """Yield whenever the workers have ended or run for a while, until `HANG_TIMEOUT_S`.

    A poll runs commands, so frequent ones would cost more CPU time than the task.
    """
    deadline = time.monotonic() + HANG_TIMEOUT_S
    while time.monotonic() < deadline:
        time.sleep(0.1)
        psutil.wait_procs(_list_workers(account.home), timeout=3)
        yield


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
    for _ in poll_after_workers(account):
        if until(task := account("task", "show", task_id, "--json").json):
            return dict(task)
        if "--on" in arguments:
            account("tick", "--all", env={"PEER_NAME": ""})
    pytest.fail(f"the task hangs: {task}")


def run_shell(account: PeerCli, command: str, *options: str) -> str:
    """Run a shell task that must succeed, and return its output."""
    task = run_task(account, "--method", "shell", *options, f"{command}; true")
    assert task["state"] == "done", task
    return str(task["result"])


def stop_workers(home: Path) -> None:
    """Kill the background workers of a home, which may still be writing when a test ends."""
    for worker in _list_workers(home):
        with suppress(psutil.NoSuchProcess):
            worker.kill()
            # An orphan stays a zombie in a container whose first process does not reap it.
            while worker.status() != psutil.STATUS_ZOMBIE:
                time.sleep(0.01)


def _list_workers(home: Path) -> list[psutil.Process]:
    return [
        process
        for process in psutil.process_iter(["cmdline"])
        if str(home) in (process.info["cmdline"] or ())
    ]
