"""`peer send`: the operation's command, with the options that wait for the recipients."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.operation_commands import build_command
from peer.interfaces.cli.options import ExtraOptions
from peer.interfaces.operations.send import send

if TYPE_CHECKING:
    from peer.bus.mail.replies import Stage


@click.command(cls=ExtraOptions, examples=['peer send librarian "what conducts?" --wait answer'])
@click.option(
    "--wait",
    "stage",
    type=click.Choice(["received", "processed", "answer"]),
    help="Wait until all recipients have received, processed or answered the message",
)
@click.option(
    "--timeout",
    type=float,
    metavar="SECONDS",
    help="Time limit for --wait  [default: 60, or 600 for an answer]",
)
def _wait_options(
    run: Callable[..., None],
    invocation: Invocation,
    stage: Stage | None,
    timeout: float | None,
    **arguments: Any,
) -> None:
    """With --wait answer, the message is a question, and the answer is printed too."""
    if stage is None:
        run(invocation, **arguments)
        return
    from peer.interfaces.cli.answers import send_and_wait

    send_and_wait(invocation, arguments, stage, timeout)


command = build_command(send)
command.extend(_wait_options)
