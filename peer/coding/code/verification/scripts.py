"""Find the files that a check's commands run, also through Makefiles and other scripts.

Nothing is executed, so the result is an estimate. A file that a command only reads (`mypy app.py`),
or whose output it examines (`./app | grep 12`), is the subject of the check and not a part of it.
"""

from __future__ import annotations

import fnmatch
import json
import posixpath
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from itertools import dropwhile, islice, pairwise

from peer.coding.code.verification.file_names import (
    SCRIPT_SUFFIX,
    Role,
    classify_name,
    match_path,
)

_MAX_SCRIPTS = 200
_MAX_DIRECTORIES = 20
_MAX_LINE_CHARS = 4_000
_WRAPPER = re.compile(
    r"-.*|\w+=.*|\d+[sm]?|\$_|if|then|else|do|while|exec|env|time|timeout|nice|xargs|command|run"
    r"|\.|source|uv|poetry|pdm|pipenv|bundle|npx|cross-env|coverage|c8|nyc|xvfb-run|pipefail"
    r"|(.*/)?((ba|da|z)?sh|(env)?python[\d.]*|node|tsx|ts-node|deno|ruby|perl|php|pwsh)"
)
_TEST_RUNNERS = frozenset(("pytest", "unittest", "mocha", "tape", "tap", "ava", "bats", "jasmine"))
_TOOLS = _TEST_RUNNERS | {"jest", "vitest", "eslint", "ruff", "mypy", "flake8", "pylint", "tsc"}
_FILE_OPTION = re.compile(r"-[cfpr]|--(config(-file)?|rcfile|require|import|file|project)")
_COMMAND_FILES = {
    "make": ("GNUmakefile", "makefile", "Makefile"),
    "just": ("justfile", "Justfile"),
    "tox": ("tox.ini", "tox.toml"),
    "nox": ("noxfile.py",),
    "pre-commit": (".pre-commit-config.yaml",),
    "mocha": (".mocharc.json", ".mocharc.yml", ".mocharc.js", ".mocharc.cjs"),
    "jest": ("jest.config.js", "jest.config.cjs", "jest.config.ts"),
}
_PACKAGE_MANAGERS = ("npm", "yarn", "pnpm", "bun", "run-s", "run-p", "npm-run-all")
_ALL_WORKSPACES = frozenset(("--workspaces", "workspaces", "--recursive", "-r"))
_TOOL_DIRECTORIES = "/{script,scripts,tools,ci,.ci,.github,hack,checks,qa}/**"
_CHECK_NAME = re.compile(
    r"(\b|_|run|self)(tests?|checks?|verify|validate|lint|ci|qa|smoke)(\b|_)[^/]*(/__main__.py)?$"
)
_VERDICT = re.compile(r"assert|pytest|unittest|subprocess|child_process|[eE]xit(?!\(main)|grep -q")
_EXAMINED_OUTPUT = re.compile(r"[$<]\(|`|\|\s*(grep|diff|cmp|jq|wc)\b|>\s*(?!\S*log\b)\w")
_WORD = re.compile(r"[\w$./*=+-][\w$./*=+:@-]*")


class ScriptFinder:
    """The files and programs that some commands reach.

    Attributes:
        roles: The role of each such file.
        programs: The programs' names.
        installed_modules: The paths, without a suffix, that would shadow a module of `python -m`.
        uncertain_scripts: The files in `roles` that may be the product instead.
    """

    def __init__(
        self, commands: str, paths: Collection[str], read_text: Callable[[str], str | None]
    ) -> None:
        self.roles: dict[str, Role] = {}
        self.programs: set[str] = set()
        self.installed_modules: set[str] = set()
        self.uncertain_scripts: set[str] = set()
        self._paths = paths
        self._read_text = read_text
        self._directories = [""]
        self._sources = [("", commands)]
        for origin, text in self._sources:  # The list grows during the loop.
            if match_path(origin, f"*.{{py,rb,{SCRIPT_SUFFIX}}} .mocharc.*"):
                self._scan_program(origin, text)
            else:
                self._scan_shell(origin, text)

    def _add_source(self, origin: str, text: str | None = None) -> None:
        if len(self._sources) < _MAX_SCRIPTS:
            source = (origin, text or self._read_text(origin) or "")
            if source not in self._sources:
                self._sources.append(source)

    def _add_script(self, path: str) -> None:
        self.roles[path] = "configuration"
        self._add_source(path)
        if not (_CHECK_NAME.search(path) or classify_name(path)):
            self.uncertain_scripts.add(path)

    def _scan_program(self, origin: str, text: str) -> None:
        """Follow a program to its helpers, but not to the product that it imports."""
        if classify_name(origin) == "test":
            return
        for word in dict.fromkeys(re.findall(r"[\w./-]+", text)):
            for path in self._resolve(origin, word):
                if match_path(path, f"{_TOOL_DIRECTORIES} *.sh *setup.{SCRIPT_SUFFIX}"):
                    self._add_script(path)

    def _scan_shell(self, origin: str, text: str) -> None:
        variables = dict(re.findall(r"(?m)^(\w+) *[:?]?= *(.{0,200})", text))
        variables |= dict(re.findall(r"\bfor (\w+) in ([^\s;]{1,200})", text), MAKE="make")
        for full_line in text.replace("\\\n", " ").splitlines():
            line = re.sub(
                r"\$(?:[({](\w+)[)}]|\$?(\w+))",
                lambda use: variables.get(use[1] or use[2], "$_"),
                full_line[:_MAX_LINE_CHARS],
            )
            line = re.sub(r"\$\(dirname [^)]*\)|\{toxinidir\}", "$_", line)
            line = re.sub(r"""(^|\s)#.*|["']|^\s*(commands\w*\s*=|entry:)|^\t[@-]+""", "", line)
            for pipeline in re.split(r"&&|\|\||;", line):
                self._find_expected_output(origin, pipeline)
                is_examined = bool(_EXAMINED_OUTPUT.search(pipeline))
                for command in re.split(r"[|(`]", pipeline):
                    self._scan_command(origin, _WORD.findall(command), is_examined)

    def _find_expected_output(self, origin: str, pipeline: str) -> None:
        """Find the file with which a pipeline compares a program's output."""
        comparison = re.search(r"(?<!git )\b(diff|cmp) (.*)", re.sub(r"<\([^)]*\)", "", pipeline))
        if comparison and not re.search(r"\b(echo|printf)\b", pipeline):
            paths = set(self._resolve(origin, *_WORD.findall(comparison[2])))
            for path in paths:
                if len(paths) == 1 and match_path(path, "*.{out,ok,ref,txt,json,csv} *expect*"):
                    self.roles[path] = "test"

    def _scan_command(self, origin: str, words: Sequence[str], is_examined: bool) -> None:
        program, *arguments = list(dropwhile(_WRAPPER.fullmatch, words)) or [""]
        name = posixpath.basename(program).partition("@")[0]  # As in `npx pnpm@10`.
        self.programs.add(name)
        self._follow_options(origin, name, words)
        for path in self._resolve(origin, *_COMMAND_FILES.get(name, ())):
            self._add_source(path)
        if name in _PACKAGE_MANAGERS:
            self._follow_package_scripts(origin, arguments)
        if name == "yarn" and "yarn" not in arguments and {*arguments[:1]} & {"node", *_TOOLS}:
            self._scan_command(origin, arguments, is_examined)
        if name in _TEST_RUNNERS and not any("doctest" in word for word in words):
            for previous, argument in pairwise([program, *arguments]):
                if "." in argument and not previous.startswith("--"):
                    for path in self._resolve(origin, argument.partition("::")[0]):
                        self.roles.setdefault(path, "test")
        # A bare name is looked up in PATH, and `node --check` or `sh -n` only parses its file.
        wrappers = set(words[: -len(arguments) - 1])
        if (wrappers or "/" in program) and wrappers.isdisjoint(("--check", "-n")):
            for path in self._resolve(origin, program):
                is_library = bool(wrappers & {".", "source"})
                if _CHECK_NAME.search(path) or (
                    not is_examined and self._gives_verdict(origin, path, is_library)
                ):
                    self._add_script(path)

    def _follow_options(self, origin: str, name: str, words: Sequence[str]) -> None:
        for option, value in pairwise(part for word in words for part in word.split("=")):
            if option in ("cd", "-C", "--prefix") and len(self._directories) < _MAX_DIRECTORIES:
                self._directories.append(value)
            elif (option, value) == ("-m", name) and not any(self._resolve(origin, value)):
                self.installed_modules.update(
                    posixpath.normpath(posixpath.join(directory, value.partition(".")[0]))
                    for directory in self._directories
                )
            elif option == "include" or (
                _FILE_OPTION.fullmatch(option) and name in (*_TOOLS, *_COMMAND_FILES)
            ):
                for path in self._resolve(origin, value):
                    self._add_script(path)

    def _gives_verdict(self, origin: str, path: str, is_library: bool) -> bool:
        """Return whether a file that a command runs judges the product, rather than being it."""
        if match_path(path, _TOOL_DIRECTORIES) or classify_name(path):
            return True
        if classify_name(origin) == "test" or match_path(path, "/{src,lib}/**"):
            return False
        text = self._read_text(path) or ""
        is_shell = path.endswith(".sh") or re.match(r"#!.*sh\b", text)
        return bool((is_shell and not is_library) or _VERDICT.search(text))

    def _follow_package_scripts(self, origin: str, arguments: Sequence[str]) -> None:
        patterns = ["test" if word == "t" else word for word in arguments]
        is_recursive = not _ALL_WORKSPACES.isdisjoint(arguments)
        manifests = ["package.json", *(["*/package.json"] if is_recursive else [])]
        for path in islice(self._resolve(origin, *manifests), _MAX_SCRIPTS):
            with suppress(ValueError, LookupError, TypeError, AttributeError, RecursionError):
                for name, command in json.loads(self._read_text(path) or "")["scripts"].items():
                    names = (name, re.sub("^(pre|post)", "", name))
                    if command and any(fnmatch.filter(names, pattern) for pattern in patterns):
                        self._add_source(path, str(command))

    def _resolve(self, origin: str, *words: str) -> Iterator[str]:
        """Yield the files that some words can mean as paths, patterns or names of modules."""
        for directory in dict.fromkeys([posixpath.dirname(origin), *self._directories]):
            for word in filter(None, words):
                path = posixpath.normpath(posixpath.join(directory, word.removeprefix("$_/")))
                module = path.replace(".", "/")
                names = (path, f"{path}.js", f"{module}.py", f"{module}/__main__.py")
                yield from (name for name in names if name in self._paths)
                if "*" in path and word.strip("*/"):
                    yield from fnmatch.filter(self._paths, path.replace("**/", "*"))
