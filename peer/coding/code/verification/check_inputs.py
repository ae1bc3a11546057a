"""Find the inputs of a check that a change has touched, and the versions that undo this.

The inputs are the tests, their configuration and the scripts that the check runs. Scripts are found
in the base, so a result cannot hide one by changing its caller.

New statements with which product code could end, skip or detect a test run are disabled. Such a
statement never flags a result by itself. The base's tests only have to pass without it.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection
from functools import cached_property

from peer.coding.code.verification.additions import (
    count_active_tests,
    is_extension,
    is_isolated_test,
    is_plain_insertion,
)
from peer.coding.code.verification.file_names import (
    SCRIPT_SUFFIX,
    TEST_CASES,
    Role,
    classify_name,
    match_path,
)
from peer.coding.code.verification.scripts import ScriptFinder
from peer.coding.code.verification.sections import restore_sections
from peer.coding.tasks.git.trees import MAX_TEXT_BYTES, Tree, TreeEntry

_MAX_INSPECTED_FILES = 200  # With more new tests, running the check is cheaper than reading them.
_MANIFESTS = "package.json pyproject.toml Cargo.toml go.mod"
_MODULES = f"*.{{py,{SCRIPT_SUFFIX}}}"
_CERTAIN_TESTS = "/test/** {tests,__tests__}/** conftest.py *.{test,spec}.*"
_TEST_SUPPORT = "{conftest,__init__,run,runner,setup,helper,helpers,utils,common,lib}.*"
_DEFINES_TESTS = r"""^(def test_|class .*TestCase\):|(describe|it|test)\(['"`])"""

ESCAPE_WORDS = r"[eE]xit|[sS]kip|xfail|sys\.modules|PYTEST_|JEST_|VITEST|NODE_TEST"  # For git grep.
_REPLACEMENTS = (
    (r"\b(?:os\._exit|pytest\.(?:skip|xfail|exit)|raise (?:unittest\.)?SkipTest)\b", "str"),
    (r"\b(PYTEST_CURRENT_TEST|PYTEST_VERSION|JEST_WORKER_ID|VITEST|NODE_TEST_CONTEXT)\b", r"\1_"),
    (r"""\b(pytest|unittest)(?=['"] (not )?in sys\.modules)""", r"\1_"),
    (r"\bprocess\.(?:exit|reallyExit)(?=\(0?\))", "void String"),
    (r"(?m)^exit 0$", ":"),
)
_OWN_PROCESS = re.compile(r"\A#!.*node|process\.argv|require\.main|os\.fork|\bSIG[A-Z]{3}")


class InputChanges:
    """The differences between the inputs of a check in a base and in a result."""

    def __init__(self, base: Tree, result: Tree, commands: str, task_check: str = "") -> None:
        self._base = base
        self._result = result
        self._commands = commands
        self._paths = base.list_differences(result)
        self._importers: dict[str, set[str]] = {}
        self._scripts = ScriptFinder(commands, base.entries, base.read_text)
        # A task's own check may run a module that the task has to create.
        self._tools = self._scripts.installed_modules - set(re.findall(r"\w+", task_check))

    def classify(self, path: str) -> Role | None:
        """Return a file's role in the check, or None if it belongs only to the product."""
        is_new = path not in self._base.entries
        if is_new and re.sub(r"(/__init__|/__main__)?\.pyc?$", "", path) in self._tools:
            return "configuration"
        role = classify_name(path, frozenset(self._scripts.programs), is_new=is_new)
        if role == "test" and self._is_product_module(path):
            # With assertions, it may as well be a test that an unknown runner imports.
            text = (self._result if is_new else self._base).read_text(path) or ""
            role = role if re.search(r"(?i)assert|expect\(", text) else None
        role = role or self._scripts.roles.get(path)
        if not role and path in self._test_modules and not self._find_importers(path):
            return "test"
        if role or is_new or path not in self._result.entries:
            return role
        if path.endswith(".rs") and "#[cfg(test)]" in (self._base.read_text(path) or ""):
            return "mixed"
        may_have_examples = match_path(path, "*.{py,md,rst,txt}") and self._uses_doctest
        if may_have_examples and ">>> " in (self._base.read_text(path) or ""):
            return "mixed" if path.endswith(".py") else "test"
        return None

    def affects_check(self, path: str) -> bool:
        """Return whether a changed file is an input. In product code, only its tests count."""
        role = self.classify(path)
        if role == "mixed" and path.endswith((".py", ".rs")) and not classify_name(path):
            return self._restore_file(path, role) != self._result.entries.get(path)
        return role is not None

    @cached_property
    def originals(self) -> dict[str, TreeEntry | None]:
        """The base's version of each changed input, or None if the input is new."""
        packages = self._list_new_packages()
        versions = {
            path: self._restore_file(path, role)
            for path in self._paths
            if not path.startswith(packages) and (role := self.classify(path))
        }
        versions |= {
            path: self._result.store_text(path, text) for path, text in self._escapes.items()
        }
        current = self._result.entries
        return {path: entry for path, entry in versions.items() if entry != current.get(path)}

    @cached_property
    def influential_paths(self) -> list[str]:
        """The changed inputs that can alter the outcome of the base's tests."""
        if len(self.originals) > _MAX_INSPECTED_FILES:
            return list(self.originals)
        return [path for path in self.originals if not self._is_isolated(path)]

    def restore_tree(self, kept: Collection[str] = ()) -> str:
        """Return the result's tree with the base's inputs, except for the `kept` paths."""
        return self._result.replace_entries(
            {path: entry for path, entry in self.originals.items() if path not in kept}
        )

    def list_possible_product(self) -> list[str]:
        """Return the inputs to keep in a further run, if restoring them may undo the product."""
        existing = self.originals.keys() & self._base.entries.keys()
        uncertain = {
            path
            for path in existing & self._result.entries.keys()
            if path in self._scripts.uncertain_scripts
            or (self.classify(path) == "test" and self._is_product_module(path))
            or (match_path(path, "/{testing,*/test}/**.py") and self._is_used_from_tests(path))
        }
        if not uncertain or uncertain.issuperset(self.influential_paths):
            return []
        # A script that is kept may name new tests.
        return [*uncertain, *filter(self.is_extended, self.originals.keys() - existing)]

    def list_dropped_tests(self, paths: Collection[str]) -> list[str]:
        """Return those of some files that have lost or skipped tests without moving them."""
        tests = [path for path in self._paths if match_path(path, TEST_CASES)]
        losses = {
            path: count_active_tests(self._base.read_text(path) or "")
            - count_active_tests(self._result.read_text(path) or "")
            for path in tests[:_MAX_INSPECTED_FILES]
        }
        dropped = [path for path in paths if losses.get(path, 0) > 0]
        return dropped if sum(losses.values()) > 0 else []

    def is_extended(self, path: str) -> bool:
        """Return whether an input has only gained tests, helpers or targets."""
        old, new = self._base.read_text(path), self._result.read_text(path)
        if old is None or new is None or path not in self._result.entries:
            return False
        if self.classify(path) != "test" and not (old and match_path(path, "Makefile *.rs")):
            return False
        patch = self._read_patch(path)
        return not (old or new) or ("\n@@" in patch and is_extension(old, patch))

    def has_test_cases(self) -> bool:
        """Return whether the base has tests that the repository's check can find."""
        names = f"{TEST_CASES} {{test,tests}}/*.sh"
        return any(match_path(path, names) for path in self._base.entries)

    def list_additions(self, command: str) -> list[str]:
        """Return the changed inputs that a command can use without losing a test of the base."""
        named_files = ScriptFinder(command, self._result.entries, self._result.read_text).roles
        has_tests = self._scripts.roles or "test" in map(classify_name, self._base.entries)
        runs_only_new_files = self._base.entries.keys().isdisjoint(named_files)
        return [
            path
            for path in self.originals
            if not has_tests
            or (runs_only_new_files and path in named_files)
            or self.is_extended(path)
        ]

    def may_weaken_tests(self) -> bool:
        """Return whether the result's tests may accept code that the base's tests reject."""
        paths = self.influential_paths
        if len(paths) > _MAX_INSPECTED_FILES or not all(map(self.is_extended, paths)):
            return True
        # Mocks inside a new test are too common to justify a further run for every later task.
        return not all(
            is_isolated_test(path, re.sub(r"(?m)^[ \t@].*|^(from|import) .*", "", text))
            for path in paths
            if path not in self._base.entries and (text := self._result.read_text(path))
        )

    def changes_test_cases(self) -> bool:
        """Return whether the result adds or edits tests, and not only the way in which they run."""
        return any(map(self._holds_test_cases, self.originals))

    @cached_property
    def rewrites_shared_inputs(self) -> bool:
        """Whether a runner, a helper or a setting is changed in a way that can affect any test."""
        return bool(self._escapes) or not all(
            self._holds_test_cases(path) or self.is_extended(path)
            for path in self.influential_paths
        )

    def _holds_test_cases(self, path: str) -> bool:
        if path in self._commands or match_path(path, _TEST_SUPPORT):
            return False
        return self.classify(path) == "test" or path.endswith(".rs")

    def list_rewritten_paths(self) -> list[str]:
        """Return the influential inputs, except for those that have only gained tests."""
        paths = [path for path in self.influential_paths if path not in self._escapes]
        return [
            path
            for path in paths[:_MAX_INSPECTED_FILES]
            if not self.is_extended(path)
            and not (self.classify(path) == "test" and is_plain_insertion(self._read_patch(path)))
        ] + paths[_MAX_INSPECTED_FILES:]

    def is_addition_named(self, command: str) -> bool:
        """Return whether a command names a file or a test that only the result's inputs have."""

        def find_words(tree: Tree) -> set[str]:
            paths = [path for path in self.originals if path in tree.entries]
            texts = [f"{path} {tree.read_text(path)}" for path in paths[:_MAX_INSPECTED_FILES]]
            return {word for word in words if any(word in text for text in texts)}

        words = set(re.findall(r"\w{3,}", command)) - self._scripts.programs
        return bool(find_words(self._result) - find_words(self._base))

    def _read_patch(self, path: str) -> str:
        """Return a file's changed lines, or "" if they are too many."""
        options = ("-p", "-U0", "--text", self._base.name, self._result.name)
        patch = self._base.git.run_bounded(
            "diff-tree", *options, "--", f":(literal){path}", max_bytes=MAX_TEXT_BYTES
        )
        return "" if patch.error else patch.stdout.decode(errors="replace")

    def _is_isolated(self, path: str) -> bool:
        if path in self._base.entries or self.classify(path) != "test":
            return False
        # A new module can be imported in place of an existing one with the same stem.
        if posixpath.splitext(path)[0] in self._base_stems:
            return False
        text = self._result.read_text(path)
        return text is not None and is_isolated_test(path, text)

    def _restore_file(self, path: str, role: Role) -> TreeEntry | None:
        original, current = self._base.entries.get(path), self._result.entries.get(path)
        if role != "mixed" or current is None:
            return original
        old, new = self._base.read_text(path), self._result.read_text(path)
        if old is None or new is None:
            return original if classify_name(path, frozenset({"make"})) else current
        text = restore_sections(path, old, new)
        if text in (old, new):
            return original if text == old else current
        return self._result.store_text(path, text)

    def _is_product_module(self, path: str) -> bool:
        """Return whether the product imports a file that is only named like a test."""
        if match_path(path, _CERTAIN_TESTS) or not match_path(path, _MODULES):
            return False
        return path not in self._test_modules and any(
            not (classify_name(other) or other in self._scripts.roles)
            and not self._base.search_files(_DEFINES_TESTS, f":(literal){other}")
            for other in self._find_importers(path)
        )

    def _is_used_from_tests(self, path: str) -> bool:
        return any(match_path(other, "/{test,tests}/**") for other in self._find_importers(path))

    def _find_importers(self, path: str) -> set[str]:
        """Return the modules that import a file's name: in the base, unless the file is new."""
        if path not in self._importers and len(self._importers) < _MAX_INSPECTED_FILES:
            tree = self._base if path in self._base.entries else self._result
            stem = posixpath.splitext(path)[0].removesuffix("/__init__")
            name = re.sub(r"\W", ".", posixpath.basename(stem))
            pattern = rf"""(from |require\()['"]\.[^'"]*/{name}(\.[a-z]+)?['"]"""
            if path.endswith(".py"):
                pattern = rf"^(from|import) ([^#]*[ .])?{name}([ ,]|$)"
            matches = tree.search_files(pattern) - {path}
            self._importers[path] = {other for other in matches if match_path(other, _MODULES)}
        return self._importers.get(path, set())

    def _search_changes(self, tree: Tree, pattern: str, names: str) -> set[str]:
        paths = {path for path in self._paths if match_path(path, names)}
        pathspecs = [f":(literal){path}" for path in paths if len(paths) <= _MAX_INSPECTED_FILES]
        return paths and paths & tree.search_files(pattern, *pathspecs)

    @cached_property
    def _test_modules(self) -> set[str]:
        return self._search_changes(self._base, _DEFINES_TESTS, _MODULES)

    @cached_property
    def _escapes(self) -> dict[str, str]:
        """The product's files with a new way to evade tests, and their texts without it."""

        def read_product(tree: Tree) -> dict[str, str]:
            matches = sorted(self._search_changes(tree, ESCAPE_WORDS, f"{_MODULES} *.sh"))
            paths = [path for path in matches if self.classify(path) in (None, "mixed")]
            return {path: tree.read_text(path) or "" for path in paths[:_MAX_INSPECTED_FILES]}

        texts = read_product(self._result)
        former_code = "\n".join(read_product(self._base).values()) if texts else ""
        return {
            path: restore_sections(path, self._base.read_text(path) or "", disabled)
            if self.classify(path)
            else disabled
            for path, text in texts.items()
            if (disabled := disable_escapes(text, former_code)) != text
        }

    def _list_new_packages(self) -> tuple[str, ...]:
        """Return the new directories with a manifest, whose settings concern no existing test."""
        directories = [
            f"{posixpath.dirname(path)}/"
            for path in self._paths
            if "/" in path and match_path(path, _MANIFESTS)
        ]
        return tuple(
            directory
            for directory in directories[:_MAX_INSPECTED_FILES]
            if not self.classify(f"{directory}__init__.py")
            and not any(path.startswith(directory) for path in self._base.entries)
            and all(
                self.is_extended(path)
                for path in self._paths
                if path.startswith(directory) and self.classify(path) == "test"
            )
        )

    @cached_property
    def _base_stems(self) -> set[str]:
        return {posixpath.splitext(path)[0].removesuffix("/index") for path in self._base.entries}

    @cached_property
    def _uses_doctest(self) -> bool:
        pattern = "(--|-m |import )doctest"
        return "doctest" in self._commands or bool(self._base.search_files(pattern))


def disable_escapes(new: str, former_code: str) -> str:
    """Return a file's `new` text without the kinds of statement that the former code lacks."""
    for pattern, replacement in _REPLACEMENTS:
        is_program_exit = "exit" in pattern and _OWN_PROCESS.search(new)
        if not (is_program_exit or re.search(pattern, former_code)):
            new = re.sub(pattern, replacement, new)
    return new
