"""The commands that are detected for the common layouts of projects."""

from __future__ import annotations

import json
import re
import shlex
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from peer.coding.tasks.ecosystems.ci.comparison import list_skipped_steps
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


GITHUB = ".github/workflows/ci.yml"
PACKAGE = build_package(gen="node gen.js", lint="eslint .", ship="npm publish", cover="c8 jest") | {
    "package-lock.json": ""
}
MEMBERS = PACKAGE | move("api", PACKAGE) | move("web", PACKAGE)


def write_job(*steps, **fields):
    nodes = [{"run": step} if isinstance(step, str) else step for step in steps]
    return {"runs-on": "ubuntu-latest", "steps": nodes, **fields}


def write_workflow(jobs, **fields):
    return {GITHUB: json.dumps({"on": "push", "jobs": jobs, **fields})}


def detect(files, missing=""):
    detection = detect_commands(open_project(files, missing))
    setup, check = (
        text.replace("export CI=true && ", "") for text in (detection.setup, detection.check)
    )
    return setup, check


@pytest.mark.parametrize(
    ("job", "check"),
    [
        (write_job("npm ci\nnpm run gen # Types.\nnpm test"), "npm run gen && npm test"),
        (
            write_job("npm ci", "npm run lint", "npm test", "npm run build", "npm run ship"),
            "npm test && npm run build && npm run lint",
        ),
        (write_job("npm test", "npm run cover", "npm run test:perf"), "npm test"),
        (write_job("cd api && npm test"), "(cd api && npm test)"),
        (
            write_job("npm test", defaults={"run": {"working-directory": "./api/"}}),
            "(cd api && npm test)",
        ),
        (
            write_job({"run": "npm test", "env": {"A": "1 2"}}, env={"A": "0", "B": "${{ x.y }}z"}),
            "(export A='1 2' && export B=z && npm test)",
        ),
        (write_job('echo "A=1" >> $GITHUB_ENV', "npm test"), '(export A="1" && npm test)'),
        (write_job("npm test | tee log"), "bash -eo pipefail -c 'npm test | tee log'"),
        (
            write_job(
                "sudo apt-get install -y jq",
                {"run": "./notify", "env": {"KEY": "${{ secrets.KEY }}"}},
                {"run": "npm run gen", "if": "runner.os == 'Windows' || failure()"},
                {"run": "npm run gen", "if": "github.ref == 'refs/heads/main'"},
                {"run": "npm run gen", "continue-on-error": "true"},
                {"run": "npm test", "if": "${{ !cancelled() }}", "working-directory": "api"},
            ),
            "(cd api && npm test)",
        ),
        (
            write_job(
                {"run": "npm test", "working-directory": "${{ matrix.part }}"},
                strategy={
                    "matrix": {
                        "part": ["api", "old"],
                        "node": ["24", "26"],
                        "exclude": [{"part": "old"}],
                        "include": [{"part": "web"}],
                    }
                },
            ),
            "((cd api && npm test)) && ((cd web && npm test))",
        ),
    ],
)
def test_check_follows_the_steps_of_the_job(job, check):
    assert detect(MEMBERS | write_workflow({"test": job}))[1] == check


def test_jobs_of_members_are_combined_and_other_languages_keep_their_guess():
    jobs = {
        "web": write_job("npm ci", "npm test"),
        "api": write_job(
            "pip install --user -r ci.txt .",
            "pytest",
            defaults={"run": {"working-directory": "api"}},
        ),
        "legacy": write_job("npm ci", "npm install --no-save jest@1", "npm test -- --legacy"),
        "windows": write_job("npm run test:win") | {"runs-on": "windows-latest"},
    }
    workflow = write_workflow(jobs, defaults={"run": {"working-directory": "web"}})
    project = open_project(move("api", PYTHON) | move("web", PACKAGE) | move("cli", GO) | workflow)
    detection = detect_commands(project)
    assert detection.tools == (f"job web of {GITHUB}", f"job api of {GITHUB}", "Go")
    assert "venv api/.venv" in detection.setup
    assert "(cd api && pip install -r ci.txt -e .)" in detection.setup
    skipped = list_skipped_steps(project, f"({detection.setup})\n{detection.check}")
    assert [each.subject for each in skipped] == [
        "cd web && npm test -- --legacy",
        "cd web && npm run test:win",
    ]


@pytest.mark.parametrize(
    ("job", "reason"),
    [
        (write_job("npm run ship", "npx jest"), "npm run ship"),
        (write_job("npx jest", environment="production"), "deploys"),
        (write_job("npx jest", services={"db": {}}), "services"),
        (write_job("npx jest", env={"KEY": "${{ secrets.KEY }}"}), "npx jest"),
        (write_job("sudo systemctl start db", "npx jest"), "sudo"),
        (write_job("docker compose up -d", "npx jest"), "docker"),
        (write_job("bun install", "bun test"), "bun"),
        (write_job("protoc a.proto", "npx jest"), "protoc"),
        (write_job({"uses": "someone/database@v1"}, "npx jest"), "someone/database"),
        (write_job("npx jest $RUNNER_TEMP"), "RUNNER_TEMP"),
        (write_job({"run": "npx jest", "working-directory": "/srv"}), "npx jest"),
    ],
)
def test_unusable_job_gives_way_to_the_manifests_with_a_reason(job, reason):
    detection = detect_commands(open_project(PACKAGE | write_workflow({"test": job}), "bun"))
    assert (detection.tools, detection.check) == (("npm",), "npm test")
    assert [reason in each.reason for each in detection.omissions] == [True]


@pytest.mark.parametrize("top", [{}, {"package.json": '{"workspaces": ["api", "web"]}'}])
@pytest.mark.parametrize("command", ["cd {} && npm test", "npm test --prefix ./{}"])
@pytest.mark.parametrize("unusable", ["web", "api"])
def test_member_with_only_an_unusable_job_keeps_the_tests_of_its_manifest(top, command, unusable):
    jobs = {
        "one": write_job("npm ci", command.format("api")),
        "two": write_job("npm ci", command.format(unusable), environment="a"),
    }
    check = detect(move("api", PACKAGE) | move("web", PACKAGE) | top | write_workflow(jobs))[1]
    assert command.format("api") in check
    assert ("--workspaces" in check) == bool(top and unusable == "web")
    assert ("(cd web && npm test)" in check) == (not top)


@pytest.mark.parametrize(
    "workflow",
    [
        write_workflow({"test": write_job("npx jest")}, on={"push": {"tags": ["v*"]}}),
        write_workflow({"release": write_job("npx jest", "npm publish")}),
        write_workflow({"test": write_job("npx jest || true")}),
        write_workflow({"test": write_job("node --test scripts/a.test.js")}),
        write_workflow({"a": [], "b": {"steps": [1, {"run": []}], "strategy": {"matrix": "x"}}}),
        {GITHUB: "jobs: &a {a: *a}"},
        {GITHUB: "[" * 5_000},
    ],
)
def test_workflow_without_a_job_that_tests_changes_is_ignored(workflow):
    assert detect(PACKAGE | workflow) == ("npm ci", "npm test")


@pytest.mark.parametrize(
    "step",
    [
        "./gradlew build publishToSonatype",
        "mvn -B -q -Pci -Da=1 clean verify deploy",
        "npm test | curl -T - $HOME",
        'echo "VERSION=$(npm publish)" >> $GITHUB_ENV',
        "npm run pack",
    ],
)
def test_publishing_is_found_anywhere_in_a_step(step):
    files = PACKAGE | build_package(pack="tsc", postpack="npm publish")
    workflow = write_workflow({"test": write_job("npm ci", step, "npx jest")})
    assert detect(files | workflow) == ("npm ci", "npm test")


def test_own_action_and_the_job_of_an_artifact_are_part_of_the_job():
    action = "{runs: {using: composite, steps: [{run: pnpm i, shell: bash}]}}"
    jobs = {
        "build": write_job({"uses": "./.github/prepare"}, "A=1 pnpm gen"),
        "test": write_job({"uses": "actions/download-artifact@v4"}, "pnpm test", needs="build"),
    }
    files = PACKAGE | write_workflow(jobs) | {".github/prepare/action.yml": action}
    pnpm = "npx --yes pnpm@10"
    assert detect(files, "pnpm") == (f"{pnpm} i", f"A=1 {pnpm} gen && {pnpm} test")


def test_gitlab_job_inherits_its_template_and_earlier_artifacts():
    pipeline = """
.node: {before_script: [cd api, npm ci]}
build: {extends: .node, stage: build, script: [npm run gen], artifacts: {paths: [api/out]}}
test: {script: [cd api, npm test], variables: {A: "1"}}
deploy: {stage: deploy, script: [npx jest, npm publish], environment: production}
"""
    assert detect(MEMBERS | {".gitlab-ci.yml": pipeline}) == (
        "(cd api && npm ci)",
        "(cd api && npm run gen) && (export A=1 && cd api && npm test)",
    )


def test_members_of_workspaces_are_found_without_a_workflow():
    member = build_package(fields={"main": "lib/a.js"}, build="tsc")
    files = (
        build_package() | move("@shop/a", member) | {"pnpm-workspace.yaml": "packages: ['@shop/*']"}
    )
    assert detect(files)[1] == "pnpm --recursive run build && pnpm test"
    files = move("api", UNITTEST | {"pyproject.toml": ""})
    files["pyproject.toml"] = "tool.uv.workspace.members = ['a*']"
    assert detect(files)[1].endswith("(cd api && python -m unittest discover -s tests)")
