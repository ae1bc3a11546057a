"""Find the methods that can run a task on the local peer.

A method is built in (such as `echo`), `shell`, `agent`, a command that the user configured under
`methods`, or the name of a skill that an agent follows.
"""

from __future__ import annotations

import os

from peer.core.context import Context
from peer.tasks.paths import SKILLS
from soma_protocol import tasks
from soma_protocol.tasks import AGENT, BUILTIN_METHODS, SHELL, THINK


def list_methods(peer: Context) -> list[str]:
    """Return the names of all ways to run a task: built-in methods, configured commands, skills."""
    return [*BUILTIN_METHODS, AGENT, SHELL, *sorted({*peer.settings.methods, *list_skills(peer)})]


def list_skills(peer: Context) -> list[str]:
    """Return the sorted names of the skills (reusable agent instructions) in `brain/skills`."""
    folder = os.path.join(peer.folder or "", SKILLS)
    if peer.folder is None or not os.path.isdir(folder):
        return []
    built_in = {*BUILTIN_METHODS, AGENT, SHELL, THINK, *peer.settings.methods}
    return sorted(
        name
        for name in os.listdir(folder)
        if name not in built_in
        and tasks.is_method_name(name)
        and os.path.isfile(os.path.join(folder, name, "SKILL.md"))
    )


def uses_agent(peer: Context, method: str) -> bool:
    """Return whether a task method runs an AI agent, as `agent` and every skill do."""
    return method not in (*BUILTIN_METHODS, SHELL, *peer.settings.methods)
