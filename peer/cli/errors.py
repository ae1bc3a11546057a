"""From exceptions to exit codes: every expected fault is one line that says what to do next.

    0 done   1 failed   2 usage   3 not found   4 timed out   5 share   6 a human must act first
    130 interrupted at the keyboard   141 the reader of our output went away

Rules: the line begins with `peer: ` and goes to stderr, so that stdout holds a whole JSON document
or nothing. An exception that nobody expected is a bug of ours and keeps its trace.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence

import click

from peer.formatting.output import (
    get_failed_stdout,
    guard_standard_streams,
    print_line,
    sanitize_line,
)
from soma_protocol.errors import SomaError

EXIT_INTERRUPTED = 130
EXIT_BROKEN_PIPE = 141
MAX_ERROR_CHARS = 1_000
LOCATION_VARIABLES = ("PEER_HOME", "PEER_NETWORK", "PEER_NAME", "PEER_AGENT")
MAX_HELP_COLUMNS = 100


def run_cli(cli: click.Command, args: Sequence[str]) -> int:
    """Run a command line; returns its exit code."""
    with guard_standard_streams():
        code = _run_and_report_errors(cli, list(args))
        stdout = get_failed_stdout()
        if stdout is None or (code == 0 and not stdout.was_open):
            return code
        if isinstance(stdout.error, BrokenPipeError):
            return code if code > 1 else EXIT_BROKEN_PIPE
        return print_error(f"stdout cannot be written ({stdout.error_text})", code or 1)


def _run_and_report_errors(cli: click.Command, args: list[str]) -> int:
    try:
        return _invoke_command(cli, args)
    except click.exceptions.NoArgsIsHelpError as error:
        click.echo(error.format_message(), err=True)
        return error.exit_code
    except click.UsageError as error:
        return print_error(_format_usage_error(error), error.exit_code)
    except click.ClickException as error:
        return print_error(error.format_message(), error.exit_code)
    except (click.Abort, KeyboardInterrupt) as error:
        return print_error(str(error) or "interrupted; what was committed stays", EXIT_INTERRUPTED)
    except SomaError as error:
        return print_error(str(error), error.exit_code)
    except OSError as error:
        return print_error(format_os_error(error), 1)


def _invoke_command(cli: click.Command, args: list[str]) -> int:
    program = os.path.basename(sys.argv[0]).removesuffix(".exe")
    program = program if program in ("peer", "soma-peer") else "peer"
    variable = f"_{program.replace('-', '_').upper()}_COMPLETE"
    if variable in os.environ:
        from click.shell_completion import shell_complete

        return shell_complete(cli, {}, program, variable, os.environ[variable])
    # click looks at the terminal by itself, and at NO_COLOR only in some places.
    _warn_about_mistyped_variables()
    plain = bool(os.environ.get("NO_COLOR")) or os.environ.get("TERM") == "dumb"
    try:
        width = _get_help_width()
        colour = False if plain else None
        with cli.make_context(program, args, color=colour, terminal_width=width) as ctx:
            code = cli.invoke(ctx)
    except click.exceptions.Exit as error:
        return error.exit_code
    return code if isinstance(code, int) else 0


def _warn_about_mistyped_variables() -> None:
    """A variable that is called almost like a setting is passed over, and nobody would notice."""
    if not any(name.startswith("PEER_") and name not in LOCATION_VARIABLES for name in os.environ):
        return
    from peer.core.settings_recovery import find_mistyped_variables

    for name, near in find_mistyped_variables(os.environ):
        print_line(
            f"peer: {sanitize_line(name)} is no setting, and does nothing; is {near} meant?",
            err=True,
        )


def _get_help_width() -> int:
    """How wide help may be; click would import a library for compression to find out."""
    try:
        columns = int(os.environ.get("COLUMNS") or os.get_terminal_size().columns)
    except (OSError, ValueError):
        columns = 80
    return max(50, min(columns, MAX_HELP_COLUMNS) - 2)


def print_error(text: str, exit_code: int) -> int:
    """One line on stderr, cut in its middle where somebody typed a book; returns `code`."""
    text = sanitize_line(text)
    if len(text) > MAX_ERROR_CHARS:
        half = MAX_ERROR_CHARS // 2
        text = f"{text[:half]} … {text[-half:]}"
    print_line(f"peer: {text}", err=True)
    return exit_code


def _format_usage_error(error: click.UsageError) -> str:
    message = _format_range_error(error) or error.format_message().rstrip(".")
    message = message[:1].lower() + message[1:]
    if isinstance(error, click.NoSuchOption):
        message += " (a text that begins with a dash goes after `--`)"
    path = error.ctx.command_path if error.ctx is not None else "peer"
    return f"{message}{' ' if message.endswith('?') else '; '}`{path} --help` shows how"


def _format_range_error(error: click.UsageError) -> str | None:
    """What a number may be, where it is another one or none."""
    param = error.param if isinstance(error, click.BadParameter) else None
    if param is None or not isinstance(param.type, (click.IntRange, click.FloatRange)):
        return None
    name = param.opts[-1] if isinstance(param, click.Option) else param.name
    low = param.type.min
    high = param.type.max
    return f"{name} goes from {low} " + ("on" if high is None else f"to {high}")


def format_os_error(error: OSError) -> str:
    """What the system refused, and what to do next."""
    what = f"{error.filename!s}: " if error.filename is not None else ""
    return f"{what}{error.strerror or error}; `peer doctor` shows what is wrong"
