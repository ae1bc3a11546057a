"""Set up each engine, in the real sandbox, against the scripted model."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil

from peer.coding.tasks.task_paths import LOG
from tests.engines.programs.model import (
    FakeModel,
    ModelRequest,
    ModelResponse,
    ModelScript,
    ToolCall,
)
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.support import (
    HANG_TIMEOUT_S,
    poll_running_command,
    shell_call,
    task_tool_call,
)
from tests.support.polling import wait_until
from tests.support.processes import add_descendants, end_processes, find_processes

Json = dict[str, Any]
# These need the real programs, which `make agents` installs.
PROGRAM_ENGINES = ("claude", "codex", "gemini", "opencode")
# `small-acp` is configured with `acp.NAME`, and `small-command` with `engines.NAME`.
CONFIGURED_ENGINES = ("api", "small-acp", "small-command")
SPARE_ENGINE = "spare"
SPARE_RESULT = "Done by the spare engine."


@dataclass
class EngineRig:
    """An account whose peer `core` runs tasks with one engine."""

    engine: str
    account: AgentAccount

    @contextmanager
    def use_model(self, script: ModelScript) -> Iterator[FakeModel]:
        """Serve a scripted model and point the engine at it."""

        def respond(request: ModelRequest) -> ModelResponse:
            return poll_running_command(request) or script(request)

        with self.account.use_model(respond) as model:
            for name, value in self._select_settings(model.url).items():
                self.account("config", "set", name, value)
            yield model

    def _select_settings(self, url: str) -> dict[str, str]:
        script = shutil.copy(Path(__file__).with_name("small_agent.py"), self.account.base)
        command = f"{os.path.realpath(sys.executable)} {script} {url}"
        settings = {
            "api": {"api.paid": "yes", "api.url": url},
            "small-acp": {"acp.small-acp": f"{command} acp", "work.hosts": "127.0.0.1"},
            "small-command": {"engines.small-command": command, "work.hosts": "127.0.0.1"},
        }
        return settings.get(self.engine, {})

    def add_spare_engine(self) -> None:
        """Make normal tasks try this rig's engine first, and then one that always succeeds."""
        command = f"sh -c 'echo {SPARE_RESULT}' sh"
        self.account("config", "set", f"engines.{SPARE_ENGINE}", command)
        self.account("config", "set", "work.normal", f"{self.engine} {SPARE_ENGINE}")

    def call_shell(self, command: str) -> ToolCall:
        """Return the model's call of this engine's shell tool."""
        return shell_call(self._tool_dialect, command)

    def call_task_tool(self, tool: str, **arguments: object) -> ToolCall:
        """Return the model's call of one of the task's tools."""
        return task_tool_call(self._tool_dialect, tool, **arguments)

    @property
    def _tool_dialect(self) -> str:
        return self.engine if self.engine in PROGRAM_ENGINES else "api"

    def submit(self, text: str, *options: str) -> str:
        """Submit a task for this engine, and return its ID."""
        arguments = ("do", "--json", "--engine", self.engine, *options, "--", text)
        return str(self.account(*arguments).json["id"])

    def wait_for(self, task_id: str, condition: Callable[[Json], object] | None = None) -> Json:
        """Return a task's details once a condition holds; by default, once an attempt counts."""
        task: Json = wait_until(
            lambda: self.account("task", "show", task_id, "--json").json,
            lambda: self.read_log(task_id),
            satisfies=condition or _has_stopped,
            timeout_s=HANG_TIMEOUT_S,
            interval_s=0.3,
        )
        return task

    def read_log(self, task_id: str) -> str:
        """Return a task's log."""
        return (self.locate_workdir(task_id).parent / LOG).read_text()

    def locate_workdir(self, task_id: str) -> Path:
        """Return the working directory of a task without a repository."""
        return self.account.get_peer_dir("core") / "tasks" / task_id / "work"

    def list_processes(self) -> list[psutil.Process]:
        """Return this account's workers and all of their descendants."""
        return add_descendants(find_processes(self.account.home))

    def kill_processes(self) -> None:
        """End the workers and their agents at once, as a power cut would."""
        end_processes(self.list_processes)


def _has_stopped(task: Json) -> bool:
    return task["state"] in ("done", "failed") or (
        task["state"] == "waiting" and task["failed_attempts"]
    )
