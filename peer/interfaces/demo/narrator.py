"""Print the demo's narration, its commands and their output within 80 columns."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Callable

from peer.interfaces.demo.machine import Machine
from peer.interfaces.demo.phone import ChatMessage

PrintLine = Callable[[str], None]
WIDTH = 80
_INDENT = "  "
_OUTPUT_WRAPPER = textwrap.TextWrapper(WIDTH, _INDENT, _INDENT * 3, break_on_hyphens=False)


class Narrator:
    """Writes the transcript of the demo."""

    def __init__(self, print_line: PrintLine) -> None:
        self._print_line = print_line

    def tell(self, text: str) -> None:
        """Print a paragraph of narration, with blank lines around it."""
        for line in ("", *textwrap.wrap(text, WIDTH), ""):
            self._print_line(line)

    def show_fact(self, text: str) -> None:
        """Print one line with an observation that is not the output of a command."""
        self._print_line(f"=> {text}")

    def show_command(self, machine: Machine, arguments: str) -> None:
        """Print a command after the machine's prompt. A long one is broken between arguments."""
        line = f"{machine.directory.name}$ peer"
        arguments = _shorten_words(arguments)
        fits = len(f"{line} {arguments}") <= WIDTH
        for word in re.findall(r"""(?:--\S+ (?!-))?(?:'[^']*'|"[^"]*"|\S+)""", arguments):
            if not fits and len(f"{line} {word} \\") > WIDTH:
                self._print_line(f"{line} \\")
                line = _INDENT * 3
            line += f" {word}"
        self._print_line(line)

    def show_phone_input(self, text: str) -> None:
        """Print a text that the owner types on the phone, or a button that they press."""
        self._print_line(f"phone> {text}")

    def show_phone_message(self, message: ChatMessage) -> None:
        """Print a message of the bot, and its buttons."""
        buttons = " ".join(f"[{label}]" for label in message.buttons)
        self.show_output(f"{message.text}\n{buttons}", ".+")

    def show_output(self, output: str, excerpt: str) -> None:
        """Print the lines that match the pattern `excerpt`."""
        for line in output.splitlines():
            if re.fullmatch(excerpt, line):
                self._print_line(_OUTPUT_WRAPPER.fill(line))


def _shorten_words(text: str) -> str:
    """Cut off each word that would fill most of a line, such as the code of a link."""
    return re.sub(r"(\S{30})\S{20,}", r"\1...", text)
