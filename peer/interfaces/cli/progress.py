"""A temporary progress line for long-running commands."""

from __future__ import annotations

import os
import sys

import click

from peer.platform.terminal import get_columns, is_terminal

MAX_COLUMNS = 79


class Progress:
    """A context manager that shows one progress line on stderr and erases it on exit.

    Attributes:
        enabled: False if stderr is not a capable terminal, in which case nothing is written.
    """

    def __init__(self) -> None:
        self.enabled = is_terminal(sys.stderr)
        self.enabled = self.enabled and os.environ.get("TERM") != "dumb"
        self._last_length = 0

    def __enter__(self) -> Progress:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.clear()

    def update(self, text: str) -> None:
        """Replace the progress line with `text`, truncated to the width of a terminal."""
        if not text:
            self.clear()
        elif self.enabled:
            text = text[: min(MAX_COLUMNS, get_columns(2) - 1)]
            click.echo(f"\r{text.ljust(self._last_length)}", err=True, nl=False)
            self._last_length = len(text)

    def clear(self) -> None:
        """Erase the progress line and move the cursor to its start."""
        if self._last_length:
            click.echo(f"\r{' ' * self._last_length}\r", err=True, nl=False)
            self._last_length = 0
