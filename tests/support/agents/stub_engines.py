"""Run a worker in the test's process, with a simulated clock and shell scripts as engines."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.task_paths import LOG, get_task_dir
from peer.coding.tasks.worker.loop import run_slot
from peer.coding.tasks.worker.methods import make_task_runner
from peer.home.config import settings, settings_editor
from tests.support.homes import tasks as homes
from tests.support.network import FolderNetwork
from tests.support.tasks import submit


def print_events(*events: object) -> str:
    """Return a shell command that prints JSON lines. A string is printed as it is."""
    lines = [event if isinstance(event, str) else json.dumps(event) for event in events]
    return "\n".join(["cat <<'END'", *lines, "END", ""])


class StubWorker:
    """A peer whose agent programs are shell scripts, which find the test's directory in `$BASE`."""

    def __init__(self, base: Path) -> None:
        self.base = base
        self.network = FolderNetwork(base, ("core",))
        self.peer = self.network.peers["core"]
        (base / "programs").mkdir()

    def install(self, program: str, script: str) -> None:
        """Install a program. Unless it is a built-in engine, also configure it as a command."""
        path = self.base / "programs" / program
        path.write_text(f"#!/bin/sh\nBASE={self.base}\n{script}\n")
        path.chmod(0o700)
        if program not in ("claude", "codex"):
            self.save_setting(f"engines.{program}", str(path))

    def save_setting(self, name: str, value: str | int) -> None:
        """Change one of the peer's settings."""
        settings_editor.save_setting(self.peer.folder or "", name, value)
        self.peer.settings = settings.load_settings(self.peer.folder, {})

    def run_task(self, text: str = "count", method: str = "agent", **options: str) -> Task:
        """Add a task, run all tasks that can start, and return the new one."""
        task = submit.add_task(self.peer, text, method=method, options=TaskOptions(**options))  # type: ignore[arg-type]
        return self.continue_task(task)

    def continue_task(self, task: Task, delay_ms: int = 0) -> Task:
        """Advance the clock, run all tasks that can start, and return a task's new state."""
        self.network.clock.advance(delay_ms)
        while run_slot(self.peer, 0, make_task_runner(0)):
            pass
        return homes.get_task(self.peer, task.id)

    def read_log(self, task: Task) -> str:
        """Return a task's log."""
        return Path(get_task_dir(self.peer, task.id), LOG).read_text()


@contextmanager
def open_stub_worker(base: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[StubWorker]:
    """Yield a worker whose programs come first on PATH."""
    worker = StubWorker(base)
    monkeypatch.setenv("PATH", str(base / "programs"), prepend=":")
    monkeypatch.setenv("CODEX_HOME", str(base / "codex-home"))
    yield worker
    worker.network.close()
