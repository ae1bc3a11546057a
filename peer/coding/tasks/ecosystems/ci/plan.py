"""Choose the CI jobs that test a project, and turn them into a setup and a check.

A job's installations become the setup, and its other commands up to the last test become the
check. After the tests come only a package's build and the linters whose versions a lock file fixes.
No command that is seen to publish, or to need root or a secret, is taken; the sandbox stops the
others. A job is left out whole if it is meant for that, or if its tests may need anything else that
cannot run here.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterable, Sequence
from functools import cache
from itertools import groupby, product
from pathlib import PurePosixPath
from typing import NamedTuple

from peer.coding.tasks.ecosystems import node, python
from peer.coding.tasks.ecosystems.ci.commands import Command, list_commands, match_purpose
from peer.coding.tasks.ecosystems.ci.jobs import WORKSPACE, Job, list_jobs
from peer.coding.tasks.ecosystems.project import AUXILIARY, Commands, Project
from peer.coding.tasks.ecosystems.table import ECOSYSTEMS
from peer.engines.omissions import Omission
from peer.home.text import one_line
from peer.platform.shell import quote_posix
from soma_protocol.records import replace

_MAX_CHOSEN_JOBS = 16
_MAIN_JOB = re.compile(r"(?i)job \S*(test|build|check|\bci\b)")
# A language's programs, and the names of the actions that provide them.
_LANGUAGES = {
    "Python": r"python[\d.]*|pip3?|pytest|uv|poetry",
    "JavaScript": r"node|npm|npx|pnpm|yarn|bunx?|deno",
    "Rust": "cargo",
    "Go": "go",
    "Java": r"java|mvnw?|gradlew?",
    "Ruby": r"ruby|bundle|rake",
    "C": r"cmake|ctest",
}
_KNOWN_PROGRAM = re.compile(
    "|".join(_LANGUAGES.values()) + r"|make|bash|sh|mkdir|cp|mv|rm|ln|cat|touch|chmod|test|\["
    r"|echo|printf|cd|export|for|if|then|else|do|done|fi|exit"
)
# Manifests offer another way to test if one of these is missing.
_OPTIONAL_PROGRAMS = {"bun", "deno", "just", "pdm", "pipenv", "composer", "dotnet", "mix", "swift"}
_LOCKS = ("package-lock.json", "pnpm-lock.yaml", "yarn.lock", "bun.lock", "uv.lock", "poetry.lock")


class JobPlan(NamedTuple):
    """The commands that stand for a job.

    Attributes:
        name: The job's name for users.
        languages: The languages whose programs it uses.
        directories: The directories in which it tests.
        parts: The packages that its tests name, or else those directories.
        installs: Its commands that install dependencies.
        checks: Its commands that build and test.
    """

    name: str
    languages: frozenset[str]
    directories: frozenset[str]
    parts: frozenset[str]
    installs: tuple[Command, ...]
    checks: tuple[Command, ...]


def choose_jobs(project: Project) -> tuple[list[JobPlan], list[Omission], set[str]]:
    """Choose among the jobs with tests.

    Returns:
        The jobs to run, the reasons why others cannot run here, and the languages with a part that
        only those others test.
    """
    plans, problems = [], {}
    unusable = set[tuple[str, str]]()
    project = replace(project, read=cache(project.read))
    packages = _list_packages(project)
    for job in {str(job): job for job in list_jobs(project)}.values():
        commands = list(list_commands(project, job.steps))
        if not any(map(_is_test, commands)):
            continue
        commands = _drop_blocked_end(commands)
        needed = commands[: _count_needed(commands)]
        found = (_find_problem(project, command, needed) for command in needed)
        parts = _list_parts(packages, needed)
        if re.match(r"(?i)job \S*(deploy|publish|release)", job.name):
            problems[job.name] = "it publishes"
        elif problem := job.problem or next(filter(None, found), ""):
            problems[job.name] = problem
            unusable.update(product(_list_languages(job, needed) or _LANGUAGES, parts))
        else:
            plans.append(_plan_job(project, job, commands, parts))
    # A job whose commands only happen to include tests is no substitute for the project's own.
    plans = [
        plan
        for plan in plans
        if any(map(_names_tests, plan.checks)) or (not problems and _MAIN_JOB.match(plan.name))
    ]
    chosen: list[JobPlan] = []
    # Jobs that test with other dependencies or options have longer commands than the main one.
    plans.sort(key=lambda plan: (len(_join_texts(plan.installs)), len(_join_texts(plan.checks))))
    for plan in plans:
        if len(chosen) < _MAX_CHOSEN_JOBS and _adds_tests(project, plan, chosen):
            chosen.append(plan)
    names = {plan.name for plan in plans}
    omissions = [
        Omission("ci_job", name, one_line(problem, 200))
        for name, problem in problems.items()
        if name not in names
    ]
    for plan in chosen:
        unusable -= {
            (language, part)
            for language, part in unusable
            if language in (plan.languages or _LANGUAGES)
            and any(map(PurePosixPath(part).is_relative_to, plan.parts))
        }
    return chosen, omissions, {language for language, _ in unusable}


def _list_packages(project: Project) -> set[str]:
    markers = "|".join(re.escape(name) for row in ECOSYSTEMS for name in row.markers)
    return set(map(posixpath.dirname, project.find(f"(?!.*test.*/).+/({markers})")))


def _list_parts(packages: Collection[str], commands: Iterable[Command]) -> frozenset[str]:
    parts = set[str]()
    for command in filter(_is_test, commands):
        words = [] if command.directory else re.findall(r"[\w.-]+", command.text)
        named = [package for package in packages if posixpath.basename(package) in words]
        parts.update(named or [command.directory])
    return frozenset(parts)


def _is_test(command: Command) -> bool:
    """Return whether a command runs tests, other than those of the scripts or the examples."""
    arguments = command.programs[-1].split()[1:] if command.programs else []
    paths = [word for word in arguments if "/" in word and re.search("test|spec", word)]
    places = [posixpath.join(command.directory, path) for path in paths] or [command.directory]
    tops = {posixpath.normpath(place).split("/")[0] for place in places if place}
    is_auxiliary = tops and all(top != "." and AUXILIARY.fullmatch(top) for top in tops)
    is_script = len(paths) == 1 and paths == arguments[:1]  # As in `node scripts/test.js`.
    return command.purpose == "test" and (is_script or not is_auxiliary)


def _join_texts(commands: Iterable[Command]) -> str:
    return " ".join(each.text for each in commands if each.purpose in ("install", "test"))


def _names_tests(command: Command) -> bool:
    return "test" in map(match_purpose, command.programs)


def _adds_tests(project: Project, plan: JobPlan, chosen: Sequence[JobPlan]) -> bool:
    """Return whether a job tests another part than the chosen ones, and not in another way."""
    rivals = [
        other
        for other in chosen
        if other.directories >= plan.directories and other.languages >= plan.languages
    ]

    def list_new_words(own: Sequence[Command], others: Sequence[Command]) -> set[str]:
        words, known = ({*re.split("[ =]", _join_texts(each))} for each in (own, others))
        return {word for word in words - known if not word.startswith("-")}

    def selects_other_part(other: JobPlan) -> bool:
        if not (words := list_new_words(plan.checks, other.checks)):
            return False
        words |= list_new_words(plan.installs, other.installs)
        names = (re.escape(posixpath.basename(word.strip("'\"/"))) for word in words)
        return other.name == plan.name or all(project.find(f"(.*/)?{name}/.*") for name in names)

    return all(map(selects_other_part, rivals))


def _count_needed(commands: Sequence[Command]) -> int:
    return max(index for index, command in enumerate(commands, 1) if _is_test(command))


def _drop_blocked_end(commands: list[Command]) -> list[Command]:
    """Return the commands before a blocked one, if they already test each of the directories."""
    untested = {command.directory for command in filter(_is_test, commands)}
    for index, command in enumerate(commands):
        if command.is_blocked and command.purpose not in ("machine", "lint") and not untested:
            return commands[:index]
        if _is_test(command):
            untested.discard(command.directory)
    return commands


def _find_problem(project: Project, command: Command, commands: Sequence[Command]) -> str:
    """Return the reason why a command that comes before a job's last test cannot run here."""
    if command.is_blocked and command.purpose not in ("machine", "lint"):
        return f"`{command.text}` cannot run here"
    declared = " ".join(each.text for each in commands if re.search("pip3? install", each.text))
    for name in sorted(_OPTIONAL_PROGRAMS.intersection(_list_names(command))):
        if command.purpose not in ("machine", "lint") and name not in declared.split():
            return "" if project.has_program(name) else f"it needs the program {name}"
    if command.purpose != "other":
        return ""
    place = project.enter(command.directory)
    for name in (program.partition(" ")[0] for program in command.programs):
        is_launched = not re.search(rf"(?m)(^|[;&|=] *){re.escape(name)}", command.text)
        is_declared = name in re.findall(r"[\w-]+", declared + place.read("pyproject.toml"))
        is_own = posixpath.normpath(name) in place.paths
        if not (is_launched or is_declared or is_own or _KNOWN_PROGRAM.fullmatch(name)):
            return f"it needs the program {name}"
    return ""


def _plan_job(
    project: Project, job: Job, commands: Sequence[Command], parts: frozenset[str]
) -> JobPlan:
    commands = [command for command in commands if not command.is_blocked]
    # A script such as `coverage` only repeats the tests that the job also runs by their name.
    tested = {each.directory for each in commands if _is_test(each) and _names_tests(each)}
    commands = [
        each
        for each in commands
        if each.purpose != "test" or _names_tests(each) or each.directory not in tested
    ]
    count = _count_needed(commands)
    needed = [each for each in commands[:count] if each.purpose not in ("machine", "lint")]
    # An installation may need the files that an earlier command creates.
    first_test = next(index for index, each in enumerate(needed) if each.purpose == "test")
    installs = [index for index in range(first_test) if needed[index].purpose == "install"]
    split = installs[-1] + 1 if installs else 0
    # Setup is not repeated after a change to the code, so the check repeats what it has built.
    checks = [each for each in needed[:split] if each.purpose != "install"] + needed[split:]
    # Linters come last, so that a deliberately broken file reaches the tests.
    checks += [each for each in commands[count:] if each.purpose == "build"]
    checks += [each for each in commands if each.purpose == "lint" and _is_locked(project, each)]
    languages = _list_languages(job, needed)
    directories = frozenset(each.directory for each in needed if _is_test(each))
    return JobPlan(job.name, languages, directories, parts, (*needed[:split],), (*checks,))


def _list_languages(job: Job, commands: Iterable[Command]) -> frozenset[str]:
    names = {name for each in commands for name in _list_names(each)}
    provided = {name for step in job.steps for name in re.findall(r"setup-(\w+)", step.action)}
    return _find_languages(names) or _find_languages(provided)


def _list_names(command: Command) -> list[str]:
    """Return the names of a command's programs, and of the one that launches the first."""
    texts = (command.text, *command.programs)
    return [posixpath.basename(text.partition(" ")[0]) for text in texts]


def _find_languages(names: set[str]) -> frozenset[str]:
    return frozenset(
        language
        for language, pattern in _LANGUAGES.items()
        if any(re.fullmatch(pattern, name) for name in names)
    )


def _is_locked(project: Project, command: Command) -> bool:
    names = [posixpath.join(place, name) for place in ("", command.directory) for name in _LOCKS]
    return bool(re.match(r"(npm|pnpm|yarn|bun|uv|poetry) ", command.text)) and project.has(*names)


def format_job(project: Project, plan: JobPlan, environment: str | None) -> Commands:
    """Return a job's shell commands.

    Args:
        project: The repository.
        plan: The job.
        environment: The directory in which another setup creates `.venv`, or None.
    """
    commands = (*plan.installs, *plan.checks)
    text = " ".join(word for each in commands for word in (*each.context, each.text))
    setup: list[str] = []
    prelude: list[str] = []
    if "Python" in plan.languages:  # CI's own interpreter accepts packages, unlike the user's.
        uses_python = (
            each for each in commands if "Python" in _find_languages({*_list_names(each)})
        )
        directory = next(uses_python, commands[0]).directory if environment is None else environment
        setup, prelude = python.provide_environment(
            project, directory, text, is_new=environment is None
        )
    prelude.append("export CI=true")
    if WORKSPACE in text:
        prelude.append(f'export {WORKSPACE[1:]}="$PWD"')
    if plan.installs:
        setup += [*prelude, *_format_commands(project, plan.installs)]
    return Commands(tuple(setup), (*prelude, *_format_commands(project, plan.checks)))


def _format_commands(project: Project, commands: Iterable[Command]) -> list[str]:
    steps = []
    for context, group in groupby(commands, lambda command: command.context):
        texts = [_format_command(project, command) for command in group]
        steps += [f"({' && '.join([*context, *texts])})"] if context else texts
    return steps


def _format_command(project: Project, command: Command) -> str:
    text = re.sub(r"^mkdir (?!-)", "mkdir -p ", command.text)  # An agent repeats the check.
    if re.search(r"[\n;&|<(`{\[]", re.sub(r"'[^']*'|\"[^\"]*\"|\w?\[[\w,-]+\]", "", text)):
        script = node.launch_managers(project, command.directory, text)
        return f"bash -eo pipefail -c {quote_posix(script)}"
    if command.purpose == "install":
        text = python.adapt_installation(project.enter(command.directory), text)
    return node.adapt_command(project, command.directory, text)
