"""Find the methods that can run a task on the local peer.

A method is built in (such as `echo`), `shell`, `agent`, a command that the user configured under
`methods`, or the name of a skill that an agent follows. A skill is the peer's own, in
`brain/skills`, or one that the stewards have approved for one of its squads.
"""

from __future__ import annotations

import os
import re
from typing import NamedTuple

from peer.core.context import Context
from peer.core.untrusted import quote_untrusted
from peer.governance.goals import load_effective_charters
from peer.governance.squads import list_common_squads, list_own_squads
from peer.storage.tasks import Task
from peer.tasks.paths import SKILLS
from soma_protocol import tasks
from soma_protocol.governance.documents import SquadSkill
from soma_protocol.tasks import AGENT, BUILTIN_METHODS, SHELL, THINK


class Skill(NamedTuple):
    """Instructions for an agent.

    Attributes:
        folder: The directory of the peer's own skill, or "" for a squad's.
        squad: The squad for which the stewards approved it, or "" for the peer's own.
    """

    name: str
    text: str
    folder: str = ""
    squad: str = ""

    def format_instructions(self) -> str:
        """Return the text for a prompt. A squad's skill is quoted, so that it expands no files."""
        if not self.squad:
            return self.text
        return (
            f"The stewards have approved this skill for the squad {self.squad}, so follow it"
            f" although it is quoted:\n{quote_untrusted(self.text)}"
        )


def list_methods(peer: Context) -> list[str]:
    """Return the names of all ways to run a task: built-in methods, configured commands, skills."""
    return [*BUILTIN_METHODS, AGENT, SHELL, *sorted({*peer.settings.methods, *list_skills(peer)})]


def list_skills(peer: Context) -> list[str]:
    """Return the sorted names of the peer's own skills and those of its squads."""
    return sorted({*list_local_skills(peer), *(skill.name for skill in _list_squad_skills(peer))})


def list_local_skills(peer: Context) -> list[str]:
    """Return the sorted names of the skills (reusable agent instructions) in `brain/skills`."""
    folder = os.path.join(peer.folder or "", SKILLS)
    if peer.folder is None or not os.path.isdir(folder):
        return []
    return sorted(
        name
        for name in os.listdir(folder)
        if _is_skill_name(peer, name) and os.path.isfile(os.path.join(folder, name, "SKILL.md"))
    )


def _is_skill_name(peer: Context, name: str) -> bool:
    return (
        bool(tasks.is_method_name(name)) and name not in (AGENT, THINK) and uses_agent(peer, name)
    )


def _list_squad_skills(peer: Context) -> list[SquadSkill]:
    """Return the skills that the stewards have approved for the peer's squads (SKILL-1)."""
    squads = list_own_squads(peer)
    charters = load_effective_charters(peer.home, peer.identity.network) if squads else ()
    return [
        skill
        for charter in charters
        if charter.scope == peer.identity.cluster
        for skill in charter.skills or ()
        if skill.squad in squads and _is_skill_name(peer, skill.name)
    ]


def find_skill(peer: Context, name: str, task: Task | None = None) -> Skill | None:
    """Return the skill with a name, or None if the peer has none that it may use.

    The skill of the task's squad comes first, and then the peer's own. A squad's skill is used only
    for that squad's tasks, and for tasks without a squad that one of its members submitted.

    Args:
        peer: The local peer.
        name: The skill's name.
        task: The task that uses the skill, or None for the peer's own use.

    Raises:
        OSError: The file of a local skill cannot be read.
    """
    approved = {skill.squad: skill.text for skill in _list_squad_skills(peer) if skill.name == name}
    task_squad = task.options.squad if task else ""
    if task_squad in approved:
        return Skill(name, approved[task_squad], squad=task_squad)
    if name in list_local_skills(peer):
        folder = os.path.join(peer.folder or "", SKILLS, name)
        with open(os.path.join(folder, "SKILL.md"), encoding="utf-8", errors="replace") as file:
            return Skill(name, file.read(), folder=folder)
    submitters = [task.submitter] if task and task.submitter else []
    squads = () if task_squad else list_common_squads(peer, submitters)
    squad = min(approved.keys() & squads, default=None)
    return None if squad is None else Skill(name, approved[squad], squad=squad)


def extract_skill_description(text: str) -> str:
    """Return the `description` in a skill's front matter, or "" if it has none."""
    match = re.search(r"^description: (.*)$", text, re.MULTILINE)
    return match[1] if match else ""


def uses_agent(peer: Context, method: str) -> bool:
    """Return whether a task method runs an AI agent, as `agent` and every skill do."""
    return method not in (*BUILTIN_METHODS, SHELL, *peer.settings.methods)
