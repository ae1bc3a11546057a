"""Restore the sections that belong to the check in a file that also belongs to the product.

A manifest keeps its new dependencies, exports and version. A source file keeps its new code.
"""

from __future__ import annotations

import ast
import configparser
import io
import json
import re
import warnings
from collections.abc import Iterator, MutableMapping
from typing import Any

import tomlkit
from tomlkit.exceptions import TOMLKitError

from peer.coding.code.verification.file_names import BUILD_FILES, MAKEFILES, match_path

_JSON_KEYS = """
    config jest mocha ava tap c8 nyc babel eslintConfig eslintIgnore prettier standard xo
    tsd wireit
"""
_TOML_KEYS = """
    tool.pytest tool.coverage tool.tox tool.mypy tool.pyright tool.ty tool.ruff tool.pylint
    tool.flake8 tool.black tool.isort tool.poe tool.taskipy tool.pdm.scripts tool.hatch.envs
    project.entry-points.pytest11 tool.poetry.plugins.pytest11
    test lints lib.test lib.doctest lib.harness package.autotests profile.test workspace.lints
    workspace.default-members
"""
_INI_SECTION = re.compile(r"tool:|coverage:|tox:|testenv|mypy|flake8|pycodestyle|pylint|aliases")
_TEST_SETTING = re.compile(r"(?i)(?<!la)test|skip|exclude|ignore|enabled|onlyIf|\bexit")
_COMPILED_FILE = re.compile(r"(?!.*test)[\w/.-]+\.(o|c|cc|cpp|h|hpp)|\\")
_RUST_TESTS = re.compile(r"(?ms)^#\[cfg\(test\)\]\s*(?:pub )?mod (\w+)(?:;| \{\r?$.*?^\})")
_Definition = ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef


def restore_sections(path: str, old: str, new: str) -> str:
    """Return the `new` text of a file with the `old` text's tests and their settings.

    The result is exactly `new` if those have not changed, and `old` if they cannot be separated.
    """
    restorers = (
        (MAKEFILES, _restore_makefile),
        (f"{BUILD_FILES} *.cmake", _restore_build_file),
        ("pnpm-workspace.yaml", _restore_workspaces),
        ("*.json", _restore_json),
        ("*.toml", _restore_toml),
        ("*.cfg", _restore_ini),
        ("*.rs", _restore_rust_tests),
        ("*.py", _restore_doctests),
    )
    restore = next(function for names, function in restorers if match_path(path, names))
    try:
        return restore(old, new)
    except (
        ValueError,
        TypeError,
        AttributeError,
        RecursionError,
        TOMLKitError,
        configparser.Error,
    ):
        return old


def _restore_makefile(old: str, new: str) -> str:
    def drop_compiled_files(text: str) -> str:
        return re.sub(
            r" (\S{1,200})", lambda word: "" if _COMPILED_FILE.fullmatch(word[1]) else word[0], text
        )

    return new if drop_compiled_files(old) == drop_compiled_files(new) else old


def _restore_build_file(old: str, new: str) -> str:
    before, after = (list(filter(_TEST_SETTING.search, text.splitlines())) for text in (old, new))
    return new if before == after else old


def _restore_workspaces(old: str, new: str) -> str:
    before, after = (
        " ".join(re.findall(r"(?ms)^packages:.*?(?=^\w|\Z)", text)) for text in (old, new)
    )
    return old if _drops_workspaces(before, after) else new


def _drops_workspaces(old: object, new: object) -> bool:
    """Return whether a list of workspaces has lost a pattern or gained an exclusion."""
    before, after = (set(re.findall(r"[!\w.*/@-]+", str(value or ""))) for value in (old, new))
    return bool(before - after) or any(pattern.startswith("!") for pattern in after - before)


def _restore_json(old: str, new: str) -> str:
    before, after = json.loads(old or "{}"), json.loads(new)
    keys = [[key] for key in _JSON_KEYS.split()]
    if _drops_workspaces(before.get("workspaces"), after.get("workspaces")):
        keys.append(["workspaces"])
    scripts = before.get("scripts", {})
    has_wildcard = any(":*" in command for command in scripts.values())
    keys += [  # Other new scripts run only if a command names them.
        ["scripts", name]
        for name in scripts | after.get("scripts", {})
        if name in scripts or has_wildcard or name.startswith(("pre", "post", "install"))
    ]
    keys += [  # An alias or a local package could stand in for the test runner.
        ["devDependencies", name]
        for name, version in after.get("devDependencies", {}).items()
        if name in before.get("devDependencies", {}) and re.search("[:/]", version)
    ]
    if not sum(_restore_key(before, after, *key) for key in keys):
        return new
    indent = re.search(r"\n([ \t]{1,8})", new)
    return json.dumps(after, indent=indent[1] if indent else None, ensure_ascii=False) + "\n"


def _restore_toml(old: str, new: str) -> str:
    before, after = tomlkit.parse(old).unwrap(), tomlkit.parse(new).unwrap()
    changes = sum(_restore_key(before, after, *key.split(".")) for key in _TOML_KEYS.split())
    return tomlkit.dumps(after) if changes else new


def _restore_ini(old: str, new: str) -> str:
    before, after = configparser.RawConfigParser(), configparser.RawConfigParser()
    before.read_string(old)
    after.read_string(new)
    sections = {name: dict(after[name]) for name in after.sections()}
    former = {name: dict(before[name]) for name in before.sections()}
    names = filter(_INI_SECTION.match, former | sections)
    if not sum(_restore_key(former, sections, name) for name in names):
        return new
    restored = configparser.RawConfigParser()
    restored.read_dict(sections)
    output = io.StringIO()
    restored.write(output)
    return output.getvalue()


def _restore_key(
    before: MutableMapping[str, Any], after: MutableMapping[str, Any], key: str, *subkeys: str
) -> bool:
    """Copy a nested value or its absence into `after`, and return whether that changed it."""
    if subkeys:
        table = after.get(key, {})
        if is_changed := _restore_key(before.get(key, {}), table, *subkeys):
            after[key] = table
        return is_changed
    if before.get(key) == after.get(key):
        return False
    if key in before:
        after[key] = before[key]
    else:
        del after[key]
    return True


def _restore_rust_tests(old: str, new: str) -> str:
    modules = {module[1]: module[0] for module in _RUST_TESTS.finditer(old)}
    restored = _RUST_TESTS.sub(lambda module: modules.pop(module[1], module[0]), new)
    return restored + "".join(f"\n{module}\n" for module in modules.values())


def _restore_doctests(old: str, new: str) -> str:
    try:
        with warnings.catch_warnings(action="ignore"):
            before, after = (dict(_walk_definitions(ast.parse(text))) for text in (old, new))
    except SyntaxError, MemoryError:  # The old code must never be checked in place of the new.
        return new
    old_lines, lines = old.split("\n"), new.split("\n")
    for name, node in sorted(after.items(), key=lambda item: -getattr(item[1], "lineno", 0)):
        docstring = ast.get_docstring(before[name]) if name in before else None
        if docstring and ">>>" in docstring and docstring != ast.get_docstring(node) and node.body:
            source, first = before[name].body[0], node.body[0]
            start = min(part.lineno for part in (first, *getattr(first, "decorator_list", ()))) - 1
            end = start if ast.get_docstring(node) is None else first.end_lineno
            lines[start:end] = old_lines[source.lineno - 1 : source.end_lineno]
    return "\n".join(lines)


def _walk_definitions(node: _Definition, name: str = "") -> Iterator[tuple[str, _Definition]]:
    yield name, node
    for child in node.body:
        if isinstance(child, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            yield from _walk_definitions(child, f"{name}.{child.name}")
