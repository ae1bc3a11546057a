"""Run only the test files that a change can affect.

    python -m tests.support.harness.changes [--base REV] [--marks EXPRESSION] [PYTEST_ARGUMENT…]

Tests run commands in subprocesses, and manifests load code by name, so the product's imports do not
show what a test uses. The selection therefore follows the layers:

- A file in `tests/` or `benchmarks/` affects the tests that name it, directly or through a helper.
- An optional part affects its tests, those that are marked with it, and the suites that check the
  whole product.
- A document affects `tests/docs/` and the tests that read it.
- A file in `tests/requirements/` affects the tests that read the specification.
- Anything else, including the core, affects every test.

`tests/architecture/` reads the whole repository, so every change affects it.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path, PurePosixPath

from tests.conftest import EXTENSIONS
from tests.support.harness.removal import ROOT, get_directory

_DIRECTORIES = ("tests", "benchmarks")
_DOTTED_NAME = re.compile(r"\b(?:tests|benchmarks)(?:\.\w+)+")
_FROM_IMPORT = re.compile(r"from ((?:tests|benchmarks)[\w.]*) import (\([^)]*\)|.*)")
_FILE_NAME = re.compile(r"([\w-]+\.\w+)[\"']")
_EXTENSION_MARK = re.compile(r"mark\.(?:extensions|model)\b(?:\(([^)]*)\))?")
_READS_REPOSITORY = re.compile(r"\b(ROOT|root)\b|\.parents\[")
_HARNESS = ("tests/conftest.py", "tests/support/harness/")  # There, "docs" is a suite of tests.
_LISTED_PATHS = 3
# These suites need the optional parts, or expect more if there are any.
_WHOLE_PRODUCT_SUITES = (
    "architecture/",
    "docs/",
    "interfaces/api/test_peer.py",
    "interfaces/cli/test_json_contract.py",
    "interfaces/cli/test_run.py",
    "interfaces/cli/test_structure.py",
    "interfaces/demo/",
    "interfaces/mcp/",
    "home/storage/",
    "home/test_extension_points.py",
)


class Selector:
    """The rules that map a changed path to test files."""

    def __init__(self, sources: Mapping[str, str], parts: Collection[str]) -> None:
        """Index the tests.

        Args:
            sources: The text of each Python file in `tests/` and `benchmarks/`, by path.
            parts: The names of the optional parts.
        """
        self._sources = sources
        self._parts = {*parts}
        self._users: dict[str, set[str]] = defaultdict(set)
        for path, text in sources.items():
            for name in _list_names(text):
                self._users[name].add(path)
        self.tests = {path for path in sources if re.match(r"tests/(.*/)?test_[^/]*$", path)}

    def select(self, path: str) -> tuple[str, set[str]]:
        """Return the reason for which a changed or deleted path affects tests, and their files."""
        top = path.partition("/")[0]
        owners = [name for name in self._parts if path.startswith(f"peer/{get_directory(name)}/")]
        if path.startswith("tests/requirements/"):
            reason, files = "requirements", {"tests/support/specification.py"}
        elif top in _DIRECTORIES:
            reason, files = "test code", self._find_readers(path)
        elif owners:
            reason, files = f"the part {owners[0]}", self._find_part_users(owners[0])
        elif top == "docs" or (top == path and path.endswith(".md")):
            reason, files = "documents", self._find_document_readers(path)
        else:
            return "the core or the set-up, on which every test depends", self.tests
        return reason, self._add_users(files) & self.tests | self._list_tests("architecture/")

    def _list_tests(self, *prefixes: str) -> set[str]:
        return {path for path in self.tests if path.removeprefix("tests/").startswith(prefixes)}

    def _find_readers(self, path: str) -> set[str]:
        """Return a module itself. Data may be read by any module of the nearest package."""
        if path.endswith(".py"):
            return {path}
        for directory in PurePosixPath(path).parents:
            if modules := {
                file for file in self._sources if PurePosixPath(file).parent == directory
            }:
                return {path, *modules}
        return self.tests

    def _find_part_users(self, name: str) -> set[str]:
        files = self._list_tests(*_WHOLE_PRODUCT_SUITES, f"{get_directory(name)}/")
        for path, text in self._sources.items():
            for arguments in _EXTENSION_MARK.findall(text):
                marked = set(re.findall(r"\w+", arguments))
                # A mark without a known name, such as a variable, may stand for any extension.
                if name in marked or not marked or marked - self._parts:
                    files.add(path)
        return files

    def _find_document_readers(self, path: str) -> set[str]:
        name = PurePosixPath(path).name
        directory = re.compile(r"[\"']docs[/\"']")
        return self._list_tests("docs/") | {
            file
            for file, text in self._sources.items()
            if not file.startswith(_HARNESS)
            and _READS_REPOSITORY.search(text)
            and (name in text or (path.startswith("docs/") and directory.search(text)))
        }

    def _add_users(self, files: Collection[str]) -> set[str]:
        """Return the files and all that name one of them, directly or not."""
        affected = set(files)
        pending = list(files)
        while pending:
            file = PurePosixPath(pending.pop())
            module = file.parent if file.stem in ("__init__", "__main__") else file.with_suffix("")
            users = set(self._users[".".join(module.parts)])
            if not file.name.startswith(("test_", "__", "conftest")):  # No test runs these by path.
                users |= self._users[file.name]
            if file.name == "conftest.py":
                users |= {path for path in self.tests if path.startswith(f"{file.parent}/")}
            pending += users - affected
            affected |= users
        return affected


def _list_names(text: str) -> set[str]:
    """Return the modules, with their packages, and the files that an import or a string names."""
    modules = set(_DOTTED_NAME.findall(text))
    for package, members in _FROM_IMPORT.findall(text):
        modules.update(f"{package}.{member}" for member in re.findall(r"\w+", members))
    names = set(_FILE_NAME.findall(text))
    for module in modules:
        names.update(module.rsplit(".", depth)[0] for depth in range(module.count(".") + 1))
    return names


def list_changes(repository: Path, base: str) -> tuple[str, list[str]]:
    """Return a commit, and the paths that differ from it, including uncommitted and new ones.

    Args:
        repository: The root of a checkout.
        base: The revision whose merge base with HEAD is used. If empty, it is the upstream branch,
            or else HEAD.

    Raises:
        CalledProcessError: The revision is unknown or shares no history with HEAD.
    """

    def run_git(*arguments: str) -> str:
        return subprocess.check_output(["git", *arguments], cwd=repository, encoding="utf-8")

    if not base:
        branch = run_git("rev-parse", "--symbolic-full-name", "HEAD").strip()
        base = run_git("for-each-ref", "--format=%(upstream)", branch).strip() or "HEAD"
    commit = run_git("merge-base", "HEAD", base).strip()
    paths = run_git("diff", "--name-only", "--no-renames", "-z", commit, "--")
    paths += run_git("ls-files", "--others", "--exclude-standard", "-z")
    return commit, sorted(set(filter(None, paths.split("\0"))))


def _select_and_explain(selector: Selector, changes: Iterable[str]) -> set[str]:
    paths: dict[str, list[str]] = defaultdict(list)
    tests: dict[str, set[str]] = defaultdict(set)
    for path in changes:
        reason, files = selector.select(path)
        paths[reason].append(path)
        tests[reason] |= files
    for reason, files in tests.items():
        others = len(paths[reason]) - _LISTED_PATHS
        names = ", ".join(paths[reason][:_LISTED_PATHS]) + f" and {others} more" * (others > 0)
        print(f"{len(files):5} test files for {reason}: {names}")
    return set().union(*tests.values())


def main() -> int:
    """Explain the selection, run it, and return pytest's exit code."""
    parser = argparse.ArgumentParser(description="Run the tests that a change can affect.")
    parser.add_argument("--base", default="", help="default: the upstream branch, or else HEAD")
    parser.add_argument("--marks", default="not slow", help="default: %(default)s")
    options, pytest_arguments = parser.parse_known_args()
    try:
        commit, changes = list_changes(ROOT, options.base)
    except subprocess.CalledProcessError:
        sys.exit("cannot find the changes; name a commit of this checkout with BASE=REV")
    if not changes:
        print(f"Nothing has changed since {commit[:9]}, so no test ran. BASE=REV looks further.")
        return 0
    sources = {
        file.relative_to(ROOT).as_posix(): file.read_text(encoding="utf-8")
        for directory in _DIRECTORIES
        for file in (ROOT / directory).rglob("*.py")
    }
    selector = Selector(sources, EXTENSIONS)
    print(f"Changes since {commit[:9]}:")
    selected = _select_and_explain(selector, changes)
    print(f"Selected {len(selected)} of {len(selector.tests)} test files.")
    print(f"Only their tests that match -m '{options.marks}' run; `make test-slow` runs slow ones.")
    sys.stdout.flush()
    # Naming the selected files instead would override the `collect_ignore` of a `conftest.py`.
    ignored = [f"--ignore={path}" for path in sorted(selector.tests - selected)]
    command = [sys.executable, "-m", "pytest", "-m", options.marks, *pytest_arguments, *ignored]
    return subprocess.run(command, cwd=ROOT, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
