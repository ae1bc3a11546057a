"""Print the demo's narration, its commands and their output within 80 columns."""

from __future__ import annotations

import os
import re
import textwrap
from collections.abc import Callable
from pathlib import Path

from peer.interfaces.demo.machine import Machine

PrintLine = Callable[[str], None]
WIDTH = 80
_INDENT = "  "
OUTPUT_WIDTH = WIDTH - len(_INDENT)
_OMISSION = "..."
_OUTPUT_WRAPPER = textwrap.TextWrapper(WIDTH, _INDENT, _INDENT * 3, break_on_hyphens=False)


class Narrator:
    """Writes the transcript of a demo that runs in `folder`."""

    def __init__(self, print_line: PrintLine, folder: Path) -> None:
        self._print_line = print_line
        self._folder = folder

    def tell(self, text: str) -> None:
        """Print paragraphs of narration, with blank lines around them."""
        for paragraph in text.split("\n\n"):
            self._print_line("")
            self._print_line(textwrap.fill(paragraph, WIDTH))
        self._print_line("")

    def show_command(self, machine: Machine, arguments: str, program: str = "peer") -> None:
        """Print a command after the machine's prompt. A long one is broken between arguments."""
        line = f"{machine.directory.name}$ {program}".rstrip()
        arguments = _shorten_words(arguments)
        fits = len(f"{line} {arguments}") <= WIDTH
        for word in re.findall(r"""(?:--\S+ (?!-))?(?:'[^']*'|"[^"]*"|\S+)""", arguments):
            if not fits and len(f"{line} {word} \\") > WIDTH:
                self._print_line(f"{line} \\")
                line = _INDENT * 3
            line += f" {word}"
        self._print_line(line)

    def show_output(self, output: str, excerpt: str) -> None:
        """Print the starts of lines that match the pattern `excerpt`, and mark all omissions.

        Paths are shown relative to the demo's folder.
        """
        for folder in (os.path.realpath(self._folder), str(self._folder)):
            output = output.replace(folder + os.sep, "")
        previous = ""
        for line in _shorten_words(output).splitlines():
            match = re.match(excerpt, line)
            if match is None:
                shown = _OMISSION
            else:
                shown = line if match[0] == line else f"{match[0]}  {_OMISSION}"
            if not shown == previous == _OMISSION:
                self._print_line(_OUTPUT_WRAPPER.fill(shown))
            previous = shown


def _shorten_words(text: str) -> str:
    """Cut off each word that would fill most of a line, such as the code of a link."""
    return re.sub(r"(\S{30})\S{20,}", rf"\1{_OMISSION}", text)
