"""Derive the command of an operation."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import click

from peer.interfaces.cli.arguments import TextCommand, file_option, resolve_text
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import allow_secret_option
from peer.interfaces.cli.progress import Progress
from peer.interfaces.formatting import output
from peer.interfaces.operation import Note, Operation, Result
from peer.interfaces.parameters import Parameter


def build_command(
    operation: Operation[Any, ..., Any], function: Callable[..., None] | None = None
) -> TextCommand:
    """Return the command that runs an operation and prints its result.

    Args:
        operation: The operation, which supplies the help and the parameters.
        function: Runs it instead, in order to wait or to ask at a terminal. It gets the
            `Invocation` and the arguments, including those of its own `click.option`s.
    """

    def run(invocation: Invocation, /, **arguments: Any) -> None:
        subject: object
        if operation.signs:
            from peer.interfaces.cli.signing import open_signing

            subject = open_signing(invocation, arguments.pop("passphrase_file"))
        else:
            subject = operation.get_subject(invocation.open_handle(defer_key=operation.is_query))
        with Progress() as progress:
            if operation.is_query and hasattr(subject, "progress"):
                subject.progress = lambda done, total, unit: progress.update(
                    f"{done} of {total} {unit}"
                )
            result = operation.run(subject, arguments)
        print_operation_result(invocation, result, is_query=operation.is_query)

    callback = function or run
    for decorate in reversed(list(_list_decorators(operation))):
        callback = decorate(callback)
    return click.command(
        operation.words.split()[-1],
        cls=TextCommand,
        help=operation.description,
        examples=operation.examples,
        callers=operation.callers,
    )(callback)


def _list_decorators(operation: Operation[Any, ..., Any]) -> Iterator[Callable[[Any], Any]]:
    for parameter in operation.parameters:
        if not parameter.details.is_hidden:
            yield _declare_parameter(parameter)
        if parameter.details.is_text:
            yield file_option(parameter.name)
    if operation.publishes:
        yield allow_secret_option
    if operation.signs:
        from peer.interfaces.cli.signing import passphrase_option

        yield passphrase_option


def _declare_parameter(parameter: Parameter) -> Callable[[Any], Any]:
    """Return the decorator of an argument or option, whose value is None if it is not given."""
    details = parameter.details
    callback = resolve_text if details.is_text else _omit_empty
    is_required = parameter.is_required and not details.is_text  # `--file` may supply a text.
    if not parameter.is_option:
        metavar = details.metavar or parameter.name.upper()
        metavar = metavar if is_required else f"[{metavar}]"
        return click.argument(
            parameter.name,
            type=parameter.click_type,
            nargs=-1 if parameter.is_multiple else 1,
            required=is_required,
            metavar=metavar + "..." * parameter.is_multiple,
            callback=callback,
        )
    help = parameter.help.removesuffix(".") + "; repeatable" * parameter.is_multiple
    if parameter.default and not parameter.is_required:
        help += f"  [default: {parameter.default}]"
    option = partial(click.option, parameter.option, parameter.name, help=help)
    if parameter.is_flag:
        return option(is_flag=True, default=None)
    return option(
        type=parameter.click_type,
        multiple=parameter.is_multiple,
        required=is_required,
        metavar=details.metavar or ("N" if parameter.kind is int else None),
        callback=callback,
    )


def _omit_empty(ctx: click.Context, param: click.Parameter, value: object) -> object:
    return None if value == () else value


def print_operation_result(
    invocation: Invocation, result: Result[Any], *, is_query: bool = False
) -> None:
    """Print a result as JSON or as text, with its notes and warnings on stderr.

    Raises:
        SomaError: The result's `error`.
    """

    def select_output() -> Iterator[str]:
        for line in result.lines:
            if not isinstance(line, Note):
                yield line
            elif isinstance(line, output.Verbatim) or output.MARGIN in line:
                output.print_line(line, err=True)
            else:
                output.print_note(line)

    print_value = output.print_result if is_query else output.print_committed
    print_value(invocation, result.to_json() if invocation.json else None, select_output)
    for warning in result.warnings:
        output.print_warning(warning)
    if is_query and result.on_shown:
        output.ensure_output_written()
    result.confirm_shown()
    if result.error is not None:
        raise result.error
