"""Quote, split and run command lines. All functions use POSIX shell syntax."""

from __future__ import annotations

import shlex
from collections.abc import Iterable


def quote_argument(argument: str) -> str:
    """Quote a string so that the user's shell reads it as exactly one argument."""
    return shlex.quote(argument)


def join_command(arguments: Iterable[str]) -> str:
    """Join a program and its arguments into a command line that can be pasted into a shell."""
    return shlex.join(arguments)


def split_command(command_line: str) -> list[str]:
    """Split a command line into arguments, honouring quotes but expanding nothing.

    Raises:
        ValueError: A quote is not closed, or the line ends with a backslash.
    """
    return shlex.split(command_line)


def build_shell_command(script: str) -> list[str]:
    """Return the program and arguments that run a script with the system shell."""
    return ["sh", "-c", script]
