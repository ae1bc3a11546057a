"""Helpers for running tasks with real agent programs and a scripted model."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from peer import Peer, Task
from peer.storage.task_options import TaskOptions
from tests.agents.account import AgentAccount
from tests.agents.model import ModelScript, ToolCall

HANG_TIMEOUT_S = 300.0
for_each_agent = pytest.mark.parametrize("agent", ["claude", "codex"])

SHELL_TOOLS = {"claude": ("Bash", "command"), "codex": ("exec_command", "cmd")}


def shell_call(agent: str, command: str) -> ToolCall:
    """Return a call of an agent program's shell tool."""
    tool, argument = SHELL_TOOLS[agent]
    return ToolCall(tool, {argument: command})


@contextmanager
def open_core_peer(account: AgentAccount, script: ModelScript) -> Iterator[Peer]:
    """Open the peer core, with all agents of its workers using a scripted model."""
    saved_environment = dict(os.environ)
    with account.use_model(script):
        os.environ.update(account.environment)
        try:
            with Peer.open(name="core") as peer:
                yield peer
        finally:
            os.environ.clear()
            os.environ.update(saved_environment)


def run_task(peer: Peer, text: str, **options: str | bool) -> Task:
    """Submit a task, and return it once it has finished or is awaiting review."""
    return peer.do(text, options=TaskOptions(**options), wait=HANG_TIMEOUT_S)  # type: ignore[arg-type]
