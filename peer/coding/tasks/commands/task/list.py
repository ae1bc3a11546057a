"""`peer task list`, with the option that only a terminal has."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import click

from peer.coding.tasks.commands.task import group
from peer.coding.tasks.operations.task import list_tasks
from peer.coding.tasks.progress.freshness import format_lag
from peer.home.clock import sleep_ms
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.operation_commands import build_command, print_operation_result
from peer.platform.terminal import is_terminal
from soma_protocol.errors import UsageError

_WATCH_INTERVAL_MS = 2_000
_ENTER_ALTERNATE_SCREEN = "\x1b[?1049h"
_LEAVE_ALTERNATE_SCREEN = "\x1b[?1049l"


@click.option("--watch", is_flag=True, help="Refresh the list until Ctrl-C")
def _list(invocation: Invocation, *, watch: bool, **arguments: Any) -> None:
    if watch and (invocation.json or not is_terminal(sys.stdout)):
        raise UsageError("--watch needs a terminal, and excludes --json; remove it")
    peer = invocation.open_peer(defer_key=True).local

    def print_tasks() -> None:
        result = list_tasks.run(peer, arguments)
        notices = [line for warning in result.warnings for line in format_lag(warning)]
        if invocation.json:
            result = result._replace(warnings=notices)
        else:
            result = result._replace(lines=[*notices, *result.lines], warnings=())
        if watch:
            click.clear()
        print_operation_result(invocation, result, is_query=True)

    if watch:
        _repeat_until_interrupted(print_tasks)
    else:
        print_tasks()


def _repeat_until_interrupted(draw: Callable[[], None]) -> None:
    """Redraw on the alternate screen, where old frames do not fill the terminal's scrollback."""
    click.echo(_ENTER_ALTERNATE_SCREEN, nl=False)
    try:
        with suppress(KeyboardInterrupt):
            while True:
                draw()
                sleep_ms(_WATCH_INTERVAL_MS)
    finally:
        click.echo(_LEAVE_ALTERNATE_SCREEN, nl=False)


group.add_command(build_command(list_tasks, _list))
