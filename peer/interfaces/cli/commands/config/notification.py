"""`peer config test-notification`: send a test notification."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import click

from peer.interfaces.chat.sync import send_test_notification
from peer.interfaces.cli.commands.config import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output


@group.command(
    "test-notification",
    short_help="Send a test notification.",
    examples=["peer config test-notification", "peer config test-notification --as core --json"],
)
def command(invocation: Invocation) -> None:
    """Send a test notification to each target in the setting notify.urls, and to each bot.

    Exits with 1 if any target fails.

    Note: Notifications that are waiting for a retry are sent too.
    """
    errors = send_test_notification(invocation.open_context())
    rows = [{"target": name, "sent": not error, "error": error} for name, error in errors.items()]
    output.print_result(invocation, rows, lambda: _format_outcomes(errors))
    if any(errors.values()):
        raise click.exceptions.Exit(1)


def _format_outcomes(errors: Mapping[str, str | None]) -> Iterator[str]:
    for name, error in errors.items():
        yield output.sanitize_line(f"not sent to {name}: {error}" if error else f"sent to {name}")
