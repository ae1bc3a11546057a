"""The files through which a worker, the user's terminal and the task's tools share a terminal run.

All of them are in the task's directory, which no sandbox can see. The user is attached exactly
while a process holds `ATTACH_LOCK`, so a killed process leaves no state behind.
"""

from __future__ import annotations

import os

from peer.catalog import get_program
from peer.core.local_peer import LocalPeer
from peer.core.lock import is_held
from peer.core.task_paths import get_task_dir
from peer.storage.tasks.rows import Task

ATTACH_LOCK = "attach.lock"
ATTACH_SOCKET = "attach.sock"  # The viewer in the user's terminal listens here.
PANE_SOCKET = "pane.sock"  # The viewer in the task's tmux session listens here.
FINISH_MARKER = "finish-on-exit"  # Exists if the attached user has passed --finish.
OPEN_ERROR = "interface-error"  # The reason why the worker could not open the interface.
PENDING_PROMPT = "pending-prompt.md"  # The prompt that the agent has not fetched yet.


def is_attached(peer: LocalPeer, task: Task) -> bool:
    """Return whether `peer task attach` is running for a task."""
    return peer.folder is not None and is_held(get_task_dir(peer, task.id), ATTACH_LOCK)


def has_interface(peer: LocalPeer, engine: str) -> bool:
    """Return whether an engine has an interactive interface. A configured command has none."""
    is_configured = engine in peer.settings.engines or engine in peer.settings.acp
    return bool(get_program(engine).terminal) and not is_configured


def take_pending_prompt(task_folder: str) -> str:
    """Return and delete the prompt of a terminal run, or return "" if it has been fetched.

    The agent fetches it with a tool. On a command line, other users could read it, and as
    keystrokes, another peer's text could run a command.
    """
    path = os.path.join(task_folder, PENDING_PROMPT)
    try:
        with open(path, encoding="utf-8") as file:
            prompt = file.read()
        os.unlink(path)
    except FileNotFoundError:
        return ""
    return prompt
