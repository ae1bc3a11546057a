"""From exceptions to exit codes: every expected fault is one line that says what to do next.

    0 done   1 failed   2 usage   3 not found   4 timed out   5 share   6 a human must act first
    130 interrupted at the keyboard   141 the reader of our output went away

Rules: the line begins with `peer: ` and goes to stderr, so that stdout holds a whole JSON document
or nothing. An exception that nobody expected is a bug of ours and keeps its trace.
"""

from __future__ import annotations

import click

from peer.cli.output import Stream, line, say
from protocol.errors import SomaError

INTERRUPTED, READER_GONE = 130, 141
fault_chars_max = 1_000


def exit_code(
    error: click.ClickException | click.Abort | KeyboardInterrupt | SomaError | OSError,
) -> int:
    """Say what went wrong; returns the exit code that belongs to it."""
    if isinstance(error, click.exceptions.NoArgsIsHelpError):
        click.echo(error.format_message(), err=True)
        return error.exit_code
    if isinstance(error, click.UsageError):
        return complain(_usage(error), error.exit_code)
    if isinstance(error, click.ClickException):
        return complain(error.format_message(), error.exit_code)
    if isinstance(error, click.Abort | KeyboardInterrupt):
        return complain(str(error) or "interrupted; what was committed stays", INTERRUPTED)
    if isinstance(error, SomaError):
        return complain(str(error), error.exit_code)
    return complain(system_fault(error), 1)


def without_stdout(stdout: Stream, code: int) -> int:
    """The exit code of a command that ended with `code`, and could not write all that it said."""
    if isinstance(stdout.error, BrokenPipeError):
        return code if code > 1 else READER_GONE
    return complain(f"stdout cannot be written ({stdout.why})", code or 1)


def complain(text: str, code: int) -> int:
    """One line on stderr, cut in its middle where somebody typed a book; returns `code`."""
    text = line(text)
    if len(text) > fault_chars_max:
        half = fault_chars_max // 2
        text = f"{text[:half]} … {text[-half:]}"
    say(f"peer: {text}", err=True)
    return code


def _usage(error: click.UsageError) -> str:
    message = _range(error) or error.format_message().rstrip(".")
    message = message[:1].lower() + message[1:]
    if isinstance(error, click.NoSuchOption):
        message += " (a text that begins with a dash goes after `--`)"
    path = error.ctx.command_path if error.ctx is not None else "peer"
    return f"{message}{' ' if message.endswith('?') else '; '}`{path} --help` shows how"


def _range(error: click.UsageError) -> str | None:
    """What a number may be, where it is another one or none."""
    param = error.param if isinstance(error, click.BadParameter) else None
    if param is None or not isinstance(param.type, (click.IntRange, click.FloatRange)):
        return None
    name = param.opts[-1] if isinstance(param, click.Option) else param.name
    low, high = param.type.min, param.type.max
    return f"{name} goes from {low} " + ("on" if high is None else f"to {high}")


def system_fault(error: OSError) -> str:
    """What the system refused, and what to do next."""
    what = f"{error.filename!s}: " if error.filename is not None else ""
    return f"{what}{error.strerror or error}; `peer doctor` shows what is wrong"
