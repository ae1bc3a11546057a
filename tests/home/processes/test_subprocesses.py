"""`run_command` reports every failure in its result."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from peer.home.processes.subprocesses import CommandResult, run_command

pytestmark = pytest.mark.integration


def run_python(program: str, timeout_s: int = 60) -> CommandResult:
    return run_command([sys.executable, "-c", program], timeout_s, None, os.environ)


@pytest.mark.parametrize(
    "program", ["raise SystemExit(3)", "while True: print('x' * 1000)"], ids=["exit code", "flood"]
)
def test_failed_command_has_an_error(program: str) -> None:
    assert run_python(program).error


def test_command_that_cannot_start_has_an_error(tmp_path: Path) -> None:
    for command in (str(tmp_path / "absent"), "a\0b"):
        assert run_command([command], 60, None, os.environ).error


def test_command_is_ended_at_its_timeout() -> None:
    assert run_python("import time; time.sleep(600)", timeout_s=1).error


def test_invalid_bytes_in_the_output_are_replaced() -> None:
    assert run_python(r"import os; os.write(1, b'a \xff')") == CommandResult("a \ufffd")
