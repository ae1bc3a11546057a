"""Run the command line and turn expected errors into messages and exit codes.

Exit codes:

      0  success
      1  failure
      2  usage error
      3  not found
      4  timeout
      5  shared folder error
      6  a human must act first
    130  interrupted with Ctrl-C
    141  broken pipe on stdout

An error is one line on stderr that starts with `peer: `, so stdout holds either a complete JSON
document or nothing. An unexpected exception is a bug and keeps its traceback.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence

import click

from peer.interfaces.formatting.hints import add_turn_command
from peer.interfaces.formatting.output import (
    format_os_error,
    get_failed_stdout,
    guard_standard_streams,
    print_line,
    sanitize_line,
)
from peer.platform.terminal import get_columns, is_broken_pipe, is_terminal
from soma_protocol.errors import SomaError

EXIT_INTERRUPTED = 130
EXIT_BROKEN_PIPE = 141
MAX_ERROR_CHARS = 1_000
MAX_HELP_COLUMNS = 100


def run_cli(cli: click.Command, args: Sequence[str]) -> int:
    """Run a click command, report any expected error on stderr, and return the exit code."""
    with guard_standard_streams():
        code = _run_and_report_errors(cli, list(args))
        stdout = get_failed_stdout()
        if stdout is None or (code == 0 and not stdout.was_open):
            return code
        if is_broken_pipe(stdout.error):
            return code if code > 1 else EXIT_BROKEN_PIPE
        return print_error(f"cannot write to stdout ({stdout.error_text})", code or 1)


def _run_and_report_errors(cli: click.Command, args: list[str]) -> int:
    """Invoke the command and map each expected exception to a message and an exit code."""
    try:
        return _invoke_command(cli, args)
    except click.exceptions.NoArgsIsHelpError as error:
        click.echo(add_turn_command(error.format_message(), error.ctx), err=True)
        return error.exit_code
    except click.UsageError as error:
        return print_error(_format_usage_error(error), error.exit_code)
    except click.ClickException as error:
        return print_error(error.format_message(), error.exit_code)
    except (click.Abort, KeyboardInterrupt) as error:
        if isinstance(error, click.Abort) and is_terminal(sys.stderr):
            print_line("", err=True)  # The cursor is still on the line of the prompt.
        return print_error(
            str(error) or "interrupted; changes that were already saved are kept", EXIT_INTERRUPTED
        )
    except SomaError as error:
        return print_error(str(error), error.exit_code)
    except OSError as error:
        return print_error(format_os_error(error), 1)


def _invoke_command(cli: click.Command, args: list[str]) -> int:
    """Parse the arguments and invoke the command."""
    program = os.path.basename(sys.argv[0]).removesuffix(".exe")
    program = program if program in ("peer", "soma-peer") else "peer"
    # Click detects a terminal by itself, but does not honour NO_COLOR everywhere.
    no_colour = bool(os.environ.get("NO_COLOR")) or os.environ.get("TERM") == "dumb"
    try:
        width = _get_help_width()
        colour = False if no_colour else None
        with cli.make_context(program, args, color=colour, terminal_width=width) as ctx:
            code = cli.invoke(ctx)
    except click.exceptions.Exit as error:
        return error.exit_code
    return code if isinstance(code, int) else 0


def _get_help_width() -> int:
    """Return the width of help text without importing `shutil`, which is slow to load."""
    return max(50, min(get_columns(), MAX_HELP_COLUMNS) - 2)


def print_error(text: str, exit_code: int) -> int:
    """Print an error as one line on stderr and return `exit_code`.

    The middle of an overly long message is left out.
    """
    text = sanitize_line(text)
    if len(text) > MAX_ERROR_CHARS:
        half = MAX_ERROR_CHARS // 2
        text = f"{text[:half]} … {text[-half:]}"
    print_line(f"peer: {text}", err=True)
    return exit_code


def _format_usage_error(error: click.UsageError) -> str:
    """Rewrite a click usage error as one line that points to the command's help."""
    message = error.format_message().rstrip(".")
    message = _format_range_error(error) or message[:1].lower() + message[1:]
    if isinstance(error, click.exceptions.NoSuchCommand):
        message = f"unknown command {error.command_name!r}{format_guesses(error.possibilities)}"
    elif isinstance(error, click.NoSuchOption):
        dash_hint = " (put `--` before a text that starts with a dash)"
        hint = format_guesses(error.possibilities) or dash_hint
        message = f"unknown option {error.option_name!r}{hint}"
    elif message.startswith("got unexpected extra argument") and error.ctx is not None:
        arguments = [p.name for p in error.ctx.command.params if isinstance(p, click.Argument)]
        if "text" in arguments:
            message += "; put the text in quotes"
    path = error.ctx.command_path if error.ctx is not None else "peer"
    separator = " See" if message.endswith("?") else "; see"
    return add_turn_command(f"{message}{separator} `{path} --help`", error.ctx)


def format_guesses(names: Sequence[str] | None) -> str:
    """Format the names that resemble a mistyped one as a question, or return "" for none."""
    return f"; did you mean {' or '.join(map(repr, sorted(names)))}?" if names else ""


def _format_range_error(error: click.UsageError) -> str | None:
    """Describe the allowed range if the error concerns a numeric parameter."""
    param = error.param if isinstance(error, click.BadParameter) else None
    if param is None or not isinstance(param.type, (click.IntRange, click.FloatRange)):
        return None
    name = param.opts[-1] if isinstance(param, click.Option) else param.human_readable_name
    low = param.type.min
    high = param.type.max
    if high is None:
        return f"{name} must be a number of at least {low}"
    return f"{name} must be a number from {low} to {high}"
