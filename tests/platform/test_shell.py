"""Quoted command lines survive both the real shell and `split_command`."""

from __future__ import annotations

import subprocess

import pytest

from peer.platform.shell import build_shell_command, join_command, split_command

ARGUMENTS = ["", "two words", "it's", '"', "$HOME", "a\\b", "`id`", "*", "line\nbreak"]


def test_joined_command_splits_into_the_original_arguments() -> None:
    assert split_command(join_command(ARGUMENTS)) == ARGUMENTS


def test_shell_receives_joined_arguments_unchanged() -> None:
    command = build_shell_command(join_command(["printf", "%s\\0", *ARGUMENTS]))
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert output.split("\0")[:-1] == ARGUMENTS


def test_splitting_a_command_with_an_unclosed_quote_raises_value_error() -> None:
    with pytest.raises(ValueError):
        split_command("echo 'unclosed")
