"""Detect a project's setup and check from its files, without running anything.

The CI jobs that test the project come first. Manifests provide the commands for the languages and
directories that those jobs do not test, and the setup of a job that installs nothing itself.
The commands of a manifest at the top also remain if one of its parts has only unusable jobs.
For each language, the first row of the table that has a marker file and finds tests applies. If the
top directory has none, its subdirectories are examined, as in a repository with `backend` and
`frontend`. The last resort is `make test`.
A missing program never removes a check, so it cannot let a result pass.

This first guess is not meant to grow: an agent drafts the commands of other projects.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterator, Sequence
from itertools import product
from pathlib import Path
from typing import NamedTuple

from peer.coding.tasks.ecosystems.ci.plan import JobPlan, choose_jobs, format_job
from peer.coding.tasks.ecosystems.node import list_generated_directories
from peer.coding.tasks.ecosystems.project import AUXILIARY, Commands, Project
from peer.coding.tasks.ecosystems.python import VENV_MODULE
from peer.coding.tasks.ecosystems.table import ECOSYSTEMS, MAKE, Ecosystem
from peer.engines.omissions import Omission
from peer.platform.programs import find_program
from peer.platform.shell import quote_posix
from soma_protocol.records import record, replace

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
        tools: The names of the CI jobs and of the table's rows that provide the check.
        setup: The shell command that installs the dependencies.
        check: The shell command that builds the project and runs its tests.
        omissions: The tools, the directories and the steps of scripts that the commands leave out.
    """

    tools: tuple[str, ...] = ()
    setup: str = ""
    check: str = ""
    omissions: tuple[Omission, ...] = ()


class _Plan(NamedTuple):
    """The commands of a CI job or of a row of the table, to be run in `directory`."""

    name: str
    directory: str
    languages: Collection[str]
    commands: Commands
    tested: Collection[str]  # The directories in which it tests.


def detect_commands(project: Project, *, with_ci: bool = True) -> Detection:
    """Return the commands with which a project's CI, or else its tools, run tests."""
    guesses = _plan_manifests(project)
    jobs, omissions, untested = choose_jobs(project) if with_ci else ([], [], set())
    plans = _plan_jobs(project, jobs, guesses)
    plans += [each for each in guesses if not each.directory and untested & {*each.languages}]
    setup = _join_steps([(plan, plan.commands.setup) for plan in plans])
    check = _join_steps([(plan, plan.commands.check) for plan in plans])
    text = re.sub("[\n\t]", " ", setup + check) if jobs else setup + check
    if len(text) > MAX_COMMAND_CHARS or not text.isprintable():
        if not jobs:
            return Detection(omissions=(*omissions, *_find_omissions(project, [])))
        omissions += [Omission("ci_job", jobs[0].name, "its commands are too long or unprintable")]
        guess = detect_commands(project, with_ci=False)
        return replace(guess, omissions=(*omissions, *guess.omissions))
    names = dict.fromkeys(plan.name for plan in plans if plan.commands.check)
    return Detection(tuple(names), setup, check, (*omissions, *_find_omissions(project, plans)))


def _plan_manifests(project: Project) -> list[_Plan]:
    plans = list(_plan_directory(project, ""))
    if not plans and not project.has(*_OTHER_BUILD_FILES.split()):
        plans = [
            plan for name in _list_subprojects(project) for plan in _plan_directory(project, name)
        ]
    if not plans and (fallback := MAKE.plan(project)):
        plans = [_Plan(MAKE.name, "", (), fallback, [""])]
    return plans


def _plan_jobs(project: Project, jobs: Sequence[JobPlan], guesses: Sequence[_Plan]) -> list[_Plan]:
    """Return the plans of some jobs, and the guesses that they do not replace."""
    plans, remaining = [], list(guesses)
    for job in jobs:
        replaced = [
            guess
            for guess in guesses
            if not (job.languages and guess.languages) or job.languages & {*guess.languages}
            if not guess.directory
            or {"", guess.directory} & {name.split("/")[0] for name in job.parts}
        ]
        remaining = [guess for guess in remaining if guess not in replaced]
        setups = [] if job.installs else replaced
        plans += [guess._replace(commands=Commands(guess.commands.setup, ())) for guess in setups]
        environment = next((each.directory for each in setups if "Python" in each.languages), None)
        languages = job.languages.union(*(guess.languages for guess in replaced))
        commands = format_job(project, job._replace(languages=languages), environment)
        plans.append(_Plan(job.name, "", languages, commands, job.directories))
    return plans + remaining


def _find_omissions(project: Project, plans: Sequence[_Plan]) -> Iterator[Omission]:
    for step in dict.fromkeys(step for plan in plans for step in plan.commands.skipped):
        yield Omission("script", step, "a step of the test script, not in the check")
    manager = str(project.parse("package.json").get("packageManager", "npm"))
    if manager.partition("@")[0] not in {row.name.lower() for row in ECOSYSTEMS}:
        yield Omission("tool", manager, "this tool is not detected")
    planned = {pair for plan in plans for pair in product(plan.tested, plan.languages)}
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
            is_lock or languages[name] not in {each for plan in plans for each in plan.languages}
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
            module = project.enter(directory)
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


def _plan_directory(top: Project, directory: str) -> Iterator[_Plan]:
    project = top.enter(directory)
    languages = set()
    for ecosystem in ECOSYSTEMS:
        has_marker = any(name in project.paths for name in ecosystem.markers)
        if not has_marker or ecosystem.language in languages:
            continue
        if commands := ecosystem.plan(project):
            languages.add(ecosystem.language)
            yield _Plan(ecosystem.name, directory, [ecosystem.language], commands, [directory])


def _list_subprojects(project: Project) -> list[str]:
    markers = {name for ecosystem in ECOSYSTEMS for name in ecosystem.markers}
    directories = {
        directory
        for directory, _, name in (path.partition("/") for path in project.paths)
        if name in markers and not (AUXILIARY.fullmatch(directory) or re.match("-|test", directory))
    }
    return sorted(directories) if len(directories) <= _MAX_SUBPROJECTS else []


def _join_steps(groups: Sequence[tuple[_Plan, Sequence[str]]]) -> str:
    """Join the commands of some plans, so that no plan's directory or variables reach the next."""
    scripts = dict.fromkeys((plan.directory, " && ".join(steps)) for plan, steps in groups if steps)
    parts = []
    for directory, script in scripts:
        if directory:
            parts.append(f"(cd {quote_posix(directory)} && {script})")
        else:
            parts.append(f"({script})" if "export " in script and len(scripts) > 1 else script)
    return " && ".join(parts)
