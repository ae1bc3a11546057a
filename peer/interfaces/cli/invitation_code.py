"""Obtain an invitation code for `peer join` and `peer setup`."""

from __future__ import annotations

import os
import sys

import click

from peer.home.secret_files import MAX_SECRET_BYTES
from peer.platform.encoding import decode_bytes
from peer.platform.terminal import is_terminal
from peer.trust.governance.ticket_codes import extract_code, is_code
from soma_protocol.errors import UsageError

CODE_OPTION = click.option(
    "--code", metavar="CODE", help="Invitation code, a file with it, or - to enter it"
)


def can_ask_for_code() -> bool:
    """Return whether a user is at a terminal."""
    return is_terminal(sys.stdin) and is_terminal(sys.stderr)


def read_code(source: str) -> str:
    """Return the code that the value of `--code` stands for, without validating it.

    A file or the input may also hold the whole command that `peer member invite` printed.

    Raises:
        UsageError: The file cannot be read.
    """
    text = source
    if source == "-" and can_ask_for_code():
        text = click.prompt("Invitation code (not shown)", hide_input=True, err=True)
    elif source == "-":
        text = decode_bytes(sys.stdin.buffer.readline(MAX_SECRET_BYTES), is_cut=True).text
    elif not is_code(source) and os.path.exists(source) and not os.path.isdir(source):
        try:
            with open(source, "rb") as file:
                text = decode_bytes(file.read(MAX_SECRET_BYTES)).text
        except OSError as error:
            raise UsageError(
                f"cannot read {source} ({error.strerror})", "check the path"
            ) from error
    return extract_code(text)
