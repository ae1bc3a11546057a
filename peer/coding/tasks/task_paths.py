"""The files and directories that tasks use inside an identity's directory."""

from __future__ import annotations

import os

from peer.home.local_peer import LocalPeer
from soma_protocol.errors import UsageError

TASKS_DIR = "tasks"  # In the identity's directory: one subdirectory per task.
MIRRORS = "mirrors"  # Also in the identity's directory: bare git repositories.
FILES = "files"  # In a task's directory: its input files.
CONVERSATION = "conversation.md"  # Among those of a handoff: the conversation of its session.
INPUTS = "inputs"  # In a task's directory: the copies that its agent may read.
EQUIPMENT = "equipment"  # Among those: its rules and skills.
RESULT_DIR = "result"  # In a task's directory: the files submitted with its result.
OMITTED_DIR = "omitted"  # In a task's directory: uncommitted files of its deleted workspace.
LOG = "log"  # In a task's directory: the output of its agent or command.
WORKSPACE = "repo"  # In a task's directory: the agent's working directory.
AGENT_STATE = "state"  # In a task's directory, before `-ENGINE`: the sessions of a confined agent.


def get_skills_dir(folder: str) -> str:
    """Return the directory for a peer's own skills, which may not exist yet."""
    return os.path.join(folder, "skills")


def get_task_dir(peer: LocalPeer, task_id: str) -> str:
    """Return the directory for a task's files, which may not exist yet.

    Raises:
        UsageError: The peer runs in memory and has no directory.
    """
    if peer.folder is None:
        raise UsageError("an in-memory peer has no directory for task files")
    return os.path.join(peer.folder, TASKS_DIR, task_id)
