"""One line on a terminal that says how far it is, and is gone at the end; silence elsewhere."""

from __future__ import annotations

import os
import sys

import click

MAX_COLUMNS = 79


class Progress:
    """A context that leaves nothing behind. It writes to stderr only, and only to a terminal."""

    def __init__(self) -> None:
        self.enabled = sys.stderr is not None and sys.stderr.isatty()
        self.enabled = self.enabled and os.environ.get("TERM") != "dumb"
        self._last_length = 0

    def __enter__(self) -> Progress:
        return self

    def __exit__(self, *raised: object) -> None:
        self.clear()

    def update(self, text: str) -> None:
        """This instead of what was said before."""
        if self.enabled:
            text = text[:MAX_COLUMNS]
            click.echo(f"\r{text.ljust(self._last_length)}", err=True, nl=False)
            self._last_length = len(text)

    def clear(self) -> None:
        """The line is empty, and the cursor at its beginning."""
        if self._last_length:
            click.echo(f"\r{' ' * self._last_length}\r", err=True, nl=False)
            self._last_length = 0
