"""The request for a new task, and the channels through which it can arrive."""

from __future__ import annotations

from typing import Literal

from peer.coding.tasks.storage.options import DEFAULT_TASK_OPTIONS, TaskOptions
from soma_protocol.records import record

# All channels pass the same validation and policy. They differ only as follows.
Channel = Literal[
    # The Python API. It records the shell's account, and warns about the user's working tree.
    "script",
    # The command line and the dashboard. Like "script", but a missing engine is an error and not a
    # warning, because the user is there to install one.
    "interactive",
    # The MCP tools and A2A. The task is an agent's, and may name only the owner's listed engines.
    "agent",
    # A chat. The task is the user's, but this process is not the user's shell.
    "chat",
    # The peer's own tasks. Nobody would read a warning, so nothing is predicted.
    "internal",
]
SHELL_CHANNELS = ("script", "interactive")


@record
class NewTask:
    """A task as its submitter describes it.

    Attributes:
        text: The task description, or the command of a shell task.
        method: The method that runs the task, or "" to infer it from the text.
        options: Where, when and how the task runs.
        priority: From 0 (most urgent) to 4.
        after: The tasks that must finish first, as ID prefixes or as names in the same plan.
        files: Paths of input files, which are copied.
    """

    text: str
    method: str = ""
    options: TaskOptions = DEFAULT_TASK_OPTIONS
    priority: int = 2
    after: tuple[str, ...] = ()
    files: tuple[str, ...] = ()
