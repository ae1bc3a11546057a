"""The division of a setup command into stages."""

from __future__ import annotations

import pytest

from peer.tasks.workspace.environments.stages import Stage, split_setup


@pytest.mark.parametrize(
    ("setup", "commands"),
    [
        ("", []),
        ("(npm ci || npm install) && make", ["(npm ci || npm install)", "make"]),
        ("npm ci && npm run build\nmake 2>&1\n", ["npm ci", "npm run build && make 2>&1"]),
        ("cd web && npm ci && echo 'a && b'", ["cd web && npm ci", "cd web && echo 'a && b'"]),
        ("A=1\nuv sync\necho $A", ["A=1 && uv sync", "A=1 && echo $A"]),
    ],
)
def test_installers_are_separated_and_keep_the_shells_state(
    setup: str, commands: list[str]
) -> None:
    assert [stage.command for stage in split_setup(setup)] == commands


@pytest.mark.parametrize(
    "setup",
    [
        "npm ci && make || true",
        "npm ci && server &",
        "A=$(mktemp) && npm ci && cat $A",
        ". ./variables && npm ci && make",
        "if true\nthen\nnpm ci\nfi",
        "cat <<END\nnpm ci\nEND",
        "npm ci && cd missing",
        "pip install .",
        "pip install git+file://$PWD",
        'pip install "$PWD"',
        "pip install -e tools '.[test]'",
        "uv sync --no-editable",
    ],
)
def test_other_commands_stay_whole_and_get_no_allowance(setup: str) -> None:
    assert split_setup(setup) == [Stage(setup)]


@pytest.mark.parametrize(
    ("setup", "is_local"),
    [
        ("python3 -m venv .venv && .venv/bin/pip install -e '.[test]' pytest", True),
        ("npm ci >/dev/null", True),
        ("pip install -e .", False),
        ("~/venv/bin/pip install -e .", False),
        ("../bin/pip install -e .", False),
        ("npm install -g", False),
        ("UV_PROJECT_ENVIRONMENT=/venv uv sync", False),
        ("poetry install", False),
    ],
)
def test_only_an_install_into_the_checkout_is_local(setup: str, is_local: bool) -> None:
    [stage] = split_setup(setup)
    assert stage.is_local == is_local
