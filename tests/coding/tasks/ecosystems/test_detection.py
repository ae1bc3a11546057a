"""The commands that are detected for the common layouts of projects."""

from __future__ import annotations

import json
import re
import shlex
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from peer.coding.tasks.ecosystems.detection import (
    Detection,
    detect_commands,
    is_installed,
    list_output_patterns,
)
from peer.coding.tasks.ecosystems.project import Project

Files = dict[str, str]

PYTHON = {"setup.py": "", "tests/test_a.py": "def test_a(): pass"}
UNITTEST = {"setup.py": "", "tests/test_a.py": "class A(unittest.TestCase):"}
GO = {"go.mod": "", "a_test.go": ""}
JAVA = {"src/test/java/ATest.java": ""}
CMAKE = {"CMakeLists.txt": "option(A_BUILD_TESTS x)\noption(A_NO_TESTS x)\nadd_test(a a)"}
GROUPS = {"pyproject.toml": "[dependency-groups]\ntest = ['pytest']\ndev = []"}


def open_project(files: Files, missing: str = "") -> Project:
    return Project(
        paths=files,
        read=lambda path: files.get(path, ""),
        search=lambda pattern, names: {
            path
            for path in files
            if fnmatchcase(path, names) and re.search(f"(?m){pattern}", files[path])
        },
        has_program=lambda name: name not in missing.split(),
    )


def build_package(
    test: str = "jest", fields: dict[str, object] | None = None, **scripts: str
) -> Files:
    manifest = {"scripts": {"test": test, **scripts}, **(fields or {})}
    return {"package.json": json.dumps(manifest), "test.js": ""}


def move(directory: str, files: Files) -> Files:
    return {f"{directory}/{path}": text for path, text in files.items()}


@pytest.mark.parametrize(
    ("files", "part"),
    [
        ({"pyproject.toml": "[project.optional-dependencies]\ntests = []\ndev = []"}, "'.[tests]'"),
        ({"setup.cfg": "[options.extras_require]\ndev = a"}, "'.[dev]'"),
        ({"setup.py": "setup(extras_require={'test': ['a']})"}, "'.[test]'"),
        (GROUPS, "-e . --group=test pytest"),
        ({"requirements/tests.txt": "", "requirements-dev.txt": ""}, "-r requirements/tests.txt &"),
        ({"tox.ini": "[testenv]\ndeps =\n a>1\n py27: b\n -rgone.txt\n mypy"}, ". 'a>1' pytest"),
        ({"pyproject.toml": "[tool.poetry.group.dev.dependencies]\na = '^7.2'"}, "a>=7.2,==7.*"),
        ({"pytest.ini": "[pytest]\naddopts = --cov -n auto"}, "pytest-cov pytest-xdist"),
        ({"tests/test_b.py": "import hypothesis"}, "hypothesis"),
        ({"src/a.egg-info/PKG-INFO": ""}, "git checkout -q -- src/a.egg-info"),
        ({"PKG-INFO": "Version: 1.2", "setup.py": "setuptools_scm"}, "PRETEND_VERSION=1.2 "),
        (GROUPS | {"uv.lock": ""}, "uv sync --frozen --group=test"),
        ({"poetry.lock": ""}, "poetry install"),
        (
            {"poetry.lock": "", "pyproject.toml": "tool.poetry.group.test.optional = true"},
            "main,test",
        ),
    ],
)
def test_python_setup_installs_the_test_dependencies(files: Files, part: str) -> None:
    assert part in detect_commands(open_project(PYTHON | files)).setup


@pytest.mark.parametrize(
    ("files", "check"),
    [
        (PYTHON, "python -m pytest"),
        (PYTHON | {"examples/test_b.py": ""}, "python -m pytest ./tests"),
        (UNITTEST, "python -m unittest discover -s tests"),
        (UNITTEST | {"tests/__init__.py": ""}, "python -m unittest discover"),
        (UNITTEST | {"tests/test_b.py": "def test_b(): pass"}, "python -m pytest"),
        (UNITTEST | move("tests", UNITTEST), "python -m pytest"),
        (build_package(posttest="npm audit"), "npm run test --ignore-scripts"),
        (
            build_package(pretest="tsc", posttest="xo"),
            "npm run pretest && npm run test --ignore-scripts",
        ),
        (build_package("npm run lint && jest", lint="xo"), "npx --no -- jest"),
        (build_package("xo && jest") | {"package-lock.json": ""}, "npm test"),
        (build_package("xo && cd a && jest"), "npm test"),
        (build_package("jest --watchAll"), "npx --no -- jest"),
        (
            build_package(build="tsc") | {"src/a": "", "dist/a": "", "test.js": "import './dist'"},
            "npm run build && npm test",
        ),
        (build_package("vitest"), "export CI=true && npm test"),
        (build_package(fields={"main": "dist/a.js"}, build="tsc"), "npm run build && npm test"),
        (build_package(fields={"packageManager": "pnpm@9.1.0"}) | {"yarn.lock": ""}, "pnpm test"),
        (build_package() | {"yarn.lock": ""}, "yarn test"),
        (
            build_package() | {".yarnrc.yml": ""},
            "npx --yes --package=@yarnpkg/cli-dist@4 yarn test",
        ),
        (
            build_package("", {"workspaces": ["p/*"]}) | move("p/a", build_package()),
            "npm run test --workspaces --if-present",
        ),
        (
            {"Cargo.toml": "workspace.members = ['a']", "a/a.rs": "#[test]"},
            "cargo test --workspace",
        ),
        (move("a", GO) | {"go.work": "use (\n\t./a\n)"}, "go test ./a/..."),
        (JAVA | {"pom.xml": "", "mvnw": ""}, "mvn -B test -DfailIfNoTests"),
        (
            JAVA
            | dict.fromkeys(["build.gradle", "gradlew", "gradle/wrapper/gradle-wrapper.jar"], ""),
            "bash gradlew --no-daemon test",
        ),
        ({"Gemfile": "", "spec/a_spec.rb": ""}, "bundle exec rspec"),
        (
            {"Gemfile": "", "test/a_test.rb": "", "Rakefile": "Rake::TestTask.new do"},
            "bundle exec rake test",
        ),
        (GO | build_package() | {"Gemfile": ""}, "npm test && go test ./..."),
        (move("my api", GO) | move("docs", build_package()), "(cd 'my api' && go test ./...)"),
    ],
)
def test_check_runs_the_tests_of_the_project(files: Files, check: str) -> None:
    assert detect_commands(open_project(files)).check.rpartition("activate && ")[2] == check


def test_cmake_enables_its_tests_and_fails_without_any() -> None:
    """DETECT-1."""
    check = detect_commands(open_project(CMAKE | {"BUILD": ""})).check
    assert "-B cmake-build -DA_BUILD_TESTS=ON &&" in check
    assert "--no-tests=error" in check


@pytest.mark.parametrize(
    "files",
    [
        dict.fromkeys(
            ["setup.py", "Cargo.toml", "go.mod", "pom.xml", "build.gradle", "Gemfile"], ""
        ),
        {"CMakeLists.txt": "enable_testing()"} | move("binding", PYTHON),
        build_package('echo "Error: no test specified" && exit 1'),
        build_package("npm run lint", lint="eslint ."),
        build_package("npm test"),
        {"Gemfile": "", "test/a_test.rb": ""},
        {"package.json": "[" * 5_000, "pyproject.toml": "tool = 1", "tox.ini": "["},
        move("a\nb", GO),
    ],
)
def test_project_without_usable_tests_gets_no_commands(files: Files) -> None:
    """DETECT-1."""
    detection = detect_commands(open_project(files))
    assert detection == Detection(omissions=detection.omissions)


@pytest.mark.parametrize(
    ("files", "missing", "part"),
    [
        (PYTHON | {"uv.lock": ""}, "uv", "pip install uv"),
        (PYTHON | {"poetry.lock": ""}, "poetry", "venv .poetry-venv"),
        (PYTHON, "python3-venv", "uv venv"),
        (PYTHON, "python3-venv uv virtualenv", "--without-pip"),
        (build_package() | {"pnpm-lock.yaml": "lockfileVersion: '6.0'"}, "pnpm", "pnpm@8 install"),
    ],
)
def test_missing_tool_is_replaced(files: Files, missing: str, part: str) -> None:
    detection = detect_commands(open_project(files, missing))
    assert part in detection.setup


def test_missing_compiler_keeps_its_check() -> None:
    """DETECT-1."""
    detection = detect_commands(open_project(GO, "go"))
    assert detection.check == "go test ./..."


@pytest.mark.posix
def test_python_without_ensurepip_lacks_venv(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("bin/python3", "lib/python3/os.py", "lib/python3/ensurepip/__init__.py"):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    assert is_installed("python3-venv")
    (tmp_path / "lib/python3/ensurepip/__init__.py").unlink()
    assert not is_installed("python3-venv")


def test_requirement_stays_one_argument() -> None:
    files = PYTHON | {"tox.ini": "[testenv]\ndeps = a; touch 'b'"}
    assert "a; touch 'b'" in shlex.split(detect_commands(open_project(files)).setup)


def test_outputs_exclude_tracked_directories_and_unused_tools() -> None:
    project = open_project(CMAKE | {"pom.xml": "", "a/pom.xml": "", "target/Source.java": ""})
    assert list_output_patterns(project, "./mvnw test") == ["/a/target/"]


def test_entry_point_that_a_task_may_have_to_write_is_not_ignored() -> None:
    fields: dict[str, object] = {"main": "dist/a.js", "module": "src/a.ts", "bin": "bin/a.js"}
    files = build_package(fields=fields | {"exports": "./lib/a.js"}, build="tsc")
    names = {"/dist/", "/src/", "/bin/", "/lib/"}

    def list_ignored(extra: Files) -> set[str]:
        return names.intersection(list_output_patterns(open_project(files | extra), "npm test"))

    assert list_ignored({}) == {"/dist/"}
    assert list_ignored({"src/a.ts": ""}) == {"/dist/", "/lib/"}
    assert list_ignored({"tsconfig.json": '{"outDir": "bin"}'}) == {"/dist/", "/bin/"}


@pytest.mark.parametrize(
    ("makefile", "check"),
    [
        (".PHONY: all \\\n test\ntest: ## Help: a=b\n\t./run", "make test"),
        ("check test: unit", "make -B test"),
        (".PHONY: test\ntest: # Nothing yet.\n\nall:\n\tcc a.c", ""),
        ("test := a\ntest: A = b\nunit-test: a\n\techo test: a", ""),
    ],
)
def test_makefile_is_the_last_resort_if_its_test_target_runs_something(
    makefile: str, check: str
) -> None:
    files = {"Makefile": makefile}
    assert detect_commands(open_project(files)).check == check
    assert detect_commands(open_project(files | GO)).tools == ("Go",)
