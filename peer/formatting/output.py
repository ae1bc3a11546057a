r"""What commands print: one JSON document, or a few lines for a person.

Rules: text that others wrote can never act on a terminal (`peer.formatting.terminal`). Colour only on a
terminal, and never with NO_COLOR (`peer.cli.errors` tells click). With `--json` nothing but the
document goes to stdout. An `answer` that cannot be written is a failure, and what nobody has `seen`
was not read; what is `done` is done, whoever hears of it.
"""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, TextIO

import click

from peer.cli.options import complete_hints
from soma_protocol.errors import HumanNeededError

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

    from peer.cli.invocation import Invocation
    from peer.core.text import JsonModel
    from peer.mail.cancel import Cancelled
    from peer.mail.send import Sent

ID_CHARS = 8
MARGIN = "  | "
MAX_UNWRITTEN_BYTES = 1_000


def sanitize_text(text: str) -> str:
    """See `peer.formatting.terminal.sanitize_text`, which is imported where there may be something to do."""
    if text.isascii() and text.isprintable():
        return text
    from peer.formatting import terminal

    return terminal.sanitize_text(text)


def sanitize_line(text: str) -> str:
    """The same on one line."""
    return sanitize_text(" ".join(text.split()))


class Verbatim(str):
    """A line that is copied or compared as it stands, and is never folded."""

    __slots__ = ()


def print_line(text: str, *, err: bool = False) -> None:
    """Print a line of ours; on a terminal, and only there, a long one is folded between words."""
    columns = get_terminal_width(err=err)
    if columns is not None and len(text) > columns and MARGIN not in text:
        from peer.formatting.terminal import wrap_advice

        text = "\n".join(row for one in text.split("\n") for row in wrap_advice(one, columns))
    click.echo(text, err=err)


def print_result(
    invocation: Invocation, value: Any, format_lines: Callable[[], Iterable[str]]
) -> None:
    """The document `value`, records in it included, with `--json`; else the lines."""
    if invocation.json:
        print_json(value)
        return
    for text in format_lines():
        if isinstance(text, Verbatim) or MARGIN in text:
            click.echo(text)
        else:
            print_line(complete_hints(text))


def print_committed(
    invocation: Invocation, value: Any, format_lines: Callable[[], Iterable[str]]
) -> None:
    """The same for what holds from now on: where it cannot be written, stderr says so, and what.

    The command has not failed by that. Else whoever called it would do it again.
    """
    print_result(invocation, value, format_lines)
    if (stdout := get_failed_stdout()) is not None:
        said = sanitize_line(stdout.unwritten.decode(errors="replace"))
        if stdout.was_open:
            print_note(
                f"peer: done, but stdout cannot be written ({stdout.error_text}); it says: {said}"
            )
        stdout.clear_error()


def print_json(value: Any) -> None:
    """One JSON document on stdout, at once."""
    click.echo(encode_json(value))


def encode_json(value: Any) -> str:
    """A JSON document in which nothing acts on a terminal."""
    import orjson

    try:
        text = orjson.dumps(value, _record_to_json, orjson.OPT_PASSTHROUGH_DATACLASS).decode()
    except TypeError:  # a path that is not UTF-8
        import json

        text = json.dumps(value, default=_record_to_json)
    if text.isascii() and "\x7f" not in text:
        return text
    from peer.formatting.terminal import escape_json

    return escape_json(text)


def _record_to_json(record: JsonModel) -> Any:
    return record.to_json()


def print_note(text: str) -> None:
    """A line for a person that is no result: it goes to stderr."""
    print_line(complete_hints(text), err=True)


def ensure_output_written() -> None:
    """Go on only if everything printed so far has left this process; else the command ends here."""
    if get_failed_stdout() is not None:
        raise click.exceptions.Exit(1)  # `peer.cli.errors` says what is wrong


def print_sent(invocation: Invocation, sent: Sent, **more: Any) -> None:
    """What was written: the ids alone on stdout, and in words what became of them on stderr.

    `more` are further members of the document.
    """
    value = {"ids": list(sent.ids), "to": list(sent.to), "state": sent.state, **more}
    print_committed(invocation, value, lambda: sent.ids)
    if sent.state == "held":
        raise HumanNeededError(describe_delivery(sent))
    if sent.warnings or not invocation.json:
        print_note(describe_delivery(sent))


def describe_delivery(sent: Sent) -> str:
    """What became of something that was written, and what to do next."""
    to = sanitize_line(", ".join(sent.to))
    if sent.state == "held":
        return _describe_held(sent)
    if sent.warnings:
        why = sanitize_line(", and ".join(sent.warnings))
        return f"{why}; check the address. It is tried all the same for {to}"
    if sent.state == "queued":
        return f"queued for {to}; every tick tries to deliver it"
    if sent.to == ("all",):
        return "published; the others see it at their next tick"
    if any("@" in one for one in sent.to):
        return f"on its way to {to}; `peer trace {sent.ids[0][:ID_CHARS]}` follows it"
    return f"delivered to {to}; `peer trace {sent.ids[0][:ID_CHARS]}` follows it"


def print_cancelled(invocation: Invocation, cancelled: Cancelled) -> None:
    """What became of something that was taken back, or put away, before anybody saw it."""
    expired = f"{cancelled.id} had expired, and is removed from the outbox"
    said = (
        expired
        if cancelled.was == "expired"
        else f"{cancelled.id} is cancelled and will not be sent"
    )
    print_committed(invocation, cancelled, lambda: [said])


def _describe_held(sent: Sent) -> str:
    short = [id_[:ID_CHARS] for id_ in sent.waiting]
    if len(short) == 1:
        return f"a steward has to approve this first; `peer approve {short[0]}` does it"
    return f"a steward has to approve {', '.join(short)} first; `peer approvals` lists them"


def format_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> list[str]:
    """Aligned columns under a header; every cell is one harmless line."""
    from peer.formatting.terminal import display_width, pad_to_width

    cells = [[sanitize_line(cell) for cell in row] for row in rows]
    widths = [max(map(display_width, column)) for column in zip(header, *cells, strict=True)]

    def joined(row: Sequence[str]) -> str:
        return "  ".join(
            pad_to_width(cell, columns) for cell, columns in zip(row, widths, strict=True)
        ).rstrip()

    return [dim(joined(header)), *(joined(row) for row in cells)]


def get_terminal_width(*, err: bool = False) -> int | None:
    """The columns of the terminal that stdout is, or stderr; None where it is something else."""
    stream = sys.stderr if err else sys.stdout
    if not stream.isatty():
        return None
    try:
        return int(os.environ.get("COLUMNS") or os.get_terminal_size(stream.fileno())[0]) or 80
    except (OSError, ValueError):
        return 80


def format_age(seconds: float | None) -> str:
    """How long ago, as a person says it."""
    return "never" if seconds is None else f"{format_duration(seconds)} ago"


def format_duration(seconds: float) -> str:
    """How long, as a person says it."""
    for unit, size in (("d", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= size * 2:
            return f"{int(seconds // size)} {unit}"
    return f"{max(int(seconds), 0)} s"


def format_size(size_bytes: int) -> str:
    """A size, as a person says it."""
    for unit, step in (("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)):
        if size_bytes >= step:
            return f"{size_bytes / step:.1f} {unit}"
    return f"{size_bytes} B"


def format_count(number: int, singular: str, plural: str | None = None) -> str:
    """`1 message`, `2 messages`."""
    return f"{number} {singular if number == 1 else plural or singular + 's'}"


def bold(text: str) -> str:
    """What a line is about."""
    return click.style(text, bold=True)


def dim(text: str) -> str:
    """What can be passed over."""
    return click.style(text, dim=True)


def style_success(text: str) -> str:
    """All is well."""
    return click.style(text, fg="green")


def style_error(text: str) -> str:
    """Look here."""
    return click.style(text, fg="red")


def format_examples(*lines: str, title: str = "Examples:") -> str:
    """The end of a help text: lines to copy."""
    return "\n".join(["\b", title, *(f"  {text}" for text in lines)])


class GuardedStream(io.RawIOBase):
    """A standard stream that takes everything. `error` says why some of it is `unwritten`.

    A log may lie on a full disk, a pipe may have lost its reader. None of that may end what a
    command does, or keep the next peer from its tick.
    """

    def __init__(self, raw: io.RawIOBase | None) -> None:
        """`raw` is where it goes; None where nobody wants it, and it was closed before we began."""
        self._raw = raw
        self.was_open = raw is not None
        self.error: OSError | None = None
        self.unwritten = b""

    def write(self, data: ReadableBuffer, /) -> int:
        """All of it, however the other end takes it; what it does not take is lost."""
        rest = memoryview(data).cast("B")
        size = len(rest)
        try:
            while rest:
                rest = rest[self._write(rest) :]
        except OSError as error:
            self.error = self.error or error
            room = MAX_UNWRITTEN_BYTES - len(self.unwritten)
            self.unwritten += bytes(rest[: max(room, 0)])
        return size

    def _write(self, data: memoryview) -> int:
        if self._raw is None:
            raise OSError("it is closed")
        written = self._raw.write(data)
        if written is None:  # a pipe that is full, and was made not to wait by whoever gave it
            from select import select

            select([], [self._raw], [])
        return written or 0

    @property
    def error_text(self) -> str:
        """The fault in words."""
        return "" if self.error is None else self.error.strerror or str(self.error)

    def clear_error(self) -> None:
        """What was lost until now was dealt with."""
        self.error = None
        self.unwritten = b""

    def writable(self) -> bool:
        """See `io.IOBase.writable`."""
        return True

    def fileno(self) -> int:
        """See `io.IOBase.fileno`; some ask whether this is the terminal."""
        return super().fileno() if self._raw is None else self._raw.fileno()

    def isatty(self) -> bool:
        """See `io.IOBase.isatty`."""
        return self._raw is not None and self._raw.isatty()


@contextmanager
def guard_standard_streams() -> Iterator[None]:
    """Within the block both streams take everything; what they cannot show is shown as codes."""
    # Else the next file that is opened would get the number of a stream that was closed.
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:
        os.set_inheritable(descriptor, True)
    os.close(descriptor)
    stdin: TextIO | None = sys.stdin
    if stdin is None:
        sys.stdin = open(os.devnull, encoding="utf-8")  # noqa: SIM115 - for as long as we live
    before = sys.stdout, sys.stderr
    sys.stdout, sys.stderr = map(_guard_stream, before)
    try:
        yield
    finally:
        sys.stdout.flush()
        sys.stdout, sys.stderr = before


def _guard_stream(stream: TextIO | None) -> TextIO:
    if stream is None:  # closed before we began, or there is no console, as under pythonw
        return _wrap_as_text(GuardedStream(None), "utf-8")
    if not isinstance(stream, io.TextIOWrapper):
        return stream  # a program that calls us keeps what is printed
    raw = getattr(stream.buffer, "raw", stream.buffer)  # unbuffered where PYTHONUNBUFFERED is set
    if isinstance(raw, io.RawIOBase):
        return _wrap_as_text(GuardedStream(raw), stream.encoding)
    stream.reconfigure(errors="backslashreplace")
    return stream


def _wrap_as_text(stream: GuardedStream, encoding: str) -> TextIO:
    buffer = io.BufferedWriter(stream)
    return io.TextIOWrapper(buffer, encoding, "backslashreplace", line_buffering=True)


def get_failed_stdout() -> GuardedStream | None:
    """Standard output where some of what was printed could not be written; else None."""
    sys.stdout.flush()
    stream = getattr(getattr(sys.stdout, "buffer", None), "raw", None)
    return stream if isinstance(stream, GuardedStream) and stream.error is not None else None
