"""`peer send`: the operation's command, with the options that wait for the recipients."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from peer.home.validation import validate_timeout
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.operation_commands import build_command
from peer.interfaces.cli.options import ExtraOptions
from peer.interfaces.operations.send import send
from soma_protocol.errors import UsageError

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
    if arguments["to"].strip() == "all":
        raise UsageError("broadcasts are not acknowledged; remove --wait")
    default_timeout_s = 600.0 if stage == "answer" else 60.0
    timeout_s = validate_timeout(default_timeout_s if timeout is None else timeout)
    if stage == "answer":
        arguments["kind"] = arguments["kind"] or "question"
    peer = invocation.open_context()
    result = send.run(peer, arguments)
    from peer.interfaces.cli.answers import wait_for_recipients  # The turn can begin meanwhile.

    wait_for_recipients(invocation, peer, result, stage, timeout_s)


command = build_command(send)
command.extend(_wait_options)
