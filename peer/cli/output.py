r"""What commands print: one JSON document, or a few lines for a person.

Rules: text that others wrote can never act on a terminal (`peer.cli.shown`). Colour only on a
terminal, and never with NO_COLOR (`peer.cli.faults` tells click). With `--json` nothing but the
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

from peer.cli.options import hinted
from protocol.errors import HumanNeededError

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

    from peer.cli.where import Where
    from peer.core.rows import Shown
    from peer.mail.cancel import Cancelled
    from peer.mail.send import Sent

ID_CHARS = 8
MARGIN = "  | "
unwritten_bytes_max = 1_000


def harmless(text: str) -> str:
    """See `peer.cli.shown.harmless`, which is imported where there may be something to do."""
    if text.isascii() and text.isprintable():
        return text
    from peer.cli import shown

    return shown.harmless(text)


def line(text: str) -> str:
    """The same on one line."""
    return harmless(" ".join(text.split()))


class Verbatim(str):
    """A line that is copied or compared as it stands, and is never folded."""

    __slots__ = ()


def say(text: str, *, err: bool = False) -> None:
    """Print a line of ours; on a terminal, and only there, a long one is folded between words."""
    columns = screen(err=err)
    if columns is not None and len(text) > columns and MARGIN not in text:
        from peer.cli.shown import fold_advice

        text = "\n".join(row for one in text.split("\n") for row in fold_advice(one, columns))
    click.echo(text, err=err)


def answer(where: Where, value: Any, lines: Callable[[], Iterable[str]]) -> None:
    """The document `value`, records in it included, with `--json`; else the lines."""
    if where.json:
        document(value)
        return
    for text in lines():
        if isinstance(text, Verbatim) or MARGIN in text:
            click.echo(text)
        else:
            say(hinted(text))


def done(where: Where, value: Any, lines: Callable[[], Iterable[str]]) -> None:
    """The same for what holds from now on: where it cannot be written, stderr says so, and what.

    The command has not failed by that. Else whoever called it would do it again.
    """
    answer(where, value, lines)
    if (stdout := lost()) is not None:
        said = line(stdout.unwritten.decode(errors="replace"))
        if stdout.wanted:
            aside(f"peer: done, but stdout cannot be written ({stdout.why}); it says: {said}")
        stdout.forget()


def document(value: Any) -> None:
    """One JSON document on stdout, at once."""
    click.echo(json_text(value))


def json_text(value: Any) -> str:
    """A JSON document in which nothing acts on a terminal."""
    import orjson

    try:
        text = orjson.dumps(value, _plain, orjson.OPT_PASSTHROUGH_DATACLASS).decode()
    except TypeError:  # a path that is not UTF-8
        import json

        text = json.dumps(value, default=_plain)
    if text.isascii() and "\x7f" not in text:
        return text
    from peer.cli.shown import escaped

    return escaped(text)


def _plain(record: Shown) -> Any:
    return record.as_json()


def aside(text: str) -> None:
    """A line for a person that is no result: it goes to stderr."""
    say(hinted(text), err=True)


def seen() -> None:
    """Go on only if everything printed so far has left this process; else the command ends here."""
    if lost() is not None:
        raise click.exceptions.Exit(1)  # `peer.cli.faults` says what is wrong


def sent(where: Where, what: Sent, **more: Any) -> None:
    """What was written: the ids alone on stdout, and in words what became of them on stderr.

    `more` are further members of the document.
    """
    value = {"ids": list(what.ids), "to": list(what.to), "state": what.state, **more}
    done(where, value, lambda: what.ids)
    if what.state == "held":
        raise HumanNeededError(what_became(what))
    if what.warnings or not where.json:
        aside(what_became(what))


def what_became(what: Sent) -> str:
    """What became of something that was written, and what to do next."""
    to = line(", ".join(what.to))
    if what.state == "held":
        return _held(what)
    if what.warnings:
        why = line(", and ".join(what.warnings))
        return f"{why}; check the address. It is tried all the same for {to}"
    if what.state == "queued":
        return f"queued for {to}; every tick tries to deliver it"
    if what.to == ("all",):
        return "published; the others see it at their next tick"
    if any("@" in one for one in what.to):
        return f"on its way to {to}; `peer trace {what.ids[0][:ID_CHARS]}` follows it"
    return f"delivered to {to}; `peer trace {what.ids[0][:ID_CHARS]}` follows it"


def cancelled(where: Where, what: Cancelled) -> None:
    """What became of something that was taken back, or put away, before anybody saw it."""
    expired = f"{what.id} had expired, and is removed from the outbox"
    said = expired if what.was == "expired" else f"{what.id} is cancelled and will not be sent"
    done(where, what, lambda: [said])


def _held(what: Sent) -> str:
    short = [id_[:ID_CHARS] for id_ in what.waiting]
    if len(short) == 1:
        return f"a steward has to approve this first; `peer approve {short[0]}` does it"
    return f"a steward has to approve {', '.join(short)} first; `peer approvals` lists them"


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> list[str]:
    """Aligned columns under a header; every cell is one harmless line."""
    from peer.cli.shown import padded, width

    cells = [[line(cell) for cell in row] for row in rows]
    widths = [max(map(width, column)) for column in zip(header, *cells, strict=True)]

    def joined(row: Sequence[str]) -> str:
        return "  ".join(
            padded(cell, columns) for cell, columns in zip(row, widths, strict=True)
        ).rstrip()

    return [dim(joined(header)), *(joined(row) for row in cells)]


def screen(*, err: bool = False) -> int | None:
    """The columns of the terminal that stdout is, or stderr; None where it is something else."""
    stream = sys.stderr if err else sys.stdout
    if not stream.isatty():
        return None
    try:
        return int(os.environ.get("COLUMNS") or os.get_terminal_size(stream.fileno())[0]) or 80
    except (OSError, ValueError):
        return 80


def age(seconds: float | None) -> str:
    """How long ago, as a person says it."""
    return "never" if seconds is None else f"{span(seconds)} ago"


def span(seconds: float) -> str:
    """How long, as a person says it."""
    for unit, size in (("d", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= size * 2:
            return f"{int(seconds // size)} {unit}"
    return f"{max(int(seconds), 0)} s"


def bytes_(size: int) -> str:
    """A size, as a person says it."""
    for unit, step in (("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)):
        if size >= step:
            return f"{size / step:.1f} {unit}"
    return f"{size} B"


def counted(number: int, one: str, many: str | None = None) -> str:
    """`1 message`, `2 messages`."""
    return f"{number} {one if number == 1 else many or one + 's'}"


def bold(text: str) -> str:
    """What a line is about."""
    return click.style(text, bold=True)


def dim(text: str) -> str:
    """What can be passed over."""
    return click.style(text, dim=True)


def good(text: str) -> str:
    """All is well."""
    return click.style(text, fg="green")


def bad(text: str) -> str:
    """Look here."""
    return click.style(text, fg="red")


def examples(*lines: str, title: str = "Examples:") -> str:
    """The end of a help text: lines to copy."""
    return "\n".join(["\b", title, *(f"  {text}" for text in lines)])


class Stream(io.RawIOBase):
    """A standard stream that takes everything. `error` says why some of it is `unwritten`.

    A log may lie on a full disk, a pipe may have lost its reader. None of that may end what a
    command does, or keep the next peer from its tick.
    """

    def __init__(self, raw: io.RawIOBase | None) -> None:
        """`raw` is where it goes; None where nobody wants it, and it was closed before we began."""
        self._raw = raw
        self.wanted = raw is not None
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
            room = unwritten_bytes_max - len(self.unwritten)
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
    def why(self) -> str:
        """The fault in words."""
        return "" if self.error is None else self.error.strerror or str(self.error)

    def forget(self) -> None:
        """What was lost until now was dealt with."""
        self.error, self.unwritten = None, b""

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
def prepared() -> Iterator[None]:
    """Within the block both streams take everything; what they cannot show is shown as codes."""
    # Else the next file that is opened would get the number of a stream that was closed.
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:
        os.set_inheritable(descriptor, True)
    os.close(descriptor)
    stdin: TextIO | None = sys.stdin
    if stdin is None:
        sys.stdin = open(os.devnull, encoding="utf-8")  # noqa: SIM115 - for as long as we live
    before = sys.stdout, sys.stderr
    sys.stdout, sys.stderr = map(_prepared, before)
    try:
        yield
    finally:
        sys.stdout.flush()
        sys.stdout, sys.stderr = before


def _prepared(stream: TextIO | None) -> TextIO:
    if stream is None:  # closed before we began, or there is no console, as under pythonw
        return _text(Stream(None), "utf-8")
    if not isinstance(stream, io.TextIOWrapper):
        return stream  # a program that calls us keeps what is printed
    raw = getattr(stream.buffer, "raw", stream.buffer)  # unbuffered where PYTHONUNBUFFERED is set
    if isinstance(raw, io.RawIOBase):
        return _text(Stream(raw), stream.encoding)
    stream.reconfigure(errors="backslashreplace")
    return stream


def _text(stream: Stream, encoding: str) -> TextIO:
    buffer = io.BufferedWriter(stream)
    return io.TextIOWrapper(buffer, encoding, "backslashreplace", line_buffering=True)


def lost() -> Stream | None:
    """Standard output where some of what was printed could not be written; else None."""
    sys.stdout.flush()
    stream = getattr(getattr(sys.stdout, "buffer", None), "raw", None)
    return stream if isinstance(stream, Stream) and stream.error is not None else None
