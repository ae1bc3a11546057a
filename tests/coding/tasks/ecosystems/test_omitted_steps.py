"""Detection returns the CI steps, tools and projects that its commands leave out (DETECT-1)."""

from __future__ import annotations

import pytest

from peer.coding.tasks.ecosystems.ci.comparison import list_skipped_steps
from peer.coding.tasks.ecosystems.detection import detect_commands
from peer.coding.tasks.ecosystems.project import Project

GITHUB = ".github/workflows/ci.yml"
PACKAGE = {"package.json": '{"scripts": {"test": "node test.js"}}', "test.js": ""}


def make_project(files: dict[str, str]) -> Project:
    return Project(
        paths=files,
        read=lambda path: files.get(path, ""),
        search=lambda pattern, names: (),
        has_program=lambda name: True,
    )


@pytest.mark.parametrize(
    ("path", "text", "skipped"),
    [
        (GITHUB, "steps: [run: npm ci, run: npm run test && npm run build]", ["npm run build"]),
        (GITHUB, "steps: [{run: npm test, working-directory: web}]", ["cd web && npm test"]),
        (GITHUB, "{defaults: {run: {working-directory: ./api}}, steps: [run: pytest -v]}", []),
        (GITHUB, "steps: [uses: actions/checkout@v4, uses: a/lint@v1]", ["a/lint@v1"]),
        (GITHUB, "{on: {push: {tags: [v1]}}, steps: [run: npm publish]}", []),
        (GITHUB, "a: &a [*a, run: make]", [GITHUB]),
        (
            GITHUB,
            "steps: [run: echo 'a; b'; .venv/bin/mypy, run: mvn install]",
            [".venv/bin/mypy", "mvn install"],
        ),
        (GITHUB, "steps: [run: npm]", ["npm"]),
        (GITHUB, "{", [GITHUB]),
        (".gitlab-ci.yml", "lint: {script: [./lint.sh]}", ["./lint.sh"]),
        ("Jenkinsfile", "pipeline {}", ["Jenkinsfile"]),
    ],
)
def test_ci_steps_that_the_commands_lack_are_listed(
    path: str, text: str, skipped: list[str]
) -> None:
    commands = "(cd api && .venv/bin/python -m pytest) && npm test"
    omissions = list_skipped_steps(make_project({path: text}), commands)
    assert [omission.subject for omission in omissions] == skipped


@pytest.mark.parametrize(
    ("files", "subjects"),
    [
        ({"package-lock.json": "", "docs/yarn.lock": ""}, []),
        ({"bun.lock": ""}, ["bun.lock"]),
        ({"package.json": '{"packageManager": "bun@1"}'}, ["bun@1", "package.json"]),
        ({"packages/web/package-lock.json": ""}, ["packages/web/package-lock.json"]),
        ({"server/go.mod": ""}, ["server/go.mod"]),
        ({"package.json": '{"scripts": {"test": "xo && node test.js"}}'}, ["xo"]),
    ],
)
def test_detection_returns_its_omissions(files: dict[str, str], subjects: list[str]) -> None:
    omissions = detect_commands(make_project(PACKAGE | files)).omissions
    assert [omission.subject for omission in omissions] == subjects
