"""Terminal detection and width."""

from __future__ import annotations

import os

import pytest

from peer.platform.terminal import DEFAULT_COLUMNS, get_columns, is_terminal


def test_only_a_pseudo_terminal_is_detected_as_a_terminal() -> None:
    controller, device = os.openpty()
    with open(controller, "rb"), open(device, "rb") as terminal, open(os.devnull, "rb") as null:
        assert is_terminal(terminal)
        assert not is_terminal(null)
    assert not is_terminal(None)


@pytest.mark.parametrize(
    ("variable", "expected"), [("120", 120), ("0", DEFAULT_COLUMNS), ("wide", DEFAULT_COLUMNS)]
)
def test_columns_variable_sets_the_terminal_width_unless_it_is_invalid(
    monkeypatch: pytest.MonkeyPatch, variable: str, expected: int
) -> None:
    monkeypatch.setenv("COLUMNS", variable)
    assert get_columns() == expected
