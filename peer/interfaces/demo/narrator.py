"""Print the demo's narration, its commands and their output within 80 columns."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Callable

from peer.home.text import truncate
from peer.interfaces.demo.machine import Machine
from soma_protocol.errors import SomaError

PrintLine = Callable[[str], None]
WIDTH = 80
_INDENT = "  "


class Narrator:
    """Writes the transcript of the demo."""

    def __init__(self, print_line: PrintLine) -> None:
        self._print_line = print_line

    def tell(self, text: str) -> None:
        """Print a paragraph of narration, after a blank line."""
        for line in ("", *textwrap.wrap(text, WIDTH)):
            self._print_line(line)

    def show_fact(self, text: str) -> None:
        """Print one line with an observation that is not the output of a command."""
        self._print_line(f"{_INDENT}=> {text}")

    def show_command(self, machine: Machine, arguments: str) -> None:
        """Print a `peer` command after the machine's prompt."""
        self._print_line(f"{_INDENT}{machine.directory.name}$ peer {arguments}")

    def show_output(self, output: str, excerpt: str) -> None:
        """Print the lines that match the pattern `excerpt`. Raise `SomaError` if none does."""
        lines = [line for line in output.splitlines() if re.fullmatch(excerpt, line)]
        if not lines:
            raise SomaError(f"the demo expected a line like {excerpt!r}, but got {output!r}")
        for line in textwrap.dedent("\n".join(lines)).splitlines():
            self._print_line(truncate(_INDENT * 2 + line, WIDTH))
