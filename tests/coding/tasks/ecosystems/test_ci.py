"""The commands that are taken from a project's CI (DETECT-1)."""

from __future__ import annotations

import json

import pytest

from peer.coding.tasks.ecosystems.ci.comparison import list_skipped_steps
from peer.coding.tasks.ecosystems.detection import detect_commands
from tests.coding.tasks.ecosystems.test_detection import (
    GO,
    PYTHON,
    UNITTEST,
    build_package,
    move,
    open_project,
)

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
