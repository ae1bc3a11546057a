"""Split the steps of a CI job into shell commands, and tell the purpose of each.

The purpose comes from the program and its subcommand, and from the package scripts, Make recipes
and shell scripts that it starts. A program that is not known is never taken for a harmless one.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Literal, NamedTuple, get_args

from peer.coding.tasks.ecosystems.build_tools import MAKEFILES
from peer.coding.tasks.ecosystems.ci.jobs import WORKSPACE, Step
from peer.coding.tasks.ecosystems.node import LINTER, ONLINE
from peer.coding.tasks.ecosystems.project import Project
from peer.engines.json_fields import get_text, read_object
from peer.platform.shell import quote_posix, split_posix

# A command with several purposes counts for the first.
Purpose = Literal["test", "install", "build", "other", "lint", "machine", "blocked"]

_MAX_SCRIPT_CHARS = 6_000
_MAX_CALLS = 60
_PIECE = re.compile(r"""(?:"[^"\n]*"|'[^'\n]*'|(?<!&)&(?!&)|[^;&\n])+""")
_COMPOUND = re.compile(
    r"(?m)(^|[;&]) *((if|for|while|until|case|pushd) |[({]|\w+\(\))|<<|\|\||& *$"
)
_STATE = re.compile(r"(cd|export|source|\.|unset) |\w+=\S*$")
_ASSIGNMENT = re.compile(r"""echo (["']?)(.+)\1 *>> *"?\$\{?GITHUB_(ENV|PATH)\}?"?""")
_LAUNCHER = re.compile(
    r"([\s(@{-]|(if|then|else|do|exec|env|time|bash|sh|\w+=(\"[^\"]*\"|'[^']*'|\S*)|\S*python[\d.]*"
    r"( -\w+)* -m|(uv|poetry|pdm|pipenv|coverage) run( --?(with|extra|group|package) \S+| -\S+)*"
    r"|(bundle|pnpm|npm) exec|(npx|bunx|cross-env|nyc|c8)( -\S+)*) +"
    r"|\S*(venv|node_modules)/\.?bin/)*"
)
_MANAGER = r"(npm|pnpm|yarn|bun)"
_OPTIONS = r"( (--(prefix|filter|dir|cwd|directory|project)|-[CF]) \S+| -\S+)*"
# The first pattern that matches a command's start decides.
_PURPOSES: tuple[tuple[Purpose, str], ...] = (
    (
        "machine",
        r"(sudo )?(apt|apt-get|apk|dnf|yum|brew|sysctl)|(echo|printf)(?!.*>)",
    ),
    ("machine", r"echo .*GITHUB_(OUTPUT|STEP_SUMMARY)\S*"),
    ("blocked", rf"{_MANAGER}( run)? (\S+:)?(perf|bench)\S*"),  # These measure the machine.
    ("machine", r"set|ls|pwd|env|which|true|fi|done|corepack|rustup|git (config|fetch|submodule)"),
    ("machine", r"\S+ (--version|-[vV]|version|env|list|freeze)$|\S+ (config|cache|store)"),
    ("machine", r"uv (python|venv( \.venv)?$)|pip3? install( -U| --upgrade)? pip$"),
    ("machine", r"(pipx? install|npm (i|install)( -\S+)+) (uv|poetry|corepack|npm|pnpm|yarn)\S*$"),
    ("test", r"pytest|unittest|jest|vitest|mocha|ava|tap|rspec|ctest|\S*phpunit|node .*--test"),
    (
        "blocked",
        r"(?!-)(\S+ )*?([\w./]\S*[:/_-])?(deploy|publish|release|upload|push)(?![a-z_])\S*",
    ),
    ("blocked", r"sudo|docker\S*|podman|curl|wget|ssh|kubectl|tox|nox|xvfb-run|sed -i\S*"),
    ("blocked", r"aws|az|gcloud|gh|helm|terraform|rsync|scp|twine|vercel|netlify|heroku|fly(ctl)?"),
    ("blocked", r"uv tool install|cargo (\+\S+|miri|nextest|llvm-cov|hack)"),
    ("blocked", rf"{_MANAGER}( \S+)*? (add|update|up|-g|--global)|.*\b(playwright|cypress)"),
    ("install", rf"{_MANAGER}{_OPTIONS} (ci|i|install)|yarn( --\S+)*$|pip3? install|venv"),
    ("install", rf"(uv|poetry|pdm|pipenv|bundle|composer){_OPTIONS} (pip )?(sync|install)"),
    ("install", r"go mod download|cargo fetch|mix deps\.get|dotnet restore"),
    ("blocked", r"(?!make|\S*mvn)\S+ install"),
    ("lint", r"ruff|black|isort|flake8|mypy|pyright|pre-commit|rubocop|cargo (fmt|clippy)|go vet"),
    ("test", r"(cargo|go|deno|dotnet|mix|swift|\S*(rake|rails)|python\S* \S*manage\.py) test"),
    ("test", r"(\S*mvnw?|\S*gradlew?)( \S+)*? (\S*:)?(test|verify|check|build)"),
    ("test", rf"({_MANAGER}|make|just|turbo|nx|lerna)( \S+)*? (tests?([:_-]\S+)?|jest|vitest)"),
    ("test", r"((node|python\S*|ruby) |(?=\S*(/|\.sh)))\S*(\b|_|run)tests?(\b|_)\S*"),
    ("build", rf"{_MANAGER}( \S+)*? (build|compile)"),
)
# These actions only provide a language, or move files and reports.
_HARMLESS_ACTION = re.compile(
    r"(?i)\w[^@]*(checkout|setup|cache|artifact|toolchain|(npm|yarn)-install|install-poetry|cov"
    r"|harden|filter|report|validation)"
)
_SECRET = re.compile(r"\$\{\{[^}]{0,200}\b(secrets\b|github\.token)")
# Another version of a compiler has other warnings.
_UNUSABLE_VALUE = re.compile(r"\$\{\{|-D ?warnings|-Werror")


class Command(NamedTuple):
    """A shell command of a job.

    Attributes:
        text: The command. A script with control flow is one command.
        directory: Its directory, relative to the top of the repository.
        context: The commands that enter that directory and set its variables.
        purpose: Its role in the job. With `machine`, it has no bearing on the tests here.
        programs: The programs that it starts itself, with their arguments.
        is_blocked: Whether it publishes, or needs root, a secret or anything else of CI's own.
    """

    text: str
    directory: str
    context: tuple[str, ...]
    purpose: Purpose
    programs: tuple[str, ...]
    is_blocked: bool


def split_script(script: str) -> list[str]:
    """Return the commands in a shell script, without comments."""
    script = re.sub(r"(?m)(^|\s)#( .*|!.*|$)|^\s*#.*", "", re.sub(r" *\\\n *", " ", script))
    return list(filter(None, map(str.strip, _PIECE.findall(script))))


def list_commands(project: Project, steps: Iterable[Step]) -> Iterator[Command]:
    """Yield the commands of some steps, and a blocked one for each action that matters."""
    exported: list[str] = []
    for step in steps:
        if _is_foreign(step) or len(step.script) > _MAX_SCRIPT_CHARS:
            yield Command(step.action or step.script, "", (), "other", (), is_blocked=True)
        elif step.script.strip():
            yield from _split_step(project, step, exported)


def _is_foreign(step: Step) -> bool:
    """Return whether a step is an action that changes what the later commands find."""
    moves_checkout = "checkout" in step.action and step.variables.keys() & {"path", "repository"}
    is_unstable = re.search("nightly|miri", f"{step.action} {step.variables.get('toolchain')}")
    return bool(
        step.action and (moves_checkout or is_unstable or not _HARMLESS_ACTION.match(step.action))
    )


def _split_step(project: Project, step: Step, exported: list[str]) -> Iterator[Command]:
    """Yield a step's commands, and add the variables that it sets for later steps to `exported`."""
    pieces = split_script(step.script)
    if _COMPOUND.search(step.script) or not all(map(split_posix, pieces)):
        pieces = [step.script.strip()]
    directory = posixpath.normpath(step.directory)
    context = [f"cd {quote_posix(directory)}"] if directory != "." else []
    context += [
        f"export {name}={_quote_value(value)}"
        for name, value in step.variables.items()
        if re.fullmatch(r"\w+", name, re.ASCII) and not _UNUSABLE_VALUE.search(value)
    ]
    context += exported
    has_version = any("matrix." in value for value in step.variables.values())
    has_secret = any(map(_SECRET.search, step.variables.values()))
    for text in pieces:
        if (match := _ASSIGNMENT.fullmatch(text)) and not _has_unknown(match[2], context):
            assignment = match[2] if match[3] == "ENV" else f"PATH={match[2]}:$PATH"
            name, _, value = assignment.partition("=")
            exported.append(f'export {name}="{value}"')
        elif _STATE.match(text) and split_script(text) == [text]:
            context.append(re.sub("^source ", ". ", text))
            if text.startswith("cd "):
                target = "".join(split_posix(text)[-1:])
                directory = posixpath.normpath(posixpath.join(directory, target))
        else:
            place = "" if directory == "." else directory
            purpose, is_blocked = _find_purpose(project.enter(place), text)
            if has_secret or _SECRET.search(text):
                # The tests of a pull request from a fork also have to pass without such a step.
                purpose, is_blocked = "machine" if purpose == "other" else purpose, True
            is_blocked |= place.startswith(("/", "..", "~")) or _has_unknown(text, context)
            is_blocked |= has_version and purpose == "other"
            is_blocked |= any(map(_nests_blocked, context))
            yield Command(text, place, tuple(context), purpose, _list_programs(text), is_blocked)


def _quote_value(value: str) -> str:
    parts = [part and quote_posix(part) for part in value.split(WORKSPACE)]
    return f'"{WORKSPACE}"'.join(parts)


def _has_unknown(command: str, context: Iterable[str]) -> bool:
    """Return whether a command or its context uses an expression or a variable of CI's own."""
    text = " ".join([*context, command])
    known = {*re.findall(r"\b(\w+)(?:=| in )", text), "HOME", "PATH", "PWD", "CI", WORKSPACE[1:]}
    return "${{" in text or not known.issuperset(re.findall(r"\$\{?([A-Za-z_]\w*)", text))


def _list_programs(script: str) -> tuple[str, ...]:
    pieces = (part for piece in split_script(script) for part in re.split(r"\|\|", piece))
    return tuple(_LAUNCHER.sub("", piece, count=1).strip("\"')} ") for piece in pieces)


def _find_purpose(project: Project, text: str) -> tuple[Purpose, bool]:
    """Return the purpose of a command, given all that it starts, and whether it is blocked."""
    named: set[Purpose] = set()
    started: set[Purpose] = set()
    pending = list(_list_programs(text))
    for program in islice(pending, _MAX_CALLS):  # The list grows during the loop.
        callee = _read_callee(project, program)[:_MAX_SCRIPT_CHARS]
        (named if callee else started).add(match_purpose(program))
        if re.search(r"\$[{(]?GITHUB_", callee) or _nests_blocked(program):
            started.add("blocked")
        pending += [each for each in _list_programs(callee) if each not in pending]
    purposes = (named - {"other"}) | started
    is_blocked = "blocked" in purposes or len(pending) > _MAX_CALLS
    if started - {"machine"} == {"lint"}:
        return "lint", is_blocked  # A script such as `test:types` runs no test.
    if "test" in purposes and re.search(r"\|\| *(true|:|echo|exit 0)", text):
        return "machine", is_blocked  # Its failure does not count.
    purposes.add("other" if is_blocked else "machine")
    return min(purposes - {"lint"}, key=get_args(Purpose).index), is_blocked


def _nests_blocked(command: str) -> bool:
    """Return whether a blocked program follows a pipe, or is in a command substitution."""
    return "blocked" in map(match_purpose, re.split(r" \| +|\$\(|`", command)[1:])


def match_purpose(program: str) -> Purpose:
    """Return the purpose that a program and its arguments show by themselves."""
    if not program or ONLINE.match(program):
        return "machine"
    if LINTER.match(program):
        return "lint"
    matches = (name for name, start in _PURPOSES if re.match(f"({start})( |$)", program[:500]))
    return next(matches, "other")


def _read_callee(project: Project, program: str) -> str:
    """Return the package script, the Make recipes or the shell script that a command starts."""
    name, *arguments = program.split() or [""]
    words = [word for word in arguments if word[0] != "-" and word != "run"]
    if re.fullmatch(_MANAGER, name) and words:
        scripts = read_object(project.parse("package.json"), "scripts")
        stages = ("pre", "", "post") if words[0] in scripts else ()
        return "\n".join(get_text(scripts, stage + words[0]) for stage in stages).strip()
    if name in ("make", "$(MAKE)"):
        makefile = "".join(map(project.read, MAKEFILES)).replace("\\\n", " ")
        rules = re.findall(r"(?m)^(\w[\w./-]*) *:(?!=)([^#\n]*).*((?:\n\t.*)*)", makefile)
        called = [rule for rule in rules if rule[0] in words] if words else rules[:1]
        return "\n".join(
            "\n".join([recipe, *(f"make {target}" for target in needs.split())])
            for _, needs, recipe in called
        )
    text = project.read(posixpath.normpath(name)) if "/" in name or name.endswith(".sh") else ""
    return text if name.endswith(".sh") or re.match(r"#!.*sh\b", text) else ""
