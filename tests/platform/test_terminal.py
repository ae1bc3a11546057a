"""Terminal detection and width."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from peer.platform.terminal import DEFAULT_COLUMNS, get_columns, is_terminal


@pytest.mark.posix
def test_only_a_pseudo_terminal_is_detected_as_a_terminal() -> None:
    controller, device = os.openpty()
    with open(controller, "rb"), open(device, "rb") as terminal, open(os.devnull, "rb") as null:
        assert is_terminal(terminal)
        assert not is_terminal(null)
    assert not is_terminal(None)


@pytest.mark.integration
@pytest.mark.windows
@pytest.mark.parametrize(("device", "expected"), [("CONIN$", True), ("NUL", False)])
def test_only_a_console_is_detected_as_a_terminal(device: str, expected: bool) -> None:
    script = f"from peer.platform.terminal import *; print(is_terminal(open({device!r})))"
    hidden_console = 0x0800_0000  # CREATE_NO_WINDOW
    output = subprocess.check_output([sys.executable, "-c", script], creationflags=hidden_console)
    assert output.decode().strip() == str(expected)


@pytest.mark.parametrize(
    ("variable", "expected"), [("120", 120), ("0", DEFAULT_COLUMNS), ("wide", DEFAULT_COLUMNS)]
)
def test_columns_variable_sets_the_terminal_width_unless_it_is_invalid(
    monkeypatch: pytest.MonkeyPatch, variable: str, expected: int
) -> None:
    monkeypatch.setenv("COLUMNS", variable)
    assert get_columns() == expected
