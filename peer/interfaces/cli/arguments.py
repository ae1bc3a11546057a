"""Parse and validate command-line arguments before a peer is opened.

Invalid input raises `UsageError` (exit code 2) with a message that shows the expected form. Text is
taken literally, from the argument or from the file named by `--file`. In both places `-` means
stdin.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable
from typing import Any

import click

from peer.home.storage.paths import is_git_url, is_url
from peer.home.validation import (
    check_utf8,
)
from peer.interfaces.cli.options import PeerCommand, context_option
from peer.interfaces.formatting.output import print_warning
from peer.interfaces.parameters import parse_path
from peer.platform.encoding import decode_bytes
from peer.platform.terminal import END_OF_INPUT_KEYS, is_terminal
from soma_protocol import limits
from soma_protocol.errors import UsageError

Decorated = Any  # Click's decorators return the object that they decorate.


_FILE_KEY = "peer.cli.file"


class TextCommand(PeerCommand):
    """A command whose text may start with a dash, as a list does, without `--` before it."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Treat an argument as text if it has a space where an option has its name."""
        value_options = {
            name
            for param in self.params
            if isinstance(param, click.Option) and not param.is_flag
            for name in param.opts
        }
        for index, word in enumerate([] if "--" in args else args):
            if re.match(r"-[^=]*\s", word) and (index == 0 or args[index - 1] not in value_options):
                return super().parse_args(ctx, [*args[:index], *args[index + 1 :], "--", word])
        return super().parse_args(ctx, args)


def text_options(command: Decorated) -> Decorated:
    """Add a TEXT argument and a `--file` alternative, passed to the command as `text`."""
    return click.argument("text", required=False, callback=resolve_text)(
        file_option("text")(command)
    )


def reason_option[C: Callable[..., Any]](help: str) -> Callable[[C], C]:
    """Return a decorator that adds `--reason` with this help, and `--file`, as `reason`."""
    option = click.option(
        "--reason", metavar="TEXT", default="", callback=_resolve_reason, help=help
    )
    return lambda command: option(file_option("reason")(command))


def _resolve_reason(ctx: click.Context, param: click.Parameter, value: str) -> str:
    return resolve_text(ctx, param, value or None) or ""


def file_option[C: Callable[..., Any]](label: str) -> Callable[[C], C]:
    """Return a decorator that adds `--file` and saves its value in the click context."""
    help = f"Read the {label} from a file; - is stdin"
    return context_option(
        "--file", _FILE_KEY, metavar="F", type=parse_path, is_eager=True, help=help
    )


def resolve_text(ctx: click.Context, param: click.Parameter, value: str | None) -> str | None:
    """Return the text from the argument, from `--file` or from stdin."""
    file = ctx.meta.get(_FILE_KEY)
    if file is None and value != "-":
        return value
    if file is not None and value is not None:
        raise UsageError("both a text and --file were given; use only one")
    return _read_text_file(file or "-")


def parse_shared_folder(path: str) -> str:
    """Normalize a shared folder argument to an absolute path or a valid URL."""
    check_utf8(path, "the path")
    if is_git_url(path):
        from soma_registry.git.url import parse_git_location

        parse_git_location(path)
    return path.removesuffix("/") if is_url(path) else parse_directory(path)


def parse_directory(path: str) -> str:
    """Return the absolute path of a local directory, or raise `UsageError` for a URL."""
    check_utf8(path, "the path")
    if "://" in path:
        raise UsageError(f"{path.rpartition('@')[2]} is not a folder; use a local path")
    return os.path.abspath(parse_path(path))


def _read_text_file(path: str) -> str:
    """Read a size-limited text from a file, or from stdin if the path is `-`."""
    # Read one byte past the limit to detect an oversized file without loading all of it.
    try:
        if path == "-":
            if is_terminal(sys.stdin):
                click.echo(
                    f"type the text, then press {END_OF_INPUT_KEYS} on a line of its own", err=True
                )
            data = sys.stdin.buffer.read(limits.item_bytes_max + 1)
        else:
            with open(path, "rb") as file:
                data = file.read(limits.item_bytes_max + 1)
    except OSError as error:
        raise UsageError(f"cannot read {path} ({error.strerror}); check --file") from error
    if len(data) > limits.item_bytes_max:
        raise UsageError(
            f"{path} is larger than {limits.item_bytes_max} bytes; split it into smaller files"
        )
    decoded = decode_bytes(data)
    if decoded.is_damaged:
        raise UsageError(
            f"{path} is not text, or mixes encodings", "save it as plain text in UTF-8"
        )
    if decoded.remark:
        print_warning(f"{path}: {decoded.remark}; save it as UTF-8 to be sure")
    return decoded.text
