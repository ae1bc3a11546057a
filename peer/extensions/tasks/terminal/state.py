"""The files through which a worker, a tmux session and the task's tools share a terminal run.

All of them are in the task's directory, which no sandbox can see.
"""

from __future__ import annotations

import os

from peer.extensions.engines.catalog import get_program
from peer.extensions.engines.settings import ACP_AGENTS, CUSTOM_ENGINES
from peer.kernel.base.local_peer import LocalPeer

PANE_SOCKET = "pane.sock"  # The viewer in the task's tmux session listens here.
PENDING_PROMPT = "pending-prompt.md"  # The prompt that the agent has not fetched yet.


def has_interface(peer: LocalPeer, engine: str) -> bool:
    """Return whether an engine has an interactive interface. A configured command has none."""
    is_configured = engine in peer.settings[CUSTOM_ENGINES] or engine in peer.settings[ACP_AGENTS]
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
