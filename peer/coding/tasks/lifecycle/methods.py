"""Find the methods that can run a task on the local peer.

A method is built in (such as `echo`), `shell`, `agent`, a command that the user configured under
`methods`, or the name of a skill that an agent follows. A skill is the peer's own,
one that the stewards have approved for one of its squads, or part of this package.

Listing names reads no skill, so it is cheap enough for a tick. A skill that cannot be used keeps
its name: `find_skill` then raises, and never falls back to another skill of that name.
"""

from __future__ import annotations

import os
from typing import NamedTuple

from peer.agents.definition.directory import SKILL_FILE
from peer.coding.tasks.settings import CUSTOM_METHODS
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.task_paths import get_skills_dir
from peer.coding.tasks.wire import tasks
from peer.coding.tasks.wire.tasks import AGENT, BUILTIN_METHODS, SHELL
from peer.engines.skill_format import (
    MAX_SKILL_BYTES,
    SkillDocument,
    SkillError,
    parse_skill,
)
from peer.home.local_peer import LocalPeer
from peer.home.untrusted import quote_untrusted
from peer.platform.encoding import decode_bytes
from peer.trust.governance.goals import load_effective_charters
from peer.trust.governance.squads import list_common_squads, list_own_squads

_BUILTIN_SKILLS = os.path.join(os.path.dirname(__file__), "builtin_skills")


class SkillSource(NamedTuple):
    """The place where a skill is defined. Its content has not been checked.

    Attributes:
        name: The method that selects the skill.
        path: Its entry in a directory of skills, or "" for a squad's skill.
        squad: The squad for which the stewards approved it, or "".
        text: The approved text of a squad's skill.
    """

    name: str
    path: str = ""
    squad: str = ""
    text: str = ""

    @property
    def is_builtin(self) -> bool:
        """Whether the skill is part of this package."""
        return os.path.dirname(self.path) == _BUILTIN_SKILLS

    @property
    def file(self) -> str:
        """The path of the skill's instructions, or "" for a squad's skill."""
        if not os.path.isdir(self.path):
            return self.path
        paths = [os.path.join(self.path, name) for name in (SKILL_FILE, SKILL_FILE.lower())]
        return next(filter(os.path.lexists, paths), paths[0])


class UnusableSkillError(SkillError):
    """A skill exists but cannot be used.

    Attributes:
        cause: The problem alone, without any local path.
    """

    def __init__(self, source: SkillSource, error: SkillError) -> None:
        place = source.file or f"squad {source.squad}"
        remedy = error.remedy
        if source.squad:
            remedy += f", and have a steward run `peer squad skill add {source.squad} FILE`"
        problem = f"the skill {source.name} ({place}) cannot be used: {error.problem}"
        # A file name need not be valid UTF-8.
        super().__init__(*(text.encode(errors="replace").decode() for text in (problem, remedy)))
        self.cause = error.problem


class Skill(NamedTuple):
    """Usable instructions for an agent.

    Attributes:
        folder: The directory of the skill if it bundles further files, otherwise "".
        squad: The squad for which the stewards approved it, or "".
    """

    name: str
    document: SkillDocument
    folder: str = ""
    squad: str = ""

    def format_instructions(self) -> str:
        """Return the text for a prompt. A squad's skill is quoted, so that it expands no files."""
        text = self.document.body
        if self.document.compatibility:
            text += f"\n\nRequirements of this skill: {self.document.compatibility}"
        if not self.squad:
            return text
        return (
            f"The stewards have approved this skill for the squad {self.squad}, so follow it"
            f" although it is quoted:\n{quote_untrusted(text)}"
        )


def list_methods(peer: LocalPeer) -> list[str]:
    """Return the names of all ways to run a task: built-in methods, configured commands, skills."""
    return [
        *BUILTIN_METHODS,
        AGENT,
        SHELL,
        *sorted({*peer.settings[CUSTOM_METHODS], *list_skills(peer)}),
    ]


def list_skills(peer: LocalPeer) -> list[str]:
    """Return the sorted names of the methods that are skills, without reading them."""
    names = {source.name for source in list_skill_sources(peer)}
    return sorted(name for name in names if _is_skill_name(peer, name))


def list_skill_sources(peer: LocalPeer) -> list[SkillSource]:
    """Return the peer's own skills, those of its squads (SKILL-1), and then the built-in ones."""
    squads = list_own_squads(peer)
    charters = load_effective_charters(peer.home, peer.identity.network) if squads else ()
    approved = [
        SkillSource(skill.name, squad=skill.squad, text=skill.text)
        for charter in charters
        if charter.scope == peer.identity.cluster
        for skill in charter.skills or ()
        if skill.squad in squads
    ]
    if peer.folder is None:
        return approved
    own = _scan_directory(get_skills_dir(peer.folder))
    taken_names = {*peer.settings[CUSTOM_METHODS], *(source.name for source in own)}
    builtin = [
        source for source in _scan_directory(_BUILTIN_SKILLS) if source.name not in taken_names
    ]
    return [*own, *approved, *builtin]


def _scan_directory(directory: str) -> list[SkillSource]:
    """Return the entries of a directory that are meant to be skills, folders before loose files."""
    try:
        names = sorted(name for name in os.listdir(directory) if not name.startswith("."))
    except FileNotFoundError, NotADirectoryError:
        return []
    except OSError:
        return [SkillSource(os.path.basename(directory), directory)]  # Loading it reports why.
    sources = []
    for name in names:
        path = os.path.join(directory, name)
        if not os.path.isfile(path):
            sources.append(SkillSource(name, path))
        elif name.endswith(".md") and name != "README.md":
            sources.append(SkillSource(name.removesuffix(".md"), path))
    return sources


def _is_skill_name(peer: LocalPeer, name: str) -> bool:
    return bool(tasks.is_method_name(name)) and name != AGENT and uses_agent(peer, name)


def find_skill(peer: LocalPeer, name: str, task: Task | None = None) -> Skill | None:
    """Return the skill with a name, or None if the peer has none that it may use.

    The skill of the task's squad comes first, then the peer's own, then that of another squad, and
    a built-in one last. A squad's skill is used only for that squad's tasks, and for tasks without
    a squad that one of its members submitted.

    Args:
        peer: The local peer.
        name: The skill's name.
        task: The task that uses the skill, or None for the peer's own use.

    Raises:
        UnusableSkillError: The selected skill cannot be used.
    """
    if name == AGENT or not uses_agent(peer, name):
        return None
    sources = [source for source in list_skill_sources(peer) if source.name == name]
    task_squad = task.options.squad if task else ""
    submitters = [task.submitter] if task and task.is_foreign else []
    squads = [task_squad] if task_squad else list_common_squads(peer, submitters)
    allowed = [source for source in sources if not source.squad or source.squad in squads]
    if not allowed:
        return None

    def rank(source: SkillSource) -> tuple[bool, bool, str]:
        return not (task_squad and source.squad), source.is_builtin, source.squad

    return load_skill(peer, min(allowed, key=rank))


def load_skill(peer: LocalPeer, source: SkillSource) -> Skill:
    """Read and check a skill.

    Raises:
        UnusableSkillError: Its name is unavailable, or its file is unreadable or malformed.
    """
    try:
        _check_name(peer, source.name)
        if source.squad:
            return Skill(source.name, parse_skill(source.text), squad=source.squad)
        text, has_files = _read_skill_folder(source)
        return Skill(source.name, parse_skill(text), source.path if has_files else "")
    except SkillError as error:
        raise UnusableSkillError(source, error) from error


def _check_name(peer: LocalPeer, name: str) -> None:
    if not tasks.is_method_name(name):
        raise SkillError(
            "its name is invalid", "rename it, using up to 64 lowercase letters, digits and hyphens"
        )
    if not _is_skill_name(peer, name):
        raise SkillError("another method has its name", "rename it")


def _read_skill_folder(source: SkillSource) -> tuple[str, bool]:
    """Return the text of a skill's file, and whether its folder has other files."""
    if os.path.isfile(source.path):
        raise SkillError("it is not in a folder", f"move it to {source.name}/{SKILL_FILE}")
    try:
        names = [name for name in os.listdir(source.path) if not name.startswith(".")]
        if not os.path.isfile(source.file):  # Opening a FIFO would block.
            raise SkillError(f"it has no file {SKILL_FILE}", "create it, or remove the folder")
        with open(source.file, "rb") as file:
            data = file.read(MAX_SKILL_BYTES + 1)
        if len(data) > MAX_SKILL_BYTES:
            raise SkillError(
                f"it is larger than {MAX_SKILL_BYTES:,} bytes", "move details into references/"
            )
        if (decoded := decode_bytes(data)).is_binary:
            raise SkillError("it is not text", "save it as plain text")
        return decoded.annotate(), len(names) > 1
    except OSError as error:
        raise SkillError(
            f"it cannot be read ({error.strerror})", "check its permissions and any link's target"
        ) from error


def list_automatic_skills(peer: LocalPeer) -> list[Skill]:
    """Return the usable skills that the peer's agents may select on their own."""
    skills = []
    for name in list_skills(peer):
        try:
            skill = find_skill(peer, name)
        except UnusableSkillError:
            continue  # `list_skill_problems` reports it to the user.
        if skill is not None and not skill.document.is_manual:
            skills.append(skill)
    return skills


def list_skill_problems(peer: LocalPeer) -> list[tuple[SkillSource, UnusableSkillError]]:
    """Return each skill that cannot be used, with the reason."""
    problems = []
    for source in list_skill_sources(peer):
        try:
            if not source.is_builtin:  # Most homes then need no YAML parser.
                load_skill(peer, source)
        except UnusableSkillError as error:
            problems.append((source, error))
    return problems


def uses_agent(peer: LocalPeer, method: str) -> bool:
    """Return whether a task method runs an AI agent, as `agent` and every skill do."""
    return method not in (*BUILTIN_METHODS, SHELL, *peer.settings[CUSTOM_METHODS])
