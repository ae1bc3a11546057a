"""Detect a project's setup and check from its files, without running anything.

For each language, the first row of the table that has a marker file and finds tests provides the
commands. If the top directory has none, its subdirectories are examined, as in a repository with
`backend` and `frontend`. The last resort is `make test`.
A missing program never removes a check, so it cannot let a result pass.

This first guess is not meant to grow: an agent drafts the commands of other projects.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from peer.coding.tasks.ecosystems.node import list_generated_directories
from peer.coding.tasks.ecosystems.project import AUXILIARY, Commands, Project
from peer.coding.tasks.ecosystems.python import VENV_MODULE
from peer.coding.tasks.ecosystems.table import ECOSYSTEMS, MAKE, Ecosystem
from peer.engines.omissions import Omission
from peer.platform.programs import find_program
from peer.platform.shell import quote_posix
from soma_protocol.records import record

MAX_COMMAND_CHARS = 6_000
_MAX_SUBPROJECTS = 8
_LOCK_FILE = re.compile(r"[.-]lock(b|\.json|\.yaml)?$")
_MAX_MODULES = 200
_BUILT_PER_MODULE = ("JavaScript", "Java")
# With one of these at the top, a subdirectory's tests cover only a binding or a helper.
_OTHER_BUILD_FILES = (
    "CMakeLists.txt configure configure.ac meson.build MODULE.bazel composer.json mix.exs"
    " Package.swift pubspec.yaml build.sbt build.zig Cargo.toml go.mod pom.xml setup.py"
)


@record
class Detection:
    """The detected commands. They are empty if no tests were found.

    Attributes:
        tools: The names of the table's rows that apply.
        setup: The shell command that installs the dependencies.
        check: The shell command that builds the project and runs its tests.
        omissions: The tools, the directories and the steps of scripts that the commands leave out.
    """

    tools: tuple[str, ...] = ()
    setup: str = ""
    check: str = ""
    omissions: tuple[Omission, ...] = ()


def detect_commands(project: Project) -> Detection:
    """Return the commands for all tools with which a project runs tests."""
    plans = [("", *plan) for plan in _plan_directory(project)]
    if not plans and not project.has(*_OTHER_BUILD_FILES.split()):
        plans = [
            (directory, *plan)
            for directory in _list_subprojects(project)
            for plan in _plan_directory(project.enter(directory))
        ]
    if not plans and (fallback := MAKE.plan(project)):
        plans = [("", MAKE, fallback)]
    setup = _join_steps([(directory, commands.setup) for directory, _, commands in plans])
    check = _join_steps([(directory, commands.check) for directory, _, commands in plans])
    if len(setup + check) > MAX_COMMAND_CHARS or not (setup + check).isprintable():
        return Detection(omissions=tuple(_find_omissions(project, [])))
    tools = dict.fromkeys(ecosystem.name for _, ecosystem, _ in plans)
    return Detection(tuple(tools), setup, check, tuple(_find_omissions(project, plans)))


def _find_omissions(
    project: Project, plans: Sequence[tuple[str, Ecosystem, Commands]]
) -> Iterator[Omission]:
    for step in dict.fromkeys(step for _, _, commands in plans for step in commands.skipped):
        yield Omission("script", step, "a step of the test script, not in the check")
    manager = str(project.parse("package.json").get("packageManager", "npm"))
    if manager.partition("@")[0] not in {row.name.lower() for row in ECOSYSTEMS}:
        yield Omission("tool", manager, "this tool is not detected")
    planned = {(directory, ecosystem.language) for directory, ecosystem, _ in plans}
    languages = {name: row.language for row in ECOSYSTEMS for name in (*row.markers, *row.locks)}
    for path in sorted(project.paths):
        directory, name = posixpath.split(path)
        is_lock = _LOCK_FILE.search(name)
        if not (is_lock or name in languages or name in _OTHER_BUILD_FILES.split()):
            continue
        if any(AUXILIARY.fullmatch(each) or "test" in each for each in directory.split("/")):
            continue
        if name not in languages:
            yield Omission("tool", path, "its tool is not detected")
        # A package without a lock file of its own is usually a member of a workspace.
        elif (directory, languages[name]) not in planned and (
            is_lock or languages[name] not in {row.language for _, row, _ in plans}
        ):
            planned.add((directory, languages[name]))
            yield Omission("project", path, "no commands were detected for this project")


def list_output_patterns(project: Project, check: str) -> list[str]:
    """Return git's ignore patterns for the files that the known tools in a check create.

    A directory that has tracked files is never among them, because it may hold source code.
    """
    patterns = []
    for ecosystem in list_used_ecosystems(check):
        manifests = [
            path for path in project.paths if posixpath.basename(path) in ecosystem.markers
        ]
        directories = sorted(set(map(posixpath.dirname, manifests)))
        if "" in directories and ecosystem.language not in _BUILT_PER_MODULE:
            directories = [""]
        for directory in directories[:_MAX_MODULES]:
            if not re.fullmatch(r"[\w./@ -]*", directory):
                continue
            module = project.enter(directory) if directory else project
            names = list(ecosystem.outputs)
            if "package.json" in ecosystem.markers and _may_build(module):
                names += [f"{name}/" for name in list_generated_directories(module)]
            patterns += [
                posixpath.join("/", directory, name)
                for name in names
                if not module.has(name.rstrip("/"))
            ]
    return list(dict.fromkeys(patterns))


def list_used_ecosystems(check: str) -> list[Ecosystem]:
    """Return the rows of the table whose programs a command names."""
    words = set(re.findall(r"[a-z]+", check))
    return [ecosystem for ecosystem in ECOSYSTEMS if words.intersection(ecosystem.runners)]


def is_installed(program: str) -> bool:
    """Return whether this machine has a program, or Python's support for virtual environments."""
    if program != VENV_MODULE:
        return find_program(program) is not None
    python = Path(find_program("python3") or "/").resolve()
    library = python.parent.parent / "lib" / python.name
    return not (library / "os.py").exists() or (library / "ensurepip" / "__init__.py").exists()


def _may_build(package: Project) -> bool:
    return bool(re.search(r'"(build|compile)[":]|\btsc\b', package.read("package.json")))


def _plan_directory(project: Project) -> Iterator[tuple[Ecosystem, Commands]]:
    languages = set()
    for ecosystem in ECOSYSTEMS:
        has_marker = any(name in project.paths for name in ecosystem.markers)
        if not has_marker or ecosystem.language in languages:
            continue
        if commands := ecosystem.plan(project):
            languages.add(ecosystem.language)
            yield ecosystem, commands


def _list_subprojects(project: Project) -> list[str]:
    markers = {name for ecosystem in ECOSYSTEMS for name in ecosystem.markers}
    directories = {
        directory
        for directory, _, name in (path.partition("/") for path in project.paths)
        if name in markers and not (AUXILIARY.fullmatch(directory) or re.match("-|test", directory))
    }
    return sorted(directories) if len(directories) <= _MAX_SUBPROJECTS else []


def _join_steps(groups: Sequence[tuple[str, Sequence[str]]]) -> str:
    commands = [(directory, " && ".join(steps)) for directory, steps in groups if steps]
    return " && ".join(
        f"(cd {quote_posix(directory)} && {command})" if directory else command
        for directory, command in commands
    )
