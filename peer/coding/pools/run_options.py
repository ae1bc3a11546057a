"""`peer run --token-file`: run a pool worker."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

import click

from peer.interfaces.cli.commands.run import EventPrinter, override_schedule
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import ExtraOptions
from peer.interfaces.formatting.hints import GIVEN_OPTIONS_KEY
from soma_protocol.errors import UsageError

_TOKEN_VARIABLE = "PEER_WORKER_TOKEN"


@click.command(cls=ExtraOptions, examples=["peer run --token-file token --exit-when-idle 10m"])
@click.option("--token-file", metavar="FILE", help=f"Work for a pool  [or {_TOKEN_VARIABLE}]")
@click.option(
    "--exit-when-idle", metavar="TIME", help="Leave the pool after this long without work"
)
@click.option("--config", metavar="FILE", help="The pool worker's settings.toml")
def options(
    run_peers: Callable[..., None],
    invocation: Invocation,
    /,
    *,
    token_file: str | None,
    exit_when_idle: str | None,
    config: str | None,
    **values: Any,
) -> None:
    """With a pool's token, it runs a worker instead.

    Note: The token comes from `peer member invite NAME --workers N`. That worker has a temporary
    home, needs no setup, and hands its tasks back on SIGTERM or Ctrl-C.
    """
    token = os.environ.pop(_TOKEN_VARIABLE, None)  # No child process may inherit it.
    if (token is not None or token_file is not None) and not values["is_background"]:
        from peer.coding.pools.command import read_worker_options, run_pool_worker

        override_schedule(values["cron"])
        given = click.get_current_context().meta.get(GIVEN_OPTIONS_KEY, {})
        if given.keys() - {"json_option"}:
            raise UsageError(
                "a pool worker has its own home, in TMPDIR",
                "remove --home, --network and --as",
            )
        worker_options = read_worker_options(token or "", token_file, config, exit_when_idle)
        run_pool_worker(worker_options, EventPrinter({}, invocation).print_event)
    elif exit_when_idle is not None or config is not None:
        raise UsageError("--exit-when-idle and --config need a worker token", "add --token-file")
    else:
        run_peers(invocation, **values)
