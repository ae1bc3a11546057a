"""What was typed, made sure of before anything is opened: texts, names, topics, paths.

Everything here raises UsageError (exit 2) with what would have been right. Text is literal: it
comes from the argument, or from a file where `--file` says so; `-` is stdin in both places.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable
from typing import Any, TypeVar

import click

from peer.core.validation import (
    UNITS_MS,
    check_utf8,
    parse_duration_ms,
    to_permille,
    validate_text,
    validate_timeout,
    validate_topics,
)
from peer.storage.paths import expand_user_path, is_nats_url
from soma_protocol import limits, names
from soma_protocol.errors import RuleError, UsageError

__all__ = [
    "because_option",
    "parse_name",
    "parse_peer",
    "validate_topics",
    "parse_duration_ms",
    "parse_shared_folder",
    "id_argument",
    "parse_item_id",
    "require_single_line",
    "to_permille",
    "validate_timeout",
    "text_options",
    "topic_option",
    "require_text",
]
C = TypeVar("C", bound=Callable[..., Any])
Params = Any  # click's decorators give back what they are given


_FILE_KEY = "peer.cli.file"


def text_options(command: Params) -> Params:
    """`TEXT` as an argument, or `--file F`; the command gets either as `text`."""
    return click.argument("text", required=False, callback=_resolve_text)(
        _file_option("text")(command)
    )


def because_option(
    help: str = "Why; everybody can read it", *, required: bool = False
) -> Callable[[C], C]:
    """`--because TEXT`, or `--file F`; the command gets either as `because`."""

    def check(ctx: click.Context, param: click.Parameter, value: str | None) -> str:
        said = _resolve_text(ctx, param, value)
        if said is None and required and not ctx.resilient_parsing:
            raise UsageError("say why: --because TEXT, or --file F")
        return said or ""

    def decorate(command: C) -> C:
        option = click.option("--because", metavar="TEXT", callback=check, help=help)
        return option(_file_option("reason")(command))

    return decorate


def _file_option(label: str) -> Callable[[C], C]:
    def keep(ctx: click.Context, param: click.Parameter, value: str | None) -> None:
        ctx.meta[_FILE_KEY] = value

    return click.option(
        "--file",
        metavar="F",
        type=expand_user_path,
        is_eager=True,
        expose_value=False,
        callback=keep,
        help=f"Read the {label} from a file; - is stdin",
    )


def _resolve_text(ctx: click.Context, param: click.Parameter, value: str | None) -> str | None:
    """What was typed, or what stands in the file that was named instead."""
    file = ctx.meta.get(_FILE_KEY)
    if ctx.resilient_parsing or (file is None and value != "-"):
        return value
    if file is not None and value is not None:
        raise UsageError("give either a text or --file F")
    return _read_text_file(file or "-")


def topic_option(command: Params) -> Params:
    """`--topic T`, as often as needed."""
    return click.option(
        "--topic",
        "topics",
        multiple=True,
        metavar="T",
        help="What it is about; repeat it for several",
    )(command)


def parse_item_id(ctx: click.Context, param: click.Parameter, value: str | None) -> str | None:
    """The callback of a parameter that is the id of an item, or its beginning."""
    if value is None:
        return None
    text = value.lower()
    if not re.fullmatch(f"[a-z2-7]{{1,{limits.item_id_chars}}}", text):
        raise UsageError(f"{value[:80]!r} is no ID; `peer inbox` shows them")
    return text


def id_argument(command: Params) -> Params:
    """`ID`, of which the beginning is enough."""
    return click.argument("id", callback=parse_item_id)(command)


def require_text(text: str | None) -> str:
    """The text of a message or publication."""
    if text is None:
        raise UsageError("give either a text or --file F")
    return validate_text(text)


def require_single_line(text: str, label: str) -> str:
    """A text that goes into a steward's document: one line, of which a file may have the end."""
    text = text.removesuffix("\n").removesuffix("\r")
    check_utf8(text, label)
    if len(text) > limits.line_chars_max or any(ord(c) < 32 or ord(c) == 127 for c in text):
        raise UsageError(f"{label} is one line of at most {limits.line_chars_max} characters")
    return text


def parse_name(text: str) -> str:
    """The name of a peer or steward."""
    try:
        return names.check_name(text)
    except RuleError as error:
        raise UsageError(f"{error.reason}; choose another name") from error


def parse_peer(text: str) -> str:
    """The name of a peer of my cluster, or a full address."""
    try:
        return str(names.Address.parse(text)) if "@" in text else names.check_name(text)
    except RuleError as error:
        raise UsageError(f"{error.reason}; `peer peers` lists names") from error


def parse_shared_folder(path: str) -> str:
    """A shared folder: one that this machine reaches, or a stream of NATS servers."""
    check_utf8(path, "the path")
    return path.removesuffix("/") if is_nats_url(path) else parse_directory(path)


def parse_directory(path: str) -> str:
    """A folder of this machine."""
    check_utf8(path, "the path")
    if "://" in path:
        raise UsageError(
            f"{path.rpartition('@')[2]} is no folder; a network lies in a folder, or on NATS"
            " servers: nats://HOST:PORT/NAME"
        )
    return os.path.abspath(expand_user_path(path))


def _read_text_file(path: str) -> str:
    # One byte more than any text may have: what is larger is never read in whole.
    try:
        if path == "-":
            if sys.stdin.isatty():
                click.echo("type the text, and Ctrl-D on a line of its own", err=True)
            data = sys.stdin.buffer.read(limits.item_bytes_max + 1)
        else:
            with open(path, "rb") as file:
                data = file.read(limits.item_bytes_max + 1)
    except OSError as error:
        raise UsageError(f"{path} cannot be read ({error.strerror}); check --file") from error
    if len(data) > limits.item_bytes_max:
        raise UsageError(f"{path} is larger than {limits.item_bytes_max} bytes; send it in parts")
    try:
        return data.decode("utf-8-sig")  # some editors put a mark before the first line
    except UnicodeDecodeError as error:
        raise UsageError(
            f"{path} is not valid UTF-8 (byte {error.start}); convert it first, e.g. with iconv"
        ) from error


def parse_age_ms(text: str) -> int:
    """A span of time such as `90s`, `30min`, `1h` or `2d`, in ms."""
    found = re.fullmatch(r"(\d{1,6})\s*(s|m|min|h|d)", text.strip())
    if found is None:
        raise UsageError(f"{text[:40]!r} is no span of time; write 90s, 30min, 1h or 2d")
    return int(found[1]) * UNITS_MS[found[2][0]]


def parse_timestamp_ms(text: str, label: str) -> int:
    """A date (`2026-11-30`, at its beginning), a time (`2026-11-30T12:00`), or 30d from now; ms.

    In UTC where it names no zone.
    """
    from datetime import UTC, datetime

    from peer.cli.invocation import read_wall_clock_ms

    try:
        found = datetime.fromisoformat(text.strip())
    except ValueError:
        if re.fullmatch(r"[0-9]+[dhm]", text.strip().lower()):
            return read_wall_clock_ms() + parse_duration_ms(text, label)
        raise UsageError(
            f"{label} is {text[:80]!r}; write 2026-11-30, 2026-11-30T12:00Z, or 30d from now"
        ) from None
    at = found if found.tzinfo is not None else found.replace(tzinfo=UTC)
    if at.year < 1970 or at.year > 9998:
        raise UsageError(f"{label} is {text[:80]!r}; write a year from 1970 to 9998")
    return int(at.timestamp() * 1000)
