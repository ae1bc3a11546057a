"""Print a command's result as one JSON document or as text.

Text from other peers is sanitized so that it cannot control the terminal; see
`peer.home.sanitize`. With `--json`, stdout holds only the document.

A write to stdout can fail. After `print_result` that fails the command. After `print_committed` it
does not, because the change has already been made. A command calls `ensure_output_written` before
it marks messages as read.

`peer --help` loads this module, so slower imports are deferred.
"""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Protocol, TextIO

import click

from peer.home.text import format_duration
from peer.interfaces.formatting.hints import complete_hints
from peer.platform.terminal import get_columns, is_terminal

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

    from peer.home.text import JsonModel

ID_CHARS = 8
MARGIN = "  | "
MAX_UNWRITTEN_BYTES = 1_000


class OutputOptions(Protocol):
    """The command-line options that select the output format.

    Attributes:
        json: Whether to print one JSON document instead of text.
    """

    json: bool


def sanitize_text(text: str) -> str:
    """Replace control and invisible characters with visible codes such as `<1b>`."""
    if text.isascii() and text.isprintable():
        return text
    from peer.home import sanitize

    return sanitize.sanitize_text(text)


def sanitize_line(text: str) -> str:
    """Collapse all white space to single spaces and escape control characters."""
    return sanitize_text(" ".join(text.split()))


class Verbatim(str):
    """An output line that is printed exactly as it is, without wrapping or added options."""

    __slots__ = ()


def print_line(text: str, *, err: bool = False) -> None:
    """Print trusted text to stdout or stderr, wrapping it if the stream is a terminal."""
    columns = get_terminal_width(err=err)
    if columns is not None and len(text) > columns and MARGIN not in text:
        from peer.interfaces.formatting.terminal import wrap_advice

        text = "\n".join(row for line in text.split("\n") for row in wrap_advice(line, columns))
    click.echo(text, err=err)


def print_result(
    options: OutputOptions, value: Any, format_lines: Callable[[], Iterable[str]]
) -> None:
    """Print a command's result as JSON or as text.

    Args:
        options: Selects the output format.
        value: The JSON document. It may contain `JsonModel` instances.
        format_lines: Returns the text output. It is not called for JSON.
    """
    if options.json:
        print_json(value)
        return
    for text in format_lines():
        if isinstance(text, Verbatim) or MARGIN in text:
            click.echo(text)
        else:
            print_line(complete_hints(text))


def print_committed(
    options: OutputOptions, value: Any, format_lines: Callable[[], Iterable[str]]
) -> bool:
    """Print the result of a change that has already been saved, and return whether stdout took it.

    If stdout cannot be written, the result goes to stderr and the command still succeeds, so that
    the caller does not repeat the change.

    Args:
        options: Selects the output format.
        value: The JSON document. It may contain `JsonModel` instances.
        format_lines: Returns the text output. It is not called for JSON.
    """
    print_result(options, value, format_lines)
    if (stdout := get_failed_stdout()) is not None:
        lost_text = sanitize_line(stdout.unwritten.decode(errors="replace"))
        if stdout.was_open:
            print_note(
                f"peer: the command succeeded but cannot write to stdout ({stdout.error_text}); "
                f"its output was: {lost_text}"
            )
        stdout.clear_error()
    return stdout is None


def print_json(value: Any) -> None:
    """Print a value as one JSON document on stdout."""
    click.echo(encode_json(value))


def encode_json(value: Any) -> str:
    """Encode a value as JSON, escaping characters that could control a terminal."""
    import orjson

    try:
        text = orjson.dumps(value, _record_to_json, orjson.OPT_PASSTHROUGH_DATACLASS).decode()
    except TypeError:  # orjson rejects the surrogates in a path that is not valid UTF-8.
        import json

        text = json.dumps(value, default=_record_to_json)
    if text.isascii() and "\x7f" not in text:
        return text
    from peer.home.sanitize import escape_json

    return escape_json(text)


def _record_to_json(record: JsonModel) -> Any:
    return record.to_json()


def print_note(text: str) -> None:
    """Print a hint or warning on stderr, completing any suggested commands."""
    print_line(complete_hints(text), err=True)


def print_warning(text: str | None) -> None:
    """Print a warning, if there is one, as one sanitized line on stderr."""
    if text:
        line = f"peer: {sanitize_line(text)}"
        print_line(line if isinstance(text, Verbatim) else complete_hints(line), err=True)


def ensure_output_written() -> None:
    """Flush stdout, and end the command with exit code 1 if any output was lost."""
    if get_failed_stdout() is not None:
        raise click.exceptions.Exit(1)  # `peer.interfaces.cli.errors` prints the message.


def format_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> list[str]:
    """Format a header and rows as aligned lines, sanitizing every cell."""
    from peer.interfaces.formatting.terminal import display_width, pad_to_width

    cells = [[sanitize_line(cell) for cell in row] for row in rows]
    widths = [max(map(display_width, column)) for column in zip(header, *cells, strict=True)]

    def format_row(row: Sequence[str]) -> str:
        return "  ".join(
            pad_to_width(cell, columns) for cell, columns in zip(row, widths, strict=True)
        ).rstrip()

    return [dim(format_row(header)), *(format_row(row) for row in cells)]


def get_terminal_width(*, err: bool = False) -> int | None:
    """Return the width in columns of stdout (stderr if `err`), or None if not a terminal."""
    stream = sys.stderr if err else sys.stdout
    if not is_terminal(stream):
        return None
    return get_columns(2 if err else 1)


def format_age(seconds: float | None) -> str:
    """Format an age in seconds as "5 min ago" or similar, or as "never" for None."""
    return "never" if seconds is None else f"{format_duration(seconds)} ago"


def format_size(size_bytes: int) -> str:
    """Format a byte count with a binary unit, such as "1.5 MiB"."""
    for unit, step in (("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)):
        if size_bytes >= step:
            return f"{size_bytes / step:.1f} {unit}"
    return f"{size_bytes} B"


def bold(text: str) -> str:
    """Style text as bold, for the subject of a line."""
    return click.style(text, bold=True)


def unstyle(text: str) -> str:
    """Remove the styles of a text, for a reader that is no terminal."""
    return click.unstyle(text)


def dim(text: str) -> str:
    """Style text as dim, for secondary details."""
    return click.style(text, dim=True)


def style_success(text: str) -> str:
    """Colour text green."""
    return click.style(text, fg="green")


def style_error(text: str) -> str:
    """Colour text red."""
    return click.style(text, fg="red")


def format_examples(*lines: str, title: str = "Examples:") -> str:
    """Format example commands as a help epilog that click does not rewrap."""
    return "\n".join(["\b", title, *(f"  {text}" for text in lines)])


class GuardedStream(io.RawIOBase):
    """A raw output stream that records write errors instead of raising them.

    A full disk or a closed pipe must not abort a command or keep the next peer from its tick.

    Attributes:
        was_open: False if the stream was already closed when the process started.
        error: The first write error, if any.
        unwritten: The start of the data that could not be written.
    """

    def __init__(self, raw: io.RawIOBase | None) -> None:
        """Wrap `raw`, which is None if the stream was closed when the process started."""
        self._raw = raw
        self.was_open = raw is not None
        self.error: OSError | None = None
        self.unwritten = b""

    def write(self, data: ReadableBuffer, /) -> int:
        """Write all of `data`, recording any error, and always report the full size."""
        remaining = memoryview(data).cast("B")
        size = len(remaining)
        try:
            while remaining:
                remaining = remaining[self._write(remaining) :]
        except OSError as error:
            self.error = self.error or error
            capacity = MAX_UNWRITTEN_BYTES - len(self.unwritten)
            self.unwritten += bytes(remaining[: max(capacity, 0)])
        return size

    def _write(self, data: memoryview) -> int:
        """Write part of `data` and return the number of bytes written."""
        if self._raw is None:
            raise OSError("the output stream is closed")
        written = self._raw.write(data)
        if written is None:  # The parent made the pipe non-blocking, and it is full.
            from select import select

            select([], [self._raw], [])
        return written or 0

    @property
    def error_text(self) -> str:
        """The message of the first write error, or "" if there was none."""
        return "" if self.error is None else self.error.strerror or str(self.error)

    def clear_error(self) -> None:
        """Forget the recorded error and the unwritten data after they have been reported."""
        self.error = None
        self.unwritten = b""

    def writable(self) -> bool:
        """Return True, because this stream accepts every write."""
        return True

    def fileno(self) -> int:
        """Return the file descriptor of the wrapped stream."""
        return super().fileno() if self._raw is None else self._raw.fileno()

    def isatty(self) -> bool:
        """Return whether the wrapped stream is a terminal."""
        return is_terminal(self._raw)


@contextmanager
def guard_standard_streams() -> Iterator[None]:
    """Make stdout and stderr record write errors instead of raising, within the block.

    Files and pipes get UTF-8 and LF line endings on every system. Characters that a terminal
    cannot encode are written as backslash escapes.
    """
    # Fill any closed standard descriptor, or the next file opened would take its number.
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:
        os.set_inheritable(descriptor, True)
    os.close(descriptor)
    stdin: TextIO | None = sys.stdin
    if stdin is None:
        sys.stdin = open(os.devnull, encoding="utf-8")  # noqa: SIM115 - stays open until exit
    originals = sys.stdout, sys.stderr
    sys.stdout, sys.stderr = map(_guard_stream, originals)
    try:
        yield
    finally:
        sys.stdout.flush()
        sys.stdout, sys.stderr = originals


def _guard_stream(stream: TextIO | None) -> TextIO:
    """Return a version of a standard stream that tolerates write and encoding errors."""
    if stream is None:  # The stream was closed at start-up, or there is no console (pythonw).
        return _wrap_as_text(GuardedStream(None), "utf-8")
    if not isinstance(stream, io.TextIOWrapper):
        return stream  # An embedding program is capturing the output.
    # With PYTHONUNBUFFERED, `buffer` is itself the raw stream.
    raw = getattr(stream.buffer, "raw", stream.buffer)
    if isinstance(raw, io.RawIOBase):
        return _wrap_as_text(GuardedStream(raw), stream.encoding if is_terminal(raw) else "utf-8")
    stream.reconfigure(errors="backslashreplace")
    return stream


def _wrap_as_text(stream: GuardedStream, encoding: str) -> TextIO:
    buffer = io.BufferedWriter(stream)
    return io.TextIOWrapper(buffer, encoding, "backslashreplace", newline="\n", line_buffering=True)


def get_failed_stdout() -> GuardedStream | None:
    """Flush stdout and return its guarded stream if a write has failed, or else None."""
    sys.stdout.flush()
    stream = getattr(getattr(sys.stdout, "buffer", None), "raw", None)
    return stream if isinstance(stream, GuardedStream) and stream.error is not None else None


def format_os_error(error: OSError) -> str:
    """Format an operating system error as one line that suggests `peer doctor`."""
    prefix = f"{error.filename!s}: " if error.filename is not None else ""
    return f"{prefix}{error.strerror or error}; run `peer doctor` to diagnose the problem"
